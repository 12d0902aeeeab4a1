//! Generates databases like those of real applications from a seed: a schema, writes to it, and the queries that show
//! its content.
//!
//! The result is SQL text and a description of the tables. This crate runs nothing and doesn't depend on the server, so
//! a test can use any SQLite to compute the expected results. Except for [`random_sql`], the SQL gives the same results
//! in every version of SQLite: it doesn't use the clock or random numbers, and never converts a real number to text.
//!
//! ```text
//! let mut generator = Generator::new(seed, sqlite_version);
//! let schema = generator.schema();          // run `schema.statements`, which all succeed
//! let write = generator.write(&schema);     // may violate a constraint, as an application's write may
//! schema.tables[0].queries                  // equal databases give equal answers
//! ```

pub mod lines;
mod mistakes;
mod names;
pub mod random;
pub mod random_sql;
pub mod rqlite;
mod schema;
pub mod undo;
mod values;
mod virtual_tables;
mod writes;

pub use names::{identifier, literal};
use random::Random;
pub use values::WORDS;

/// The column in which a row has its number. Each `INSERT` gives a new one, and no `UPDATE` changes it. A copy of a row
/// has the number of the original, and a row that a trigger has inserted has none.
pub const NUMBER: &str = "row_number";

/// The source of schemas and writes. The same seed and the same calls give the same results.
pub struct Generator {
    random: Random,
    sqlite_version: u32,
    /// The [`NUMBER`] of the last row.
    last_number: u64,
}

/// A database without rows.
#[derive(Clone, Debug)]
pub struct Schema {
    pub encoding: Encoding,
    /// The statements that create the schema in a new file, without semicolons. Some end in a `--` comment, so the
    /// caller must add a line break before the semicolon.
    pub statements: Vec<String>,
    /// The tables and views, without the shadow tables of virtual tables.
    pub tables: Vec<Table>,
}

/// The text encoding of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Utf8,
    Utf16Le,
    Utf16Be,
}

/// A table, a virtual table or a view.
#[derive(Clone, Debug)]
pub struct Table {
    pub name: String,
    pub kind: Kind,
    /// In an ordinary table, the first column is the key or a part of it, and the last column has words to search for.
    pub columns: Vec<Column>,
    /// Whether it has the column [`NUMBER`], which isn't among the `columns`.
    is_numbered: bool,
    /// A name for the rowid that no column hides, if the table has rowids.
    pub rowid: Option<&'static str>,
    /// The tables and views from which this table gets its rows, directly or indirectly.
    pub sources: Vec<String>,
    /// The queries that show all of its content, and what searches find in it. Their rows have a defined order.
    pub queries: Vec<Query>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Ordinary {
        key: Key,
        is_strict: bool,
    },
    /// A view of one table. `INSTEAD OF` triggers forward its writes to that table.
    View,
    Search(Search),
    RTree,
}

/// What identifies the rows of an ordinary table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    /// Only the rowid.
    None,
    Unique,
    Integer,
    Autoincrement,
    /// `INTEGER PRIMARY KEY DESC`, which is not the rowid.
    Descending,
    Text,
    Composite,
    WithoutRowid,
    CompositeWithoutRowid,
}

/// Where a full-text table has its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Search {
    Own,
    /// In another table or a view.
    External,
    Contentless,
    /// Nowhere, but rows can be deleted.
    ContentlessDelete,
}

#[derive(Clone, Debug)]
pub struct Column {
    pub name: String,
    pub content: Content,
}

/// What is written to a column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    Any,
    Integer,
    Real,
    Text,
    Blob,
    Words,
    /// Keys of the table with this index in [`Schema::tables`].
    Reference(usize),
    /// Nothing: SQLite computes it.
    Generated,
}

/// `SELECT columns FROM from`. The columns are separate so that a test can choose how to print their values.
#[derive(Clone, Debug)]
pub struct Query {
    pub columns: Vec<String>,
    pub from: String,
}

impl Generator {
    /// `sqlite_version` is the oldest SQLite that has to run the statements, such as 3040001 for 3.40.1. STRICT needs
    /// 3.37.
    pub fn new(seed: u64, sqlite_version: u32) -> Generator {
        // Several generators may write to one database, so each seed has its own range of numbers.
        Generator { random: Random::new(seed), sqlite_version, last_number: (seed % (1 << 36)) << 16 }
    }

    /// Returns a random number below `end`, for the caller's own choices.
    pub fn below(&mut self, end: usize) -> usize {
        self.random.below(end)
    }

    /// Returns some of the tables, at least one.
    pub fn some_tables<'a>(&mut self, schema: &'a Schema) -> Vec<&'a Table> {
        let first = self.random.below(schema.tables.len());
        let tables = schema.tables.iter().enumerate();
        tables.filter(|(index, _)| *index == first || self.random.percent(25)).map(|(_, table)| table).collect()
    }
}

impl Table {
    fn column(&self, index: usize) -> String {
        identifier(&self.columns[index].name)
    }

    fn words_column(&self) -> String {
        self.column(self.columns.len() - 1)
    }

    /// Returns the expressions that identify a row, separated by commas.
    fn identity(&self) -> String {
        match (self.rowid, self.kind) {
            (Some(rowid), _) => rowid.into(),
            (None, Kind::Ordinary { key: Key::CompositeWithoutRowid, .. }) => {
                format!("{}, {}", self.column(0), self.column(1))
            }
            (None, _) => self.column(0),
        }
    }
}
