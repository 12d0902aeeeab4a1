//! Compares the database with copies of it, and undoes what was written since.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use super::{DatabaseCopy, TimeTravel};
use crate::Error;
use crate::execute::Executor;
use crate::load::Loads;
use crate::temporaries::Temporaries;
use crate::upload::convert::{Converter, Failure};
use crate::upload::{Received, Uploads, measure};
use rqlite_base::world::{Lane, World, spawn};
use rqlite_import::Error as ImportError;
use rqlite_raft::machine::Machine;
use rqlite_storage::command::{Execute, Kind, Statements};
use rqlite_storage::db::SqlError;
use rqlite_storage::db::difference::writes::{Plan, ResultInterpreter, Script};
use rqlite_storage::db::difference::{self, Comparison, Counts, Difference, StateFiles, StopGuard};
use rqlite_storage::db::execute::Executed;
use rqlite_storage::db::past::DatabaseFile;
use rqlite_storage::db::pin::Pins;
use rqlite_storage::db::temporary::TemporaryFile;

/// Number of bytes that are copied at a time.
const COPY_BYTES: usize = 1 << 20;

/// What an undo reverts: the change from one state of the database to a later one.
#[derive(Clone)]
pub struct UndoStep {
    pub before: Arc<DatabaseCopy>,
    /// `None`: the state now.
    pub after: Option<Arc<DatabaseCopy>>,
    /// Only these tables, or all if there are none.
    pub tables: Vec<String>,
}

/// What an undo has done.
pub struct UndoResult {
    /// Index of its entry. `None`: there was nothing to do.
    pub index: Option<u64>,
    pub tables: Vec<(String, Counts)>,
}

/// The statements of an undo.
enum Written {
    Entry(Statements, ResultInterpreter),
    Text(TemporaryFile, Received, ResultInterpreter),
    Failed(Failure),
}

/// Compares the database with copies of it and reverts it to them, for one client.
pub struct Undo {
    pub(crate) world: World,
    pub(crate) machine: Lane<Machine>,
    pub(crate) temporaries: Arc<Temporaries>,
    pub(crate) executor: Arc<Executor>,
    pub(crate) time_travel: Arc<TimeTravel>,
    pub(crate) uploads: Arc<Uploads>,
    pub(crate) loads: Loads,
}

impl Undo {
    /// Returns what an undo would do now. The inner error is for the client. `permit` is held until the work has ended. Only the leader
    /// can do this.
    pub async fn compare(
        self,
        step: &UndoStep,
        permit: impl Send + 'static,
    ) -> Result<Result<Difference, difference::Error>, Error> {
        let tables = step.tables.clone();
        self.with_comparison(step, permit, move |comparison| comparison.compare(&tables)).await
    }

    /// Undoes `step` with one entry. If its statements have more than `entry_bytes_max` bytes, they are loaded as a text. The inner error is
    /// for the client: nothing was changed. `permit` is held until the work has ended, even if the client gives up before.
    pub async fn apply(
        self,
        step: &UndoStep,
        entry_bytes_max: usize,
        permit: impl Send + Sync + 'static,
    ) -> Result<Result<UndoResult, difference::Error>, Error> {
        let tables = step.tables.clone();
        let permit = Arc::new(permit);
        let foreign_keys = self.machine.call(|machine| machine.applied().foreign_keys).await;
        let converter = self.uploads.converter(1);
        let plan =
            move |comparison: &Comparison| write(comparison.plan(&tables, foreign_keys)?, entry_bytes_max, converter);
        let (outcome, index) = match self.with_comparison(step, permit.clone(), plan).await? {
            Ok(Written::Entry(statements, purpose)) if statements.is_empty() => {
                let tables = purpose.outcome(&Executed::default());
                return Ok(tables.map(|tables| UndoResult { index: None, tables }));
            }
            Ok(Written::Entry(statements, purpose)) => {
                let request = Execute { statements, transaction: true };
                let (executed, index) =
                    self.executor.run(self.loads.author.as_ref().into(), request, Kind::Execute, None).await?;
                (purpose.outcome(&executed), index)
            }
            Ok(Written::Text(file, received, purpose)) => {
                let loading = async move {
                    let _permit = permit;
                    self.loads.replicate(file, received, None).await
                };
                let loaded = spawn(loading).await;
                let (executed, index) = loaded.map_err(|_| Error::LoadUnknown("the node is stopping".into()))??;
                (purpose.outcome_of_text(&executed.unwrap_or_default()), index)
            }
            Ok(Written::Failed(failure)) => return Err(self.uploads.refused(failure)),
            Err(error) => return Ok(Err(error)),
        };
        Ok(outcome.map(|tables| UndoResult { index: Some(index), tables }))
    }

    /// Replaces the whole database with a copy, and returns the index of the entry that does it. `permit` is held until that is done, even
    /// if the client gives up before.
    pub async fn replace_with(self, copy: Arc<DatabaseCopy>, permit: impl Send + 'static) -> Result<u64, Error> {
        let replacing = async move {
            let _permit = permit;
            let World { disk, lanes, .. } = DatabaseFile::world(&self.world, [&copy.file]);
            let path = self.temporaries.path("upload");
            // The load takes its file away, and others may still read the copy.
            let file = TemporaryFile::new(disk.clone(), path.clone());
            let lane = Lane::background(&*lanes, "load", ());
            let copied = lane.call(move |()| {
                Pins::default()
                    .take(&copy.file.path, disk.sqlite_vfs())
                    .map_err(io::Error::other)?
                    .copy_to(&*disk, &path)?;
                measure(&*disk, &path)
            });
            let mut received = copied.await.map_err(Error::io("copying the file to load"))?;
            self.uploads.check_received(file.path(), &mut received, ()).await?;
            self.loads.replicate(file, received, None).await.map(|(_, index)| index)
        };
        spawn(replacing).await.map_err(|_| Error::LoadUnknown("the node is stopping".into()))?
    }

    /// Runs `work` with both states of a step and the state now.
    async fn with_comparison<T: Send + 'static>(
        &self,
        step: &UndoStep,
        permit: impl Send + 'static,
        work: impl FnOnce(&Comparison) -> Result<T, difference::Error> + Send + 'static,
    ) -> Result<Result<T, difference::Error>, Error> {
        let (directory, now) = self.time_travel.present().await?;
        let step = step.clone();
        let (before, after) = (step.before.file.clone(), step.after.as_ref().map(|after| after.file.clone()));
        let world = DatabaseFile::world(&self.world, [&before, &now].into_iter().chain(&after));
        let states = StateFiles { vfs: world.disk.sqlite_vfs().into(), before, after, now };
        let stop = StopGuard::default();
        let handle = stop.handle();
        let lane = Lane::background(&*world.lanes, "compare", ());
        let compared = lane.call(move |()| {
            let _held = (permit, step, directory);
            let compared = Comparison::open(&states, &handle).and_then(|comparison| work(&comparison));
            // SQLite only knows that a page can't be read.
            let failure =
                [&states.before, &states.now].into_iter().chain(&states.after).find_map(DatabaseFile::failure);
            compared.map_err(|error| failure.map_or(error, |why| SqlError::generic(why).into()))
        });
        let compared = compared.await;
        drop(stop);
        Ok(compared)
    }
}

/// Writes the statements of an undo: into memory if they have `entry_bytes_max` bytes at most, else into a file.
fn write(plan: Plan<'_>, entry_bytes_max: usize, mut converter: Converter) -> Result<Written, difference::Error> {
    if plan.bytes <= entry_bytes_max {
        let mut script = Script::of_entry();
        plan.write(&mut script)?;
        return Ok(Written::Entry(script.take(), plan.interpreter(script)));
    }
    let mut planned = Err(io::Error::from(io::ErrorKind::Other).into());
    let written = converter.write(|to| {
        let mut file = BufWriter::with_capacity(COPY_BYTES, to);
        let mut script = Script::of_text(&mut file);
        planned = plan.write(&mut script).map(|()| plan.interpreter(script));
        file.flush().map_err(ImportError::Write)
    });
    match (written, planned) {
        (Ok((file, received)), Ok(purpose)) => Ok(Written::Text(file, received, purpose)),
        // This error says more, such as how much space is missing.
        (Err(failure), Ok(_) | Err(difference::Error::Write(_))) => Ok(Written::Failed(failure)),
        (_, Err(error)) => Err(error),
    }
}
