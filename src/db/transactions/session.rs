//! A *session* is an interactive transaction, which a client builds up step by step in an overlay of the leader's
//! database. The session records each step, and the recorded steps become the log entry that commits the transaction.
//!
//! ```text
//! run() ─► session's lane ─► overlay ─► answer
//!                               └──► list of steps ─► log entry
//! ```
//!
//! The first step opens the overlay. Between two steps, the overlay may be dropped to make room for other overlays. The
//! next step then opens a new overlay, and first runs all earlier steps again. If one of them has a different outcome
//! than before, the commit would fail in the same way, so the transaction is aborted with a conflict.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use prost::Message;
use rusqlite::rowids::choosing;
use rusqlite::{InterruptHandle, ffi};

use super::ledger::Ledger;
use super::overlay::Stop;
pub use super::overlay::{Description, Start};
use super::overlays::{Opened, Overlays, Ticket};
use super::rowids::{Committing, Counts, Reserver, StepReserver};
use crate::SqlError;
use crate::binding::value::StatementResult;
use crate::command::{Limits, Rowids, Step, Transaction};
use crate::reads::current::CurrentDatabase;
use crate::reads::read_memory::{Held, Refusal, Share};
use crate::reads::readers::Readers;
use crate::semantics::entry;
use crate::semantics::pragmas::{is_local_question, only_asks};
use crate::writes::execute::step::StepResult;
use rqlite_base::sql::{Class, Pragma, classify};
use rqlite_base::world::Lane;

/// Limit on the bytes of a transaction's steps.
const STEPS_BYTES_MAX: usize = 64 << 20;

/// Number of copies of the steps that are in memory at the commit: one in the session, one in the log entry, and one
/// that the writer has decoded.
pub const STEP_COPIES: usize = 3;

/// If a transaction's steps take at least this many milliseconds, and the database has changed meanwhile, the steps are
/// checked in a new overlay before the commit is proposed.
const PRECHECK_MS: u64 = 10;

/// Settings that apply to all steps.
#[derive(Clone, Debug)]
pub struct SessionOptions {
    /// The time that SQL sees in steps that carry no time of their own, in milliseconds since 1970.
    pub time_ms: u64,
    pub seed: [u8; 16],
    pub limits: Limits,
    pub start: Start,
    /// Whether new rows get [reserved rowids](super::rowids).
    pub reserves_rowids: bool,
    /// Everything that the session holds is charged to this.
    pub memory: Arc<Share>,
}

/// Why a transaction was aborted. None of its changes have taken effect.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum AbortReason {
    /// Another write has changed data that the transaction has read.
    #[error("conflict")]
    Conflict,
    /// Other requests use all readers, or too much memory.
    #[error("too busy")]
    Busy,
    /// The transaction has exceeded a limit, and a retry would exceed it again.
    #[error("{0}")]
    Limit(SqlError),
    #[error("{0}")]
    Other(String),
}

/// What has become of a step.
pub enum Stepped {
    Ran(StepResponse),
    /// The step needs to write, but wasn't allowed to. It has had no effect.
    WantsToWrite(Step),
}

/// What a step has returned.
pub struct StepResponse {
    pub ran: StepResult,
    /// The step has rolled back the whole transaction, as `INSERT OR ROLLBACK` does if it fails.
    pub is_rolled_back: bool,
    /// Whether this step or an earlier one has read the database, and whether one has written to it.
    pub has_read: bool,
    pub has_written: bool,
    /// The memory reservation for the returned rows.
    pub held: Option<Held>,
}

/// A running transaction. Dropping it ends it.
///
/// Its methods take `last_change`: the index of the last entry that has changed the database.
pub struct Session {
    readers: Readers,
    lane: Lane<SessionState>,
    running: Interrupter,
    reserver: Option<Arc<Reserver>>,
    /// Whether the lane is known to have no overlay and no job.
    is_closed: AtomicBool,
}

/// Interrupts the overlay's current step.
type Interrupter = Arc<Mutex<Option<InterruptHandle>>>;

/// The state that the session's lane owns.
struct SessionState {
    overlays: Arc<Overlays>,
    current: Arc<CurrentDatabase>,
    options: SessionOptions,
    /// A weak reference, so that the reserver is dropped together with the [`Session`], and not only after the last job
    /// on this lane.
    reserver: Weak<Reserver>,
    steps: Vec<Step>,
    /// Memory for `steps`.
    ledger: Ledger,
    may_write: bool,
    has_read: bool,
    has_written: bool,
    /// Why the transaction can't be committed as it is now.
    obstacle: Option<SqlError>,
    /// What all steps take together, in milliseconds (see [`super::overlay::Overlay::cost_ms`]).
    cost_ms: u64,
    /// See [`Transaction::unchanged_since`].
    unchanged_since: u64,
    parked: Option<Ticket>,
    running: Interrupter,
}

impl Readers {
    /// Begins a transaction. It sees what is applied when it first reads.
    pub fn begin(&self, options: SessionOptions) -> Session {
        let running = Interrupter::default();
        let reserver = options.reserves_rowids.then(|| Arc::new(self.current.rowids().begin()));
        let state = SessionState {
            reserver: reserver.as_ref().map_or_else(Weak::new, Arc::downgrade),
            overlays: self.overlays.clone(),
            current: self.current.clone(),
            ledger: Ledger::new(&options.memory),
            options,
            steps: Vec::new(),
            may_write: false,
            has_read: false,
            has_written: false,
            obstacle: None,
            cost_ms: 0,
            unchanged_since: 0,
            parked: None,
            running: running.clone(),
        };
        let lane = Lane::serial_queue(&*self.world.lanes, "reader", state);
        Session { readers: self.clone(), lane, running, reserver, is_closed: AtomicBool::new(false) }
    }
}

impl Session {
    /// Runs the next step. Once a step was run with `may_write`, all later steps may write too.
    pub async fn run(&self, step: Step, may_write: bool, last_change: u64) -> Result<Stepped, AbortReason> {
        self.call(move |state| {
            state.may_write |= may_write;
            state.run(step, last_change)
        })
        .await
    }

    /// Moves the transaction to the current state of the database, by running its steps again in a new overlay. Returns
    /// false if a step has a different outcome there. The transaction then keeps its old overlay.
    pub async fn catch_up(&self, last_change: u64) -> Result<bool, AbortReason> {
        self.call(move |state| state.catch_up(last_change)).await
    }

    /// Returns the entry that commits the transaction, or `None` if the transaction has only read. The inner error
    /// means that the commit isn't possible yet, for example because of a deferred foreign key. The transaction stays
    /// open in that case.
    pub async fn finish(&self, last_change: u64) -> Result<Result<Option<Transaction>, SqlError>, AbortReason> {
        let finished = self.lane.call_quick_cancellable(move |state| state.finish(last_change)).await;
        self.is_closed.store(matches!(finished, Ok(Ok(_))), Ordering::Relaxed);
        finished
    }

    /// Waits until the entry from [`Session::finish`] may be proposed with its reserved rowids. The returned guard must
    /// be kept until the entry is applied.
    pub async fn begin_commit(&self, transaction: &mut Transaction) -> Option<Committing> {
        Some(self.reserver.as_ref()?.begin_commit(&mut transaction.steps).await)
    }

    /// Describes a statement. `is_read`: it would run on a reader, which allows more than a transaction does.
    pub async fn describe(
        &self,
        sql: String,
        is_read: bool,
        last_change: u64,
    ) -> Result<Result<Description, SqlError>, AbortReason> {
        self.call(move |state| {
            let opened = state.overlay(last_change)?;
            let described = opened.overlay.describe(&sql, is_read);
            state.park(opened);
            Ok(described)
        })
        .await
    }

    /// Runs `job` with a permit of the reader pool, so that it counts as one of the node's reads. A caller that drops
    /// this future must drop the session too, because the job is then cancelled at an arbitrary point.
    async fn call<R: Send + 'static>(
        &self,
        job: impl FnOnce(&mut SessionState) -> Result<R, AbortReason> + Send + 'static,
    ) -> Result<R, AbortReason> {
        let permit = self.readers.permit().await.ok_or(AbortReason::Busy)?;
        let done = self.lane.call_quick_cancellable(move |state| {
            let _permit = permit;
            job(state)
        });
        done.await
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if *self.is_closed.get_mut() {
            return;
        }
        // Nobody wants the result of a step that may still be running.
        if let Some(running) = &*self.running.lock() {
            running.interrupt();
        }
        self.lane.submit_quick(SessionState::close);
    }
}

impl SessionState {
    fn close(&mut self) {
        if let Some(opened) = self.parked.take().and_then(|ticket| self.overlays.take(ticket)) {
            self.overlays.close(opened);
        }
    }

    fn park(&mut self, opened: Opened) {
        // Another session may get this connection later, so this session must no longer be able to interrupt it.
        *self.running.lock() = None;
        self.parked = Some(self.overlays.park(opened));
    }

    /// Returns the overlay for the next step.
    fn overlay(&mut self, last_change: u64) -> Result<Opened, AbortReason> {
        if !self.has_read {
            // As in SQLite, the first read decides which state the transaction sees.
            self.catch_up(last_change)?;
        }
        let opened = match self.parked.take().and_then(|ticket| self.overlays.take(ticket)) {
            Some(opened) => opened,
            None => self.open(last_change)?.ok_or(AbortReason::Conflict)?,
        };
        *self.running.lock() = Some(opened.overlay.interrupt_handle());
        if self.may_write {
            opened.overlay.allow_writes();
        }
        Ok(opened)
    }

    /// Opens an overlay of the current state, and runs all steps in it again. `None`: a step has a different outcome
    /// than before.
    fn open(&mut self, last_change: u64) -> Result<Option<Opened>, AbortReason> {
        let SessionOptions { time_ms, seed, limits, start, memory, .. } = &self.options;
        self.reserver.upgrade().inspect(|reserver| reserver.mark_passed_over(&mut self.steps));
        let mut opened = self.overlays.open(*start, memory).map_err(|error| AbortReason::Other(error.message))?;
        if self.has_written {
            opened.overlay.allow_writes();
        }
        *self.running.lock() = Some(opened.overlay.interrupt_handle());
        let replayed =
            entry::scope(*time_ms, seed, || opened.overlay.replay(&self.steps, limits, self.current.rowids()));
        *self.running.lock() = None;
        match replayed {
            Ok(true) => {
                // The overlay may already show changes after `last_change`. That is safe: the commit then finds that
                // the database has changed since `unchanged_since`, and runs all steps again.
                self.unchanged_since = last_change;
                self.cost_ms = opened.overlay.cost_ms();
                Ok(Some(opened))
            }
            Ok(false) | Err(Stop::WantsToWrite) => Ok(None),
            Err(stop) => Err(stop.into()),
        }
    }

    fn catch_up(&mut self, last_change: u64) -> Result<bool, AbortReason> {
        if self.unchanged_since == last_change {
            return Ok(true);
        }
        let Some(opened) = self.open(last_change)? else { return Ok(false) };
        self.close();
        self.park(opened);
        Ok(true)
    }

    fn run(&mut self, step: Step, last_change: u64) -> Result<Stepped, AbortReason> {
        self.attempt(step, last_change, Counts::new())
    }

    /// Runs a step. `counts` is empty, unless an earlier attempt didn't get consecutive rowids.
    fn attempt(&mut self, mut step: Step, last_change: u64, counts: Counts) -> Result<Stepped, AbortReason> {
        let bytes = |step: &Step| step.encoded_len() + size_of::<Step>() + step.rowids.len() * size_of::<Rowids>();
        if self.ledger.used() / STEP_COPIES + bytes(&step) > STEPS_BYTES_MAX {
            let message = format!("the statements of the transaction have more than {} MiB", STEPS_BYTES_MAX >> 20);
            return Err(AbortReason::Limit(SqlError::new(ffi::SQLITE_TOOBIG, message)));
        }
        let mut opened = self.overlay(last_change)?;
        self.current.check_readable(self.current.generation()).map_err(AbortReason::Other)?;
        let SessionOptions { time_ms, seed, limits, .. } = &self.options;
        let number = self.steps.len();
        let overlay = &mut opened.overlay;
        let reserver = self.reserver.upgrade();
        let is_first = counts.is_empty();
        let mut rowids = reserver.as_deref().map(|reserver| reserver.for_step(counts));
        let ran = entry::scope(*time_ms, seed, || choosing(rowids.as_mut(), || overlay.run(number, &step, limits)));
        let (mut ran, held) = match ran {
            Ok(ran) => ran,
            Err(Stop::WantsToWrite) => {
                self.park(opened);
                return Ok(Stepped::WantsToWrite(step));
            }
            Err(stop) => return Err(stop.into()),
        };
        step.rowids = match rowids.map_or(Ok(Vec::new()), StepReserver::finish) {
            Ok(rowids) => rowids,
            Err(counts) => {
                // Discard the overlay with the step's rows. The next one begins with the earlier steps.
                drop((ran, held));
                self.park(opened);
                self.close();
                return if is_first { self.attempt(step, last_change, counts) } else { Err(AbortReason::Conflict) };
            }
        };
        let is_rolled_back = overlay.is_rolled_back();
        let (has_read, has_written) = overlay.access();
        self.cost_ms = overlay.cost_ms();
        self.obstacle = overlay.obstacle_to_commit()?;
        self.has_read |= has_read;
        // `PRAGMA auto_vacuum` writes nothing if the new mode has to wait for the next VACUUM. It still counts as a
        // write, because only a log entry can bring the pending mode to all nodes.
        let has_succeeded = !matches!(ran.result, StatementResult::Error(_));
        self.has_written |= has_written || (has_succeeded && Pragma::assigned(&step.sql, "auto_vacuum").is_some());
        self.park(opened);
        let effect = Effect::of(&step.sql, ran.is_write);
        // SQLite reports an EXPLAIN as a write if the explained statement is one, although the EXPLAIN writes nothing.
        ran.is_write &= effect == Effect::Acts;
        if effect != Effect::Nothing {
            self.ledger.add(STEP_COPIES * bytes(&step))?;
            step.is_read = effect == Effect::Reads;
            step.outcome = ran.outcome.as_bytes().to_vec().into();
            self.steps.push(step);
        }
        let has_read = self.has_read;
        let has_written = self.has_written;
        Ok(Stepped::Ran(StepResponse { ran, is_rolled_back, has_read, has_written, held }))
    }

    fn finish(&mut self, last_change: u64) -> Result<Result<Option<Transaction>, SqlError>, AbortReason> {
        if let Some(obstacle) = &self.obstacle {
            return Ok(Err(obstacle.clone()));
        }
        self.close();
        if !self.has_written {
            return Ok(Ok(None));
        }
        // If the database has changed, the writer runs the entry's reads again, and other writes have to wait
        // meanwhile. Expensive transactions are therefore tried in a new overlay first. That spares the writer in two
        // cases: a conflict is found here and no entry is proposed, or nothing changes during this check and the writer
        // can skip the reads.
        if self.cost_ms >= PRECHECK_MS {
            match self.catch_up(last_change) {
                // The check is only an optimisation, so the commit goes ahead if the node is too busy for it.
                Ok(true) | Err(AbortReason::Busy) => self.close(),
                Ok(false) => return Err(AbortReason::Conflict),
                Err(lost) => return Err(lost),
            }
        }
        Ok(Ok(Some(Transaction {
            time_ms: self.options.time_ms,
            seed: self.options.seed.to_vec().into(),
            foreign_keys: self.options.start.foreign_keys,
            unchanged_since: self.unchanged_since,
            steps: std::mem::take(&mut self.steps),
        })))
    }
}

impl From<Refusal> for AbortReason {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Busy => Self::Busy,
            Refusal::TooLarge(limit) => {
                let message = format!("out of memory: the transaction needs more than {} MiB", limit >> 20);
                Self::Limit(SqlError::new(ffi::SQLITE_NOMEM, message))
            }
            Refusal::Exhausted => Self::Limit(SqlError::new(ffi::SQLITE_NOMEM, refusal.to_string())),
        }
    }
}

impl From<Stop> for AbortReason {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::WantsToWrite | Stop::SnapshotLost => Self::Conflict,
            Stop::Memory(refusal) => refusal.into(),
            Stop::Limit(error) => Self::Limit(error),
            Stop::Fault(fault) => Self::Other(fault.0),
        }
    }
}

/// What a step means for the log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// The step changes nothing, and its answer may differ from node to node. It is left out of the entry.
    Nothing,
    Reads,
    /// The step may change the database, or how later steps run.
    Acts,
}

impl Effect {
    /// Classifies a step. `is_write` is true if SQLite says that the statement can change the database. It is false for
    /// a statement that couldn't be prepared, so the SQL is examined too.
    fn of(sql: &str, is_write: bool) -> Self {
        match classify(sql) {
            Class::Empty | Class::Explain => Effect::Nothing,
            _ if is_write => Effect::Acts,
            Class::Select => Effect::Reads,
            Class::Pragma(Pragma { name, value })
                if name == "data_version" || is_local_question(&name, value.is_some()) =>
            {
                Effect::Nothing
            }
            Class::Pragma(pragma) if only_asks(&pragma) => Effect::Reads,
            _ => Effect::Acts,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_step_means_for_the_entry() {
        check("SELECT 1", Effect::Reads);
        check(" /* c */ with n AS (SELECT 1) SELECT * FROM n", Effect::Reads);
        check("EXPLAIN QUERY PLAN SELECT 1", Effect::Nothing);
        // SQLite reports this statement as a write.
        assert_eq!(Effect::of("EXPLAIN DELETE FROM t", true), Effect::Nothing);
        assert_eq!(Effect::of("WITH n AS (SELECT 1) INSERT INTO t SELECT * FROM n", true), Effect::Acts);
        check("-- nothing", Effect::Nothing);
        check("PRAGMA data_version", Effect::Nothing);
        check("PRAGMA 'main'.\"Data_Version\";", Effect::Nothing);
        check("PRAGMA integrity_check(t)", Effect::Nothing);
        check("PRAGMA page_count", Effect::Nothing);
        check("PRAGMA incremental_vacuum", Effect::Acts);
        check("PRAGMA table_info(t)", Effect::Reads);
        check("PRAGMA main.index_list = 't'", Effect::Reads);
        check("PRAGMA user_version;", Effect::Reads);
        check("PRAGMA defer_foreign_keys=1", Effect::Acts);
        check("PRAGMA optimize(2)", Effect::Acts);
        check("SAVEPOINT s", Effect::Acts);
        check("INSERT INTO nowhere VALUES (1)", Effect::Acts);

        #[track_caller]
        fn check(sql: &str, want: Effect) {
            assert_eq!(Effect::of(sql, false), want, "{sql}");
        }
    }
}
