//! A transaction that a client builds up step by step, in an overlay of the leader's database.
//!
//! ```text
//! run() ─► session's lane ─► overlay ─► answer
//!              ▲                   └──► list of steps ─► log entry
//!              └─ a checkpoint, or a read that needs the slot: the overlay is closed
//! ```
//!
//! Between two steps, the overlay can be closed at any time. The next step then opens another one, and runs all steps before it
//! again. If one of them returns something else than before, the transaction couldn't be committed either, and ends. So a client
//! that is idle for minutes holds only the memory for its steps.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use rusqlite::{InterruptHandle, ffi};

use super::SqlError;
use super::database::Paths;
use super::entry;
use super::execute::step::StepResult;
pub use super::overlay::Description;
use super::overlay::Overlay;
use super::read_memory::{Held, LARGE, Share};
use super::readers::{Admission, CurrentDatabase, OverlayOwner, Readers};
use super::value::StatementResult;
use super::write_lock::{self, ClientActivity};
use crate::command::{Limits, Parameter, Step, Transaction};
use rqlite_base::sql::{Class, Pragma, classify};
use rqlite_base::world::net::BoxFuture;
use rqlite_base::world::{Lane, World};

/// Limit on the bytes of a transaction's steps.
const STEPS_BYTES_MAX: usize = 64 << 20;

/// A transaction whose steps take longer than this is checked before its commit, if anything has changed meanwhile.
const PRECHECK_MS: u64 = 10;

/// Settings that apply to all steps.
#[derive(Clone, Debug)]
pub struct SessionOptions {
    /// The time that SQL sees, in milliseconds since 1970.
    pub time_ms: u64,
    pub seed: [u8; 16],
    pub limits: Limits,
}

/// Why a transaction has ended. Nothing of it has happened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AbortReason {
    /// What it has read was changed by others.
    #[error("conflict")]
    Conflict,
    /// No reader slot was free for another overlay.
    #[error("too busy")]
    Busy,
    #[error("{0}")]
    Other(String),
}

/// What a step has returned.
pub struct StepResponse {
    pub ran: StepResult,
    /// The step has rolled back the whole transaction, as `INSERT OR ROLLBACK` does if it fails.
    pub is_rolled_back: bool,
    /// Memory for the rows, and for the response that is made of them.
    pub held: Option<Held>,
}

/// A running transaction. Dropping it ends it.
pub struct Session {
    readers: Readers,
    lane: Lane<SessionState>,
    running: Interrupter,
    /// The tables whose write lock it has waited for.
    locked_tables: Mutex<BTreeSet<String>>,
    client: ClientActivity,
}

/// Interrupts the overlay's current step.
type Interrupter = Arc<Mutex<Option<InterruptHandle>>>;

/// The state that the session's lane owns.
struct SessionState {
    world: World,
    paths: Paths,
    current: Arc<CurrentDatabase>,
    memory: Arc<Share>,
    /// Size of an overlay's page cache in bytes.
    cache: i64,
    start: SessionOptions,
    steps: Vec<Step>,
    bytes: usize,
    /// Whether a step can have changed the database.
    has_written: bool,
    /// What all steps take together, in milliseconds (see [`Overlay::cost_ms`]).
    cost_ms: u64,
    /// Whether foreign keys are enforced. `None`: no overlay was opened yet.
    foreign_keys: Option<bool>,
    /// See [`Transaction::unchanged_since`].
    unchanged_since: u64,
    open: Option<Open>,
    running: Interrupter,
}

struct Open {
    overlay: Overlay,
    generation: u64,
    /// Dropped after the overlay.
    admission: Admission,
}

/// A step that is to be run.
struct PendingStep {
    sql: String,
    parameters: Vec<Parameter>,
}

impl Readers {
    /// Begins a transaction, which sees what is applied now. `last_change` returns the index of the last entry that has changed
    /// the database.
    pub async fn begin(&self, start: SessionOptions, last_change: impl Fn() -> u64) -> Result<Session, AbortReason> {
        let running = Interrupter::default();
        let state = SessionState {
            world: self.world.clone(),
            paths: self.paths.clone(),
            current: self.current.clone(),
            memory: self.memory.share(),
            cache: self.cache,
            start,
            steps: Vec::new(),
            bytes: 0,
            has_written: false,
            cost_ms: 0,
            foreign_keys: None,
            unchanged_since: 0,
            open: None,
            running: running.clone(),
        };
        let lane = Lane::serial_queue(&*self.world.lanes, "reader", state);
        let session = Session {
            readers: self.clone(),
            lane,
            running,
            locked_tables: Mutex::default(),
            client: ClientActivity::default(),
        };
        session.open(last_change).await?;
        session.release_if_crowded();
        Ok(session)
    }
}

impl Session {
    /// Runs the next step.
    pub async fn run(
        &self,
        sql: String,
        parameters: Vec<Parameter>,
        last_change: impl Fn() -> u64,
    ) -> Result<StepResponse, AbortReason> {
        self.client.begin_request();
        if let Some(table) = write_lock::target(&sql) {
            self.lock_table(table, &last_change).await;
        }
        let answer = self.run_next(PendingStep { sql, parameters }, &last_change).await;
        self.client.end_request();
        answer
    }

    async fn run_next(
        &self,
        mut next: PendingStep,
        last_change: impl Fn() -> u64,
    ) -> Result<StepResponse, AbortReason> {
        loop {
            let keeps_overlay = !self.readers.is_crowded();
            let ran = self.lane.call(move |state| {
                let ran = state.run(next);
                if !keeps_overlay {
                    state.release();
                }
                ran
            });
            match ran.await {
                Ok(answer) => return answer,
                // The overlay was closed since the last step.
                Err(again) => next = again,
            }
            self.open(&last_change).await?;
        }
    }

    /// Waits until no other transaction inserts rows into `table`, unless this one has done so before.
    async fn lock_table(&self, table: String, last_change: impl Fn() -> u64) {
        if !self.locked_tables.lock().insert(table.clone()) {
            return;
        }
        // Reads can use the overlay's slot meanwhile.
        self.readers.write_locks.acquire(table, &self.client, || self.lane.submit(SessionState::release)).await;
        // Others may have inserted rows since the overlay was opened, and the next rowids are those after them.
        self.release_if_old(last_change(), |_| true).await;
    }

    /// Closes the overlay if the database has changed since it was opened, and `is_due` holds. Returns whether it did.
    async fn release_if_old(&self, last_change: u64, is_due: fn(&SessionState) -> bool) -> bool {
        let release = move |state: &mut SessionState| {
            let is_old = state.unchanged_since != last_change && is_due(state);
            if is_old {
                state.release();
            }
            is_old
        };
        self.lane.call(release).await
    }

    /// Returns the entry that commits the transaction. `None`: it has only read, so there is nothing to commit. After an error of SQL,
    /// the transaction is still open.
    pub async fn finish(
        &self,
        last_change: impl Fn() -> u64,
    ) -> Result<Result<Option<Transaction>, SqlError>, AbortReason> {
        self.client.begin_request();
        // If the database has changed, the reads of the entry run again, and other writes wait meanwhile. So long ones first run in a new
        // overlay. Other writes then needn't wait if a result differs there, or if nothing changes during this check.
        let is_long = |state: &SessionState| state.has_written && state.cost_ms >= PRECHECK_MS;
        if self.release_if_old(last_change(), is_long).await {
            match self.open(&last_change).await {
                // Without the check, the entry is still valid.
                Ok(()) | Err(AbortReason::Busy) => {}
                Err(lost) => return Err(lost),
            }
        }
        Ok(self.lane.call(SessionState::finish).await)
    }

    /// Describes a statement.
    pub async fn describe(
        &self,
        sql: String,
        last_change: impl Fn() -> u64,
    ) -> Result<Result<Description, SqlError>, AbortReason> {
        loop {
            let text = sql.clone();
            let described = self.lane.call(move |state| Some(state.open.as_ref()?.overlay.describe(&text)));
            if let Some(described) = described.await {
                self.release_if_crowded();
                return Ok(described);
            }
            self.open(&last_change).await?;
        }
    }

    /// Closes the overlay if others may need its slot, since the client may stay idle. The next step opens another one.
    fn release_if_crowded(&self) {
        if self.readers.is_crowded() {
            self.lane.submit(SessionState::release);
        }
    }

    async fn open(&self, last_change: impl Fn() -> u64) -> Result<(), AbortReason> {
        let admission = self.readers.admit(&self.lane).await.ok_or(AbortReason::Busy)?;
        // The overlay may show later changes too. Then the steps run again when the transaction is committed.
        let unchanged_since = last_change();
        self.lane.call(move |state| state.open(admission, unchanged_since)).await
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // Nobody wants the result of a step that may still be running.
        if let Some(running) = &*self.running.lock() {
            running.interrupt();
        }
        self.lane.submit(|state| {
            state.release();
            state.steps = Vec::new();
        });
    }
}

impl OverlayOwner for Lane<SessionState> {
    fn close_overlay(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.call(SessionState::release))
    }
}

impl SessionState {
    /// Closes the overlay, so that it holds back no checkpoint.
    fn release(&mut self) {
        *self.running.lock() = None;
        self.open = None;
    }

    fn open(&mut self, admission: Admission, unchanged_since: u64) -> Result<(), AbortReason> {
        let open = loop {
            let generation = self.current.generation();
            let path = self.paths.main(generation);
            let vfs = self.world.disk.sqlite_vfs();
            let foreign_keys = self.current.foreign_keys();
            if *self.foreign_keys.get_or_insert(foreign_keys) != foreign_keys {
                return Err(AbortReason::Conflict);
            }
            let overlay = Overlay::open(&path, vfs, foreign_keys, &self.memory);
            match overlay.and_then(|overlay| overlay.limit_cache(self.cache).map(|()| overlay)) {
                Ok(overlay) => break Open { overlay, generation, admission },
                // A load replaced the file after `generation` was read.
                Err(_) if self.current.generation() != generation => {}
                Err(error) => return Err(AbortReason::Other(error.message)),
            }
        };
        open.admission.set_interrupt(open.overlay.interrupt_handle());
        *self.running.lock() = Some(open.overlay.interrupt_handle());
        let Open { overlay, .. } = self.open.insert(open);
        let (SessionOptions { time_ms, seed, limits }, steps) = (&self.start, &self.steps);
        match entry::scope(*time_ms, seed, || overlay.replay(steps, limits)) {
            Ok(None) => {
                (self.unchanged_since, self.cost_ms) = (unchanged_since, overlay.cost_ms());
                Ok(())
            }
            Ok(Some(_)) => {
                self.release();
                Err(AbortReason::Conflict)
            }
            Err(fault) => {
                self.release();
                Err(AbortReason::Other(fault.0))
            }
        }
    }

    /// Runs a step. Returns it if there is no overlay for it.
    fn run(&mut self, next: PendingStep) -> Result<Result<StepResponse, AbortReason>, PendingStep> {
        if self.open.as_ref().is_some_and(|open| open.generation != self.current.generation()) {
            // The overlay would keep the whole old file on the disk.
            self.release();
        }
        let Some(Open { overlay, .. }) = &mut self.open else { return Err(next) };
        if self.current.is_faulty() {
            return Ok(Err(AbortReason::Other("the node is stopping".into())));
        }
        let (SessionOptions { time_ms, seed, limits }, number) = (&self.start, self.steps.len());
        let PendingStep { sql, parameters } = next;
        let mut ran = match entry::scope(*time_ms, seed, || overlay.run(number, &sql, &parameters, limits)) {
            Ok(ran) => ran,
            Err(fault) => return Ok(Err(AbortReason::Other(fault.0))),
        };
        let is_over = overlay.is_rolled_back();
        self.cost_ms = overlay.cost_ms();
        if let Some(lost) = abort_reason(&ran) {
            return Ok(Err(lost));
        }
        // The response is another copy, and the text of it one more.
        let need = 3 * ran.rows_bytes;
        let held = match (need >= LARGE).then(|| self.memory.take(need as u64)).transpose() {
            Ok(held) => held,
            Err(refusal) => return Ok(Err(AbortReason::Other(refusal.to_string()))),
        };
        let effect = Effect::of(&sql, ran.is_write);
        // SQLite says of an EXPLAIN what holds for the statement that it explains.
        ran.is_write &= effect == Effect::Acts;
        self.has_written |= ran.is_write;
        if effect != Effect::Nothing {
            let outcome = ran.outcome.as_bytes().to_vec().into();
            let step = Step { sql, parameters, is_read: effect == Effect::Reads, outcome };
            self.bytes += step.encoded_len() + size_of::<Step>();
            self.steps.push(step);
        }
        if self.bytes > STEPS_BYTES_MAX {
            let max = STEPS_BYTES_MAX >> 20;
            return Ok(Err(AbortReason::Other(format!("the statements of the transaction have more than {max} MiB"))));
        }
        Ok(Ok(StepResponse { ran, is_rolled_back: is_over, held }))
    }

    fn finish(&mut self) -> Result<Option<Transaction>, SqlError> {
        if self.open.as_ref().is_some_and(|open| open.overlay.has_deferred_violations()) {
            return Err(SqlError::foreign_key());
        }
        self.release();
        if !self.has_written {
            return Ok(None);
        }
        Ok(Some(Transaction {
            time_ms: self.start.time_ms,
            seed: self.start.seed.to_vec().into(),
            foreign_keys: self.foreign_keys.unwrap_or_default(),
            unchanged_since: self.unchanged_since,
            steps: std::mem::take(&mut self.steps),
        }))
    }
}

/// Returns why the transaction can't go on after a step that has failed because of this node. Its other steps may still be there
/// in the overlay, but on the other nodes this step would succeed.
fn abort_reason(ran: &StepResult) -> Option<AbortReason> {
    let StatementResult::Error(error) = &ran.result else { return None };
    match error.primary() {
        ffi::SQLITE_FULL => Some("the transaction changes too much at once".into()),
        ffi::SQLITE_NOMEM | ffi::SQLITE_INTERRUPT | ffi::SQLITE_IOERR => Some(error.message.clone()),
        _ => None,
    }
    .map(AbortReason::Other)
}

/// What a step means for the log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// It changes nothing, and its answer may differ from node to node.
    Nothing,
    Reads,
    /// It may change the database, or how later steps run.
    Acts,
}

impl Effect {
    /// `is_write`: SQLite says that the statement can change the database. That isn't known if it couldn't be prepared.
    fn of(sql: &str, is_write: bool) -> Self {
        /// Pragmas that only read, even with an argument.
        const READING: [&str; 8] = [
            "foreign_key_check",
            "foreign_key_list",
            "index_info",
            "index_list",
            "index_xinfo",
            "table_info",
            "table_list",
            "table_xinfo",
        ];
        match classify(sql) {
            Class::Empty | Class::Explain => Effect::Nothing,
            _ if is_write => Effect::Acts,
            Class::Select => Effect::Reads,
            Class::Pragma(Pragma { name, value }) => match name.as_str() {
                "data_version" => Effect::Nothing,
                "optimize" => Effect::Acts,
                name if READING.contains(&name) || value.is_none() => Effect::Reads,
                _ => Effect::Acts,
            },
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
        // SQLite says of this one that it writes.
        assert_eq!(Effect::of("EXPLAIN DELETE FROM t", true), Effect::Nothing);
        assert_eq!(Effect::of("WITH n AS (SELECT 1) INSERT INTO t SELECT * FROM n", true), Effect::Acts);
        check("-- nothing", Effect::Nothing);
        check("PRAGMA data_version", Effect::Nothing);
        check("PRAGMA 'main'.\"Data_Version\";", Effect::Nothing);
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
