//! The SQLite fingerprint: a string that names SQLite's version, its compile-time options, and the version of [our own
//! rules](super::rules) for SQL. Nodes with equal fingerprints get the same results from the same SQL.
//!
//! The fingerprint names neither the machine nor the C library nor the compiler, because none of them changes results
//! (`src/stand-ins/sqlite/sqlite.c`). A data directory, a log archive and a backup therefore work on any machine.

use std::ffi::CStr;

use rusqlite::ffi;

use super::rules::{RULES, RULES_VERSION};
use crate::binding::extensions;

/// The marker that precedes the checksum of the extensions in a fingerprint.
const EXTENSIONS: &str = " extensions ";

/// Returns this program's SQLite fingerprint: SQLite's source and options, the version of our own rules, and the
/// extensions. The cluster's fingerprint is replicated state.
pub fn sqlite_fingerprint() -> String {
    // SAFETY: a static string.
    let source = unsafe { CStr::from_ptr(ffi::sqlite3_sourceid()) }.to_string_lossy();
    let options = crc32c::crc32c(compile_options().join(" ").as_bytes());
    let extensions = extensions::checksum().map_or(String::new(), |sum| format!("{EXTENSIONS}{sum:08x}"));
    format!("{source} options {options:08x}{RULES}{RULES_VERSION}{extensions}")
}

/// Returns the checksum of the extensions that `fingerprint` names; `None` if it names none.
pub fn extensions(fingerprint: &str) -> Option<&str> {
    fingerprint.split_once(EXTENSIONS).map(|(_, sum)| sum)
}

/// Returns SQLite's compile-time options, sorted.
pub fn compile_options() -> Vec<String> {
    let mut options = Vec::new();
    for n in 0.. {
        // SAFETY: the answer is NULL past the end, else a static string.
        let option = unsafe { ffi::sqlite3_compileoption_get(n) };
        if option.is_null() {
            break;
        }
        // SAFETY: see above.
        options.push(unsafe { CStr::from_ptr(option) }.to_string_lossy().into_owned());
    }
    options.sort();
    options
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::semantics::rules::Rules;

    /// If this test fails after a change of SQLite or its options, update the expected fingerprint. A failure after any
    /// other change is a bug: the nodes of two builds would wrongly treat each other as having different versions of
    /// SQLite.
    #[test]
    fn every_build_on_every_machine_has_this_fingerprint() {
        let source = "2026-12-07 14:18:39 c63252be05c68d554991a6c822b67595ea358916c16f2c27d1c611000e56a985";
        let want = format!("{source} options 6a3ae531 rules {RULES_VERSION}");
        assert_eq!(sqlite_fingerprint(), want);
    }

    #[test]
    fn entries_of_older_rules_may_do_more() {
        let is_defensive = |fingerprint: &str| Rules::of(fingerprint).is_defensive;
        let now = format!(" rules {RULES_VERSION}");
        assert!(is_defensive(&sqlite_fingerprint()) && is_defensive(""));
        assert!(!is_defensive(&sqlite_fingerprint().replace(&now, " rules 7")));
        assert!(!is_defensive(&format!("{} extensions 01234567", sqlite_fingerprint().replace(&now, " rules 6"))));
    }
}
