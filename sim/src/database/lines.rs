//! Describes a database as an application sees it, so that two databases can be compared. The description is a set of
//! *lines*: one string for each schema object, each row, and each result of a full-text search. It leaves out how a
//! full-text index stores its words.

use generator::lines::Lines;
use generator::{NUMBER, WORDS, identifier, literal};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Result};

use crate::world::trace::{HASH_START, fold};

/// A table of the application. SQLite's own tables and the shadow tables of virtual tables are not included.
pub struct Table {
    pub name: String,
    pub is_virtual: bool,
    /// An expression for the rowid; `0` if there is none.
    pub rowid: &'static str,
    /// The stored columns. In the table `noise`, the columns that depend on an entry's time and random seed are left
    /// out, because the model doesn't know these values.
    pub columns: Vec<String>,
    /// For each of the `columns`, what its values begin with in [`Lines`].
    marks: Vec<&'static str>,
    sql: String,
}

pub fn tables(connection: &Connection) -> Result<Vec<Table>> {
    let mut listed = connection.prepare_cached(
        "SELECT l.name, l.type = 'virtual', wr, sql FROM pragma_table_list l JOIN sqlite_schema s ON s.name = l.name AND s.type = 'table'
         WHERE l.type IN ('table', 'virtual') AND l.name NOT GLOB 'sqlite_*'",
    )?;
    let table = |row: &rusqlite::Row<'_>| {
        let name: String = row.get(0)?;
        let is_without_rowid: bool = row.get(2)?;
        let mut columns = connection.prepare_cached("SELECT name, hidden, pk > 0 FROM pragma_table_xinfo(?)")?;
        let columns = columns
            .query_map([&name], |row| Ok((row.get::<_, String>(0)?, row.get::<_, u8>(1)?, row.get::<_, bool>(2)?)))?;
        // Ignore errors: a full-text index whose content table was dropped may even fail to list its columns.
        let columns: Vec<_> = columns.map_while(Result::ok).collect();
        let is_free = |rowid: &&str| !is_without_rowid && !columns.iter().any(|(name, ..)| name == rowid);
        let rowid = ["rowid", "oid", "_rowid_"].into_iter().find(is_free).unwrap_or("0");
        let columns = columns
            .into_iter()
            .filter(|(column, hidden, _)| [0, 3].contains(hidden) && (name != "noise" || column == "op"));
        let marked = |(column, hidden, is_key): (String, u8, bool)| {
            let mark = match () {
                () if hidden == 3 => "=",
                () if is_key => "*",
                () if column == NUMBER || name == "ops" && column == "op" => "#",
                () => "",
            };
            (column, mark)
        };
        let (columns, marks) = columns.map(marked).unzip();
        Ok(Table { name, is_virtual: row.get(1)?, rowid, columns, marks, sql: row.get(3)? })
    };
    listed.query_map([], table)?.collect()
}

impl Table {
    /// Returns the query for its rows: first the columns, then the rowid.
    pub fn query(&self) -> String {
        let columns: String = self.columns.iter().map(|column| identifier(column) + ", ").collect();
        format!("SELECT {columns}{} FROM {}", self.rowid, identifier(&self.name))
    }
}

/// Returns the lines of the database. In each line, the part after the `@` is the hidden rowid.
pub fn of(connection: &Connection) -> Result<Lines> {
    let mut reader = Reader { connection, lines: Vec::new() };
    // A rename puts the name of a shadow table in double quotes. A dump lets the module create it, with single quotes.
    reader.add(
        "schema",
        r#"SELECT tbl_name, type, name, replace(rtrim(sql, char(10)), 'TABLE ' || quote(name), 'TABLE "' || name || '"'), 0
           FROM sqlite_schema WHERE name NOT GLOB 'sqlite_s*'"#,
    );
    reader.add("pragma|", "SELECT *, 0 FROM pragma_user_version, pragma_application_id");
    reader.add("counter", "SELECT *, 0 FROM sqlite_sequence");
    for table in tables(connection)? {
        let Table { name, sql, .. } = &table;
        let quoted = identifier(&table.name);
        if !table.is_virtual {
            reader.add_marked(&format!("row|{name}"), &table.query(), &table.marks);
        } else if !sql.contains("content=") && !sql.contains("content =") {
            // The rowid is visible here, and it identifies the row. As text, even 0 differs from "no rowid".
            reader.add(&format!("row|{name}"), &format!("SELECT *, rowid, CAST(rowid AS TEXT) FROM {quoted}"));
        }
        for word in WORDS.iter().filter(|_| table.is_virtual && sql.contains(" USING fts") && name != "words") {
            let search = format!("SELECT rowid, 0 FROM {quoted} WHERE {quoted} MATCH '{word}'");
            reader.add(&format!("found|{name}|{word}"), &search);
        }
    }
    Ok(reader.lines.into_iter().collect())
}

/// Like [`of`], but adds a line for each row that violates a foreign key, for each problem that the integrity check
/// finds, and for each full-text index that matches its content.
pub fn with_checks(connection: &Connection) -> Result<Lines> {
    let mut reader = Reader { connection, lines: of(connection)?.iter().collect() };
    reader.add("damage|", "SELECT *, 0 FROM pragma_integrity_check WHERE integrity_check NOT GLOB 'ok' AND integrity_check NOT GLOB '*FTS*'");
    for Table { name, sql, .. } in tables(connection)? {
        if sql.contains("REFERENCES") {
            let orphans = format!("SELECT rowid, fkid, 0 FROM pragma_foreign_key_check({})", literal(&name));
            reader.add(&format!("orphans|{name}"), &orphans);
        }
        let check = format!("INSERT INTO {0}({0}, rank) VALUES('integrity-check', 1)", identifier(&name));
        if sql.contains(" USING fts5") && connection.execute_batch(&check).is_ok() {
            reader.lines.push((format!("sound|{name}"), 1));
        }
    }
    Ok(reader.lines.into_iter().collect())
}

/// Leaves out the hidden rowids, which SQL text and VACUUM don't keep.
pub fn without_rowids(lines: &Lines) -> Lines {
    lines.iter().map(|(line, count)| (line.split('@').next().unwrap_or_default().into(), count)).collect()
}

/// Describes the first lines that only `found` has (+), or only `expected` (-).
pub fn difference(expected: &Lines, found: &Lines) -> String {
    let step = expected.step_to(found);
    let first: Vec<String> = step.iter().take(6).map(|(line, count)| format!("{count:+} {line:?}")).collect();
    format!("{} lines differ: {}", step.size(), first.join(", "))
}

struct Reader<'a> {
    connection: &'a Connection,
    lines: Vec<(String, i64)>,
}

impl Reader<'_> {
    /// Adds a line for each row of the query. If a migration has broken the query, these lines are missing.
    fn add(&mut self, start: &str, sql: &str) {
        self.add_marked(start, sql, &[]);
    }

    /// Like [`Reader::add`], but prefixes the values of each column with its mark.
    fn add_marked(&mut self, start: &str, sql: &str, marks: &[&str]) {
        let Ok(mut query) = self.connection.prepare(sql) else { return };
        let last = query.column_count() - 1;
        let mut rows = query.raw_query();
        while let Ok(Some(row)) = rows.next() {
            let mut line = start.to_string();
            for column in 0..=last {
                line.push(if column == last { '@' } else { '|' });
                line += marks.get(column).copied().unwrap_or_default();
                line += &shown(row.get_ref_unwrap(column));
            }
            self.lines.push((line, 1));
        }
    }
}

fn shown(value: ValueRef<'_>) -> String {
    match value {
        ValueRef::Null => "NULL".into(),
        ValueRef::Integer(integer) => integer.to_string(),
        ValueRef::Real(real) => format!("{real:?}"),
        ValueRef::Text(text) => match std::str::from_utf8(text) {
            Ok(text) if text.len() < 30 && !text.contains(['@', '|']) => format!("'{text}"),
            _ => format!("text {:x}", fold(HASH_START, text)),
        },
        ValueRef::Blob(blob) => format!("blob {:x}", fold(HASH_START, blob)),
    }
}
