//! The WAL and the rollback journal beside a database file of a user. SQLite applies them to whatever file has that
//! name, so everything that writes such a file asks [`ensure_none`] first.

use std::fs;
use std::path::Path;

/// Returns the path of the WAL or the rollback journal of the database at `path`, if it has one that isn't empty.
pub fn find(path: &Path) -> Option<String> {
    // SQLite follows symbolic links, and looks for its other files beside the real one.
    let path = path.canonicalize().unwrap_or_else(|_| path.into());
    let journals = ["-wal", "-journal"].map(|suffix| format!("{}{suffix}", path.display()));
    journals.into_iter().find(|journal| fs::metadata(journal).is_ok_and(|file| file.len() > 0))
}

/// Fails if a new database at `path` would get the changes of an older one.
pub fn ensure_none(path: &Path) -> Result<(), String> {
    let Some(journal) = find(path) else { return Ok(()) };
    let remedy = if path.exists() { "open the older one with sqlite3" } else { "remove it" };
    Err(format!("{journal} belongs to the older file, and would damage the new one; {remedy}, or choose another name"))
}
