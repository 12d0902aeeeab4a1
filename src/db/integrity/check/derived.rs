//! Checks that the data which is derived from the rows of a table matches these rows: indexes, stored generated columns
//! and full-text indexes.
//!
//! `integrity_check` looks up each row in each index, which reads pages in random order. This check instead reads the
//! table and each index once, sequentially, and compares checksums of the expected and the actual entries. That is
//! equivalent: if the index is sorted and has exactly the expected entries, each look-up would succeed.

use std::hash::RandomState;

use rusqlite::scans::{self, Item, Kind, Sum};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ffi};

use super::structure::{each_complaint, fail};
use super::{Defect, Findings, describe, display_name, is_expression_error, missing};
use crate::binding::setup::sqlite_version;
use rqlite_base::sql::identifier;

/// Whether [`check`] has anything to do for this item.
pub(super) fn needs_check(item: &Item) -> bool {
    !matches!(item.kind, Kind::Check | Kind::VirtualColumn)
}

/// Checks the items of one table.
pub(super) fn check(connection: &Connection, items: &[Item]) -> Result<Findings, Defect> {
    // The hash key is random, so the file's author can't construct a collision. Different entries have the same sum
    // only once in 2^64 times.
    let key = RandomState::new();
    let indexes: Vec<&Item> = items.iter().filter(|item| item.kind == Kind::Index).collect();
    let mut sums = scans::sum_rows(connection, &indexes, &key).into_iter();
    items.iter().try_fold(Findings::default(), |all, item| {
        let differs = match item.kind {
            Kind::Index => index_differs(connection, item, sums.next().expect("each index has a sum"), &key),
            Kind::PrimaryKey => scans::sum_entries(connection, item, &key).map(|_| false),
            Kind::StoredColumn => scans::is_violated(connection, item),
            Kind::FullText => Ok(full_text_differs(connection, item).unwrap_or(false)),
            Kind::Check | Kind::VirtualColumn => Ok(false),
        };
        Ok(all.and(judge(connection, item, differs)?))
    })
}

/// Says what the outcome of a comparison means. An item is skipped if it needs a function or a collation that this
/// program doesn't have.
fn judge(connection: &Connection, item: &Item, differs: rusqlite::Result<bool>) -> Result<Findings, Defect> {
    let mut findings = Findings::default();
    match differs {
        Ok(false) => {}
        Ok(true) if item.is_computed => findings.stale.push(item.clone()),
        Ok(true) => return Err(Defect::Found(damage(connection, item))),
        Err(error) if is_expression_error(&error) => {
            let why = describe(error);
            // A stored column whose expression fails is accepted. Its values can't change, because any update of the
            // row fails too.
            if !missing::is_cause_of(&why) && item.kind != Kind::StoredColumn {
                return Err(Defect::Found(format!(
                    "SQLite {} can't compute index {} ({why}), so REINDEX is impossible; drop the index or correct the rows with \
                     the program that wrote the file",
                    sqlite_version(),
                    display_name(&item.name)
                )));
            }
        }
        Err(error) if item.kind != Kind::StoredColumn && is_corrupt(&error) => {
            return Err(Defect::Found(damage(connection, item)));
        }
        Err(error) => return Err(error.into()),
    }
    Ok(findings)
}

/// Compares the entries of an index with those that the `rows` of its table call for.
fn index_differs(
    connection: &Connection,
    index: &Item,
    rows: rusqlite::Result<Sum>,
    key: &RandomState,
) -> rusqlite::Result<bool> {
    let entries = scans::sum_entries(connection, index, key)?;
    let rows = rows?;
    if entries == rows || index.is_computed || entries.count != rows.count {
        return Ok(entries != rows);
    }
    // The sums differ, but they are stricter than SQLite. For example, SQLite doesn't mind if the index stores a
    // primary key with NOCASE in a different case than the table. Let `integrity_check` decide.
    Ok(each_complaint(connection, &integrity_check(index), fail).is_err())
}

/// Whether a full-text index differs from what this SQLite would build. Versions of SQLite find different words in a
/// floating-point number, and in a string with a zero byte. Checking a full-text index takes as long as building it, so
/// it is only checked if the table has such a value. An error means that the table can't be used here, for example
/// because its tokenizer is missing.
fn full_text_differs(connection: &Connection, table: &Item) -> rusqlite::Result<bool> {
    let name = table.name.to_str()?;
    let mut content = connection.prepare(&format!("SELECT * FROM {}", identifier(&format!("{name}_content"))))?;
    let columns = content.column_count();
    let mut rows = content.raw_query();
    while let Some(row) = rows.next()? {
        if (0..columns).any(|column| depends_on_version(row.get_ref_unwrap(column))) {
            let sql = format!("PRAGMA integrity_check({})", identifier(name));
            return connection.query_row(&sql, [], |row| Ok(row.get::<_, String>(0)? != "ok"));
        }
    }
    Ok(false)
}

fn depends_on_version(value: ValueRef) -> bool {
    match value {
        ValueRef::Real(_) => true,
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.contains(&0),
        ValueRef::Null | ValueRef::Integer(_) => false,
    }
}

fn is_corrupt(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ffi::ErrorCode::DatabaseCorrupt)
}

/// Describes what is wrong with an index, with the message of `integrity_check` if that has one.
fn damage(connection: &Connection, index: &Item) -> String {
    let table = display_name(&index.table);
    let name = display_name(&index.name);
    if index.kind == Kind::PrimaryKey {
        return format!("row not in PRIMARY KEY order for {table}");
    }
    let ending = format!(" index {name}");
    let stop_at_index = |complaint: String| if complaint.ends_with(&ending) { fail(complaint) } else { Ok(()) };
    match each_complaint(connection, &integrity_check(index), stop_at_index) {
        Err(Defect::Found(complaint)) => complaint,
        _ => format!("index {name} doesn't match the rows of table {table}"),
    }
}

fn integrity_check(index: &Item) -> String {
    format!("integrity_check({})", identifier(&index.table.to_string_lossy()))
}
