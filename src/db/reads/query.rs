//! Runs reads on a reader's connection, piece by piece.
//!
//! A [`Cursor`] runs the statements of a request and writes their rows to a [`RowSink`]. It pauses when the sink has
//! enough bytes, so a slow client takes only one chunk of memory. The cursor owns its connection until it is finished,
//! because the connection has a read transaction open during a pause, and a pause can be long.

use std::sync::Arc;

use rusqlite::statements::Pragmas;
use rusqlite::{Switch, ffi};
use tokio::time::Instant;

use super::read_memory::{Account, Share};
use crate::SqlError;
use crate::binding::cache::{Cached, TEXT_MAX};
use crate::binding::connection::Connection;
use crate::binding::statement::Statement;
use crate::binding::value::RowSink;
use crate::command::{self, Parameter, RowCounts, Statements, StreamState};
use crate::semantics::authorizer::seen;
use crate::semantics::pragmas::ends_with_request;
use crate::writes::execute::{check_names, too_few_arguments};
use rqlite_base::metrics::Metrics;
use rqlite_base::phrases;
use rqlite_base::sql::flag::is_on;
use rqlite_base::sql::{Pragma, has_statement};
use rqlite_base::world::lanes::is_cancelled;

/// Options for a request's reads.
#[derive(Clone, Debug, Default)]
pub struct QueryOptions {
    /// Whether all statements see the same state of the database.
    pub transaction: bool,
    /// When `db_timeout` ends.
    pub deadline: Option<Instant>,
    /// What these pragmas return, from the replicated state.
    pub foreign_keys: bool,
    pub secure_delete: bool,
    /// The Hrana stream that has sent the request.
    pub stream: Option<StreamState>,
    pub metrics: Arc<Metrics>,
    /// The read's share of the memory for reads. `None`: it has no limit.
    pub memory: Option<Arc<Share>>,
    /// Whether all statements read the snapshot that is taken when the request begins, although they aren't a
    /// transaction. `docs/design/reads.md` explains why the check of the leader's lease needs this.
    pub keeps_state: bool,
}

impl QueryOptions {
    /// Returns the options for a request. [`QueryOptions::default`] is for tests: it creates all metrics of a node,
    /// which takes longer than a short read.
    pub fn new(transaction: bool, deadline: Option<Instant>, metrics: Arc<Metrics>) -> Self {
        let [foreign_keys, secure_delete, keeps_state] = [false; 3];
        Self { transaction, deadline, foreign_keys, secure_delete, stream: None, metrics, memory: None, keeps_state }
    }
}

/// Progress of a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The sink has enough bytes. Call again for more.
    Paused,
    Finished,
}

/// The running reads of a request.
pub struct Cursor {
    /// Declared first, so that its statement is dropped before the connection.
    current: Option<Running>,
    connection: Box<Connection>,
    statements: Statements,
    /// Offset of the next statement in `statements`.
    at: usize,
    options: QueryOptions,
    memory: Option<Account>,
    began: bool,
}

struct Running {
    statement: Statement,
    began: Instant,
    /// Whether the sink has received the columns.
    is_open: bool,
    /// The text under which the statement is cached afterwards. `None`: it isn't cached.
    text: Option<String>,
}

impl Cursor {
    /// Prepares to run `statements` on `connection`.
    pub fn new(connection: Box<Connection>, statements: Statements, options: QueryOptions) -> Self {
        let memory = options.memory.clone().map(Account::new);
        Self { current: None, connection, statements, at: 0, options, memory, began: false }
    }

    /// Continues until the sink contains `enough` bytes, or all statements are done.
    pub fn advance(&mut self, sink: &mut dyn RowSink, enough: usize) -> Progress {
        if !self.began {
            self.begin();
        }
        while sink.buffered() < enough {
            if let Some(running) = &mut self.current {
                if !step(&self.connection, running, sink, &self.options, &mut self.memory) {
                    self.end();
                }
                continue;
            }
            // Cancellation is also checked between statements. SQLite never calls the progress handler during a short
            // statement, so a request with many short statements wouldn't notice it otherwise.
            let Some(statement) = self.statements.next_at(&mut self.at).filter(|_| !is_cancelled()) else {
                return Progress::Finished;
            };
            let statement = statement.expect("this node has encoded the statements itself");
            if !statement.sql.is_empty() {
                self.start(statement, sink);
            }
        }
        Progress::Paused
    }

    /// Returns the connection, ready for the next request. `None`: it has to be closed, because the request has changed
    /// how it runs statements.
    pub(crate) fn into_connection(mut self) -> Result<Option<Box<Connection>>, SqlError> {
        self.current = None;
        self.connection.budget.set_deadline(None);
        if self.options.stream.is_some() {
            self.connection.set_row_counts(RowCounts::default());
        }
        if !self.connection.is_autocommit() {
            self.connection.run("ROLLBACK")?;
        }
        Ok(Some(self.connection).filter(|connection| !connection.has_reader_settings()))
    }

    fn begin(&mut self) {
        self.began = true;
        self.connection.budget.set_deadline(self.options.deadline);
        if let Some(stream) = self.options.stream {
            self.options.foreign_keys = stream.foreign_keys;
            self.connection.set_row_counts(stream.counts.unwrap_or_default());
        }
        self.connection.set_foreign_keys(self.options.foreign_keys);
        // This can't fail, because the connection has had switches since it was opened.
        let _ = rusqlite::set_switch(&self.connection.raw, Switch::Erases, self.options.secure_delete);
        if self.options.transaction {
            self.options.metrics.db.query_transactions.increment();
            // This can't fail, because no transaction is open. BEGIN is deferred: the first read decides which state of
            // the database all statements see.
            let _ = self.connection.run("BEGIN");
        }
    }

    fn start(&mut self, statement: command::Statement, sink: &mut dyn RowSink) {
        let began = Instant::now();
        let db = &self.options.metrics.db;
        db.queries.increment();
        if self.connection.budget.is_expired() {
            db.query_errors.increment();
            sink.error("query timeout");
            return;
        }
        let prepared = take_prepared(&mut self.connection, statement, self.options.stream.is_some());
        match prepared.and_then(|prepared| self.check_last_setting().map(|()| prepared)) {
            Ok(Some((statement, text))) => {
                self.current = Some(Running { statement, began, is_open: false, text });
            }
            Ok(None) => {
                sink.begin(&Default::default());
                sink.end(began.elapsed());
            }
            Err(error) => {
                db.query_errors.increment();
                sink.fail(&error, text(&self.connection, &error));
            }
        }
    }

    /// Fails if the request ends with a pragma that would end with it. The client evidently expects the pragma to last.
    fn check_last_setting(&self) -> Result<(), SqlError> {
        let is_at_end = || self.statements.next_at(&mut self.at.clone()).is_none();
        let Some(Pragma { name, value: Some(value) }) =
            self.connection.authorizer.take_reader_setting().filter(|_| is_at_end())
        else {
            return Ok(());
        };
        if name == "foreign_keys" && is_on(&value) != self.options.foreign_keys {
            let to = if is_on(&value) { "on" } else { "off" };
            return Err(SqlError::generic(format!(
                "a read can't turn foreign keys {to}; send this pragma to /db/execute"
            )));
        }
        if ends_with_request(&name, &value) { Err(SqlError::lost_pragma(&name)) } else { Ok(()) }
    }

    /// Ends the current statement, and caches it if it may be used again.
    fn end(&mut self) {
        if let Some(Running { mut statement, text: Some(text), .. }) = self.current.take()
            && statement.reset().is_ok()
        {
            self.connection.statements.put(&text, Cached::of_read(statement, 0));
        }
    }
}

/// Runs to the next row. Returns false when the statement has ended or failed.
fn step(
    connection: &Connection,
    running: &mut Running,
    sink: &mut dyn RowSink,
    options: &QueryOptions,
    memory: &mut Option<Account>,
) -> bool {
    let metrics = &options.metrics;
    let statement = &mut running.statement;
    let step = || connection.authorizer.stepping(0, || connection.budget.charge(0, || statement.step()));
    let (stepped, refusal) = Account::charge(memory, step);
    // The columns are known only after the first step, because SQLite prepares a statement again in this step if the
    // schema has changed.
    if stepped.is_ok() && !std::mem::replace(&mut running.is_open, true) {
        sink.begin(statement.cached_columns());
    }
    match stepped {
        Ok(true) => {
            // Fetching the values is charged too, because SQLite may allocate here: to expand a `zeroblob()`, or to
            // convert a string's encoding.
            let values = || (0..statement.column_count()).map(|n| statement.value(n)).collect::<Vec<_>>();
            let (row, refusal) = Account::charge(memory, values);
            if let Some(refusal) = refusal {
                metrics.db.query_errors.increment();
                sink.refuse(refusal);
                return false;
            }
            if let Err(text) = sink.row(&row) {
                metrics.db.query_errors.increment();
                sink.error(&text);
                return false;
            }
            return true;
        }
        Ok(false) => sink.end(running.began.elapsed()),
        Err(error) => {
            metrics.db.query_errors.increment();
            match (error.primary(), refusal) {
                (ffi::SQLITE_NOMEM, Some(refusal)) => sink.refuse(refusal),
                _ => sink.fail(&error, text(connection, &error)),
            }
        }
    }
    false
}

/// Returns the last statement of the SQL string, with its values bound, and the key under which to cache it, if it may
/// be cached. `None`: the string contains no statement.
fn take_prepared(
    connection: &mut Connection,
    command::Statement { sql, parameters }: command::Statement,
    is_of_stream: bool,
) -> Result<Option<(Statement, Option<String>)>, SqlError> {
    let bind = |statement: &mut Statement, parameters: &[Parameter], start| {
        if is_of_stream { statement.bind_exactly(parameters).map(|()| 0) } else { bind(statement, parameters, start) }
    };
    if !is_of_stream {
        check_names(&parameters)?;
    }
    if let Some(cached) = connection.statements.take(&sql, Pragmas::default()) {
        let mut statement = cached.statement;
        bind(&mut statement, &parameters, 0)?;
        return Ok(Some((statement, Some(sql))));
    }
    let mut rest = sql.as_str();
    let mut start = 0;
    loop {
        let (mut prepared, mut seen) = connection.prepare(rest, 0)?;
        let is_explain = prepared.statement.as_ref().is_some_and(Statement::is_explain);
        if is_explain || seen & seen::PRAGMA != 0 {
            // A pragma or an EXPLAIN uses the schema as this connection last saw it, while any other statement first
            // checks whether the schema has changed. This query forces that check, and the statement is then prepared
            // again.
            connection.run("SELECT 1 FROM sqlite_schema LIMIT 1")?;
            (prepared, seen) = connection.prepare(rest, 0)?;
        }
        let mut statement = prepared.statement;
        if let Some(statement) = &mut statement {
            start += bind(statement, &parameters, start)?;
        }
        let is_whole = rest.len() == sql.len();
        rest = &rest[prepared.tail..];
        if !has_statement(rest) {
            // Pragmas and EXPLAIN aren't cached, because they read the schema while they are prepared.
            let is_kept = is_whole && sql.len() <= TEXT_MAX && seen & seen::PRAGMA == 0 && !is_explain;
            return Ok(statement.map(|statement| (statement, is_kept.then_some(sql))));
        }
        // Only the last statement runs, so a write before it would be dropped in silence.
        if statement.is_some_and(|statement| !Cached::of_read(statement, seen).is_read()) {
            return Err(SqlError::readonly());
        }
    }
}

/// Binds the values that `statement` needs from `parameters[start..]`, and returns their number.
fn bind(statement: &mut Statement, parameters: &[Parameter], start: usize) -> Result<usize, SqlError> {
    let wanted = statement.parameter_count();
    let left = parameters.len().saturating_sub(start);
    if left < wanted {
        return Err(too_few_arguments(wanted, left));
    }
    statement.bind(parameters, start)?.map_or(Ok(wanted), Err)
}

/// Whether `/db/request` treats a SQL string as a read or as a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// All its statements are reads.
    Read,
    Write,
}

/// Asks SQLite for the class of `sql`. rqlite checks only the first statement of a text. If that is a read, it runs the
/// whole text as a read, and silently skips the writes in it. Here, a text with a write is always run as a write.
pub(crate) fn classify(connection: &Connection, sql: &str) -> Result<Class, SqlError> {
    let mut rest = sql;
    while !rest.is_empty() && !is_cancelled() {
        let (prepared, seen) = connection.prepare(rest, 0)?;
        // SQLite's own classification is wrong for some pragmas: it reports `foreign_keys=ON` as a read, and the query
        // `journal_mode` as a write. Setting `auto_vacuum` must go to the writer even if the database already has that
        // mode, because it cancels an earlier change of the mode that still waits for a VACUUM.
        let is_setting = seen & (seen::READER_SETTING | seen::AUTO_VACUUM) != 0;
        if is_setting || prepared.statement.is_some_and(|statement| !Cached::of_read(statement, seen).is_read()) {
            return Ok(Class::Write);
        }
        rest = rest[prepared.tail..].trim_start();
    }
    Ok(Class::Read)
}

/// Returns the text that a client gets for an error of a read.
fn text<'a>(connection: &Connection, error: &'a SqlError) -> &'a str {
    match error.primary() {
        ffi::SQLITE_READONLY => phrases::WRITE_IN_QUERY,
        ffi::SQLITE_INTERRUPT if connection.budget.is_expired() => "query timeout",
        _ => &error.message,
    }
}
