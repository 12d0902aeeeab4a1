//! SQLite extensions, which are loaded on every connection of the process.
//!
//! SQLite has one list of automatic extensions for the whole process, so this module keeps its state in a static too.
//! The extensions are a part of the SQLite fingerprint, which means that all voters must have the same files. The
//! operator is responsible for making sure that their functions return the same result on every node.

use std::collections::BTreeSet;
use std::ffi::{CString, c_char, c_int};
use std::path::PathBuf;
use std::sync::OnceLock;

use rusqlite::ffi;

use crate::SqlError;

static EXTENSIONS: OnceLock<Extensions> = OnceLock::new();

struct Extensions {
    files: Vec<CString>,
    names: Vec<String>,
    /// Checksum of all files.
    crc32c: u32,
    /// The functions that they add, in lower case.
    functions: OnceLock<BTreeSet<String>>,
}

/// Loads `files` on each connection that is opened from now on. `crc32c` is the checksum of all files. Must be called
/// only once, after [`super::setup::initialize`].
pub fn load(files: &[PathBuf], crc32c: u32) -> Result<(), SqlError> {
    let before = functions()?;
    let names = files.iter().filter_map(|file| file.file_name()).map(|name| name.to_string_lossy().into()).collect();
    let files = files.iter().map(|file| CString::new(file.as_os_str().as_encoded_bytes()));
    let files = files.collect::<Result<_, _>>().expect("a path has no zero bytes");
    let extensions = Extensions { files, names, crc32c, functions: OnceLock::new() };
    assert!(EXTENSIONS.set(extensions).is_ok(), "extensions are loaded once");
    // SAFETY: SQLite is initialised, and the function is static.
    let code = unsafe { ffi::sqlite3_auto_extension(Some(load_all)) };
    assert_eq!(code, ffi::SQLITE_OK);
    let added = functions()?.difference(&before).cloned().collect();
    let extensions = EXTENSIONS.get().expect("just set");
    extensions.functions.get_or_init(|| added);
    Ok(())
}

/// Names of the loaded files.
pub fn names() -> &'static [String] {
    EXTENSIONS.get().map_or(&[], |extensions| &extensions.names)
}

/// Returns the checksum of the loaded files. `None`: there are none.
pub(crate) fn checksum() -> Option<u32> {
    EXTENSIONS.get().map(|extensions| extensions.crc32c)
}

/// Whether an extension has added the function `name`.
pub(crate) fn has_function(name: &str) -> bool {
    let functions = EXTENSIONS.get().and_then(|extensions| extensions.functions.get());
    functions.is_some_and(|functions| functions.contains(&name.to_ascii_lowercase()))
}

fn functions() -> Result<BTreeSet<String>, SqlError> {
    let connection = crate::semantics::entry::open_scratch()?;
    let mut statement =
        connection.prepare("SELECT DISTINCT lower(name) FROM pragma_function_list WHERE NOT builtin")?;
    let names = statement.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;
    Ok(names)
}

/// SQLite calls this for each new connection.
unsafe extern "C" fn load_all(
    db: *mut ffi::sqlite3,
    message: *mut *mut c_char,
    _routines: *const ffi::sqlite3_api_routines,
) -> c_int {
    let enable = |on: c_int| {
        // SAFETY: SQLite passes an open connection. The option takes a number, and an output pointer or NULL.
        unsafe {
            ffi::sqlite3_db_config(db, ffi::SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION, on, std::ptr::null_mut::<c_int>())
        }
    };
    let files = EXTENSIONS.get().map_or(&[][..], |extensions| &extensions.files);
    enable(1);
    // SAFETY: the path ends with a zero byte, and SQLite frees the message.
    let load = |file: &CString| unsafe { ffi::sqlite3_load_extension(db, file.as_ptr(), std::ptr::null(), message) };
    let code = files.iter().map(load).find(|code| *code != ffi::SQLITE_OK);
    enable(0);
    code.unwrap_or(ffi::SQLITE_OK)
}
