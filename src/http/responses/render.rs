//! Renders results as JSON, directly from SQLite's values, while further rows are still being read.
//!
//! ```text
//!   {"results":[ {..} , {..} , ..  ],"error":..,"time":..,"sequence_number":..,"raft_index":..}
//!   new()        begin row* end      finish(Trailer)
//!                └── take(), at any time ──► socket
//! ```
//!
//! If a statement fails after some of its rows were rendered, the client gets only the error, as in rqlite: the rows
//! are removed from the buffer. This is impossible once [`Render::take`] has taken some of these rows for sending. The
//! connection then has to be closed instead; see [`Render::is_broken`].

mod rows;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use self::rows::Rows;
use super::slow::SlowLog;
use crate::requests::params::{ErrorForms, Options};
use rqlite_base::go::json_writer::{Json, Mark};
use rqlite_db::SqlError;
use rqlite_db::read_memory::{self, Held, Refusal, Share};
use rqlite_db::value::{Columns, RowSink, StatementResult, ValueRef};

/// Upper bound on the bytes that may be rendered after a row before the buffer is taken for sending.
const TRAILER_BYTES_MAX: usize = 4096;

/// The fields after the results. Those that are empty or zero are left out.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Trailer<'a> {
    /// Why the request failed as a whole. The results rendered before are removed.
    pub error: Option<&'a str>,
    /// Whether the results are kept even if there is an `error`.
    pub keeps_results: bool,
    /// Warnings about a loaded file. rqlite has no such field.
    pub warnings: &'a [String],
    /// The duration of the request. It is shown only if the client asked for timings.
    pub elapsed: Duration,
    pub sequence_number: i64,
    pub raft_index: u64,
}

/// A response can't be completed, and a part of it has already been sent. The connection has to be closed, so that the
/// client doesn't mistake that part for the whole response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Broken;

/// Renders the body of one response.
///
/// Results of reads come through [`RowSink`], results of log entries through [`Render::result`], in any order. The
/// renderer's state is boxed to make it cheap to move, because it is passed through several futures and to a reader's
/// lane.
pub(crate) struct Render(Box<Writer>);

/// The state of a [`Render`].
struct Writer {
    options: Options,
    json: Json,
    /// The position before the first result.
    start: Mark,
    statement: Option<Statement>,
    is_broken: bool,
    /// Number of results so far.
    results: usize,
    /// Logs the statements that were slow.
    slow: Option<SlowLog>,
    /// The read's share of the memory for reads; `None` if its rows are already in memory.
    memory: Option<Arc<Share>>,
    /// The memory reserved for the large rows that are still in the buffer.
    held: Vec<Held>,
    /// Why a statement didn't get the memory that it needs.
    refusal: Option<Refusal>,
}

/// A part of the response, and the memory that it takes until it is sent.
struct Part {
    bytes: Bytes,
    _held: Vec<Held>,
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A result whose rows are being rendered.
struct Statement {
    /// The position before this result.
    start: Mark,
    rows: Rows,
    is_read: bool,
}

impl Render {
    pub(crate) fn new(options: Options) -> Render {
        Self::with_slow_log(options, None)
    }

    /// The same as [`Render::new`], but `slow` sees how long each statement took.
    pub(crate) fn with_slow_log(options: Options, slow: Option<SlowLog>) -> Render {
        let mut json = Json::new(options.pretty);
        json.open(b'{');
        json.key("results");
        json.open(b'[');
        let start = json.mark();
        Render(Box::new(Writer {
            options,
            json,
            start,
            statement: Default::default(),
            is_broken: false,
            results: 0,
            slow,
            memory: Default::default(),
            held: Default::default(),
            refusal: Default::default(),
        }))
    }

    /// Charges large rows to this share of the memory for reads.
    pub(crate) fn with_memory(mut self, memory: Arc<Share>) -> Render {
        self.0.memory = Some(memory);
        self
    }

    /// Returns why a statement didn't get the memory that it needs, if that has happened.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.0.refusal
    }

    /// Renders the result of a statement in a log entry.
    pub(crate) fn result(&mut self, result: &StatementResult) {
        self.0.write_result(result);
    }

    /// Begins the rows of a read or of a RETURNING clause; only columns of reads can be qualified. The rows and the end
    /// of the result follow through [`RowSink`].
    pub(crate) fn open(&mut self, columns: &Columns, is_read: bool) {
        self.0.begin_rows(columns, is_read);
    }

    /// Takes the bytes that were rendered so far, or nothing once the response is broken. Bytes that were taken can't
    /// be removed any more if their statement fails.
    pub(crate) fn take(&mut self) -> Bytes {
        if self.0.is_broken { Bytes::new() } else { self.0.take_part() }
    }

    /// Whether the response is [`Broken`]. All further results are then ignored.
    pub(crate) fn is_broken(&self) -> bool {
        self.0.is_broken
    }

    /// Completes the body, and returns the part that was not taken yet.
    pub(crate) fn finish(mut self, trailer: Trailer) -> Result<Bytes, Broken> {
        if let Some(slow) = self.0.slow.take() {
            slow.report();
        }
        self.0.write_trailer(trailer)
    }
}

impl Writer {
    /// Called at the end of each result. `elapsed` is 0 for an error.
    fn count(&mut self, elapsed: Duration) {
        if let Some(slow) = &mut self.slow {
            slow.record(self.results, elapsed);
        }
        self.results += 1;
    }

    fn write_result(&mut self, result: &StatementResult) {
        match result {
            StatementResult::Write { last_insert_id, rows_affected, elapsed } => {
                self.write_counts(*last_insert_id, *rows_affected, *elapsed);
            }
            StatementResult::Rows { columns, rows, elapsed, is_read } => {
                self.begin_rows(columns, *is_read);
                let failed = rows.iter().find_map(|row| {
                    let row: Vec<_> = row.iter().map(|value| value.borrow()).collect();
                    self.add_row(&row).err()
                });
                match failed {
                    Some(text) => self.fail(&text, None, *is_read),
                    None => self.close(*elapsed),
                }
            }
            StatementResult::Error(error) => self.fail(&error.message, Some(error), false),
            StatementResult::ReadError(error) => self.fail(&error.message, Some(error), true),
        }
    }

    fn take_part(&mut self) -> Bytes {
        let bytes = self.json.take();
        let held = std::mem::take(&mut self.held);
        if held.is_empty() { bytes } else { Bytes::from_owner(Part { bytes, _held: held }) }
    }

    fn write_trailer(&mut self, trailer: Trailer) -> Result<Bytes, Broken> {
        if self.is_broken {
            return Err(Broken);
        }
        assert!(self.statement.is_none(), "the last result was not ended");

        let error = trailer.error.unwrap_or("");
        if !error.is_empty() && !trailer.keeps_results && !self.json.rewind(self.start) {
            return Err(Broken);
        }
        self.json.close(b']');
        if !error.is_empty() {
            self.json.key("error");
            self.json.string(error.as_bytes());
        }
        if !trailer.warnings.is_empty() {
            self.json.key("warnings");
            self.json.value(&trailer.warnings.into());
        }
        self.write_time(trailer.elapsed);
        if trailer.sequence_number != 0 {
            self.json.key("sequence_number");
            self.json.integer(trailer.sequence_number);
        }
        if trailer.raft_index != 0 {
            self.json.key("raft_index");
            self.json.unsigned(trailer.raft_index);
        }
        if self.options.stored {
            // Confirm that the parameter `stored` was honoured. rqlite ignores the parameter, and the client can detect
            // that by the missing key.
            self.json.key("stored");
            self.json.literal("true");
        }
        self.json.close(b'}');
        Ok(self.take_part())
    }

    fn write_counts(&mut self, last_insert_id: i64, rows_affected: i64, elapsed: Duration) {
        self.count(elapsed);
        self.json.item();
        self.json.open(b'{');
        for (key, count) in [("last_insert_id", last_insert_id), ("rows_affected", rows_affected)] {
            if count != 0 {
                self.json.key(key);
                self.json.integer(count);
            }
        }
        self.write_time(elapsed);
        if self.options.associative {
            self.json.key("rows");
            self.json.literal("null");
        }
        self.json.close(b'}');
    }

    fn begin_rows(&mut self, columns: &Columns, is_read: bool) {
        assert!(self.statement.is_none(), "the previous result was not ended");
        if self.is_broken {
            return;
        }
        let start = self.json.mark();
        self.json.item();
        self.json.open(b'{');
        self.statement = Some(Statement { start, rows: Rows::new(self.options, columns, is_read), is_read });
    }

    /// Renders one row. The error is a message for the client.
    fn add_row(&mut self, row: &[ValueRef]) -> Result<(), String> {
        if self.is_broken {
            return Err("the response is broken".to_string());
        }
        let mut statement = self.statement.take().expect("no result was begun for this row");
        statement.rows.count(&mut self.json, row);
        let written = self.reserve(&statement.rows, row).map(|()| statement.rows.write(&mut self.json, row));
        self.statement = Some(statement);
        written.map_err(|refusal| refusal.to_string())
    }

    /// Reserves memory for a row with large values.
    fn reserve(&mut self, rows: &Rows, row: &[ValueRef]) -> Result<(), Refusal> {
        let size = |value: &ValueRef| match value {
            ValueRef::Text(text) | ValueRef::Blob(text) => text.len(),
            _ => 0,
        };
        if row.iter().map(size).sum::<usize>() < read_memory::LARGE / 4 {
            return Ok(());
        }
        let bytes = rows.size(row) + TRAILER_BYTES_MAX;
        let held = self.memory.as_ref().map(|share| share.take(bytes as u64)).transpose();
        let reserved = held.and_then(|held| {
            let exhausted = |_| self.memory.as_ref().map_or(Refusal::Exhausted, |share| share.exhausted());
            self.json.reserve(bytes).map_err(exhausted)?;
            Ok(held)
        });
        self.refusal = reserved.as_ref().err().copied().or(self.refusal);
        self.held.extend(reserved?);
        Ok(())
    }

    fn close(&mut self, elapsed: Duration) {
        self.count(elapsed);
        if self.is_broken {
            self.statement = None;
            return;
        }
        let statement = self.statement.take().expect("no result was begun");
        statement.rows.end(&mut self.json);
        self.write_time(elapsed);
        self.json.close(b'}');
    }

    /// Renders the error of a statement, in place of its rows. Quirk: as in rqlite, the associative form contains an
    /// empty `rows` after a read, and no `rows` after a write.
    fn fail(&mut self, text: &str, cause: Option<&SqlError>, is_read: bool) {
        self.count(Duration::ZERO);
        let begun = self.statement.take();
        if self.is_broken {
            return;
        }
        let is_read = begun.as_ref().map_or(is_read, |statement| statement.is_read);
        if let Some(statement) = begun
            && !self.json.rewind(statement.start)
        {
            tracing::warn!("closed a connection, because a read failed after a part of its rows was sent: {text}");
            self.is_broken = true;
            return;
        }

        self.json.item();
        self.json.open(b'{');
        if is_read && self.options.associative {
            self.json.key("rows");
            self.json.open(b'[');
            self.json.close(b']');
        }
        if self.options.errors != ErrorForms::V2 {
            self.json.key("error");
            self.json.string(text.as_bytes());
        }
        if self.options.errors != ErrorForms::V1 {
            self.write_error_v2(text, cause.filter(|cause| cause.is_found_by_sqlite()));
        }
        self.json.close(b'}');
    }

    /// Renders the second form of an error. An error `of_sqlite` has its codes, and SQLite's wording instead of `text`.
    fn write_error_v2(&mut self, text: &str, of_sqlite: Option<&SqlError>) {
        self.json.key("error_v2");
        self.json.open(b'{');
        self.json.key("message");
        self.json.string(of_sqlite.map_or(text, |error| error.message.as_str()).as_bytes());
        if let Some(error) = of_sqlite {
            self.json.key("sqlite");
            self.json.open(b'{');
            self.json.key("code");
            self.json.integer(i64::from(error.primary()));
            self.json.key("extended_code");
            self.json.integer(i64::from(error.code));
            self.json.close(b'}');
        }
        self.json.close(b'}');
    }

    fn write_time(&mut self, elapsed: Duration) {
        if self.options.timings && !elapsed.is_zero() {
            self.json.key("time");
            self.json.real(elapsed.as_secs_f64());
        }
    }
}

/// Receives the results of reads.
impl RowSink for Render {
    fn begin(&mut self, columns: &Columns) {
        self.open(columns, true);
    }

    /// If this returns an error, the caller has to end the statement by calling [`RowSink::error`] with the same
    /// message.
    fn row(&mut self, row: &[ValueRef<'_>]) -> Result<(), String> {
        self.0.add_row(row)
    }

    fn end(&mut self, elapsed: Duration) {
        self.0.close(elapsed);
    }

    fn error(&mut self, text: &str) {
        self.0.fail(text, None, true);
    }

    fn fail(&mut self, error: &SqlError, text: &str) {
        self.0.fail(text, Some(error), true);
    }

    fn refuse(&mut self, refusal: Refusal) {
        self.0.refusal = Some(refusal);
        self.error(&refusal.to_string());
    }

    fn buffered(&self) -> usize {
        self.0.json.buffered()
    }
}

#[cfg(test)]
mod tests;
