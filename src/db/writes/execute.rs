//! Runs the statements of a request on the writer.
//!
//! A request is a list of SQL strings, each with its parameters. This module calls such a string a *text*. One text may
//! contain several statements, and has one result.
//!
//! Each request behaves exactly as its client asked: as one transaction, or statement by statement. [`super::shared`]
//! decides which writes share a transaction behind the scenes. SQLite tells whether a statement reads, writes or
//! returns rows; the SQL itself is parsed here only for [`super::alter_column`].

pub mod step;

use std::sync::atomic::Ordering;
use std::time::Duration;

use rusqlite::ffi;
use rusqlite::statements::page_changes;
use tokio::time::Instant;

use super::writer::{MAKES_CACHE_STALE, Scope, Writer};
use crate::SqlError;
use crate::binding::cache::{Cached, TEXT_MAX};
use crate::binding::fault::{Failure, Fault};
use crate::binding::statement::Statement;
use crate::binding::value::{StatementResult, Value, ValueRef};
use crate::command::{Execute, Limits, Parameter, RowCounts, StreamState};
use crate::reads::read_memory;
use crate::semantics::authorizer::seen;
use crate::semantics::growth::{self, Count};
use crate::semantics::{budget, entry};
use rqlite_base::sql::{AlterColumn, Lines, has_statement};

/// Limit in bytes on the rows that one request returns, if its entry sets no lower one. A statement that exceeds it
/// fails, on every node.
const ROWS_BYTES_MAX: usize = 64 << 20;

/// Bytes that a value takes in memory, without its text or blob.
const VALUE_BYTES: usize = size_of::<Value>();

/// The fixed size with which a pragma's answer counts towards the limit on rows, if its real size may differ between
/// nodes. The longest usual answer is that of `function_list`.
const LOCAL_ANSWER_BYTES: usize = 64 << 10;

/// The error of a request that has begun a transaction, and hasn't ended it.
pub const STILL_OPEN: &str = "transaction still open at the end of the request: rolled back";

/// Result of a request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Executed {
    pub results: Vec<StatementResult>,
    /// An error that concerns the whole request.
    pub error: Option<SqlError>,
    /// Whether a statement ran that can change the database.
    pub changed: bool,
    /// Size of the returned rows in bytes. They count even if they weren't built because no client waits for them.
    pub rows_bytes: usize,
    /// How many rows the request has changed, and what SQL's `last_insert_rowid()` returns at its end.
    pub counts: [i64; 2],
    /// Only for a request of a Hrana stream: the counts after each of the `results`, followed by those at the end of
    /// the request.
    pub row_counts: Vec<RowCounts>,
    /// The part of `total_changes()` that DELETE statements have caused, including the changes by their triggers and
    /// foreign key actions.
    pub rows_deleted: u64,
    /// For a loaded SQL text: where the statement is that has failed.
    pub error_lines: Option<Lines>,
    /// For queued requests that share an entry: the position of the last statement of each that has failed with
    /// [`STILL_OPEN`]. The last request has that as the `error`.
    pub left_open: Vec<usize>,
}

/// What a request returns for its reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reads {
    /// For /db/execute: a read runs to its first row, and has the result of a write that changes nothing.
    Counts,
    /// For /db/request: a read returns its rows.
    Rows,
}

/// How a request runs.
#[derive(Clone, Copy, Debug)]
pub struct Options<'a> {
    pub limits: &'a Limits,
    pub reads: Reads,
    /// Whether a client waits for the returned rows. If not, they still count towards the limit on their size, but
    /// aren't built.
    pub wants_rows: bool,
    /// Whether the request may share a transaction with those before and after it.
    pub shares: bool,
    /// The Hrana stream that has sent the request.
    pub stream: Option<StreamState>,
}

/// Makes one attempt to run a request. If the request has used the shared transaction, that is still open afterwards.
/// SQL errors become a part of the result, so this fails only with a fault or with [`Failure::Undo`].
pub(crate) fn run(
    writer: &mut Writer,
    request: &Execute,
    options: &Options<'_>,
    count: Count,
) -> Result<Executed, Failure> {
    let mut run = Run::new(writer, request, options, count);
    run.request()?;
    if run.count == Count::Loose && growth::is_over() {
        return Err(Failure::Undo);
    }
    run.executed.counts = run.writer.connection.counts();
    run.note_row_counts();
    Ok(run.executed)
}

/// A request while it runs.
struct Run<'a> {
    writer: &'a mut Writer,
    request: &'a Execute,
    options: &'a Options<'a>,
    /// How exactly the disk space of the open transaction is counted ([`crate::semantics::growth`]).
    count: Count,
    executed: Executed,
    /// Disk space in bytes that the request's earlier transactions took. The shared transaction isn't included, because
    /// it is only allowed to take little.
    grown: u64,
    /// Whether the result of the current text has the form of a read, because the text's first statement is a read.
    is_read: bool,
    /// Whether a statement of the current text has changed rows, itself or through a trigger.
    has_changed_rows: bool,
    /// Whether the current statement is the last of its text, and whether it is the only one.
    is_last: bool,
    is_only: bool,
    /// When the previous text ended and this one began. The clock is read only once per text, because reading it takes
    /// as long as a step of a small statement.
    began: Instant,
    /// Whether the last statement that failed while it ran has violated a constraint.
    violated_constraint: bool,
    /// Whether that statement has violated the constraint before it changed anything. The shared transaction can go on
    /// then.
    has_failed_cleanly: bool,
    /// Whether SQLite couldn't prepare the last statement.
    is_unprepared: bool,
}

impl<'a> Run<'a> {
    fn new(writer: &'a mut Writer, request: &'a Execute, options: &'a Options<'a>, count: Count) -> Self {
        let results = Vec::with_capacity(request.statements.len());
        Self {
            writer,
            request,
            options,
            count,
            executed: Executed { results, ..Executed::default() },
            grown: 0,
            is_read: false,
            has_changed_rows: false,
            is_last: false,
            is_only: false,
            began: Instant::now(),
            violated_constraint: false,
            has_failed_cleanly: false,
            is_unprepared: false,
        }
    }

    fn request(&mut self) -> Result<(), Failure> {
        let is_transaction = self.request.transaction;
        if is_transaction && !self.writer.is_in_joined_transaction() {
            self.writer.internal("BEGIN")?;
        }
        let separates = !is_transaction && self.writer.rules.separates_queued_requests;
        for (number, statement) in self.request.statements.iter().enumerate() {
            if separates && self.request.statements.begins_request(number) && self.writer.end_queued_request()? {
                self.executed.left_open.push(number - 1);
            }
            self.writer.number_recording(number);
            let mut statement = statement.map_err(|error| Fault(format!("a statement can't be decoded: {error}")))?;
            if !self.writer.rules.refuses_spelled_blobs {
                statement.parameters.iter_mut().for_each(|parameter| parameter.is_spelled = false);
            }
            if statement.sql.is_empty() {
                continue;
            }
            let result = if self.needs_own_transaction(number) {
                self.text_in_own_transaction(statement.sql, &statement.parameters)
            } else {
                self.text(statement.sql, &statement.parameters)
            };
            self.note_row_counts();
            let may_go_on = std::mem::take(&mut self.has_failed_cleanly) && !is_transaction;
            match result {
                Ok(result) => self.executed.results.push(result),
                // The error may be an effect of sharing. In a transaction of its own, the statement would have rolled
                // back no other write, and might even have succeeded. The shared transaction is therefore undone, and
                // the statement runs again.
                Err(Failure::Result(_)) if self.writer.is_sharing() && !may_go_on => return Err(Failure::Undo),
                Err(Failure::Result(error)) => {
                    let result = if self.is_read { StatementResult::ReadError } else { StatementResult::Error };
                    self.executed.results.push(result(error));
                    if is_transaction {
                        return Ok(self.writer.roll_back()?);
                    }
                }
                Err(failure) => return Err(failure),
            }
        }
        if let Some(error) = self.writer.temporary_leftover()? {
            // In a transaction, the error is reported as the result of the first statement, because some clients look
            // for errors only in the results.
            if is_transaction {
                self.executed.results = vec![StatementResult::Error(error)];
            } else {
                self.executed.error = Some(error);
            }
            return Ok(self.writer.roll_back()?);
        }
        if is_transaction {
            self.commit()?;
        }
        if !self.writer.is_sharing() && !self.writer.connection.is_autocommit() {
            self.writer.roll_back()?;
            self.executed.error.get_or_insert_with(|| STILL_OPEN.into());
        }
        Ok(())
    }

    /// Whether the text with this number is atomic, and nothing else would roll it back. In the shared transaction, a
    /// statement that fails halfway undoes that transaction, and then runs again without sharing.
    fn needs_own_transaction(&self, number: usize) -> bool {
        self.writer.rules.has_atomic_statements
            && self.writer.shared.scope == Scope::Unshared
            && !self.request.transaction
            && self.request.statements.is_atomic(number)
    }

    fn text_in_own_transaction(&mut self, text: &str, parameters: &[Parameter]) -> Result<StatementResult, Failure> {
        self.text("BEGIN", &[])?;
        let result = self.text(text, parameters).and_then(|result| self.text("COMMIT", &[]).map(|_| result));
        if matches!(result, Err(Failure::Result(_))) {
            self.writer.roll_back()?;
        }
        result
    }

    fn note_row_counts(&mut self) {
        if self.writer.stream.is_some() {
            self.executed.row_counts.push(self.writer.connection.row_counts());
        }
    }

    /// Commits the request's transaction.
    fn commit(&mut self) -> Result<(), Failure> {
        if self.writer.is_in_joined_transaction() {
            return self.writer.end_joined_transaction();
        }
        match self.writer.commit() {
            Err(Failure::Result(error)) => {
                // If the client's statements contained a COMMIT, what ran before it stays in the database.
                self.executed.results.clear();
                self.executed.error = Some(error);
                Ok(())
            }
            committed => committed,
        }
    }

    /// Runs all statements of one text. Returns the result of the last one, with the time that they took together.
    fn text(&mut self, text: &str, parameters: &[Parameter]) -> Result<StatementResult, Failure> {
        let mut result = self.statements(text, parameters);
        let began = std::mem::replace(&mut self.began, Instant::now());
        if let Ok(StatementResult::Write { elapsed, .. } | StatementResult::Rows { elapsed, .. }) = &mut result {
            *elapsed = self.began - began;
        }
        result
    }

    fn statements(&mut self, text: &str, parameters: &[Parameter]) -> Result<StatementResult, Failure> {
        self.is_read = false;
        self.has_changed_rows = false;
        let mut rest = text;
        let mut bound = 0;
        loop {
            if self.writer.connection.budget.is_expired() {
                return Err(self.timeout());
            }
            // ALTER COLUMN is only recognised for Hrana streams. In an entry without a stream it is a syntax error, and
            // must remain one, so that existing entries keep their results.
            if let Some(statement) = self.writer.stream.and_then(|_| AlterColumn::of(rest)) {
                let result = self.alter_column(&statement, parameters)?;
                rest = self.next_statement(&rest[statement.tail..]);
                if rest.is_empty() {
                    return Ok(result);
                }
                continue;
            }
            let (cached, tail) = self.writer.prepare(rest).inspect_err(|_| self.is_unprepared = true)?;
            let is_first = rest.len() == text.len();
            rest = self.next_statement(&rest[tail..]);
            self.is_last = rest.is_empty();
            self.is_only = is_first && self.is_last;
            if is_first && self.options.reads == Reads::Rows {
                self.is_read = cached.as_ref().is_none_or(Cached::is_read);
            }
            let result = match cached {
                Some(mut cached) => {
                    bound += self.bind(&mut cached.statement, parameters, bound)?;
                    self.statement(text, cached)?
                }
                None => self.empty_result(),
            };
            if self.is_last {
                return Ok(result);
            }
        }
    }

    /// Returns what is left to run of the `rest` of a text.
    fn next_statement<'t>(&self, rest: &'t str) -> &'t str {
        if self.writer.rules.skips_trailing_comments && !has_statement(rest) { "" } else { rest.trim_start() }
    }

    /// Runs libSQL's ALTER COLUMN, which SQLite can't prepare.
    fn alter_column(&mut self, statement: &AlterColumn, parameters: &[Parameter]) -> Result<StatementResult, Failure> {
        if !parameters.is_empty() {
            let message = format!("the statement has 0 parameters, but got {} arguments", parameters.len());
            return Err(Failure::Result(SqlError::new(ffi::SQLITE_RANGE, message)));
        }
        self.writer.stop_sharing()?;
        let is_autocommit = self.writer.connection.is_autocommit();
        if is_autocommit {
            // The statement commits by itself, so the request can't be undone as a whole any more.
            self.count = Count::Exact;
            let max = growth::max_bytes(self.options.limits).saturating_sub(self.grown);
            self.writer.count_growth(max, Count::Exact)?;
        }
        self.executed.changed = true;
        let altered = self.writer.alter_column(statement, self.options.limits)?;
        if is_autocommit {
            self.grown += growth::used();
            self.writer.note_pages();
        }
        altered.map_err(|error| {
            self.violated_constraint = error.primary() == ffi::SQLITE_CONSTRAINT;
            self.failure(error)
        })?;
        Ok(self.writer.written(self.has_changed_rows))
    }

    /// Binds the values that `statement` needs from `parameters[start..]`, and returns their number.
    fn bind(&self, statement: &mut Statement, parameters: &[Parameter], start: usize) -> Result<usize, Failure> {
        let wanted = statement.parameter_count();
        if !self.writer.rules.keeps_plans {
            statement.forget_plan();
        }
        if self.writer.stream.is_some() {
            statement.bind_exactly(parameters)?;
            return Ok(wanted);
        }
        let left = parameters.len().saturating_sub(start);
        // Under older rules, a write without any arguments bound NULLs, as in rqlite, unless there was a `db_timeout`.
        let is_exempt = statement.is_explain() || !self.writer.rules.requires_all_arguments;
        let is_unchecked =
            is_exempt && !self.is_read && parameters.is_empty() && self.options.limits.request_steps == 0;
        if left < wanted && !is_unchecked {
            // Quirk: in its error text, rqlite counts all arguments for a write, but only the remaining ones for a
            // read.
            let got = if self.is_read { left } else { parameters.len() };
            return Err(Failure::Result(too_few_arguments(wanted, got)));
        }
        check_names(parameters).map_err(Failure::Result)?;
        let lack = statement.bind(parameters, start)?.filter(|_| self.writer.rules.requires_all_names);
        lack.map_or(Ok(wanted), |error| Err(Failure::Result(error)))
    }

    /// Runs a statement of `text`, and caches it.
    fn statement(&mut self, text: &str, mut cached: Cached) -> Result<StatementResult, Failure> {
        self.writer.join_or_stop_sharing(&cached)?;
        if self.writer.rules.keeps_plans {
            // Whether the statement needs a new plan depends on the values of its last run, which differ between nodes.
            // It is therefore planned here, before its steps are charged to the budget.
            self.writer.connection.authorizer.stepping(cached.seen, || cached.statement.plan())?;
        }
        let pages_before = page_changes(&self.writer.connection.raw);
        let deletion = self.writer.connection.begin_deletion(cached.seen);
        let is_autocommit = self.writer.connection.is_autocommit();
        let result = if is_autocommit { self.run_by_itself(&mut cached)? } else { self.run_within(&mut cached) };
        self.executed.rows_deleted += self.writer.connection.deleted_since(deletion);
        // This includes what the authorizer saw while the statement ran. A VACUUM can only be recognised then.
        let seen = cached.seen | self.writer.connection.authorizer.take_seen();
        let makes_cache_stale = seen & MAKES_CACHE_STALE != 0;
        if makes_cache_stale {
            // SQLite prepares a stale cached statement again while it runs, and the steps for that would be charged to
            // the statement's budget. A statement that isn't in the cache is prepared before it runs, free of charge.
            // Emptying the cache makes the count the same on all nodes, whatever they had cached
            // (`docs/design/hazards.md#h9`).
            self.writer.connection.statements.clear();
        }
        let result = result.map_err(|error| {
            self.violated_constraint = error.primary() == ffi::SQLITE_CONSTRAINT;
            self.has_failed_cleanly = self.violated_constraint
                && self.writer.rules.shares_after_violations
                && page_changes(&self.writer.connection.raw) == pages_before
                && !cached.statement.uses_virtual_table()
                && self.writer.check_sharing().is_ok();
            self.failure(error)
        })?;
        self.writer.check_sharing()?;
        // Savepoint statements aren't cached, because the authorizer reports the savepoint's name only while the
        // statement is prepared.
        if self.is_only && text.len() <= TEXT_MAX && !makes_cache_stale && seen & seen::SAVEPOINT == 0 {
            self.writer.connection.statements.put(text, cached);
        }
        Ok(result)
    }

    /// Runs a statement while no transaction is open. The statement either commits by itself, or begins a transaction.
    fn run_by_itself(&mut self, cached: &mut Cached) -> Result<Result<StatementResult, SqlError>, Fault> {
        // This statement commits by itself, so the request can't be undone as a whole any more.
        self.count = Count::Exact;
        let max = growth::max_bytes(self.options.limits).saturating_sub(self.grown);
        let position = entry::position();
        let rows_bytes = self.executed.rows_bytes;
        let steps_left = self.writer.connection.budget.request_left();
        // SAFETY: the connection is open.
        let (rowid, changes) = unsafe {
            let db = self.writer.connection.handle();
            (ffi::sqlite3_last_insert_rowid(db), ffi::sqlite3_total_changes64(db))
        };
        // A VACUUM commits before its last write. If that write is refused for lack of space, the VACUUM can't be
        // rolled back and run again, so it is counted exactly from the start.
        let is_vacuum = cached.seen == 0 && !cached.statement.is_readonly();
        // The same holds for the temporary database, whose file doesn't shrink in a rollback. A second run would count
        // less growth than the only run on another node.
        let runs_once = is_vacuum || self.writer.has_used_temporary_database();
        self.writer.count_growth(max, if runs_once { Count::Exact } else { Count::Loose })?;
        let is_whole_request = self.request.statements.len() == 1 && self.is_only;
        if !(runs_once || is_whole_request) {
            // The request has other statements, and their disk space is added up. An inexact count for this statement
            // would change how much is left for the others.
            growth::require_exact();
        }
        let mut result = self.run(cached);
        if growth::is_over() && !runs_once {
            // The statement was stopped because its loose count came close to the limit, and SQLite has rolled it back.
            // Undo its other effects, and run it again with an exact count.
            if let Some(position) = position {
                entry::go_back(position);
            }
            self.executed.rows_bytes = rows_bytes;
            self.writer.connection.budget.restore(steps_left);
            // SAFETY: the connection is open.
            let undone = unsafe {
                let db = self.writer.connection.handle();
                ffi::sqlite3_set_last_insert_rowid(db, rowid);
                ffi::sqlite3_total_changes64(db) - changes
            };
            // `sqlite3_total_changes64` still includes the rows that the statement's triggers changed, although they
            // were rolled back. They are subtracted here.
            self.writer.connection.total_before.fetch_add(undone, Ordering::Relaxed);
            self.writer.count_growth(max, Count::Exact)?;
            result = self.run(cached);
        }
        self.grown += growth::used();
        self.writer.note_pages();
        if !self.writer.connection.is_autocommit() {
            self.writer.count_growth(max, Count::Exact)?;
        }
        Ok(result)
    }

    /// Runs a statement inside an open transaction.
    fn run_within(&mut self, cached: &mut Cached) -> Result<StatementResult, SqlError> {
        if self.count == Count::Loose && cached.seen & seen::COMMIT != 0 {
            // The client's own COMMIT ends the request's transaction, which can't be undone and counted again
            // afterwards. The transaction must therefore be small enough for its loose count to be exact.
            growth::require_exact();
        }
        let result = self.run(cached);
        if self.writer.connection.is_autocommit() {
            // A transaction that the client rolled back takes no space, however it was counted.
            self.grown += if growth::committed_pages().is_some() { growth::used() } else { 0 };
            self.writer.note_pages();
        }
        result
    }

    fn run(&mut self, cached: &mut Cached) -> Result<StatementResult, SqlError> {
        self.writer.begin_recording();
        let result = self.step(cached);
        // If the last step failed, this returns the same error again.
        let reset = cached.statement.reset();
        let seen = if cached.statement.is_explain() { 0 } else { cached.seen };
        self.writer.end_recording(seen, reset.is_err());
        result.and_then(|result| reset.map(|()| result))
    }

    fn step(&mut self, cached: &mut Cached) -> Result<StatementResult, SqlError> {
        let connection = &self.writer.connection;
        let statement = &mut cached.statement;
        statement.restart_step_count();
        let steps = budget::statement_steps(self.options.limits);
        let held = budget::statement_bytes(self.options.limits);
        let wants_rows = self.options.wants_rows;
        let mut bytes = &mut self.executed.rows_bytes;
        let mut bytes_max = rows_bytes_max(self.options.limits);
        let is_local_question = cached.seen & seen::LOCAL_QUESTION != 0;
        let mut local_bytes = 0;
        if is_local_question {
            // The size of this answer may differ between nodes, but the request must reach its limit on rows on all
            // nodes or on none. A fixed size is counted instead of the real one.
            *bytes += LOCAL_ANSWER_BYTES;
            bytes_max = if *bytes > bytes_max { 0 } else { bytes_max };
            bytes = &mut local_bytes;
        }
        let is_returning = statement.column_count() > 0 && !statement.is_read() && cached.seen & seen::PRAGMA == 0;
        let returns_rows = is_returning || (self.is_read && self.is_last);
        // Set before the statement runs, because a statement that fails may leave changes behind (`INSERT OR FAIL`).
        self.executed.changed |= !statement.is_readonly() && !is_local_question;
        let total_changes = connection.raw.total_changes();
        let (rows, is_too_large) = connection.authorizer.stepping(cached.seen, || {
            connection.budget.charge_entry(steps, held, || {
                if returns_rows {
                    return collect(statement, wants_rows, bytes, bytes_max, connection.handle()).map(Some);
                }
                statement.step_without_rows(cached.seen).map(|()| None)
            })
        });
        self.has_changed_rows |= connection.raw.total_changes() != total_changes;
        let written = self.writer.written(self.has_changed_rows);
        Ok(match rows.map_err(|error| budget::explain(error, is_too_large, held))? {
            Some(rows) => {
                let columns = Box::new(cached.statement.columns());
                StatementResult::Rows { columns, rows, elapsed: Duration::ZERO, is_read: self.is_read }
            }
            None => written,
        })
    }

    /// Returns the result of a text whose last part contains no statement.
    fn empty_result(&mut self) -> StatementResult {
        let elapsed = Duration::ZERO;
        if self.is_read {
            return StatementResult::Rows { columns: Box::default(), rows: Vec::new(), elapsed, is_read: true };
        }
        self.writer.written(self.has_changed_rows)
    }

    fn timeout(&self) -> Failure {
        let message = if self.is_read { "query timeout" } else { "execute timeout" };
        Failure::Result(SqlError::new(ffi::SQLITE_INTERRUPT, message))
    }

    fn failure(&self, error: SqlError) -> Failure {
        let is_expired = self.writer.connection.budget.is_expired();
        let is_interrupt = error.primary() == ffi::SQLITE_INTERRUPT;
        // Once the budget is used up, the allocator refuses large allocations. A timeout can therefore also appear as
        // `SQLITE_NOMEM`.
        let is_out_of_memory = error.primary() == ffi::SQLITE_NOMEM;
        match Failure::from(error) {
            full @ Failure::Result(_) if growth::is_over() => full,
            Failure::Result(_) if is_expired && (is_interrupt || is_out_of_memory) => self.timeout(),
            Failure::Result(_) if is_interrupt => {
                let message =
                    format!("the request returns more than {} bytes of rows", rows_bytes_max(self.options.limits));
                Failure::Result(SqlError::new(ffi::SQLITE_INTERRUPT, message))
            }
            // Hrana's clients get SQLite's error, as from libSQL.
            Failure::Result(error)
                if error.code == ffi::SQLITE_FULL && self.writer.stream.is_none() && self.has_exhausted_rowids() =>
            {
                Failure::Result(SqlError::exhausted_rowids())
            }
            failure => failure,
        }
    }

    /// Whether a counter of AUTOINCREMENT has reached the largest rowid. SQLite then says that the database is full.
    fn has_exhausted_rowids(&self) -> bool {
        const SQL: &str = "SELECT EXISTS(SELECT 1 FROM sqlite_sequence WHERE seq = 9223372036854775807)";
        // The query fails if no table has AUTOINCREMENT.
        self.writer.connection.value(SQL).unwrap_or(false)
    }
}

fn rows_bytes_max(limits: &Limits) -> usize {
    match usize::try_from(limits.rows_bytes) {
        Ok(bytes @ 1..ROWS_BYTES_MAX) => bytes,
        _ => ROWS_BYTES_MAX,
    }
}

/// Runs a statement to its end, and returns its rows if `build` is true. The rows count towards the limit even if they
/// aren't built, so that a statement exceeds the limit on every node or on none.
fn collect(
    statement: &mut Statement,
    build: bool,
    bytes: &mut usize,
    bytes_max: usize,
    db: *mut ffi::sqlite3,
) -> Result<Vec<Vec<Value>>, SqlError> {
    let columns = statement.column_count();
    let mut rows = Vec::new();
    while statement.step()? {
        *bytes += size_of::<Vec<Value>>();
        for n in 0..columns {
            *bytes += match statement.value(n) {
                ValueRef::Text(text) | ValueRef::Blob(text) => text.len() + VALUE_BYTES,
                _ => VALUE_BYTES,
            };
        }
        if *bytes > bytes_max || (build && !read_memory::allows_rows(*bytes)) {
            // SAFETY: the connection is open. The interrupt makes the next step fail, which rolls the statement back.
            unsafe { ffi::sqlite3_interrupt(db) };
        } else if build {
            rows.push((0..columns).map(|n| statement.value(n).into()).collect());
        }
    }
    Ok(rows)
}

/// Fails if the name of a parameter doesn't begin with a letter, for example because it has a prefix such as `:`.
///
/// Source: Go's `database/sql` `validateNamedValueName`; `docs/reference/http.md`.
pub(crate) fn check_names(parameters: &[Parameter]) -> Result<(), SqlError> {
    for parameter in parameters.iter().filter(|parameter| !parameter.name.is_empty()) {
        if !parameter.name.starts_with(char::is_alphabetic) {
            return Err(SqlError::generic(format!("name {:?} does not begin with a letter", parameter.name)));
        }
    }
    Ok(())
}

/// Returns rqlite's error for a statement that has more parameters than values.
pub(crate) fn too_few_arguments(wanted: usize, got: usize) -> SqlError {
    SqlError::generic(format!("not enough args to execute query: want {wanted} got {got}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{self, Statements};
    use crate::semantics::rules::Rules;
    use crate::testing::{execute, writer};

    #[test]
    fn an_atomic_statement_keeps_no_rows_from_before_its_failure() {
        let batch = ["(1)", "(2), (1)", "(3), (0)", "(4)"];
        assert_eq!(rows(Rules::CURRENT, &batch), "1,4");
        assert_eq!(rows(Rules::CURRENT, &["(1), (1)"]), "");
        assert_eq!(rows(Rules { has_atomic_statements: false, ..Rules::CURRENT }, &batch), "1,2,3,4");

        /// Returns the rows after an entry with one queued INSERT for each of the `values`.
        fn rows(rules: Rules, values: &[&str]) -> String {
            let directory = tempfile::tempdir().unwrap();
            let mut writer = writer(&directory.path().join("db"));
            writer.follow(rules).unwrap();
            let schema = "CREATE TABLE t(n UNIQUE ON CONFLICT FAIL);
                CREATE TRIGGER g BEFORE INSERT ON t WHEN new.n = 0 BEGIN SELECT RAISE(FAIL, 'sold out'); END";
            writer.internal(schema).unwrap();
            let mut request = Execute::default();
            for values in values {
                let sql = format!("INSERT INTO t VALUES {values}");
                let mut queued = Statements::from([command::Statement { sql, parameters: Vec::new() }]);
                queued.make_atomic();
                request.statements.append(queued);
            }
            let request: Execute = prost::Message::decode(&prost::Message::encode_to_vec(&request)[..]).unwrap();
            let limits = &Limits::default();
            let options = Options { limits, reads: Reads::Counts, wants_rows: true, shares: false, stream: None };
            let executed = writer.execute(&request, &options).unwrap().unwrap();
            assert_eq!((executed.results.len(), executed.error), (values.len(), None));
            writer.connection.value("SELECT coalesce(group_concat(n), '') FROM t").unwrap()
        }
    }

    #[test]
    fn errors_keep_their_codes() {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = writer(&directory.path().join("db"));
        let schema = "CREATE TABLE t(n INT UNIQUE) STRICT; INSERT INTO t VALUES (1);
            CREATE TRIGGER g BEFORE INSERT ON t WHEN new.n = 0 BEGIN SELECT RAISE(ABORT, 'sold out'); END";
        writer.internal(schema).unwrap();
        for (sql, want) in [
            ("INSERT INTO t VALUES (0)", ffi::SQLITE_CONSTRAINT_TRIGGER),
            ("INSERT INTO t VALUES (1)", ffi::SQLITE_CONSTRAINT_UNIQUE),
            ("INSERT INTO t VALUES ('text')", ffi::SQLITE_CONSTRAINT_DATATYPE),
            ("SELECT * FROM \"constraint failed\"", ffi::SQLITE_ERROR),
            ("ATTACH '' AS other", ffi::SQLITE_AUTH),
        ] {
            let results = execute(&mut writer, &[sql], false).unwrap().results;
            assert!(matches!(&results[..], [StatementResult::Error(error)] if error.code == want), "{results:?}");
        }
    }
}
