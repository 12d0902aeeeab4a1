//! An *overlay* is a private, writable snapshot of the database, in which an interactive transaction runs. It shows the
//! database as it was when the overlay was opened, plus the writes that were made in the overlay. No other connection
//! sees these writes, and they are discarded with the overlay.
//!
//! Opening an overlay copies nothing, and an open overlay blocks neither writers, readers nor checkpoints
//! (`src/db/reads/read_snapshot.rs`).

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::{TransactionState, ffi};

use super::outcome::Precision;
use super::rowids::RowidReservations;
use super::scratch::Scratch;
use crate::SqlError;
use crate::binding::fault::{self, Fault};
use crate::binding::statement::{Prepared, Statement};
use crate::binding::value::{Columns, StatementResult};
use crate::command::{Limits, Step, StreamState};
use crate::files::image::private_file::PrivateFile;
use crate::files::image::vfs;
use crate::reads::read_memory::{Account, Held, Refusal, Share};
use crate::reads::read_snapshot::{ReadSnapshots, SnapshotSource};
use crate::semantics::authorizer::{Role, seen};
use crate::semantics::growth;
use crate::writes::execute::step::{self, Replay, StepResult};
use crate::writes::writer::{MAKES_CACHE_STALE, Writer};
use rqlite_base::sql::AlterColumn;

/// Size of an overlay's page cache, in KiB. The pages that don't fit go to its private file.
const CACHE_KIB: usize = 1024;

/// An overlay. A transaction is open in it all the time, and is never committed.
pub struct Overlay {
    writer: Writer,
    source: Arc<SnapshotSource>,
    file: Arc<Mutex<PrivateFile>>,
    /// Everything that the overlay holds is charged to this.
    share: Arc<Share>,
    memory: Option<Account>,
    scratch: Arc<Scratch>,
}

/// The settings with which an overlay's connection starts.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    pub foreign_keys: bool,
    /// The pragmas and counts of the Hrana stream. `None` runs the steps as an entry before format version 5 does.
    pub stream: Option<StreamState>,
}

/// Why a step has ended without a result. Unlike SQL errors, these reasons are specific to the overlay, and wouldn't
/// occur on other nodes.
#[derive(Debug, PartialEq)]
pub enum Stop {
    /// The step needs to write, but the overlay doesn't allow writes yet. The step has had no effect.
    WantsToWrite,
    /// The old pages of the snapshot could not be kept across a checkpoint. After this reason and all those below, the
    /// overlay can't be used any more.
    SnapshotLost,
    Memory(Refusal),
    /// The step has exceeded a limit.
    Limit(SqlError),
    Fault(Fault),
}

/// What SQLite says about a statement without running it.
#[derive(Debug)]
pub struct Description {
    /// The name of each parameter, including its prefix such as `:`. `None` for a parameter without a name.
    pub parameters: Vec<Option<String>>,
    pub columns: Columns,
    pub is_explain: bool,
    pub is_readonly: bool,
}

impl Overlay {
    /// Opens an overlay of the database at `path`. Its memory is charged to `memory`, and its files take space from
    /// `scratch`.
    pub fn open(
        snapshots: &ReadSnapshots,
        path: &Path,
        scratch: &Arc<Scratch>,
        start: Start,
        memory: &Arc<Share>,
    ) -> Result<Self, SqlError> {
        let vfs = scratch.disk().sqlite_vfs();
        let source = snapshots.open(path, vfs)?;
        let mut file = PrivateFile::default();
        file.take_snapshot(&source)?;
        let file = Arc::new(Mutex::new(file));
        let connection = vfs::open_private(file.clone(), path, vfs, Role::Overlay)?;
        connection.run(&format!("PRAGMA cache_size=-{CACHE_KIB}"))?;
        let writer = Writer::new(connection);
        Self { writer, source, file, share: memory.clone(), memory: None, scratch: scratch.clone() }
            .begin(start, memory)
    }

    /// Opens a [closed](Overlay::close) overlay again, on a new snapshot. That is much faster than [`Overlay::open`],
    /// but correct only if the database file, the schema and the statistics are still the same.
    pub(crate) fn reopen(self, start: Start, memory: &Arc<Share>) -> Result<Self, SqlError> {
        self.file.lock().take_snapshot(&self.source)?;
        self.begin(start, memory)
    }

    fn begin(mut self, start: Start, memory: &Arc<Share>) -> Result<Self, SqlError> {
        let failed = |fault: Fault| SqlError::generic(fault.0);
        self.share = memory.clone();
        self.memory = Some(Account::new(memory.clone()));
        self.writer.stream = start.stream;
        self.writer.set_foreign_keys(start.foreign_keys);
        self.writer.connection.begin_request();
        self.writer.reset_foreign_keys().map_err(failed)?;
        self.writer.resume_stream();
        self.writer.connection.budget.begin_request(0);
        self.writer.connection.run("BEGIN")?;
        Ok(self)
    }

    /// Ends the overlay. Returns it if it may be [opened again](Overlay::reopen).
    pub(crate) fn close(self) -> Option<Self> {
        let is_plain = self.writer.connection.authorizer.seen_in_request() & MAKES_CACHE_STALE == 0;
        let is_small = !self.file.lock().has_written();
        if !is_plain || !is_small || !self.has_snapshot() || self.writer.roll_back().is_err() {
            return None;
        }
        self.file.lock().release();
        Some(self)
    }

    /// Empties the page cache.
    pub(crate) fn release_memory(&self) {
        self.writer.connection.release_memory();
    }

    /// Lets the following steps write.
    pub fn allow_writes(&self) {
        self.file.lock().allow_writes(&self.share, &self.scratch);
    }

    /// Runs step number `number`. Must be called within [`crate::semantics::entry::scope`], which provides the time and
    /// the randomness. Also returns the memory reservation for the step's rows.
    pub fn run(&mut self, number: usize, step: &Step, limits: &Limits) -> Result<(StepResult, Option<Held>), Stop> {
        let raw = &self.writer.connection.raw;
        let changes = raw.changes() as i64;
        let total = raw.total_changes() as i64;
        let ran = self.charged(|writer| {
            let ran = step::run(writer, number, step, limits)?.expect("an overlay shares no transaction");
            Ok(exceeded_limit(&ran).map_or(Ok(ran), Err))
        });
        if matches!(ran, Err(Stop::WantsToWrite)) {
            rusqlite::set_changes(&self.writer.connection.raw, changes, total);
        }
        let rows = self.memory.as_mut().and_then(Account::take_rows);
        Ok((ran?.map_err(Stop::Limit)?, rows))
    }

    /// Runs `steps` again, and returns whether each of them has the same outcome as before. Must be called within
    /// [`crate::semantics::entry::scope`].
    pub(crate) fn replay(&mut self, steps: &[Step], limits: &Limits, rowids: &RowidReservations) -> Result<bool, Stop> {
        let replay = Replay { steps, skips_reads: false, precision: Precision::Exact, limits, rowids };
        let replayed = self.charged(|writer| replay.run(writer));
        self.memory.as_mut().and_then(Account::take_rows);
        Ok(replayed?.is_ok())
    }

    /// Whether a step has read the database, and whether one has written to it. Temporary tables don't count.
    pub(crate) fn access(&self) -> (bool, bool) {
        let state = self.writer.connection.raw.transaction_state(Some("main")).unwrap_or(TransactionState::Write);
        (state != TransactionState::None, state == TransactionState::Write)
    }

    /// Whether the snapshot on which the overlay is based can still be read.
    pub(crate) fn has_snapshot(&self) -> bool {
        self.source.has_snapshot()
    }

    /// Describes a statement without running it. `is_read` says that the statement is a query that would run on a
    /// reader. The authorizer is bypassed then, because a reader may use tables that an overlay must not.
    pub(crate) fn describe(&self, sql: &str, is_read: bool) -> Result<Description, SqlError> {
        // SQLite can't prepare libSQL's ALTER COLUMN, so it is described here.
        if let Some(AlterColumn { definition, .. }) = AlterColumn::of(sql) {
            definition.map_err(SqlError::generic)?;
            return Ok(Description {
                parameters: Default::default(),
                columns: Default::default(),
                is_explain: false,
                is_readonly: false,
            });
        }
        let connection = &self.writer.connection;
        let prepare = || connection.prepare(sql, 0);
        let (Prepared { statement, .. }, seen) =
            if is_read { connection.authorizer.internally(prepare) } else { prepare() }?;
        Ok(Description {
            parameters: statement.as_ref().map_or_else(Vec::new, Statement::parameter_names),
            columns: statement.as_ref().map_or_else(Columns::default, Statement::columns),
            is_explain: statement.as_ref().is_some_and(Statement::is_explain),
            is_readonly: statement.as_ref().is_none_or(Statement::is_readonly) || seen & seen::LOCAL_QUESTION != 0,
        })
    }

    /// Returns about how many milliseconds all steps in this overlay have taken together. The number doesn't depend on
    /// the machine.
    pub(crate) fn cost_ms(&self) -> u64 {
        self.writer.connection.budget.request_ms()
    }

    /// Whether a statement has rolled back everything in the overlay, which is then of no use any more.
    pub fn is_rolled_back(&self) -> bool {
        self.writer.connection.is_autocommit()
    }

    /// Whether the transaction couldn't be committed now because it violates deferred foreign keys.
    pub fn has_deferred_violations(&self) -> bool {
        self.writer.connection.has_deferred_violations()
    }

    /// Returns the error that a COMMIT would get now, if any. The transaction stays open, so the client can still
    /// remove the cause.
    pub(crate) fn obstacle_to_commit(&self) -> Result<Option<SqlError>, Stop> {
        if self.has_deferred_violations() {
            return Ok(Some(SqlError::foreign_key()));
        }
        self.writer.temporary_leftover().map_err(Stop::Fault)
    }

    /// Returns a handle with which another thread can interrupt the running step.
    pub(crate) fn interrupt_handle(&self) -> rusqlite::InterruptHandle {
        self.writer.connection.interrupt_handle()
    }

    fn charged<R>(&mut self, work: impl FnOnce(&mut Writer) -> Result<R, Fault>) -> Result<R, Stop> {
        fault::clear();
        let work = || growth::within(&self.scratch, || work(&mut self.writer));
        let (result, refusal) = Account::charge(&mut self.memory, work);
        // SQLite ignores some failed calls, so a recorded fault counts even if the work has succeeded.
        let result = fault::take().map_or(result, |recorded| Err(Fault(recorded)));
        let mut file = self.file.lock();
        if !self.has_snapshot() {
            return Err(Stop::SnapshotLost);
        }
        if std::mem::take(&mut file.wants_to_write) {
            return Err(Stop::WantsToWrite);
        }
        if let Some(refusal) = refusal {
            return Err(Stop::Memory(refusal));
        }
        result.map_err(Stop::Fault)
    }
}

impl Drop for Overlay {
    fn drop(&mut self) {
        // SQLite rolls back the open transaction when its connection closes. For a large transaction that would take
        // long, and it is pointless, because the file is discarded. Forbidding writes cuts the rollback short.
        self.file.lock().forbid_writes();
    }
}

/// Returns the error of a step that has failed only because it ran in an overlay, or that has used up its budget.
fn exceeded_limit(ran: &StepResult) -> Option<SqlError> {
    let StatementResult::Error(error) = &ran.result else { return None };
    match error.primary() {
        ffi::SQLITE_FULL => {
            Some(SqlError::new(ffi::SQLITE_FULL, "the leader's disk has too little space for its changes"))
        }
        ffi::SQLITE_NOMEM | ffi::SQLITE_INTERRUPT | ffi::SQLITE_IOERR => Some(error.clone()),
        _ => None,
    }
}
