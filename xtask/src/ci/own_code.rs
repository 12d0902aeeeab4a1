//! Detects when the crate of an executable compiles the server's code a second time.
//!
//! An `async fn` or a generic function is compiled in the crate that uses it. If `src/rqlite/bin/rqlited` awaits a
//! library future that isn't boxed, the executable's crate therefore generates most of the server a second time, which
//! takes minutes. Only a release build shows this: in a development build, crates share such code.
//!
//! This check compiles nothing. It reads the executable's symbol table, which says from which object file each function
//! comes.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;

use crate::step::{output, run_all};

/// Maximum size of the machine code that an executable's own crate may generate.
const BYTES_MAX: u64 = 2 << 20;

/// Checks both programs in the directory of a release build.
pub fn check(release: &Path) -> anyhow::Result<()> {
    run_all(["rqlited", "rqlite"].map(|name| (format!("own code of {name}"), move || check_program(release, name))))
}

fn check_program(release: &Path, name: &str) -> anyhow::Result<()> {
    let table = output(Command::new("readelf").args(["--syms", "--wide"]).arg(release.join(name)))?;
    let bytes = own_bytes(&table, name);
    ensure!(bytes > 0, "the symbols of {name} don't name their crates; is the build incremental or stripped?");
    eprintln!("the crate of {name} generates {} KiB of code; {} KiB are allowed", bytes >> 10, BYTES_MAX >> 10);
    ensure!(bytes <= BYTES_MAX, "{name} compiles code of the libraries again: return boxed futures to it");
    Ok(())
}

/// Returns the size of the functions that come from the crate of the program `name`, according to readelf's `table`.
///
/// Local symbols follow the name of their object file, which is `CRATE.HASH-cgu.NUMBER`. All functions of a program's
/// crate are local, except `main`. A library may have the same name as the program, but the program's objects are
/// linked first.
fn own_bytes(table: &str, name: &str) -> u64 {
    let mut own_crate = None;
    let mut is_own = false;
    let mut bytes = 0;
    for line in table.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, _, _, "FILE", .., file] => {
                let of_crate = file.split('-').next().filter(|found| found.split('.').next() == Some(name));
                own_crate = own_crate.or(of_crate);
                is_own = of_crate.is_some() && of_crate == own_crate;
            }
            [_, _, size, "FUNC", "LOCAL", ..] if is_own => {
                let size = size.strip_prefix("0x").map_or_else(|| size.parse(), |hex| u64::from_str_radix(hex, 16));
                bytes += size.expect("readelf prints a size there");
            }
            _ => {}
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "
   Num:    Value          Size Type    Bind   Vis      Ndx Name
     1: 0000000000000000     0 FILE    LOCAL  DEFAULT  ABS crtstuff.c
     2: 0000000000001000    40 FUNC    LOCAL  DEFAULT   15 frame_dummy
     3: 0000000000000000     0 FILE    LOCAL  DEFAULT  ABS rqlite.11aa-cgu.0
     4: 0000000000002000   100 FUNC    LOCAL  DEFAULT   15 small
     5: 0000000000003000   999 OBJECT  LOCAL  DEFAULT   12 data
     6: 0000000000000000     0 FILE    LOCAL  DEFAULT  ABS rqlite.11aa-cgu.1
     7: 0000000000004000 0x20000 FUNC    LOCAL  HIDDEN    15 large
     8: 0000000000000000     0 FILE    LOCAL  DEFAULT  ABS rqlite.22bb-cgu.0
     9: 0000000000030000   500 FUNC    LOCAL  DEFAULT   15 of_the_library
    10: 0000000000000000     0 FILE    LOCAL  DEFAULT  ABS rqlite_shell.33cc-cgu.0
    11: 0000000000031000   700 FUNC    LOCAL  DEFAULT   15 of_the_shell
    12: 0000000000032000   900 FUNC    GLOBAL DEFAULT   15 main";

    #[test]
    fn only_functions_of_the_programs_crate_count() {
        assert_eq!(own_bytes(TABLE, "rqlite"), 100 + 0x20000);
        assert_eq!(own_bytes(TABLE, "rqlited"), 0);
    }
}
