//! Writes a SQL dump: SQL text that recreates the database.
//!
//! The dump is identical to rqlite's, byte for byte, wherever rqlite's dump would restore the database correctly.
//! Elsewhere it differs as little as possible. Each row is written as soon as it is read, from a file that doesn't
//! change. The same file always results in the same dump.
//!
//! Source: rqlite `db/db.go` `Dump`; v10, df4edc42; `docs/reference/backup-and-restore.md`.

mod counters;
mod literal;
mod rows;
mod schema;
mod selection;
mod virtual_tables;

use std::collections::VecDeque;

use self::counters::Counters;
pub use self::literal::write_value;
use self::rows::{Rows, Table};
use self::schema::{Kind, Object};
use self::virtual_tables::VirtualTables;
use crate::SqlError;
use crate::binding::connection::Connection;
use crate::reads::query::Progress;
use rqlite_base::sql::dump::{HEADER, TextEncoding};

/// A dump in progress.
pub(crate) struct Dump {
    /// Declared first, so that its statement is dropped before the connection.
    rows: Option<Rows>,
    steps: VecDeque<DumpPart>,
    encoding: TextEncoding,
    connection: Connection,
}

/// A part of the dump that is still to be written.
enum DumpPart {
    /// Names and SQL text are bytes here, because SQLite doesn't check that they are UTF-8.
    Text(Vec<u8>),
    Rows(Table),
}

impl Dump {
    /// Plans a dump of the database that `connection` has open. If `tables` isn't empty, the dump contains only these
    /// tables and views, and what belongs to them.
    ///
    /// Errors: a table can't be read.
    pub(crate) fn new(connection: Connection, tables: &[String]) -> Result<Self, SqlError> {
        let encoding = connection.encoding()?;
        let steps = connection.authorizer.internally(|| plan(&connection, tables, encoding))?;
        Ok(Self { rows: None, steps: steps.into(), encoding, connection })
    }

    /// Continues until `out` contains `enough` bytes, or the dump is complete.
    pub(crate) fn advance(&mut self, out: &mut Vec<u8>, enough: usize) -> Result<Progress, SqlError> {
        while out.len() < enough {
            if let Some(rows) = &mut self.rows {
                if !rows.write(out)? {
                    self.rows = None;
                }
                continue;
            }
            match self.steps.pop_front() {
                None => return Ok(Progress::Finished),
                Some(DumpPart::Text(text)) => out.extend(text),
                Some(DumpPart::Rows(table)) => self.rows = Some(table.rows(&self.connection, self.encoding)?),
            }
        }
        Ok(Progress::Paused)
    }
}

impl DumpPart {
    fn text(text: impl Into<Vec<u8>>) -> DumpPart {
        DumpPart::Text(text.into())
    }
}

fn plan(connection: &Connection, named: &[String], encoding: TextEncoding) -> Result<Vec<DumpPart>, SqlError> {
    let mut objects = schema::objects(connection)?;
    let counters = Counters::read(connection, &objects)?;
    // Other tables, views and search indexes may refer to a table's rowids, so the dump preserves them. If the schema
    // has only one object, the dump stays identical to rqlite's, which renumbers the rows.
    let keeps_rowids = objects.len() > 1;
    let mut steps = vec![DumpPart::text(HEADER)];
    // The encoding pragma has a second purpose: it tells a load that bytes which aren't valid UTF-8 are intended, and
    // must not be converted.
    if encoding != TextEncoding::Utf8 || objects.iter().any(|object| str::from_utf8(&object.sql).is_err()) {
        steps.push(DumpPart::text(encoding.pragma()));
    }
    if named.is_empty() {
        for name in ["application_id", "user_version"] {
            if let Some(value) = connection.pragma(name)?.filter(|value| *value != 0) {
                steps.push(DumpPart::text(format!("PRAGMA {name}={value};\n")));
            }
        }
    } else {
        objects = selection::select(connection, objects, named)?;
    }

    let virtual_tables = VirtualTables::read(connection, &objects)?;
    let writes_schema = virtual_tables.writes_schema() || objects.iter().any(|object| object.kind == Kind::Reserved);
    if writes_schema {
        steps.push(DumpPart::text("PRAGMA writable_schema=ON;\n"));
    }
    // A virtual table that comes late may need views, so these then go between the tables.
    let has_late = objects.iter().any(|object| virtual_tables.is_late(object));
    let is_other = |object: &Object| object.kind == Kind::IndexOrTrigger || (object.kind == Kind::View && !has_late);
    let (others, mut tables): (Vec<_>, Vec<_>) = objects.into_iter().partition(is_other);
    tables.sort_by_cached_key(|table| (virtual_tables.is_late(table), table.kind == Kind::View, table.name.clone()));
    let (position, counters) = counters.plan(connection, &tables)?;
    let (before, after) = tables.split_at(position);
    plan_tables(connection, before, &virtual_tables, encoding, keeps_rowids, &mut steps)?;
    steps.extend(counters);
    plan_tables(connection, after, &virtual_tables, encoding, keeps_rowids, &mut steps)?;
    // These objects keep their original order, because the order of creation decides in which order triggers fire.
    steps.extend(others.iter().map(|object| DumpPart::Text(virtual_tables.creation(object))));
    if writes_schema {
        steps.push(DumpPart::text("PRAGMA writable_schema=OFF;\n"));
    }
    steps.push(DumpPart::text("COMMIT;\n"));
    Ok(steps)
}

fn plan_tables(
    connection: &Connection,
    tables: &[Object],
    virtual_tables: &VirtualTables,
    encoding: TextEncoding,
    keeps_rowids: bool,
    steps: &mut Vec<DumpPart>,
) -> Result<(), SqlError> {
    for object in tables {
        match object.kind {
            Kind::Table | Kind::Reserved => {
                let table = Table::read(connection, &object.name)?;
                let table = if keeps_rowids { table } else { table.without_rowids() };
                // This is a trial run. If the table can't be read, the dump fails before its first byte is sent, when
                // the response can still carry the error.
                table.rows(connection, encoding)?;
                steps.extend([DumpPart::Text(virtual_tables.creation(object)), DumpPart::Rows(table)]);
            }
            Kind::Virtual | Kind::View => steps.push(DumpPart::Text(virtual_tables.creation(object))),
            // Quirk: there are two semicolons, as in rqlite's dump.
            Kind::Statistics => steps.extend([
                DumpPart::text("ANALYZE \"sqlite_master\";;\n"),
                DumpPart::Rows(Table::read(connection, &object.name)?.without_rowids()),
            ]),
            Kind::Sequence | Kind::IndexOrTrigger => {}
        }
    }
    Ok(())
}
