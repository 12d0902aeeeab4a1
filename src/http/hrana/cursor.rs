//! Runs the batch of a *cursor*. A cursor streams its results to the client as lines of JSON, one for each row, so it
//! needs only a constant amount of memory.
//!
//! The first line of the response has the stream's next baton. A baton holds the state of the stream *after* the
//! request, so no row can be sent until every step that may change this state has run. A batch therefore has two parts:
//!
//! 1. The steps up to and including the last step that may change the state, which is any step except a read outside of
//!    a transaction. These steps run before the response begins. If they produce many lines, the lines are spooled to a
//!    temporary file.
//! 2. The remaining reads, which don't change the stream. They run while the client receives their rows, at the
//!    client's pace.
//!
//! Most cursors have only a single query, which belongs to the second part.

mod lines;

use std::io;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use tokio::time::Instant;

use super::autocommit::begin_read;
use super::baton::Ending;
use super::messages::{Error, Rows};
use super::responses::RESPONSE_BYTES_MAX;
use super::runner::{Done, Outcome, Runner, succeeded};
use super::state::TransactionState;
use super::task::Step;
use crate::api::{Call, Failure};
use crate::middleware::memory::Reservation;
use crate::responses::error::cause;
use lines::Lines;
use rqlite_db::command::StreamState;
use rqlite_db::query::Progress;
use rqlite_db::readers::Reading;
use rqlite_db::value::RowSink;
use rqlite_store::Store;
use rqlite_store::backup::Backup;

/// Maximum bytes of lines from the first part that are buffered in memory. More lines go to a temporary file.
const UNSPOOLED_BYTES_MAX: usize = 1 << 20;

/// Maximum bytes of lines in the temporary file. The client exerts no back-pressure on the first part, so without a
/// limit an endless query would fill the disk.
const SPOOLED_BYTES_MAX: u64 = 1 << 30;

/// In the second part, a chunk of the response is sent once it has this many bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// The batch of a cursor while it runs.
pub(super) struct Cursor {
    call: Call,
    store: Store,
    steps: Vec<Step>,
    /// Index of the first of the plain reads at the end of the batch.
    reads_from: usize,
    /// The outcomes of the finished steps, without their rows.
    done: Done,
    /// The read in progress, if the first step that isn't done has begun one.
    reading: Option<Reading>,
    /// When the last read began.
    read_began: Instant,
    /// The lines that haven't been sent or spooled yet. `None` only while a reader is writing rows to them.
    lines: Option<Lines>,
    spooled: Option<Backup>,
    spooled_bytes: u64,
    /// The state of the stream for the reads of the second part. It is set when the second part begins.
    final_state: Option<StreamState>,
}

impl Cursor {
    /// Runs the first part of a batch, and enough of the second part to tell whether the response is short enough to be
    /// sent in one piece.
    pub(super) async fn begin(runner: &mut Runner<'_>, steps: Vec<Step>) -> Result<Self, Failure> {
        let mut cursor = Self {
            call: runner.call.clone(),
            store: runner.store.clone(),
            reads_from: steps.iter().rposition(|step| !step.is_plain_read()).map_or(0, |last| last + 1),
            done: Done::with_capacity(steps.len()),
            steps,
            reading: None,
            read_began: Instant::now(),
            lines: Some(Lines::new(&runner.stream.memory)),
            spooled: None,
            spooled_bytes: 0,
            final_state: None,
        };
        cursor.fill(runner).await;
        if cursor.needs_runner() {
            let store = runner.store;
            let chunks = stream::unfold((&mut cursor, runner), async |(cursor, runner)| {
                let chunk = cursor.needs_runner().then(|| cursor.lines().take())?;
                cursor.spooled_bytes += chunk.len() as u64;
                cursor.fill(runner).await;
                Some((Ok(chunk), (cursor, runner)))
            });
            let spooled = store.backups().spool(chunks).boxed().await;
            cursor.spooled = Some(spooled.map_err(|error| Failure::Internal(cause(error)))?);
        }
        Ok(cursor)
    }

    /// Returns all lines, if they are complete and in memory.
    pub(super) fn take_all(&mut self) -> Option<Bytes> {
        (self.is_finished() && self.spooled.is_none() && self.lines().buffered() <= RESPONSE_BYTES_MAX)
            .then(|| self.lines().take())
    }

    /// Returns all lines, in chunks. `held` is the memory of the request.
    pub(super) fn into_chunks(mut self, held: Reservation) -> BoxStream<'static, io::Result<Bytes>> {
        let spooled = stream::try_unfold(self.spooled.take(), async |file| {
            let Some(mut file) = file else { return Ok(None) };
            Ok(file.next().await?.map(|piece| (piece, Some(file))))
        });
        let rest = stream::unfold((self, held), async |(mut cursor, held)| {
            while !cursor.is_finished() && cursor.lines().buffered() < CHUNK_BYTES {
                let state = cursor.final_state.expect("the first part has run");
                cursor.advance_read(Ok(state), CHUNK_BYTES).await;
            }
            let chunk = cursor.lines().take();
            (!chunk.is_empty()).then(|| (Ok(chunk), (cursor, held)))
        });
        spooled.map_ok(Bytes::from).chain(rest).boxed()
    }

    fn is_finished(&self) -> bool {
        self.done.len() == self.steps.len()
    }

    fn needs_runner(&self) -> bool {
        !self.is_finished() && self.final_state.is_none()
    }

    fn lines(&mut self) -> &mut Lines {
        self.lines.as_mut().expect("no reader has the lines")
    }

    /// Runs steps until the batch is finished, or the buffered lines have reached their limit.
    async fn fill(&mut self, runner: &mut Runner<'_>) {
        loop {
            let first = self.done.len();
            let enough = if self.needs_runner() { UNSPOOLED_BYTES_MAX } else { RESPONSE_BYTES_MAX };
            if self.is_finished() || self.lines().buffered() >= enough {
                return;
            }
            let is_autocommit = matches!(runner.stream.state, TransactionState::Autocommit);
            if is_autocommit && self.steps[first].is_plain_read() && self.is_due() {
                self.read_for(runner, enough).await;
                continue;
            }
            runner.next_steps(&self.steps, &mut self.done, &[]).await;
            let lines = self.lines.as_mut().expect("no reader has the lines");
            for (step, result) in self.done.iter_mut().enumerate().skip(first) {
                result.iter_mut().for_each(|result| lines.write_result(step, result));
            }
            runner.results.remove(runner.results.used());
        }
    }

    /// Begins or continues a read outside of a transaction, and updates the stream's state as the runner does for any
    /// other statement.
    async fn read_for(&mut self, runner: &mut Runner<'_>, enough: usize) {
        let state = runner.state_of_reads().await;
        runner.stream.baton.ending = Ending::Usual;
        runner.stream.baton.settings.reset("defer_foreign_keys");
        let step = self.done.len();
        self.final_state = state.as_ref().ok().copied().filter(|_| step >= self.reads_from);
        self.advance_read(state, if self.final_state.is_some() { RESPONSE_BYTES_MAX } else { enough }).await;
        runner.lacks_leader |= matches!(self.done.get(step), Some(Some(Err(error))) if error.lacks_leader);
    }

    /// Whether the condition of the next step is met, given that no transaction is open.
    fn is_due(&self) -> bool {
        self.steps[self.done.len()].is_due(&|at| succeeded(&self.done, at), true)
    }

    /// Begins or continues the next step, which is a read, until the lines have `enough` bytes.
    async fn advance_read(&mut self, state: Outcome<StreamState>, enough: usize) {
        if !self.is_due() {
            return self.done.push(None);
        }
        let outcome = match self.read_rows(state, enough).await {
            Ok(Progress::Paused) => return,
            Ok(Progress::Finished) => Ok(()),
            Err(error) => Err(error),
        };
        self.reading = None;
        if let Some(log) = self.store.query_log() {
            self.steps[self.done.len()].log(log, self.read_began.elapsed());
        }
        let outcome = self.lines().end_read(outcome);
        self.done.push(Some(outcome.map(|()| Rows::default())));
    }

    async fn read_rows(&mut self, state: Outcome<StreamState>, enough: usize) -> Outcome<Progress> {
        let mut basis = None;
        if self.reading.is_none() {
            self.read_began = Instant::now();
            let number = self.done.len();
            let step = &self.steps[self.done.len()];
            self.lines.as_mut().expect("no reader has the lines").begin_read(number, step.wanted);
            let reads = begin_read(&self.call, &self.store, state?, step, step.sql()?).await?;
            basis = Some(reads.basis);
            self.reading = Some(reads.reading);
        }
        if self.needs_runner() && self.spooled_bytes >= SPOOLED_BYTES_MAX {
            let why =
                "the rows before the last write of a cursor have more than 1 GiB; read them in a cursor of their own";
            return Err(Error::new("SQLITE_TOOBIG", why));
        }
        let lines = self.lines.take().expect("no reader has the lines");
        // The read has to get at least as far as its first row before the lease is confirmed, because only then is it
        // fixed which state of the database the read sees.
        let enough = enough.max(lines.buffered() + 1);
        let (lines, progress) = self.reading.as_ref().expect("it has begun").next(lines, enough).await;
        self.lines = Some(lines);
        // The lease has to be confirmed only once, because later rows come from the same state of the database.
        if let Some(basis) = basis {
            self.store.confirm_lease(basis).await?;
        }
        Ok(progress)
    }
}
