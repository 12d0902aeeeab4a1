//! Compares the database with earlier copies of it, and undoes writes (`docs/design/undo.md`).
//!
//! An undo first computes a *plan*, a file with the changes to make, while other writes continue. It then takes the
//! write lock and *settles* the plan: it works out the corrections, the *settlement*, that those other writes have made
//! necessary. The plan and its settlement are applied as one log entry.

mod later;
mod planning;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::RestoredPoint;
use super::{DatabaseCopy, TimeTravel};
use crate::Error;
use crate::lifecycle::core::Core;
use crate::past::writes::AppliedLog;
use crate::statements::execute::Executor;
use crate::statements::write_lock::Hold;
use crate::transfers::load::Loads;
use crate::transfers::upload::{Received, Uploads, measure};
use later::LaterWrites;
pub use later::{ArchivedPast, NextEntry};
use planning::{Planned, Settlement, Settler, read_up_to};
use rqlite_base::world::panics::contained;
use rqlite_base::world::{Event, Lane, World, spawn};
use rqlite_db::command::selection::Selection;
use rqlite_db::command::undone::Undone;
use rqlite_db::command::{self, Kind, LoadCommit, LoadContent, Outline};
use rqlite_db::execute::Executed;
use rqlite_db::past::DatabaseFile;
use rqlite_db::pin::Pins;
use rqlite_db::temporary::TemporaryFile;
use rqlite_raft::machine::Response;
use rqlite_undo::{self as undo, Report};

/// Maximum size of a plan and its settlement in one entry, in bytes.
pub const ENTRY_BYTES_MAX: u64 = 4 << 20;

/// A larger plan goes through the log in chunks, as a load does.
const PLAN_BYTES_MAX: u64 = ENTRY_BYTES_MAX / 2;

/// How long an undo waits for the write lock. It then goes on without it.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the result of an undo is kept for a client that has disconnected and may retry.
const UNCLAIMED_FOR: Duration = Duration::from_secs(60);

/// When an attempt at an undo takes the write lock.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Locking {
    /// After the plan was made and sent, to settle it.
    ToSettle,
    /// Not at all. The entry does nothing if other writes have changed its rows meanwhile.
    Never,
    /// Before it plans. Other writes then wait for a long time, but none can conflict with the undo.
    Throughout,
}

/// Which conflicts a client accepts. A conflict is a row that can't be reverted, and stays as it is. If the report of
/// an undo violates the rule, nothing is written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Any conflicts.
    LeaveConflicts,
    AllOrNothing,
    /// No conflicts, or exactly those that an earlier comparison has reported with this value of [`Report::conflicts`].
    Only(String),
}

impl Rule {
    pub fn accepts(&self, report: &Report) -> bool {
        match (self, &report.conflicts) {
            (Self::LeaveConflicts, _) | (_, None) => true,
            (Self::AllOrNothing, Some(_)) => false,
            (Self::Only(accepted), Some(conflicts)) => accepted == conflicts,
        }
    }
}

/// A plan that is ready for its entry.
enum Prepared {
    InEntry(Bytes),
    /// The plan was sent to the nodes in chunks, as the open load with this id.
    Staged(u64, Received),
}

/// How an attempt has ended.
enum Attempt {
    Ended(Result<UndoResult, undo::Error>),
    /// Other writes have changed data that the plan relies on.
    Overtaken,
}

/// What an undo reverts: the change from one state of the database to a later one.
#[derive(Clone)]
pub struct UndoStep {
    pub before: Arc<DatabaseCopy>,
    /// `None`: the state now.
    pub after: Option<Arc<DatabaseCopy>>,
    /// Only these tables, or all if there are none.
    pub tables: Vec<String>,
    /// If set, the single table is restored under this name, beside the present table.
    pub beside: Option<String>,
    /// The writes that the undo reverts. `None` if the client has named a recovery point instead.
    pub undone: Option<Undone>,
    /// Which writes of their range it reverts.
    pub selection: Selection,
    /// Where the later writes are that the recent past lacks.
    pub archive: Option<Arc<dyn ArchivedPast>>,
    /// How the undo is described in the list of writes (`/db/log`).
    pub description: String,
}

impl UndoStep {
    /// Whether the whole database is replaced.
    pub fn is_whole(&self) -> bool {
        self.after.is_none() && self.tables.is_empty()
    }

    /// Whether others may have written between two of the writes that it reverts.
    fn has_interruptions(&self) -> bool {
        self.before.narrowed.as_ref().is_some_and(|narrowed| narrowed.writes > 1)
    }
}

/// What an undo has done.
pub struct UndoResult {
    /// Index of its entry. `None`: nothing was written.
    pub index: Option<u64>,
    pub report: Report,
}

/// The result of an undo that finished after its client had timed out. If the client repeats its request, it gets this
/// result. A second undo would take as long as the first, so the client would time out again, and never learn what was
/// done.
pub(crate) struct Unclaimed {
    request: UndoRequest,
    result: UndoResult,
    ended: Instant,
}

/// Everything that a client has chosen about an undo. A request repeats an earlier one only if all of this is equal.
#[derive(PartialEq)]
struct UndoRequest {
    /// The recovery point, if the client has named one instead of writes.
    point: Option<RestoredPoint>,
    undone: Option<Undone>,
    tables: Vec<String>,
    beside: Option<String>,
    rule: Rule,
}

impl UndoRequest {
    fn new(step: &UndoStep, rule: &Rule) -> Self {
        Self {
            point: step.undone.is_none().then(|| step.before.point.clone()),
            undone: step.undone.clone(),
            tables: step.tables.clone(),
            beside: step.beside.clone(),
            rule: rule.clone(),
        }
    }
}

/// Compares the database with copies of it and reverts it to them, for one client.
pub struct Undo {
    pub(crate) core: Arc<Core>,
    pub(crate) executor: Arc<Executor>,
    pub(crate) time_travel: Arc<TimeTravel>,
    pub(crate) uploads: Arc<Uploads>,
    pub(crate) log: Arc<AppliedLog>,
    pub(crate) loads: Loads,
}

impl Undo {
    /// Returns what an undo would do now. The inner error is for the client. `permit` is held until the work has ended.
    /// Only the leader can do this.
    pub async fn compare(
        self,
        step: &UndoStep,
        permit: impl Send + 'static,
    ) -> Result<Result<Report, undo::Error>, Error> {
        let mut later = self.later_writes(step);
        Ok(Box::pin(self.plan(step, &mut later, false, permit)).await?.map(|planned| planned.report))
    }

    /// Undoes `step` with one entry, unless the report has a refusal or violates the client's `rule`. Once begun, the
    /// work continues even if the client disconnects. Otherwise an undo that takes longer than the client's timeout
    /// could never finish. `permit` is held until the work has ended.
    pub async fn apply(
        self,
        step: &UndoStep,
        rule: &Rule,
        permit: impl Send + Sync + 'static,
    ) -> Result<Result<UndoResult, undo::Error>, Error> {
        // Undos run one at a time, so that each sees what the previous one has done. If a client disconnects while it
        // waits here, its undo never begins.
        let mut turn = self.time_travel.undoing.clone().lock_owned().await;
        let request = UndoRequest::new(step, rule);
        let is_awaited = |last: &mut Unclaimed| last.request == request && last.ended.elapsed() < UNCLAIMED_FOR;
        if let Some(last) = turn.take_if(is_awaited) {
            return Ok(Ok(last.result));
        }
        *turn = None;
        let step = step.clone();
        let (sender, receiver) = oneshot::channel();
        spawn(async move {
            let done = self.attempt_all(&step, &request.rule, Arc::new(permit)).await;
            if let Err(Ok(Ok(result @ UndoResult { index: Some(_), .. }))) = sender.send(done) {
                *turn = Some(Unclaimed { request, result, ended: Instant::now() });
            }
        });
        receiver.await.map_err(|_| Error::LoadUnknown("the node is stopping".into()))?
    }

    /// Plans and writes the undo. If concurrent writes invalidate an attempt, retries, in the end with the write lock
    /// held throughout.
    async fn attempt_all(
        &self,
        step: &UndoStep,
        rule: &Rule,
        permit: Arc<impl Send + Sync + 'static>,
    ) -> Result<Result<UndoResult, undo::Error>, Error> {
        let can_settle = step.after.is_some();
        let attempts: &[Locking] = match can_settle {
            true => &[Locking::ToSettle, Locking::ToSettle, Locking::Throughout],
            false => &[Locking::Never, Locking::Throughout],
        };
        let mut later = self.later_writes(step);
        for locking in attempts {
            let hold = if *locking == Locking::Throughout { self.lock().await } else { None };
            let planning = Box::pin(self.plan(step, &mut later, *locking == Locking::ToSettle, permit.clone()));
            let (report, plan, settler) = match contained(planning).await?? {
                Ok(Planned { report, plan: Some(plan), settler }) if rule.accepts(&report) => (report, plan, settler),
                planned => return Ok(planned.map(|planned| UndoResult { index: None, report: planned.report })),
            };
            if let Some(settler) = &settler
                && let Err(error) = contained(Box::pin(self.catch_up(settler, step, &mut later))).await??
            {
                return Ok(Err(error));
            }
            if let Attempt::Ended(result) =
                self.write(step, rule, report, plan, settler.map(|it| (it, &mut later)), hold).await?
            {
                return Ok(result);
            }
        }
        Ok(Err(undo::Error::Refused("others keep writing to the rows that would go back; try again".into())))
    }

    async fn lock(&self) -> Option<Hold> {
        self.executor.proposer.write_lock.hold_for_node(LOCK_TIMEOUT).await
    }

    /// Sends a plan through the log. If it has a `settler`, it is settled under the write lock just before its entry is
    /// proposed.
    async fn write(
        &self,
        step: &UndoStep,
        rule: &Rule,
        mut report: Report,
        plan: TemporaryFile,
        settler: Option<(Settler, &mut LaterWrites)>,
        mut hold: Option<Hold>,
    ) -> Result<Attempt, Error> {
        let path = plan.path().to_path_buf();
        let mut plan = Some(plan);
        let prepared = self.prepare(&mut plan).await?;
        let mut settlement = Bytes::new();
        if let Some((settler, later)) = settler {
            let room = ENTRY_BYTES_MAX - if let Prepared::InEntry(plan) = &prepared { plan.len() as u64 } else { 0 };
            hold = self.lock().await;
            let settled = contained(Box::pin(self.settle(settler, step, later, path, room))).await;
            let ending = match settled.unwrap_or_else(|panicked| Err(panicked.into())) {
                Ok(Ok(Settlement::Unchanged)) => None,
                Ok(Ok(Settlement::Revised(revised, Some(bytes)))) if rule.accepts(&revised) => {
                    self.core.world.chaos.note(Event::UndoSettled);
                    report = revised;
                    settlement = bytes;
                    None
                }
                Ok(Ok(Settlement::Revised(report, _))) => {
                    Some(Ok(Attempt::Ended(Ok(UndoResult { index: None, report }))))
                }
                Ok(Ok(Settlement::Outdated)) => Some(Ok(Attempt::Overtaken)),
                Ok(Err(error)) => Some(Ok(Attempt::Ended(Err(error)))),
                Err(error) => Some(Err(error)),
            };
            if let Some(ending) = ending {
                drop(hold);
                if let Prepared::Staged(load_id, _) = prepared {
                    self.loads.abort(load_id, Error::Conflict).await;
                }
                return ending;
            }
        }
        match self.propose(prepared, settlement, outline(step, &report), hold).await {
            Ok((Executed { error: Some(error), .. }, _)) => Ok(Attempt::Ended(Err(error.into()))),
            Ok((_, index)) => Ok(Attempt::Ended(Ok(UndoResult { index: Some(index), report }))),
            Err(Error::Conflict) => Ok(Attempt::Overtaken),
            Err(error) => Err(error),
        }
    }

    /// Reads a small plan into memory. A large plan is taken out of `plan`, and sent to the nodes as a load. Its file
    /// stays at the same path until that load has ended.
    async fn prepare(&self, plan: &mut Option<TemporaryFile>) -> Result<Prepared, Error> {
        self.executor.check_writable()?;
        let disk = self.core.world.disk.clone();
        let path: PathBuf = plan.as_ref().expect("there is a plan").path().into();
        let is_sent_ahead = self.core.world.chaos.should_inject("undo: a small plan travels as a load");
        let lane = Lane::background(&*self.core.world.lanes, "load", ());
        let source = path.clone();
        let read =
            lane.call(move |()| read_up_to(&*disk, &source, if is_sent_ahead { 0 } else { PLAN_BYTES_MAX })).await;
        if let Some(bytes) = read.map_err(Error::io("reading the plan of the undo"))? {
            return Ok(Prepared::InEntry(bytes));
        }
        let mut received = self.uploads.measure(&path).await?;
        self.core.free_space.ensure_free(received.length.saturating_mul(2))?;
        received.content = LoadContent::Undo;
        let load_id = self.loads.stage(plan.take().expect("there is a plan"), &received).await?;
        Ok(Prepared::Staged(load_id, received))
    }

    /// Proposes the entry that runs the plan.
    ///
    /// Errors: [`Error::Conflict`] if something that it relies on has changed.
    async fn propose(
        &self,
        prepared: Prepared,
        settlement: Bytes,
        outline: Outline,
        hold: Option<Hold>,
    ) -> Result<(Executed, u64), Error> {
        let outline = Some(outline);
        let plan = match prepared {
            Prepared::InEntry(plan) => plan,
            Prepared::Staged(load_id, received) => {
                let commit = LoadCommit { outline, settlement, ..received.into_commit(load_id) };
                let (executed, index) = self.loads.commit(commit, hold).await?;
                return Ok((executed.unwrap_or_default(), index));
            }
        };
        let proposer = &self.executor.proposer;
        let _turn = if hold.is_some() { None } else { proposer.write_lock.share().await };
        proposer.enqueue(None).await?.finish();
        let limits = proposer.limits(plan.len() + settlement.len(), None)?;
        let kind = Kind::Undo(command::Undo { outline, plan, settlement });
        let proposed = proposer.propose_for(self.loads.author.as_ref().into(), kind, limits).await?;
        match proposed.response {
            Response::Executed(executed) => Ok((executed, proposed.index)),
            Response::Conflict => Err(Error::Conflict),
            _ => Err(Error::LeadershipLost),
        }
    }

    /// Replaces the whole database with the state before `step`, and returns the index of the entry that does it. Once
    /// that state is being sent through the log, the work goes on if the client gives up. `permit` is held until it has
    /// ended.
    pub async fn replace_with(self, step: UndoStep, permit: impl Send + Sync + 'static) -> Result<u64, Error> {
        let permit = Arc::new(permit);
        let copy = step.before;
        let World { disk, lanes, .. } = DatabaseFile::world(&self.core.world, [&copy.file]);
        // Copy the file, because the load consumes its file, and other requests may still be reading the original.
        let file = self.core.temporaries.file("upload");
        let lane = Lane::background(&*lanes, "load", permit.clone());
        let copied = lane.call_cancellable(move |_| {
            let pin = Pins::default().take(&copy.file.path, disk.sqlite_vfs()).map_err(io::Error::other)?;
            pin.copy_to(&*disk, file.path())?;
            measure(&*disk, file.path()).map(|received| (file, received))
        });
        let (file, mut received) = copied.await.map_err(Error::io("copying the file to load"))?;
        self.uploads.check_received(file.path(), &mut received, permit.clone()).await?;
        received.outline = Some(Outline { undone: step.description, ..Outline::default() });
        let replacing = spawn(async move {
            let _permit = permit;
            self.loads.replicate(file, received, None).await.map(|(_, index)| index)
        });
        replacing.await.map_err(|_| Error::LoadUnknown("the node is stopping".into()))?
    }
}

/// Returns what the list of writes says about an undo.
fn outline(step: &UndoStep, report: &Report) -> Outline {
    let mut outline =
        Outline { undone: step.description.clone(), is_complete: report.is_complete(), ..Outline::default() };
    let tables = report.tables.iter().map(|table| &table.name).chain(report.schema.iter().map(|change| &change.name));
    for table in tables.take(1000) {
        if !outline.tables.contains(table) {
            outline.tables.push(table.clone());
        }
    }
    outline
}
