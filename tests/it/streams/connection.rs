//! An ordinary connection to a SQLite file in WAL mode. It uses the SQLite library that the server is linked with,
//! because other versions report different row counts and error codes. It uses none of the server's own code: no VFS,
//! no hooks, no authorizer.

use std::cell::RefCell;
use std::path::Path;
use std::time::Duration;

use rusqlite::types::{Value, ValueRef};
use rusqlite::{TransactionState, ffi};

use super::request::{Answer, Arguments, Codes, Rows, Statement};

/// The pragmas that belong to a stream.
pub(super) const PRAGMAS: [&str; 5] =
    ["foreign_keys", "defer_foreign_keys", "recursive_triggers", "legacy_alter_table", "query_only"];

unsafe extern "C" {
    fn rqlite_set_changes(db: *mut ffi::sqlite3, changes: i64, total: i64);
}

pub(super) struct Connection {
    sqlite: rusqlite::Connection,
    /// See [`Connection::message`].
    message: RefCell<String>,
}

/// What `last_insert_rowid()`, `changes()` and `total_changes()` return.
#[derive(Clone, Copy)]
pub(super) struct Counts(i64, u64, u64);

/// Makes a new database in WAL mode. Statements that violate a constraint are left out.
pub(super) fn create(file: &Path, statements: &[String]) {
    let connection = rusqlite::Connection::open(file).unwrap();
    connection.execute_batch("PRAGMA synchronous=OFF").unwrap();
    for sql in statements {
        let result = connection.execute_batch(sql);
        assert!(result.is_ok() || !sql.starts_with("CREATE"), "{sql}: {result:?}");
    }
    connection.execute_batch("PRAGMA journal_mode=WAL").unwrap();
}

impl Connection {
    pub(super) fn open(file: &Path) -> Self {
        let connection = rusqlite::Connection::open(file).unwrap();
        connection.execute_batch("PRAGMA synchronous=OFF; PRAGMA foreign_keys=ON").unwrap();
        connection.busy_timeout(Duration::ZERO).unwrap();
        Self { sqlite: connection, message: RefCell::default() }
    }

    pub(super) fn run(&self, statement: &Statement) -> Answer {
        self.message.take();
        let failed = |error: rusqlite::Error| {
            self.message.replace(error.to_string());
            codes(error)
        };
        let mut prepared = self.sqlite.prepare(&statement.sql).map_err(failed)?;
        let values: Vec<_> = match &statement.arguments {
            Arguments::Positional(values) => (1..).map(Some).zip(values).collect(),
            Arguments::Named(values) => {
                values.iter().map(|(name, value)| (prepared.parameter_index(name).unwrap(), value)).collect()
            }
        };
        // SQLite would use NULL for a missing argument. The server refuses the statement, as libSQL does.
        if values.len() != prepared.parameter_count() || values.iter().any(|(index, _)| index.is_none()) {
            return Err(Codes::primary("ARGS_INVALID"));
        }
        for (index, value) in values {
            prepared.raw_bind_parameter(index.unwrap(), value).unwrap();
        }
        let mut answer = Rows::default();
        let mut rows = prepared.raw_query();
        while let Some(row) = rows.next().map_err(failed)? {
            answer.rows.push((0..row.as_ref().column_count()).map(|at| value(row.get_ref_unwrap(at))).collect());
        }
        drop(rows);
        answer.columns = prepared.column_names().map(String::from).collect();
        if !statement.wants_rows {
            answer.rows.clear();
        }
        if statement.counts_rows() {
            answer.affected = self.sqlite.changes();
            answer.last_rowid = self.sqlite.last_insert_rowid();
        }
        Ok(answer)
    }

    /// Returns SQLite's error message for the last [`Connection::run`]. It is empty if SQLite reported no error.
    pub(super) fn message(&self) -> String {
        self.message.borrow().clone()
    }

    /// Loads the current schema, and connects the virtual tables. Otherwise errors would depend on what a connection
    /// has cached.
    pub(super) fn load_schema(&self) {
        let mut names = self.sqlite.prepare("SELECT name FROM sqlite_schema WHERE sql LIKE 'CREATE VIRTUAL%'").unwrap();
        for name in names.query_map([], |row| row.get::<_, String>(0)).unwrap() {
            self.sqlite.prepare(&format!("SELECT * FROM {}", generator::identifier(&name.unwrap()))).unwrap();
        }
    }

    /// Returns the schema, and then the rows of each table. How a search index is split into segments isn't a part of
    /// that.
    pub(super) fn content(&self) -> Vec<Rows> {
        let rows = |sql: &str| self.run(&Statement::new(sql)).unwrap();
        let mut content =
            vec![rows("SELECT type, name, sql FROM sqlite_schema ORDER BY 1, 2"), rows("PRAGMA user_version")];
        for row in
            rows("SELECT name FROM pragma_table_list WHERE type = 'table' AND name NOT GLOB '*_schema' ORDER BY 1").rows
        {
            let Value::Text(name) = &row[0] else { panic!("a name is a text") };
            content.push(rows(&format!("SELECT * FROM {} NOT INDEXED", generator::identifier(name))));
        }
        content
    }

    /// Runs a `DROP TABLE` that leaves the rows of other tables alone.
    pub(super) fn run_sparing_children(&self, statement: &Statement) -> Answer {
        let spare = |is_on| rusqlite::set_switch(&self.sqlite, rusqlite::Switch::DropSparesChildren, is_on).unwrap();
        spare(true);
        let answer = self.run(statement);
        spare(false);
        answer
    }

    pub(super) fn is_autocommit(&self) -> bool {
        self.sqlite.is_autocommit()
    }

    pub(super) fn has_snapshot(&self) -> bool {
        self.sqlite.transaction_state(None::<&str>).unwrap() != TransactionState::None
    }

    pub(super) fn has_lock(&self) -> bool {
        self.sqlite.transaction_state(None::<&str>).unwrap() == TransactionState::Write
    }

    pub(super) fn pragma(&self, name: &str) -> bool {
        self.sqlite.pragma_query_value(None, name, |row| row.get(0)).unwrap()
    }

    pub(super) fn set_pragma(&self, name: &str, is_on: bool) {
        self.sqlite.pragma_update(None, name, is_on).unwrap();
    }

    pub(super) fn counts(&self) -> Counts {
        Counts(self.sqlite.last_insert_rowid(), self.sqlite.changes(), self.sqlite.total_changes())
    }

    pub(super) fn set_counts(&self, Counts(last_rowid, changes, total): Counts) {
        // SAFETY: the connection is open, and only this thread uses it.
        unsafe {
            ffi::sqlite3_set_last_insert_rowid(self.sqlite.handle(), last_rowid);
            rqlite_set_changes(self.sqlite.handle(), changes as i64, total as i64);
        }
    }
}

fn value(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(integer) => Value::Integer(integer),
        ValueRef::Real(real) => Value::Real(real),
        // The node's JSON can only carry valid Unicode, so invalid bytes are replaced here too.
        ValueRef::Text(text) => Value::Text(String::from_utf8_lossy(text).into()),
        ValueRef::Blob(blob) => Value::Blob(blob.into()),
    }
}

fn codes(error: rusqlite::Error) -> Codes {
    let code = match error {
        rusqlite::Error::SqliteFailure(error, _) | rusqlite::Error::SqlInputError { error, .. } => {
            error.extended_code.get()
        }
        other => panic!("{other}"),
    };
    Codes(name(code & 0xff), (code > 0xff).then(|| name(code)))
}

fn name(code: i32) -> String {
    macro_rules! names {
        ($($name:ident)*) => {
            match code {
                $(ffi::$name => stringify!($name).into(),)*
                _ => code.to_string(),
            }
        };
    }
    names! {
        SQLITE_ERROR SQLITE_BUSY SQLITE_BUSY_SNAPSHOT SQLITE_LOCKED SQLITE_READONLY SQLITE_MISMATCH SQLITE_CORRUPT
        SQLITE_CORRUPT_VTAB SQLITE_CONSTRAINT SQLITE_CONSTRAINT_CHECK SQLITE_CONSTRAINT_DATATYPE
        SQLITE_CONSTRAINT_FOREIGNKEY SQLITE_CONSTRAINT_NOTNULL SQLITE_CONSTRAINT_PRIMARYKEY SQLITE_CONSTRAINT_ROWID
        SQLITE_CONSTRAINT_TRIGGER SQLITE_CONSTRAINT_UNIQUE SQLITE_CONSTRAINT_VTAB
    }
}
