//! Runs the SQL text of a load atomically: either all of its statements take effect, or none.
//!
//! This module wraps the whole text in one transaction. The text's own outermost BEGIN and COMMIT are ignored, an
//! outermost ROLLBACK makes the load fail, and savepoints work as usual. `PRAGMA writable_schema` is allowed only here,
//! because dumps of virtual tables need it to write to shadow tables. If the text uses that pragma, the database is
//! checked before the commit.
//!
//! The pragmas at the beginning of a text run inside the transaction too. If they ran outside, a failed load would
//! leave its `user_version` behind. `defer_foreign_keys` would also be reset whenever SQLite reads the schema, and when
//! that happens depends on what the node did before.
//!
//! Most dumps begin with `PRAGMA foreign_keys=OFF`, which SQLite ignores inside a transaction. This module therefore
//! sets SQLite's flag itself, for the rest of the load.
//!
//! Source: `docs/reference/backup-and-restore.md`. Unlike this server, rqlite keeps the effects of the statements
//! before an error.

use std::io;
use std::path::Path;

use rusqlite::ffi;
use tokio::time::Instant;

use super::execute::{Executed, too_few_arguments};
use super::writer::{OPTIMIZE, Writer};
use crate::SqlError;
use crate::binding::connection::Connection;
use crate::binding::fault::{Failure, Fault};
use crate::binding::value::StatementResult;
use crate::command::Limits;
use crate::integrity::check::run_check;
use crate::semantics::authorizer::{Role, seen};
use crate::semantics::budget;
use crate::semantics::entry;
use crate::semantics::growth::{self, Count};
use rqlite_base::sql::dump::TextEncoding;
use rqlite_base::sql::flag::is_on_in_load;
use rqlite_base::sql::{Lines, Splitter, inserted_rows, line_breaks};
use rqlite_base::world::lanes::check_cancelled;
use rqlite_base::world::{Disk, File, Open};

/// Number of bytes read at a time. For a longer statement, the pieces grow with its length.
const PIECE: usize = 256 << 10;

/// SQLite's limit on the length of a statement.
const LENGTH_MAX: i64 = 1_000_000_000;

/// A SQL text while it runs.
struct Script<'a> {
    writer: &'a mut Writer,
    /// VM steps that one statement may take.
    steps: u64,
    /// Bytes of large allocations that one statement may hold at the same time.
    held: i64,
    /// Maximum length of one statement in bytes. A node needs about four times as much memory to run such a statement.
    length: usize,
    /// Whether the text has begun a transaction.
    has_begun: bool,
    /// Whether all statements so far were pragmas, BEGIN or COMMIT.
    is_preamble: bool,
    /// The line in which the text continues after the last statement.
    line: u64,
    last: Option<StatementResult>,
    /// Collects the counts while the text runs.
    executed: &'a mut Executed,
}

impl Writer {
    /// Returns the encoding in which the database stores its texts.
    pub fn encoding(&self) -> Result<TextEncoding, Fault> {
        self.connection.encoding().map_err(Fault::of)
    }

    /// Runs the first `size` bytes of `text`. Returns the result of the last statement, or the error that has caused
    /// the whole load to be rolled back.
    pub fn load_text(&mut self, text: &dyn File, size: u64, limits: &Limits) -> Result<Executed, Fault> {
        let began = Instant::now();
        self.begin(limits, Count::Exact)?;
        let foreign_keys = self.foreign_keys();
        let is_defensive = self.connection.is_defensive().map_err(Fault::of)?;
        self.connection.authorizer.set_loading(true);
        // This discards the value that an earlier request's `PRAGMA foreign_keys` may have left. A restarted node
        // wouldn't have that value, so it must not affect this load.
        self.connection.authorizer.take_foreign_keys();
        let steps = budget::statement_steps(limits);
        // The entries of release 0.1.0 set no memory limit, and that release applied none to loads. They must still
        // succeed when they are applied again.
        let held = if limits.statement_bytes == 0 { i64::MAX } else { budget::statement_bytes(limits) };
        let length = LENGTH_MAX.min(held / 2) as usize;
        let mut executed = Executed::default();
        let script = Script {
            writer: self,
            steps,
            held,
            length,
            has_begun: false,
            is_preamble: true,
            line: 1,
            last: None,
            executed: &mut executed,
        };
        match script.run(text, size) {
            Ok(mut last) => {
                if let Some(StatementResult::Write { elapsed, .. }) = &mut last {
                    *elapsed = began.elapsed();
                }
                executed.results.extend(last);
                executed.changed = true;
            }
            Err(Failure::Fault(fault)) => return Err(fault),
            Err(Failure::Result(error)) => {
                self.roll_back()?;
                executed.results.push(StatementResult::Error(error));
            }
            Err(Failure::Undo) => unreachable!("a text shares no transaction"),
        }
        executed.counts = self.connection.counts();
        self.connection.authorizer.set_loading(false);
        self.set_foreign_keys(foreign_keys);
        self.set_defensive(is_defensive)?;
        self.end()?;
        Ok(executed)
    }
}

/// Creates an empty database with this encoding at `target`, for [`build`] to fill.
pub fn create(disk: &dyn Disk, target: &Path, encoding: TextEncoding) -> Result<(), SqlError> {
    let connection = Connection::open(target, disk.sqlite_vfs(), Role::Writer)?;
    connection.pragma("journal_mode=memory")?;
    // SQLite writes the encoding to the file with the first table.
    connection.run(&format!("{}CREATE TABLE t(a); DROP TABLE t", encoding.pragma()))
}

/// Creates a new database at `target` from the first `size` bytes of the text at `path`, with the time and seed that a
/// log entry would have. If the text contains an error, or this fails, the caller must remove the file.
pub fn build(disk: &dyn Disk, path: &Path, size: u64, target: &Path, context: &Context) -> Result<Executed, Fault> {
    let text = disk.open(path, Open::Read).map_err(Fault::io("cannot read the SQL text"))?;
    let connection = Connection::open(target, disk.sqlite_vfs(), Role::Writer).map_err(Fault::of)?;
    // No other connection uses the file, and after a crash the file is removed, so a WAL would only write everything
    // twice. The journal can't be switched off, because savepoints need it, but it stays empty for a new file.
    connection.pragma("journal_mode=memory").map_err(Fault::of)?;
    let mut writer = Writer::new(connection);
    writer.set_foreign_keys(context.foreign_keys);
    let built = entry::scope(context.time_ms, &context.seed, || writer.load_text(&*text, size, &context.limits));
    growth::end();
    built
}

/// The settings under which a text is run to build a new file.
pub struct Context {
    pub foreign_keys: bool,
    pub time_ms: u64,
    pub seed: [u8; 16],
    pub limits: Limits,
}

impl Script<'_> {
    /// Runs the whole text, and returns the result of its last statement.
    fn run(mut self, text: &dyn File, size: u64) -> Result<Option<StatementResult>, Failure> {
        self.writer.internal("BEGIN")?;
        let mut splitter = Splitter::default();
        let mut offset = 0;
        while offset < size {
            // The read size grows with the length of the incomplete statement in the splitter. A very long statement is
            // then parsed in a few dozen pieces instead of thousands.
            let length = PIECE.max(splitter.pending() / 4).min((size - offset) as usize);
            let mut piece = vec![0; length];
            read(text, &mut piece, offset)?;
            offset += length as u64;
            splitter.push(&piece);
            drop(piece);
            while let Some(statement) = splitter.next_statement() {
                self.located_statement(statement)?;
            }
            self.check_length(splitter.pending())?;
        }
        if let Some(statement) = splitter.finish() {
            self.located_statement(statement)?;
        }
        if self.has_begun {
            return Err(Failure::Result("the SQL text ends inside a transaction: nothing was loaded".into()));
        }
        if let Some(error) = self.writer.temporary_leftover()? {
            return Err(Failure::Result(error));
        }
        if !self.writer.connection.is_autocommit() {
            self.commit()?;
        }
        Ok(self.last)
    }

    /// Refuses a statement that is too long. Only a part of it may have been read.
    fn check_length(&self, length: usize) -> Result<(), Failure> {
        if length <= self.length {
            return Ok(());
        }
        let message = format!("the SQL text has a statement of more than {} MiB", self.length >> 20);
        Err(Failure::Result(SqlError::new(ffi::SQLITE_TOOBIG, message)))
    }

    /// Runs the next statement of the text. If it fails, notes its lines for the client.
    fn located_statement(&mut self, sql: &[u8]) -> Result<(), Failure> {
        let ran = self.statement(sql);
        if let Err(Failure::Result(error)) = &ran {
            let row = self.failing_row(sql, error)?;
            self.executed.error_lines =
                Some(row.unwrap_or_else(|| Lines::of(&String::from_utf8_lossy(sql), self.line)));
        }
        self.line += line_breaks(sql);
        ran
    }

    /// Returns the lines of the row that has made an `INSERT` with several rows fail with `error`.
    ///
    /// SQLite doesn't say which row it was, so the rows are inserted again one by one. That changes nothing, because
    /// the caller rolls back the whole load afterwards.
    fn failing_row(&mut self, sql: &[u8], error: &SqlError) -> Result<Option<Lines>, Fault> {
        let connection = &self.writer.connection;
        // ON CONFLICT ROLLBACK has ended the transaction, so further rows would be committed. ON CONFLICT FAIL has kept
        // the earlier rows, which would now conflict with themselves.
        let is_undone = !connection.is_autocommit() && connection.raw.changes() == 0;
        let is_about_a_row = [ffi::SQLITE_CONSTRAINT, ffi::SQLITE_MISMATCH].contains(&error.primary());
        let Some(sql) = str::from_utf8(sql).ok().filter(|_| is_undone && is_about_a_row) else { return Ok(None) };
        let rows = inserted_rows(sql);
        // Each row repeats the beginning of the statement, which must not take long.
        let Some(first) = rows.first().filter(|first| rows.len() > 1 && first.start < PIECE) else { return Ok(None) };
        let start = &sql[..first.start];
        for row in rows {
            match self.statement([start, &sql[row.clone()]].concat().as_bytes()) {
                Ok(()) => {}
                Err(Failure::Result(again)) if again == *error => {
                    return Ok(Some(Lines::of(
                        &sql[row.clone()],
                        self.line + line_breaks(&sql.as_bytes()[..row.start]),
                    )));
                }
                Err(Failure::Fault(fault)) => return Err(fault),
                Err(_) => break,
            }
        }
        Ok(None)
    }

    /// Runs one statement of the text.
    fn statement(&mut self, sql: &[u8]) -> Result<(), Failure> {
        self.check_length(sql.len())?;
        let (mut prepared, seen) = self.writer.connection.prepare_bytes(sql, 0)?;
        if seen & seen::WRITABLE_SCHEMA != 0 {
            drop(prepared);
            // SQLite ignores this pragma in defensive mode, so the mode is switched off and the pragma is prepared
            // again. From here on the text can damage the database, which is why the database is checked at the end.
            self.writer.set_defensive(false)?;
            prepared = self.writer.connection.prepare_bytes(sql, 0)?.0;
        }
        if seen & seen::OPTIMIZE != 0 {
            prepared.statement = self.writer.connection.prepare(OPTIMIZE, 0)?.0.statement;
        }
        let Some(mut statement) = prepared.statement else {
            return Ok(());
        };
        if self.writer.rules.requires_all_arguments && statement.parameter_count() > 0 && !statement.is_explain() {
            return Err(Failure::Result(too_few_arguments(statement.parameter_count(), 0)));
        }
        let refuse = |text: &str| Err(Failure::Result(text.into()));
        match seen & (seen::BEGIN | seen::COMMIT | seen::ROLLBACK) {
            seen::BEGIN if self.has_begun => return refuse("cannot start a transaction within a transaction"),
            seen::COMMIT if !self.has_begun => return refuse("cannot commit - no transaction is active"),
            seen::ROLLBACK => return refuse("the SQL text rolls back its transaction: nothing was loaded"),
            0 => {}
            own => {
                self.has_begun = own == seen::BEGIN;
                self.note_result();
                return Ok(());
            }
        }
        self.is_preamble &= seen & seen::PRAGMA != 0;
        if let Some(value) = self.writer.connection.authorizer.take_foreign_keys()
            && self.is_preamble
        {
            self.writer.set_foreign_keys(is_on_in_load(&value));
        }
        self.writer.begin_recording();
        let connection = &self.writer.connection;
        let deletion = connection.begin_deletion(seen);
        let (stepped, is_too_large) = connection.authorizer.stepping(seen, || {
            connection.budget.charge_entry(self.steps, self.held, || statement.step_without_rows(seen))
        });
        let stepped = stepped.map_err(|error| budget::explain(error, is_too_large, self.held));
        let ended = stepped.and_then(|_| statement.reset());
        self.writer.end_recording(if statement.is_explain() { 0 } else { seen }, ended.is_err());
        ended?;
        self.executed.rows_deleted += self.writer.connection.deleted_since(deletion);
        self.note_result();
        Ok(())
    }

    /// Notes what the load returns if it ends here. Its counters are those of a single text in a request.
    fn note_result(&mut self) {
        let [changed_rows, _] = self.writer.connection.counts();
        self.last = Some(self.writer.written(changed_rows != 0));
    }

    fn commit(&mut self) -> Result<(), Failure> {
        let connection = &self.writer.connection;
        if connection.authorizer.seen_in_request() & seen::WRITABLE_SCHEMA != 0 {
            // A new schema version makes all connections reload the schema. The check below fails the load if that
            // schema has errors.
            let version = connection.pragma("schema_version")?.unwrap_or_default().wrapping_add(1);
            self.writer.internal(&format!("PRAGMA writable_schema=RESET; PRAGMA schema_version={version}"))?;
            let checked = connection.authorizer.internally(|| run_check(&connection.raw, "integrity_check"));
            checked.map_err(|defect| Failure::Result(defect.into()))?;
        }
        self.writer.commit()
    }
}

/// Reads a piece of the text. An error is a fault of this node, because the file was complete when its checksum was
/// verified.
fn read(text: &dyn File, buffer: &mut [u8], offset: u64) -> Result<(), Failure> {
    let fault = Fault::io("cannot read the staged SQL text");
    check_cancelled().map_err(fault)?;
    if text.read_at(buffer, offset).map_err(fault)? < buffer.len() {
        return Err(fault(io::ErrorKind::UnexpectedEof.into()).into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rqlite_base::sql::flag::switched_to;

    #[test]
    fn the_leader_reads_the_pragma_as_sqlite_does() {
        let connection = rusqlite::Connection::open_in_memory().unwrap();
        for value in "0 1 256 -1 +2 0.5 1.5 0x0 0x100 0x80000000 2147483648 '1x' '0x' on YES off full".split(' ') {
            let pragma = format!("PRAGMA foreign_keys={value}");
            connection.execute_batch(&pragma).unwrap();
            let is_on = connection.query_row("PRAGMA foreign_keys", [], |row| row.get(0)).unwrap();
            assert_eq!(switched_to(&pragma), Some(is_on), "{value}");
        }
    }
}
