//! The `sqlite3` program of this machine. Tests use it as an independent check of dumps, because it shares no code and
//! no options with our build of SQLite.

use std::fs;
use std::io::{Seek, Write};
use std::path::Path;

use harness::programs::program;

/// Returns the version as a number, such as 3040001 for 3.40.1.
pub fn version() -> u32 {
    let output = program("sqlite3").arg("--version").output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    text.split(['.', ' ']).take(3).fold(0, |version, part| version * 1000 + part.parse::<u32>().unwrap())
}

/// Whether this `sqlite3` parses each real number to the nearest floating-point value. Older versions are sometimes
/// wrong in the last bit.
pub fn reads_numbers_exactly() -> bool {
    version() >= 3_053_000
}

/// Runs all statements of a script, and returns what they print, and their errors.
pub fn try_run(database: &Path, script: impl AsRef<[u8]>) -> (String, String) {
    let mut input = tempfile::tempfile().unwrap();
    input.write_all(script.as_ref()).unwrap();
    input.rewind().unwrap();
    let output = program("sqlite3").arg(database).stdin(input).output().unwrap();
    assert!(output.status.code().is_some(), "sqlite3 ended with {}", output.status);
    (String::from_utf8_lossy(&output.stdout).into(), String::from_utf8_lossy(&output.stderr).into())
}

/// Runs a script that must not fail, and returns what it prints.
#[track_caller]
pub fn run(database: &Path, script: impl AsRef<[u8]>) -> String {
    let (output, errors) = try_run(database, script);
    assert!(errors.is_empty(), "{}: {errors}", database.display());
    output
}

/// Makes a new database with a script, and returns the file.
#[track_caller]
pub fn create(database: &Path, script: impl AsRef<[u8]>) -> Vec<u8> {
    let _ = fs::remove_file(database);
    run(database, script);
    fs::read(database).unwrap()
}

/// Returns an expression that prints the type and every bit of a value.
pub fn exactly(value: &str) -> String {
    format!("typeof({value}) || ':' || hex(iif(typeof({value}) = 'real', ieee754_to_blob({value}), {value}))")
}
