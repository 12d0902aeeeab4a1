//! Rebuilds the indexes and generated columns of a file for which another version of SQLite has computed different
//! values.
//!
//! Versions differ in how they round, convert between numbers and text, and compute dates. With an index that has the
//! entries of another version, queries miss rows and writes fail.

use std::ffi::CStr;
use std::path::Path;

use rusqlite::Connection;
use rusqlite::config::DbConfig;
use rusqlite::scans::{self, Item, Kind};

use super::{CheckError, Defect, Findings, display_name, one_line, open_untrusted, watch_faults};
use crate::SqlError;
use crate::binding::connection::CACHE_BYTES;
use crate::binding::statement::Statement;
use crate::integrity::checksums::incoming;
use crate::setup::sqlite_version;
use rqlite_base::sql::identifier_bytes;
use rqlite_base::world::Disk;

/// Rebuilds the items that the check has found stale in the file at `path`, and returns a message for each. The file
/// must be a temporary copy, because it is written without a journal, and is damaged after an error.
pub fn rebuild(disk: &dyn Disk, path: &Path, findings: &Findings) -> Result<Vec<String>, CheckError> {
    incoming::discard(disk, path).map_err(super::unreadable)?;
    watch_faults(|| {
        let connection = open_untrusted(path, disk.sqlite_vfs())?;
        allow_writes(&connection)?;
        let mut stale: Vec<&Item> = findings.stale.iter().collect();
        // Stored columns come last, because they are recomputed by an UPDATE, which fails if a stale index lacks the
        // row's entry. One UPDATE recomputes all stored columns of a table, so each table is listed only once.
        stale.sort_by_key(|item| (item.kind == Kind::StoredColumn, &item.table, &item.name));
        stale.dedup_by(|a, b| a.kind == Kind::StoredColumn && b.kind == a.kind && b.table == a.table);
        stale.into_iter().map(|item| rebuild_item(&connection, item)).collect()
    })
}

fn allow_writes(connection: &Connection) -> rusqlite::Result<()> {
    // Defensive mode forbids `journal_mode=off`, so it is turned off for a moment.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, false)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false)?;
    connection.execute_batch("PRAGMA query_only=OFF; PRAGMA synchronous=OFF; PRAGMA ignore_check_constraints=ON")?;
    connection.pragma_update(None, "journal_mode", "off")?;
    connection.pragma_update(None, "cache_size", -CACHE_BYTES / 1024)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
    Ok(())
}

fn rebuild_item(connection: &Connection, item: &Item) -> Result<String, Defect> {
    let table = display_name(&item.table);
    let name = display_name(&item.name);
    let version = sqlite_version();
    let (what, remedy, rebuilt) = match item.kind {
        Kind::StoredColumn => (
            format!("the stored generated columns of table {table}"),
            "correct the rows, or drop the indexes on these columns,",
            recompute(connection, &item.table),
        ),
        Kind::FullText => {
            let name = identifier_bytes(item.name.to_bytes());
            let sql = [b"INSERT INTO ", &name[..], b"(", &name, b") VALUES('rebuild')"].concat();
            (format!("the full-text index of table {table}"), "create the table again", run(connection, &sql))
        }
        _ => (
            format!("index {name} of table {table}"),
            "correct the rows so that REINDEX succeeds in this version, or drop the index,",
            reindex(connection, &item.name),
        ),
    };
    match rebuilt {
        Ok(()) => Ok(format!("rebuilt {what}, for which SQLite {version} computes other values than the file had")),
        Err(error) => Err(Defect::Found(format!(
            "cannot rebuild {what}, for which SQLite {version} computes other values than the file has: {}; {remedy} with the \
             program that wrote the file",
            one_line(&error.message)
        ))),
    }
}

fn reindex(connection: &Connection, index: &CStr) -> Result<(), SqlError> {
    run(connection, &[b"REINDEX main.", &identifier_bytes(index.to_bytes())[..]].concat())
}

/// Recomputes the stored generated columns of a table. Any UPDATE of a row recomputes them, but SQLite only maintains
/// the indexes on the columns that the UPDATE names. The table's computed indexes would then be corrupt, so they are
/// rebuilt afterwards.
fn recompute(connection: &Connection, table: &CStr) -> Result<(), SqlError> {
    let name = identifier_bytes(table.to_bytes());
    // Find a column that can be updated. `table_info` leaves out generated columns.
    let mut column = Vec::new();
    each_row(connection, &[b"PRAGMA table_info(", &name[..], b")"].concat(), |row| {
        column = identifier_bytes(row.value(1).as_bytes().unwrap_or_default());
    })?;
    let before = count_orphans(connection);
    run(connection, &[b"UPDATE OR ABORT ", &name[..], b" SET ", &column, b" = ", &column].concat())?;
    for item in scans::items(connection)? {
        if item.kind == Kind::Index && item.is_computed && *item.table == *table {
            reindex(connection, &item.name)?;
        }
    }
    if count_orphans(connection) > before {
        return Err(SqlError::foreign_key());
    }
    Ok(())
}

/// Returns how many rows violate foreign keys, or `None` if SQLite can't check them because of how a foreign key is
/// defined.
fn count_orphans(connection: &Connection) -> Option<u64> {
    let mut count = 0;
    each_row(connection, b"PRAGMA foreign_key_check", |_| count += 1).ok().map(|()| count)
}

fn run(connection: &Connection, sql: &[u8]) -> Result<(), SqlError> {
    each_row(connection, sql, |_| {})
}

/// Runs a statement, and calls `row` for each row. The SQL is given as bytes, because names in a loaded file may not be
/// UTF-8.
fn each_row(connection: &Connection, sql: &[u8], mut row: impl FnMut(&Statement)) -> Result<(), SqlError> {
    // SAFETY: the connection is open, and the statement is dropped before this function returns.
    let prepared = unsafe { Statement::prepare(connection.handle(), sql, 0) }?;
    let mut statement = prepared.statement.expect("the text contains a statement");
    while statement.step()? {
        row(&statement);
    }
    Ok(())
}
