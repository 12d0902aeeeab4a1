//! Runs libSQL's `ALTER TABLE t ALTER COLUMN a TO a <definition>`, which SQLite doesn't have.
//!
//! As in libSQL, the column's definition is replaced in the table's SQL in `sqlite_schema`, and no stored value is
//! converted. libSQL doesn't look at the existing rows. This module does: the rows must return the same values after
//! the change, and must pass `PRAGMA integrity_check`. Otherwise a backup of the database couldn't be loaded.
//!
//! Source: <https://sqlite.org/lang_altertable.html#otheralter>, the procedure with `writable_schema`.

use rusqlite::config::DbConfig;
use rusqlite::{OptionalExtension, ffi};
use sha2::{Digest, Sha256};

use super::capture::Capture;
use super::writer::Writer;
use crate::SqlError;
use crate::binding::connection::Connection;
use crate::binding::fault::Fault;
use crate::binding::statement::Statement;
use crate::binding::value::ValueRef;
use crate::command::Limits;
use crate::semantics::authorizer::seen;
use crate::semantics::budget;
use rqlite_base::sql::{AlterColumn, ColumnDefinition, TableDefinition, identifier, literal};

/// The bits of [`seen`] that describe an ALTER COLUMN. They are set by hand, because SQLite never prepares this
/// statement.
const SEEN: u32 = seen::WRITE | seen::SCHEMA | seen::ALTER | seen::UNUSUAL_SCHEMA;

/// A client may have a savepoint with the same name. That is harmless, because SQLite uses the latest savepoint of a
/// name.
const SAVEPOINT: &str = "alter_column";

impl Writer {
    /// Changes the column atomically: after an error, nothing has changed. No shared transaction may be open.
    pub(crate) fn alter_column(
        &mut self,
        statement: &AlterColumn<'_>,
        limits: &Limits,
    ) -> Result<Result<(), SqlError>, Fault> {
        assert!(!self.is_sharing(), "a change of the schema is shared with nobody");
        let definition = match &statement.definition {
            Ok(definition) => *definition,
            Err(message) => return Ok(Err(SqlError::generic(message))),
        };
        self.connection.statements.clear();
        let connection = &self.connection;
        let is_alone = connection.is_autocommit();
        let changes = connection.raw.changes() as i64;
        let total = connection.raw.total_changes() as i64;
        self.internal(&format!("SAVEPOINT {SAVEPOINT}"))?;
        let altered = Alteration::plan(self, statement, definition, limits)
            .and_then(|alteration| alteration.apply())
            .and_then(|()| connection.run(&format!("RELEASE {SAVEPOINT}")));
        // After some errors, SQLite has already rolled back the whole transaction, or can't roll back to the savepoint.
        // The whole transaction is rolled back then.
        let undo = format!("ROLLBACK TO {SAVEPOINT}; RELEASE {SAVEPOINT}");
        if altered.is_err() && (is_alone || connection.run(&undo).is_err()) {
            self.roll_back()?;
        }
        rusqlite::set_changes(&connection.raw, changes, total);
        connection.authorizer.take_seen();
        Ok(altered)
    }
}

/// A change that is valid as far as the schema is concerned. [`Alteration::apply`] checks whether the existing rows
/// allow it too.
struct Alteration<'a> {
    writer: &'a Writer,
    limits: &'a Limits,
    table: Table,
    column: Column,
    /// The table's new `CREATE TABLE` statement.
    sql: String,
}

struct Table {
    name: String,
    sql: String,
    /// The clause that makes a query read the rows themselves, and not their copies in an index.
    scan: String,
}

struct Column {
    number: u32,
    name: String,
    /// Whether the column alone is the primary key.
    is_key: bool,
    is_indexed: bool,
    is_generated: bool,
}

impl<'a> Alteration<'a> {
    fn plan(
        writer: &'a Writer,
        statement: &AlterColumn<'_>,
        new: ColumnDefinition<'_>,
        limits: &'a Limits,
    ) -> Result<Self, SqlError> {
        let connection = &writer.connection;
        // This no-op write takes the write lock. It comes first, so that an overlay that isn't allowed to write yet
        // stops here, before it has read anything.
        write_schema(connection, "DELETE FROM main.sqlite_schema WHERE 0")?;
        connection.authorizer.see(SEEN);
        let table = Table::find(connection, statement)?;
        let column = Column::find(connection, &table.name, &statement.column)?;
        let replaced = TableDefinition(&table.sql).replace(column.number as usize, new);
        let (old, sql) = replaced.ok_or("the definition of the table cannot be read")?;

        // When SQLite reads a schema from the file, it is lenient about errors, and doesn't call the authorizer. To get
        // the full checks, the new `CREATE TABLE` is prepared like a client's statement, under another table name. It
        // is never run.
        let other = format!("{} (altered)", table.name);
        connection
            .prepare(&TableDefinition(&sql).renamed(&table.name, &other), 0)
            .map_err(|error| SqlError { message: error.message.replace(&other, &table.name), ..error })?;

        let refusal = column.refusal(old, new);
        let alteration = Self { writer, limits, table, column, sql };
        match refusal {
            Some(reason) => Err(alteration.error(ffi::SQLITE_ERROR, reason)),
            None => Ok(alteration),
        }
    }

    fn apply(&self) -> Result<(), SqlError> {
        let before = self.digest_values()?;
        self.replace_definition(&self.sql)?;
        if self.digest_values()? != before {
            // A row that was written before an ADD COLUMN doesn't store that column, and returns the column's current
            // DEFAULT. A new DEFAULT would change such rows, so their values are stored explicitly under the old
            // definition first.
            self.replace_definition(&self.table.sql)?;
            self.complete_rows()?;
            self.replace_definition(&self.sql)?;
            if self.digest_values()? != before {
                return Err(self.error(ffi::SQLITE_CONSTRAINT, "the new type would change a stored value"));
            }
        }
        match self.first_complaint()? {
            None => Ok(()),
            Some(complaint) => {
                let reason = format!(
                    "the existing rows don't fit the new definition ({complaint}); update them first, or copy them to a new table"
                );
                Err(self.error(ffi::SQLITE_CONSTRAINT, &reason))
            }
        }
    }

    /// Returns a digest of the column's values. 1 and 1.0 count as the same value: SQLite stores both alike, and the
    /// column's type decides which of them a query returns.
    fn digest_values(&self) -> Result<[u8; 32], SqlError> {
        let mut digest = Sha256::new();
        if self.column.is_generated {
            return Ok(digest.finalize().into());
        }
        let Table { name, scan, .. } = &self.table;
        let sql = format!("SELECT {} FROM main.{} {scan}", identifier(&self.column.name), identifier(name));
        self.run_charged(&sql, |row| {
            let mut add = |kind: u8, bytes: &[u8]| {
                digest.update([kind]);
                digest.update((bytes.len() as u64).to_le_bytes());
                digest.update(bytes);
            };
            match row.value(0) {
                ValueRef::Null => add(0, &[]),
                ValueRef::Integer(integer) => add(1, &i128::from(integer).to_le_bytes()),
                ValueRef::Real(real) if real.fract() == 0.0 && real.abs() < 1e19 => {
                    add(1, &(real as i128).to_le_bytes())
                }
                ValueRef::Real(real) => add(2, &real.to_le_bytes()),
                ValueRef::Text(text) => add(3, text),
                ValueRef::Blob(blob) => add(4, blob),
            }
        })?;
        Ok(digest.finalize().into())
    }

    /// Stores `sql` as the table's definition in `sqlite_schema`, and makes the connection reload the schema.
    fn replace_definition(&self, sql: &str) -> Result<(), SqlError> {
        let connection = &self.writer.connection;
        let version = connection.value::<i32>("PRAGMA main.schema_version")?.wrapping_add(1);
        let update = format!(
            "UPDATE main.sqlite_schema SET sql = {} WHERE type = 'table' AND name = {} COLLATE NOCASE; \
             PRAGMA main.schema_version={version}",
            literal(sql),
            literal(&self.table.name)
        );
        write_schema(connection, &update)?;
        // This query detects the new schema version, and reloads the schema. `writable_schema=RESET` would reload it
        // too, but a later rollback would then leave the changed schema in memory.
        connection.run("SELECT 1 FROM main.sqlite_schema LIMIT 1")
    }

    /// Rewrites each row with the values that it returns at present, so that they are all stored in the row. No value
    /// changes, so triggers, foreign keys and change data capture are switched off meanwhile.
    fn complete_rows(&self) -> Result<(), SqlError> {
        let Writer { connection, capture, .. } = self.writer;
        let table = identifier(&self.table.name);
        let column = identifier(&self.column.name);
        let update = || self.run_charged(&format!("UPDATE OR ABORT main.{table} SET {column} = {column}"), |_| ());
        // SAFETY: the connection is open.
        unsafe { ffi::sqlite3_preupdate_hook(connection.handle(), None, std::ptr::null_mut()) };
        let updated = without(connection, DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, || {
            without(connection, DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, update)
        });
        // SAFETY: this is the capture that the writer had attached, and still owns.
        unsafe { Capture::attach(capture.as_ref(), connection) };
        updated
    }

    /// Returns the first problem that `integrity_check` finds in the table and its indexes.
    fn first_complaint(&self) -> Result<Option<String>, SqlError> {
        let mut first = None;
        self.run_charged(&format!("PRAGMA main.integrity_check({})", identifier(&self.table.name)), |row| {
            if let ValueRef::Text(text) = row.value(0) {
                first.get_or_insert_with(|| String::from_utf8_lossy(text).into_owned());
            }
        })?;
        Ok(first.filter(|answer| answer != "ok"))
    }

    /// Runs an internal statement that scans the whole table. It gets the same limits on steps and memory as a client's
    /// statement.
    fn run_charged(&self, sql: &str, mut receive: impl FnMut(&Statement)) -> Result<(), SqlError> {
        let connection = &self.writer.connection;
        let steps = budget::statement_steps(self.limits);
        let held = budget::statement_bytes(self.limits);
        connection.authorizer.internally(|| {
            let mut statement = connection.prepare(sql, 0)?.0.statement.expect("the text is a statement");
            let (ran, is_too_large) = connection.budget.charge_entry(steps, held, || -> Result<(), SqlError> {
                while statement.step()? {
                    receive(&statement);
                }
                Ok(())
            });
            ran.map_err(|error| budget::explain(error, is_too_large, held))
        })
    }

    fn error(&self, code: i32, reason: &str) -> SqlError {
        SqlError::new(code, format!("cannot alter column {}.{}: {reason}", self.table.name, self.column.name))
    }
}

impl Table {
    fn find(connection: &Connection, statement: &AlterColumn<'_>) -> Result<Self, SqlError> {
        const SQL: &str = "SELECT list.name, list.type, stored.sql, \
             (SELECT name FROM pragma_index_list(?1) WHERE origin = 'pk' AND list.wr) \
             FROM pragma_table_list(?1) AS list JOIN main.sqlite_schema AS stored ON stored.name = list.name COLLATE NOCASE \
             WHERE list.schema = 'main' AND stored.type IN ('table', 'view')";
        let AlterColumn { schema, table, .. } = statement;
        if let Some(schema) = schema.as_ref().filter(|schema| !schema.eq_ignore_ascii_case("main")) {
            return Err(SqlError::generic(format!("no such table: {schema}.{table}")));
        }
        let protected = || SqlError::generic(format!("table {table} may not be altered"));
        if table.get(..7).is_some_and(|prefix| prefix.eq_ignore_ascii_case("sqlite_")) {
            return Err(protected());
        }
        let found: Option<(String, String, String, Option<String>)> =
            connection.inspect(|raw| raw.query_row(SQL, [table], |row| row.try_into()).optional())?;
        let (name, kind, sql, key) = found.ok_or_else(|| SqlError::generic(format!("no such table: {table}")))?;
        let scan = key.map_or("NOT INDEXED".into(), |key| format!("INDEXED BY {}", identifier(&key)));
        match kind.as_str() {
            "table" => Ok(Self { name, sql, scan }),
            "view" => Err(SqlError::generic(format!("cannot alter columns of view \"{name}\""))),
            "virtual" => Err(SqlError::generic(format!("cannot alter columns of virtual table \"{name}\""))),
            _ => Err(protected()),
        }
    }
}

impl Column {
    fn find(connection: &Connection, table: &str, name: &str) -> Result<Self, SqlError> {
        const SQL: &str = "SELECT cid, name, pk > 0 AND (SELECT max(pk) FROM pragma_table_xinfo(?1)) = 1, \
             cid IN (SELECT part.cid FROM pragma_index_list(?1) AS list, pragma_index_info(list.name) AS part), hidden > 0 \
             FROM pragma_table_xinfo(?1) WHERE name = ?2 COLLATE NOCASE";
        let found = connection.inspect(|raw| raw.query_row(SQL, [table, name], |row| row.try_into()).optional())?;
        let (number, name, is_key, is_indexed, is_generated) =
            found.ok_or_else(|| SqlError::generic(format!("no such column: \"{name}\"")))?;
        Ok(Self { number, name, is_key, is_indexed, is_generated })
    }

    /// Returns why the change must be refused, if it would require the table or its indexes to be stored differently.
    fn refusal(&self, old: ColumnDefinition<'_>, new: ColumnDefinition<'_>) -> Option<&'static str> {
        if !new.name().eq_ignore_ascii_case(&self.name) {
            return Some("the new definition has another name; use ALTER TABLE RENAME COLUMN");
        }
        if old.keys() != new.keys() {
            return Some("PRIMARY KEY, AUTOINCREMENT and UNIQUE cannot be added, removed or changed");
        }
        if old.generation() != new.generation() {
            return Some("the expression of a generated column cannot be added, removed or changed");
        }
        let has_other_type = old.declared_type() != new.declared_type();
        // The type decides whether the key is the rowid.
        if self.is_key && has_other_type {
            return Some("the type of a PRIMARY KEY cannot be changed");
        }
        if self.is_generated && has_other_type {
            return Some("the type of a generated column cannot be changed");
        }
        (self.is_indexed && old.collation() != new.collation())
            .then_some("the collation cannot be changed while an index or a key contains the column")
    }
}

/// Runs statements that write to `sqlite_schema`.
fn write_schema(connection: &Connection, sql: &str) -> Result<(), SqlError> {
    without(connection, DbConfig::SQLITE_DBCONFIG_DEFENSIVE, || {
        connection.raw.set_db_config(DbConfig::SQLITE_DBCONFIG_WRITABLE_SCHEMA, true)?;
        let written = connection.run(sql);
        connection.raw.set_db_config(DbConfig::SQLITE_DBCONFIG_WRITABLE_SCHEMA, false)?;
        written
    })
}

/// Runs `work` while an option of the connection is off.
fn without(
    connection: &Connection,
    option: DbConfig,
    work: impl FnOnce() -> Result<(), SqlError>,
) -> Result<(), SqlError> {
    let before = connection.raw.db_config(option)?;
    connection.raw.set_db_config(option, false)?;
    let done = work();
    connection.raw.set_db_config(option, before)?;
    done
}
