//! Writes the response of a cursor, which has one line of JSON for each [`Entry`]: the beginning of a step, a row, the
//! end of a step, or an error.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use crate::hrana::messages::{Entry, Error, Rows};
use crate::hrana::rows::{self, Values, json_length};
use crate::hrana::runner::Outcome;
use crate::hrana::task::Wanted;
use rqlite_db::SqlError;
use rqlite_db::ledger::Ledger;
use rqlite_db::read_memory::{Refusal, Share};
use rqlite_db::value::{Columns, RowSink, ValueRef};

/// Upper bound on the bytes that a row's line has in addition to the row's values.
const LINE_OVERHEAD: usize = 32;

/// The lines that haven't been sent yet.
pub(super) struct Lines {
    chunk: Chunk,
    memory: Arc<Share>,
    /// The index of the step whose rows a reader is writing, and which parts of that step's result the client wants.
    step: usize,
    wanted: Wanted,
    /// The offset in the buffer at which the lines of that step begin. `None` once some of them have been taken for
    /// sending.
    step_start: Option<usize>,
    error: Option<Error>,
}

/// Some lines, and the memory that is reserved for their large rows until they are sent.
struct Chunk {
    bytes: Vec<u8>,
    ledger: Ledger,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Lines {
    pub(super) fn new(memory: &Arc<Share>) -> Self {
        let chunk = Chunk { bytes: Vec::new(), ledger: Ledger::new(memory) };
        Self { chunk, memory: memory.clone(), step: 0, wanted: Wanted::Rows, step_start: None, error: None }
    }

    /// Removes the buffered lines, and returns them.
    pub(super) fn take(&mut self) -> Bytes {
        self.step_start = None;
        Bytes::from_owner(std::mem::replace(&mut self.chunk, Self::new(&self.memory).chunk))
    }

    /// Writes the result of a step that has already run to its end. The rows are moved out of `result`.
    pub(super) fn write_result(&mut self, step: usize, result: &mut Outcome<Rows>) {
        let before = self.buffered();
        match result {
            Ok(result) => {
                let Rows { cols, rows, affected_row_count, last_insert_rowid } = std::mem::take(result);
                self.write::<()>(&Entry::StepBegin { step, cols: &cols });
                self.chunk.bytes.reserve(rows.iter().map(|row| row.get().len() + LINE_OVERHEAD).sum());
                rows.into_iter().for_each(|row| self.write(&Entry::Row { row }));
                self.write::<()>(&Entry::StepEnd { affected_row_count, last_insert_rowid });
            }
            Err(error) => self.write::<()>(&Entry::StepError { step, error }),
        }
        self.chunk.ledger.add_allocated(self.chunk.bytes.len() - before);
    }

    /// Prepares for the rows of a read, which come through [`RowSink`].
    pub(super) fn begin_read(&mut self, step: usize, wanted: Wanted) {
        self.step = step;
        self.wanted = wanted;
        self.step_start = Some(self.buffered());
    }

    /// Ends the lines of a read, and returns the read's outcome. The argument `outcome` reports failures outside of
    /// SQLite, such as a lease that couldn't be confirmed.
    pub(super) fn end_read(&mut self, outcome: Outcome<()>) -> Outcome<()> {
        let own_error = self.error.take();
        let outcome = outcome.and(own_error.map_or(Ok(()), Err));
        match &outcome {
            Ok(()) => self.write::<()>(&Entry::StepEnd { affected_row_count: 0, last_insert_rowid: None }),
            Err(error) => {
                // Remove the rows of the failed step if they are still buffered. The protocol would allow an error
                // after some rows, but rows whose lease couldn't be confirmed must not be sent.
                self.chunk.bytes.truncate(self.step_start.unwrap_or(usize::MAX));
                self.write::<()>(&Entry::StepError { step: self.step, error });
            }
        }
        outcome
    }

    fn write<R: Serialize>(&mut self, entry: &Entry<'_, R>) {
        serde_json::to_writer(&mut self.chunk.bytes, entry).expect("entries can be written as JSON");
        self.chunk.bytes.push(b'\n');
    }
}

impl RowSink for Lines {
    fn begin(&mut self, columns: &Columns) {
        self.write::<()>(&Entry::StepBegin { step: self.step, cols: &rows::columns(columns) });
    }

    fn row(&mut self, row: &[ValueRef<'_>]) -> Result<(), String> {
        if self.wanted != Wanted::Rows {
            return Ok(());
        }
        if rows::is_large(row) {
            let length = json_length(&Values(row)) + LINE_OVERHEAD;
            if let Err(refusal) = self.chunk.ledger.add(length) {
                self.refuse(refusal);
                return Err(refusal.to_string());
            }
            self.chunk.bytes.reserve(length);
        }
        self.write(&Entry::Row { row: Values(row) });
        Ok(())
    }

    fn end(&mut self, _: Duration) {}

    fn error(&mut self, text: &str) {
        self.error.get_or_insert_with(|| Error::text(text));
    }

    fn fail(&mut self, error: &SqlError, text: &str) {
        self.error = Some(SqlError::new(error.code, text).into());
    }

    fn refuse(&mut self, refusal: Refusal) {
        self.error = Some(refusal.into());
    }

    fn buffered(&self) -> usize {
        self.chunk.bytes.len()
    }
}
