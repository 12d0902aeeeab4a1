//! Compares the database with copies of it, and undoes what was written since (`docs/design/undo.md`).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::Either;

use super::{DatabaseCopy, RECENT, TimeTravel};
use crate::Error;
use crate::execute::Executor;
use crate::load::Loads;
use crate::temporaries::Temporaries;
use crate::upload::{Uploads, measure};
use crate::write_lock::Hold;
use crate::writes::AppliedLog;
use rqlite_base::world::{Lane, Open, World, spawn};
use rqlite_raft::machine::Response;
use rqlite_storage::command::{self, Kind, LoadContent, Outline};
use rqlite_storage::db::SqlError;
use rqlite_storage::db::execute::Executed;
use rqlite_storage::db::past::DatabaseFile;
use rqlite_storage::db::pin::Pins;
use rqlite_storage::db::temporary::TemporaryFile;
use rqlite_storage::db::undo::{self, Deletions, Proved, Report, StateFiles, States, StopGuard};

/// The first format version that has the entries of an undo.
const FORMAT_VERSION_MIN: u32 = 7;

/// A larger plan goes through the log in chunks, as a load does.
pub const ENTRY_BYTES_MAX: u64 = 4 << 20;

/// How often an undo is planned while others keep changing what it relies on. They have to wait during the last time.
const ATTEMPTS: u32 = 3;
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Each scratch file may take this part of the free disk.
const SCRATCH_PART: u64 = 6;

/// What an undo reverts: the change from one state of the database to a later one.
#[derive(Clone)]
pub struct UndoStep {
    pub before: Arc<DatabaseCopy>,
    /// `None`: the state now.
    pub after: Option<Arc<DatabaseCopy>>,
    /// Only these tables, or all if there are none.
    pub tables: Vec<String>,
    /// The name under which the one table is restored beside the present one.
    pub beside: Option<String>,
    /// What the list of writes says about it.
    pub description: String,
}

impl UndoStep {
    /// Whether the whole database is replaced.
    pub fn is_whole(&self) -> bool {
        self.after.is_none() && self.tables.is_empty()
    }
}

/// What an undo has done.
pub struct UndoResult {
    /// Index of its entry. `None`: nothing was written.
    pub index: Option<u64>,
    pub report: Report,
}

/// Compares the database with copies of it and reverts it to them, for one client.
pub struct Undo {
    pub(crate) world: World,
    pub(crate) temporaries: Arc<Temporaries>,
    pub(crate) executor: Arc<Executor>,
    pub(crate) time_travel: Arc<TimeTravel>,
    pub(crate) uploads: Arc<Uploads>,
    pub(crate) log: Arc<AppliedLog>,
    pub(crate) loads: Loads,
}

impl Undo {
    /// Returns what an undo would do now. The inner error is for the client. `permit` is held until the work has ended. Only the leader
    /// can do this.
    pub async fn compare(
        self,
        step: &UndoStep,
        permit: impl Send + 'static,
    ) -> Result<Result<Report, undo::Error>, Error> {
        Ok(self.plan(step, permit).await?.map(|(report, _)| report))
    }

    /// Undoes `step` with one entry, unless the report has a refusal, or the client doesn't `accept` it. `permit` is held until the
    /// work has ended, even if the client gives up before.
    pub async fn apply(
        self,
        step: &UndoStep,
        accept: impl Fn(&Report) -> bool,
        permit: impl Send + Sync + 'static,
    ) -> Result<Result<UndoResult, undo::Error>, Error> {
        if !self.executor.format_version.is_at_least(FORMAT_VERSION_MIN).await? {
            let why = "rows and tables can only be restored once all nodes of the cluster are upgraded";
            return Ok(Err(undo::Error::Invalid(why.into())));
        }
        let (undo, permit) = (Arc::new(self), Arc::new(permit));
        // Each sees what the one before it has done.
        let turn = Arc::new(undo.time_travel.undoing.clone().lock_owned().await);
        for attempt in 1..=ATTEMPTS {
            let write_lock = &undo.executor.proposer.write_lock;
            let hold = if attempt == ATTEMPTS { write_lock.hold(LOCK_TIMEOUT).await.ok() } else { None };
            let (report, plan) = match undo.plan(step, permit.clone()).await? {
                Ok((report, Some(plan))) if accept(&report) => (report, plan),
                planned => return Ok(planned.map(|(report, _)| UndoResult { index: None, report })),
            };
            let tables =
                report.tables.iter().map(|table| &table.name).chain(report.schema.iter().map(|(.., name)| name));
            let mut outline =
                Outline { undone: step.description.clone(), is_complete: report.is_complete(), ..Outline::default() };
            for table in tables.take(1000) {
                outline.tables.extend((!outline.tables.contains(table)).then(|| table.clone()));
            }
            let (undo, held) = (undo.clone(), (permit.clone(), turn.clone()));
            let writing = spawn(async move { (undo.write(plan, outline, hold).await, held).0 });
            match writing.await.map_err(|_| Error::LoadUnknown("the node is stopping".into()))? {
                Ok((Executed { error: Some(error), .. }, _)) => return Ok(Err(error.into())),
                Ok((_, index)) => return Ok(Ok(UndoResult { index: Some(index), report })),
                Err(Error::Conflict) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Err(undo::Error::Refused("others keep writing to what would be restored; try again".into())))
    }

    /// Sends a plan through the log.
    ///
    /// Errors: [`Error::Conflict`] if something that it relies on has changed.
    async fn write(&self, plan: TemporaryFile, outline: Outline, hold: Option<Hold>) -> Result<(Executed, u64), Error> {
        let (disk, path) = (self.world.disk.clone(), plan.path().to_path_buf());
        let lane = Lane::background(&*self.world.lanes, "load", ());
        let read = lane.call(move |()| {
            let file = disk.open(&path, Open::Read)?;
            let length = file.len()?;
            if length > ENTRY_BYTES_MAX {
                return measure(&*disk, &path).map(Either::Right);
            }
            let mut bytes = vec![0; length as usize];
            file.read_at(&mut bytes, 0).map(|_| Either::Left(bytes))
        });
        let bytes = match read.await.map_err(Error::io("reading the plan of the undo"))? {
            Either::Left(bytes) => bytes,
            Either::Right(mut received) => {
                drop(hold);
                self.executor.check_writable()?;
                self.executor.free_space.ensure_free(received.length.saturating_mul(2))?;
                (received.content, received.outline) = (LoadContent::Undo, Some(outline));
                let (executed, index) = self.loads.replicate(plan, received, None).await?;
                return Ok((executed.unwrap_or_default(), index));
            }
        };
        let proposer = &self.executor.proposer;
        self.executor.check_writable()?;
        let _turn = if hold.as_ref().is_some_and(Hold::keep) { None } else { proposer.write_lock.share().await };
        proposer.enqueue(None).await?.finish();
        let limits = proposer.limits(bytes.len(), None)?;
        let kind = Kind::Undo(command::Undo { outline: Some(outline), plan: bytes.into() });
        let proposed = proposer.propose_for(self.loads.author.as_ref().into(), kind, limits).await?;
        match proposed.response {
            Response::Executed(executed) => Ok((executed, proposed.index)),
            Response::Conflict => Err(Error::Conflict),
            _ => Err(Error::LeadershipLost),
        }
    }

    /// Replaces the whole database with the state before `step`, and returns the index of the entry that does it. Once that state is
    /// being sent through the log, the work goes on if the client gives up. `permit` is held until it has ended.
    pub async fn replace_with(self, step: UndoStep, permit: impl Send + Sync + 'static) -> Result<u64, Error> {
        let (permit, copy) = (Arc::new(permit), step.before);
        let World { disk, lanes, .. } = DatabaseFile::world(&self.world, [&copy.file]);
        // The load takes its file away, and others may still read the copy.
        let file = self.temporaries.file("upload");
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

    fn deletions(&self, step: &UndoStep) -> Deletions {
        let before = &step.before.point;
        if before.timeline != RECENT && before.timeline != self.log.applied_end().timeline {
            return Deletions { in_step: true, since: true };
        }
        // Other queued requests may lie on both sides of the step, in its entry.
        let (after, outcomes) =
            (step.after.as_ref().map_or(u64::MAX, |after| after.point.index), self.log.outcomes.lock());
        let is_shared = step.description.contains('.');
        Deletions {
            in_step: outcomes.may_have_deleted((before.index + 1).min(after)..=after),
            since: outcomes.may_have_deleted(after.saturating_add(u64::from(!is_shared))..=u64::MAX),
        }
    }

    /// Compares both states of a step and the state now. Also returns the file with the plan, if there is something to do.
    async fn plan(
        &self,
        step: &UndoStep,
        permit: impl Send + 'static,
    ) -> Result<Result<(Report, Option<TemporaryFile>), undo::Error>, Error> {
        self.executor.free_space.ensure_space_for_layer()?;
        let (directory, now) = self.time_travel.present().await?;
        let (step, plan) = (step.clone(), self.temporaries.file("upload"));
        let (before, after) = (step.before.file.clone(), step.after.as_ref().map(|after| after.file.clone()));
        let World { disk, lanes, .. } = DatabaseFile::world(&self.world, [&before, &now].into_iter().chain(&after));
        let room = self.executor.free_space.bytes().unwrap_or(u64::MAX) / SCRATCH_PART;
        let (vfs, scratch) = (disk.sqlite_vfs().into(), directory.path().into());
        let (deletions, undone_by) = (self.deletions(&step), self.log.outcomes.lock().undone_by(&step.description));
        let files =
            StateFiles { disk: self.world.disk.clone(), vfs, before, after, now, directory: scratch, room, deletions };
        let stop = StopGuard::default();
        let handle = stop.handle();
        let lane = Lane::background(&*lanes, "compare", ());
        let planned = lane.call(move |()| {
            let _held = (permit, directory);
            let states = States::open(files, handle)?;
            let proved = match &step.beside {
                Some(name) => undo::restore_beside(&states, &step.tables[0], name),
                None if step.is_whole() => undo::compare(&states).map(|report| Proved { report, plan: None }),
                None => undo::prove(&states, &step.tables),
            };
            // SQLite only knows that a page can't be read, and not even that if we have looked at the page ourselves.
            let Proved { report, plan: path } =
                states.failure().map_or(proved, |why| Err(SqlError::generic(why).into()))?;
            if let Some(index) = undone_by.filter(|_| path.is_some()) {
                let refusal = Some(format!(
                    "write {index} has undone this write already, and others have written to its rows since"
                ));
                return Ok((Report { refusal, ..report }, None));
            }
            path.as_ref().map(|path| disk.rename(path, plan.path())).transpose()?;
            Ok((report, path.map(|_| plan)))
        });
        let planned = planned.await;
        drop(stop);
        Ok(planned)
    }
}
