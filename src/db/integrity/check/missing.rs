//! Finds the functions, collations and virtual table modules that the schema of a file uses, but that this program
//! doesn't have.
//!
//! Applications register these on their own connections. SQLite opens such a file anyway, and fails only the statements
//! that need them. The file is therefore loaded, with a warning that says what is missing.

use std::collections::BTreeSet;

use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;

use super::{CheckError, describe};
use crate::semantics::regexp;
use rqlite_base::sql::identifier;

/// What is missing.
#[derive(Debug, Default)]
pub(super) struct Missing {
    collations: BTreeSet<String>,
    functions: BTreeSet<String>,
    /// The virtual tables that can't be used, each with the reason.
    tables: Vec<String>,
}

impl Missing {
    /// Examines the schema. This registers placeholder functions, so the connection must not be used for anything else
    /// afterwards.
    pub(super) fn find(connection: &Connection) -> rusqlite::Result<Self> {
        let mut missing = Self::default();
        let objects = "SELECT name, type = 'table' AND rootpage = 0 FROM sqlite_schema WHERE type IN ('table', 'view')";
        let mut objects = connection.prepare(objects)?;
        let objects = objects.query_map([], |row| Ok((row.get::<_, String>(0)?, row.get(1)?)))?;
        // `flatten` skips the rows that can't be read. A name that isn't UTF-8 can't be put into a statement here, and
        // damage is found by the other checks.
        for (name, is_virtual) in objects.flatten().collect::<Vec<(_, bool)>>() {
            if !is_virtual {
                missing.try_statements(connection, &name)?;
            } else if let Some(why) = why_unusable(connection, &name) {
                missing.tables.push(format!("table {name}, which can't be used: {why}"));
            }
        }
        // SQLite lists every collation whose name it has seen in the schema, even one that doesn't exist.
        for name in texts(connection, "SELECT name FROM pragma_collation_list", &[]) {
            if connection.prepare(&format!("SELECT 'a' < 'b' COLLATE {}", identifier(&name))).is_err() {
                missing.collations.insert(name);
            }
        }
        Ok(missing)
    }

    /// Prepares statements that together need all defaults, constraints, generated columns, indexes and triggers of a
    /// table or a view.
    fn try_statements(&mut self, connection: &Connection, name: &str) -> rusqlite::Result<()> {
        let table = identifier(name);
        self.try_statement(connection, &format!("SELECT * FROM {table}"))?;
        self.try_statement(connection, &format!("INSERT INTO {table} DEFAULT VALUES"))?;
        self.try_statement(connection, &format!("DELETE FROM {table}"))?;
        let columns = texts(connection, "SELECT name FROM pragma_table_info(?)", &[name]);
        let assignments: Vec<_> = columns.iter().map(|column| format!("{} = NULL", identifier(column))).collect();
        self.try_statement(connection, &format!("UPDATE {table} SET {}", assignments.join(", ")))
    }

    /// Prepares `sql`, and records each function that it lacks. SQLite reports only the first missing function, so this
    /// registers a placeholder for that function and tries again.
    fn try_statement(&mut self, connection: &Connection, sql: &str) -> rusqlite::Result<()> {
        while let Err(error) = connection.prepare(sql) {
            let why = message(error);
            let Some(function) = missing_function(&why).filter(|name| self.functions.insert((*name).into())) else {
                break;
            };
            add_placeholder_function(connection, function)?;
        }
        Ok(())
    }

    /// Returns a sentence for each kind of thing that is missing.
    pub(super) fn warnings(&self) -> Vec<String> {
        let list = |names: &BTreeSet<String>, kind: &str| {
            let list = Vec::from_iter(names.iter().cloned()).join(", ");
            let what = "that rqlited doesn't have; statements that need them will fail";
            (!names.is_empty()).then(|| format!("the database uses {kind} {what}: {list}"))
        };
        let tables = self.tables.iter().map(|table| format!("the database contains {table}"));
        list(&self.collations, "collations")
            .into_iter()
            .chain(list(&self.functions, "functions"))
            .chain(tables)
            .collect()
    }
}

/// Returns why a virtual table can't be used, if it lacks its module or its tokenizer.
fn why_unusable(connection: &Connection, name: &str) -> Option<String> {
    let table = identifier(name);
    if let Err(error) = connection.prepare(&format!("SELECT 1 FROM {table}")) {
        return Some(message(error));
    }
    // FTS5 looks for its tokenizer only when it needs it. Other modules refuse this query for other reasons.
    let search = format!("SELECT 1 FROM {table} WHERE {table} MATCH 'rqlite' LIMIT 1");
    let searched = connection.prepare(&search).and_then(|mut statement| statement.exists([]));
    searched.err().map(message).filter(|why| why.starts_with("no such tokenizer"))
}

/// Returns SQLite's message. rusqlite appends the statement to some messages, which would be confusing here, because
/// the user didn't write that statement.
fn message(error: rusqlite::Error) -> String {
    match error {
        rusqlite::Error::SqlInputError { msg, .. } => msg,
        error => describe(error),
    }
}

/// Extracts the name of a missing function from SQLite's message. SQLite has no specific error code for this case.
pub(super) fn missing_function(why: &str) -> Option<&str> {
    let name = why.strip_prefix("unknown function: ").or_else(|| why.strip_prefix("no such function: "))?;
    Some(name.strip_suffix("()").unwrap_or(name))
}

/// Registers a replacement for a missing function. It returns NULL.
pub(super) fn add_placeholder_function(connection: &Connection, name: &str) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC | FunctionFlags::SQLITE_INNOCUOUS;
    connection.create_scalar_function(name, -1, flags, |_| Ok(None::<i64>))
}

/// Whether SQLite's message `why` says that a function or a collation is missing, or a dialect of REGEXP.
pub(super) fn is_cause_of(why: &str) -> bool {
    missing_function(why).is_some()
        || why.starts_with("no such collation sequence: ")
        || why.starts_with(regexp::UNSUPPORTED)
}

/// Returns an error if the file has a vector index of libSQL. libSQL stores such an index in separate tables, and
/// leaves the index itself empty. SQLite reports that as corruption, which would mislead the user.
pub(super) fn refusal_of_vector_index(connection: &Connection) -> Option<CheckError> {
    let sql = "SELECT name FROM sqlite_schema WHERE type = 'index' AND instr(lower(sql), 'libsql_vector_idx')";
    let names = texts(connection, sql, &[]).join(", ");
    (!names.is_empty()).then(|| {
        CheckError::Invalid(format!(
            "the file has vector indexes of libSQL, which rqlited doesn't support: {names}; drop them with libSQL, and load the file \
             again. The vectors themselves stay, as blobs"
        ))
    })
}

/// Returns the first column of a query. The result is empty if the query fails, for example for a view that refers to a
/// missing table.
fn texts(connection: &Connection, sql: &str, arguments: &[&str]) -> Vec<String> {
    let Ok(mut statement) = connection.prepare(sql) else { return Vec::new() };
    let rows = statement.query_map(rusqlite::params_from_iter(arguments), |row| row.get(0));
    rows.map_or_else(|_| Vec::new(), |rows| rows.map_while(Result::ok).collect())
}
