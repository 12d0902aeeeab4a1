//! Writes the statements of a dump that restore the counters of AUTOINCREMENT.
//!
//! SQLite keeps the counters in the table `sqlite_sequence`, which it creates together with the first table that needs
//! it. When a dump is loaded, each INSERT raises the counter of its table to the inserted rowid. That isn't enough if
//! the rows with the highest rowids were deleted, so a dump also sets the counters explicitly.

use std::collections::BTreeMap;

use super::DumpPart;
use super::literal::{write_text, write_value};
use super::rows::Table;
use super::schema::{Kind, Object, bytes, pragma, query};
use crate::SqlError;
use crate::binding::connection::Connection;
use crate::binding::value::Value;
use rqlite_base::sql::{identifier_bytes, words};

/// Makes SQLite create `sqlite_sequence` if no table of the dump does.
const CREATE: &str = "CREATE TABLE rqlite_needs_sqlite_sequence(id INTEGER PRIMARY KEY AUTOINCREMENT);\n\
                      DROP TABLE rqlite_needs_sqlite_sequence;\n";

/// The counters of a database, by the names of their tables.
pub(crate) struct Counters(BTreeMap<Vec<u8>, Value>);

/// A table with AUTOINCREMENT.
struct Counted<'a> {
    /// Its position among the tables of the dump.
    position: usize,
    name: &'a [u8],
    counter: Option<&'a Value>,
    /// The value that the counter would have after inserting only the rows. `None`: there are no rows.
    implied: Option<i64>,
}

impl Counters {
    pub(crate) fn read(connection: &Connection, objects: &[Object]) -> Result<Counters, SqlError> {
        if !objects.iter().any(|object| object.kind == Kind::Sequence) {
            return Ok(Counters(BTreeMap::new()));
        }
        // The order is descending so that, if a name occurs twice, the first row overwrites the later one in the map.
        let rows = query(connection, b"SELECT name, seq FROM sqlite_sequence ORDER BY rowid DESC")?;
        Ok(Counters(rows.into_iter().map(|row| (bytes(&row[0]).to_vec(), row[1].clone())).collect()))
    }

    /// Returns the steps that set the counters, and the number of `tables` that come before them.
    pub(crate) fn plan(&self, connection: &Connection, tables: &[Object]) -> Result<(usize, Vec<DumpPart>), SqlError> {
        let mut counted = Vec::new();
        for (position, table) in tables.iter().enumerate().filter(|(_, table)| has_autoincrement(table)) {
            let implied = implied(connection, &table.name)?;
            counted.push(Counted { position, name: &table.name, counter: self.0.get(&table.name), implied });
        }
        let Some(position) = tables.iter().position(|table| table.kind == Kind::Sequence) else {
            return Ok((tables.len(), counted.iter().filter_map(Counted::correction).collect()));
        };
        if counted.is_empty() && self.0.is_empty() {
            return Ok((position, Vec::new()));
        }

        let mut steps = Vec::from_iter(counted.is_empty().then(|| DumpPart::text(CREATE)));
        // Quirk: there are two semicolons, as in rqlite's dump.
        steps.push(DumpPart::text("DELETE FROM \"sqlite_sequence\";;\n"));
        steps.push(DumpPart::Rows(Table::read(connection, &tables[position].name)?.without_rowids()));
        // rqlite writes `sqlite_sequence` at its alphabetical position, even if the table doesn't exist yet at that
        // point of a load, or if later rows change the counters. Use the same position if neither is the case, and
        // otherwise write it after all tables.
        let fits = counted.iter().any(|table| table.position < position)
            && counted.iter().all(|table| table.position < position || !table.is_raised_by_rows());
        Ok((if fits { position } else { tables.len() }, steps))
    }
}

impl Counted<'_> {
    fn is_raised_by_rows(&self) -> bool {
        self.implied
            .is_some_and(|implied| !matches!(self.counter, Some(Value::Integer(counter)) if *counter >= implied))
    }

    /// Returns a step that sets only this counter, unless inserting the rows already gives it the right value. A dump
    /// of selected tables must leave the counters of other tables unchanged.
    fn correction(&self) -> Option<DumpPart> {
        if self.counter == self.implied.map(Value::Integer).as_ref() {
            return None;
        }
        let mut name = Vec::new();
        write_text(self.name, &mut name);
        let mut text = [b"DELETE FROM \"sqlite_sequence\" WHERE name=", &name[..], b";\n"].concat();
        if let Some(counter) = self.counter {
            text.extend([b"INSERT INTO \"sqlite_sequence\" VALUES(", &name[..], b","].concat());
            write_value(counter.borrow(), &mut text);
            text.extend(b");\n");
        }
        Some(DumpPart::Text(text))
    }
}

/// Whether the table's definition has AUTOINCREMENT. Searching for the unquoted word is enough, because it is a
/// keyword, and can't be a name.
fn has_autoincrement(table: &Object) -> bool {
    matches!(table.kind, Kind::Table | Kind::Reserved)
        && words(&String::from_utf8_lossy(&table.sql)).any(|word| word.is("AUTOINCREMENT"))
}

fn implied(connection: &Connection, table: &[u8]) -> Result<Option<i64>, SqlError> {
    let columns = pragma(connection, "table_info", table)?;
    let Some(key) = columns.iter().find(|row| row[5] == Value::Integer(1)) else { return Ok(None) };
    let sql = [b"SELECT max(", &identifier_bytes(bytes(&key[1]))[..], b") FROM ", &identifier_bytes(table)].concat();
    Ok(query(connection, &sql)?[0][0].borrow().as_i64().ok().map(|highest| highest.max(0)))
}
