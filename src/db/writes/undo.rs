//! Runs the steps of an undo's plan (`src/undo/plan.rs`): first in a trial on the leader, and then on each node when it
//! applies the entry. Triggers and foreign key actions are off.

use std::ffi::CString;
use std::path::Path;

use rusqlite::config::DbConfig;
use rusqlite::{OptionalExtension, ffi};
use sha2::{Digest, Sha256};

use super::execute::Executed;
use super::writer::Writer;
use crate::SqlError;
use crate::binding::connection::Connection;
use crate::binding::fault::{Failure, Fault};
use crate::binding::value::ValueRef;
use crate::command::Limits;
use crate::semantics::authorizer::seen;
use crate::semantics::growth::{self, Count};
use crate::transactions::outcome::Precision;
use crate::transactions::table_set::TableSet;
use rqlite_base::sql::literal;

/// The step that makes SQLite reload the schema. It follows the steps that write to `sqlite_schema`.
pub const READ_SCHEMA: &str = "PRAGMA writable_schema=RESET";

/// The names under which a plan and its settlement are attached.
pub const PLAN: &str = "plan";
pub const SETTLEMENT: &str = "settlement";

/// Length in bytes of each half of a digest. The first half hashes real numbers exactly. The second half hashes them
/// rounded to `f32`, so it still matches if another version of SQLite has computed them slightly differently.
const HALF: usize = 12;

/// Where a node finds a plan.
#[derive(Clone, Copy)]
pub enum PlanSource<'a> {
    Entry(&'a [u8]),
    File(&'a Path),
}

/// How an undo recognises the steps that write to SQLite's own tables, whose rows don't count as changed. The count is
/// a part of the digest that nodes compare, so all nodes must use the same rule for an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counting {
    /// Looks at the table that the step writes to.
    ByTarget,
    /// Searches the whole SQL, as release 0.3.0 does. This also leaves out the rows of a user's table if its name, or
    /// that of a column, contains `main.sqlite_`.
    ByText,
}

impl Counting {
    /// The first format version that counts by target.
    const BY_TARGET_SINCE: u32 = 8;

    /// Returns the rule of a cluster that has this `format_version`.
    pub fn of(format_version: u32) -> Self {
        if format_version >= Self::BY_TARGET_SINCE { Self::ByTarget } else { Self::ByText }
    }

    /// Whether the rows of `sql`, a step that writes rows, count as changed.
    fn includes(self, sql: &str) -> bool {
        const INTERNAL_PREFIXES: [&str; 2] = ["main.sqlite_", "main.\"sqlite_"];
        const KEYWORDS: [&str; 7] = ["INSERT", "UPDATE", "DELETE", "OR", "IGNORE", "INTO", "FROM"];
        match self {
            Self::ByTarget => {
                let target = sql.split(' ').find(|word| !KEYWORDS.contains(word)).unwrap_or_default();
                !INTERNAL_PREFIXES.iter().any(|prefix| target.starts_with(prefix))
            }
            Self::ByText => !INTERNAL_PREFIXES.iter().any(|prefix| sql.contains(prefix)),
        }
    }
}

/// Returns the statement that opens a file which never changes.
pub fn attach_for_reads(path: &Path, name: &str) -> String {
    let path = path.display().to_string().replace('%', "%25").replace('?', "%3f").replace('#', "%23");
    let authority = if path.starts_with('/') { "//" } else { "" };
    format!("ATTACH {} AS {name}", literal(&format!("file:{authority}{path}?immutable=1")))
}

/// Whether a statement has failed because of the data, and would fail again.
pub fn is_about_content(error: &SqlError) -> bool {
    [ffi::SQLITE_ERROR, ffi::SQLITE_CONSTRAINT, ffi::SQLITE_MISMATCH, ffi::SQLITE_CORRUPT].contains(&error.primary())
}

/// Runs the steps of the attached `file` as a trial, and stores the digest of each step in that file. Returns the value
/// of `changes()` after each step.
pub fn try_out(connection: &Connection, file: &str) -> Result<Vec<u64>, SqlError> {
    connection.raw.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)?;
    connection.run("BEGIN")?;
    let note_digest = format!("UPDATE {file}.steps SET digest=? WHERE rowid=? AND digest NOT NULL");
    let mut number = 1;
    let mut changes = Vec::new();
    while let Some((sql, _)) = read_step(connection, file, number)? {
        let digest = run_step(connection, &sql)?;
        changes.push(connection.raw.changes());
        connection.raw.execute(&note_digest, (digest, number))?;
        number += 1;
    }
    connection.run("COMMIT").map(|()| changes)
}

/// A statement, and its digest if it is checked.
type PlanStep = (String, Option<Vec<u8>>);

/// Reads the step with this `number`. Steps are read one at a time, instead of by one long-running query, because some
/// of them make SQLite reload its schema.
fn read_step(connection: &Connection, file: &str, number: i64) -> Result<Option<PlanStep>, SqlError> {
    let sql = format!("SELECT sql, digest FROM {file}.steps WHERE rowid=?");
    Ok(connection.inspect(|raw| raw.query_row(&sql, [number], |row| row.try_into()).optional())?)
}

/// What a step does. A stored plan has only the SQL of its steps, so the kind is read from the keywords at its start.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StepKind {
    ReadSchema,
    InsertOrUpdate,
    Delete,
    Other,
}

impl StepKind {
    fn of(sql: &str) -> Self {
        match sql {
            READ_SCHEMA => Self::ReadSchema,
            _ if sql.starts_with("INSERT") || sql.starts_with("UPDATE") => Self::InsertOrUpdate,
            _ if sql.starts_with("DELETE") => Self::Delete,
            _ => Self::Other,
        }
    }

    fn writes_rows(self) -> bool {
        matches!(self, Self::InsertOrUpdate | Self::Delete)
    }
}

/// Runs a step. Returns a digest of the rows that the statement returns, or of the number of rows that it changes.
fn run_step(connection: &Connection, sql: &str) -> Result<Vec<u8>, SqlError> {
    let kind = StepKind::of(sql);
    if kind == StepKind::ReadSchema {
        // Raising the schema version makes all other connections reload the schema too.
        let version = connection.pragma("main.schema_version")?.unwrap_or_default() as i32;
        connection.run(&format!("PRAGMA main.schema_version={}", version.wrapping_add(1)))?;
    }
    let mut common = Sha256::new();
    let mut reals = Sha256::new();
    let mut rough = Sha256::new();
    connection.inspect(|raw| {
        let mut statement = raw.prepare(sql)?;
        let columns = statement.column_count();
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next()? {
            for value in (0..columns).map(|column| row.get_ref_unwrap(column)) {
                common.update([value.data_type() as u8]);
                match value {
                    ValueRef::Null => {}
                    ValueRef::Integer(integer) => common.update(integer.to_le_bytes()),
                    ValueRef::Real(real) => {
                        reals.update(real.to_le_bytes());
                        rough.update((real as f32).to_le_bytes());
                    }
                    ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
                        common.update((bytes.len() as u32).to_le_bytes());
                        common.update(bytes);
                    }
                }
            }
        }
        if kind.writes_rows() {
            common.update(raw.changes().to_le_bytes());
        }
        Ok::<_, SqlError>(())
    })?;
    Ok([reals, rough].map(|reals| common.clone().chain_update(reals.finalize()).finalize()[..HALF].to_vec()).concat())
}

impl Writer {
    /// Runs a plan in one transaction, with its `settlement` unless that is empty. Returns `None`, and changes nothing,
    /// if data that the plan relies on has changed since the trial.
    pub fn undo(
        &mut self,
        plan: PlanSource<'_>,
        settlement: &[u8],
        precision: Precision,
        counting: Counting,
        limits: &Limits,
    ) -> Result<Option<Executed>, Fault> {
        self.disable_sharing();
        self.begin(limits, Count::Exact)?;
        let foreign_keys = self.foreign_keys();
        let is_defensive = self.set_defensive(false)?;
        self.set_foreign_keys(false);
        self.set_triggers(false)?;
        let ran = self.with_attached(plan, PLAN, |writer| match settlement {
            [] => writer.run_plan(PLAN, precision, counting),
            _ => writer.with_attached(PlanSource::Entry(settlement), SETTLEMENT, |writer| {
                writer.run_plan(SETTLEMENT, precision, counting)
            }),
        });
        let executed = match ran {
            Ok(executed) => executed,
            Err(Failure::Result(error)) if is_about_content(&error) && !growth::is_over() => None,
            Err(Failure::Result(error)) => Some(Executed { error: Some(error), ..Executed::default() }),
            Err(Failure::Fault(fault)) => return Err(fault),
            Err(Failure::Undo) => unreachable!("a plan shares no transaction"),
        };
        self.set_triggers(true)?;
        self.set_foreign_keys(foreign_keys);
        self.set_defensive(is_defensive)?;
        // Report the plan as a schema change, so that virtual tables also drop what they have cached.
        self.connection.authorizer.see(seen::PRAGMA | seen::SCHEMA | seen::UNUSUAL_SCHEMA | seen::ALTER);
        self.end()?;
        Ok(executed)
    }

    fn set_triggers(&self, on: bool) -> Result<(), Fault> {
        self.connection.raw.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, on).map(drop).map_err(Fault::of)
    }

    /// Runs `work` while `file` is attached as `name`. What `work` doesn't commit is rolled back.
    fn with_attached<R>(
        &mut self,
        file: PlanSource<'_>,
        name: &str,
        work: impl FnOnce(&mut Self) -> Result<R, Failure>,
    ) -> Result<R, Failure> {
        self.attach(file, name)?;
        let ran = work(self);
        self.roll_back()?;
        self.internal(&format!("DETACH {name}"))?;
        ran
    }

    /// Attaches `file` as `name`. The bytes of an entry aren't copied, so after a success the caller must detach the
    /// file before they are freed.
    fn attach(&self, file: PlanSource<'_>, name: &str) -> Result<(), SqlError> {
        let bytes = match file {
            PlanSource::File(path) => return self.connection.run(&attach_for_reads(path, name)),
            PlanSource::Entry(bytes) => bytes,
        };
        self.connection.run(&format!("ATTACH ':memory:' AS {name}"))?;
        let schema = CString::new(name).expect("it is one of our own names");
        let db = self.connection.handle();
        let length = bytes.len() as i64;
        // SAFETY: the connection is open. SQLite only reads the bytes, and only while the plan is attached.
        let code = self.connection.authorizer.internally(|| unsafe {
            let flags = ffi::SQLITE_DESERIALIZE_READONLY;
            ffi::sqlite3_deserialize(db, schema.as_ptr(), bytes.as_ptr().cast_mut(), length, length, flags)
        });
        if code != ffi::SQLITE_OK {
            self.connection.run(&format!("DETACH {name}"))?;
            return Err(SqlError::new(code, "the plan can't be opened"));
        }
        Ok(())
    }

    /// Runs the steps of the attached `file`, and commits them. Returns `None` without committing if a step's digest
    /// differs from that of the trial.
    fn run_plan(&mut self, file: &str, precision: Precision, counting: Counting) -> Result<Option<Executed>, Failure> {
        let mut executed = Executed { changed: true, ..Executed::default() };
        let compared = if precision == Precision::Exact { 0..HALF } else { HALF..2 * HALF };
        self.internal("BEGIN")?;
        let mut number = 1;
        while let Some((sql, expected)) = read_step(&self.connection, file, number)? {
            self.begin_recording();
            let digest = run_step(&self.connection, &sql);
            self.end_recording(0, digest.is_err());
            let digest = digest?;
            if expected.is_some_and(|expected| expected.get(compared.clone()) != digest.get(compared.clone())) {
                return Ok(None);
            }
            let kind = StepKind::of(&sql);
            if kind.writes_rows() && counting.includes(&sql) {
                let rows = self.connection.raw.changes();
                executed.counts[0] += rows as i64;
                if kind == StepKind::Delete {
                    executed.rows_deleted += rows;
                    self.deleted_from = TableSet::ALL;
                }
            }
            number += 1;
        }
        self.commit()?;
        Ok(Some(executed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_target_of_a_step_decides_whether_its_rows_count() {
        let counts = |sql| [7, 8].map(|format_version| Counting::of(format_version).includes(sql));
        assert_eq!(counts(r#"DELETE FROM main."t" AS t WHERE 1"#), [true, true]);
        assert_eq!(counts("UPDATE main.sqlite_schema SET name=column2"), [false, false]);
        assert_eq!(counts(r#"INSERT INTO main."sqlite_sequence" SELECT 't',1"#), [false, false]);
        assert_eq!(counts(r#"DELETE FROM main."main.sqlite_x" AS t WHERE 1"#), [false, true]);
        assert_eq!(counts(r#"INSERT OR IGNORE INTO main."t"("main.sqlite_x") SELECT 1"#), [false, true]);
    }
}
