//! Plans an undo on a lane, and keeps the planner's findings there until the plan is *settled*, that is, corrected for
//! the writes that were made during the planning.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::later::{LaterWrites, OpenStates};
use super::{Undo, UndoStep};
use crate::Error;
use crate::past::narrowing::SCRATCH_PART;
use crate::past::time_travel::Source;
use crate::past::time_travel::recent::Present;
use rqlite_base::world::{Disk, Lane, Open, World};
use rqlite_db::past::DatabaseFile;
use rqlite_db::table_set::TableSet;
use rqlite_db::temporary::TemporaryFile;
use rqlite_raft::types::proto::AppliedUndo;
use rqlite_raft::undos::FORGOTTEN;
use rqlite_undo::{self as undo, Deletions, Proved, Report, Settled, StateFiles, States, StopGuard, Watched};

/// Number of entries that may be replayed under the write lock, without an attempt to catch up first.
const BACKLOG_MAX: u64 = 100;

/// What planning has found.
pub(super) struct Planned {
    pub report: Report,
    /// The file with the plan, if there is something to do.
    pub plan: Option<TemporaryFile>,
    /// `None`: the plan isn't to be settled.
    pub settler: Option<Settler>,
}

/// Holds what is needed to settle one plan.
pub(super) struct Settler {
    lane: Lane<Option<OpenStates>>,
    /// Whether the plan relies on later writes not having rewritten its values.
    watches: bool,
    _stop: StopGuard,
}

/// Outcome of settling a plan under the write lock.
pub(super) enum Settlement {
    Unchanged,
    /// The new report, and the settlement that the entry carries in addition to the plan. `None` if nothing is left to
    /// undo.
    Revised(Report, Option<Bytes>),
    Outdated,
}

impl Undo {
    /// Plans an undo by comparing the states before and after `step` with the present state. The inner error is for the
    /// client.
    pub(super) async fn plan(
        &self,
        step: &UndoStep,
        later: &mut LaterWrites,
        will_settle: bool,
        permit: impl Send + 'static,
    ) -> Result<Result<Planned, undo::Error>, Error> {
        self.core.free_space.ensure_space_for_layer()?;
        let Present { file: now, directory, changed } = self.time_travel.present().await?;
        let plan = self.core.temporaries.file("upload");
        let before = step.before.file.clone();
        let after = step.after.as_ref().map(|after| after.file.clone());
        let World { disk, lanes, .. } =
            DatabaseFile::world(&self.core.world, [&before, &now].into_iter().chain(&after));
        let deletions = self.deletions(step);
        let files = StateFiles {
            disk: self.core.world.disk.clone(),
            vfs: disk.sqlite_vfs().into(),
            before,
            after,
            now,
            directory: directory.path().into(),
            room: self.core.free_space.bytes().unwrap_or(u64::MAX) / SCRATCH_PART,
            deletions,
        };
        let earlier = step.undone.as_ref().and_then(|it| self.core.observed.get().applied.undos.of(it).cloned());
        let stop = StopGuard::default();
        let handle = stop.handle();
        let mut settler = Settler { lane: Lane::background(&*lanes, "compare", None), watches: false, _stop: stop };
        let rewrites = later.file.clone();
        let planning = async move {
            let opening = settler.lane.call(move |open| {
                let held = Box::new((directory, rewrites, permit));
                let mut states = States::open(files, handle)?;
                let findings_hold = states.keep_rewrites_in(held.1.path())?;
                *open = Some(OpenStates { states, findings: None, watched: Watched::default(), _held: held });
                Ok::<_, undo::Error>(findings_hold)
            });
            if !opening.await? {
                later.start_over();
            }
            let (mut report, mut path) = settler.prove(step, deletions).await?;
            if let Some(earlier) = earlier {
                return Ok(Planned { report: repeated(report, path.is_some(), &earlier), plan: None, settler: None });
            }
            if settler.watches
                && self.replay_later(step, later, &settler.lane, changed, step.archive.as_deref()).await?
            {
                (report, path) = settler.prove(step, deletions).await?;
            }
            let Some(path) = path else { return Ok(Planned { report, plan: None, settler: None }) };
            let keeping = settler.lane.call(move |open| {
                disk.rename(&path, plan.path())?;
                open.take_if(|open| !will_settle || open.findings.is_none());
                Ok::<_, undo::Error>((plan, open.is_some()))
            });
            let (plan, is_kept) = keeping.await?;
            Ok(Planned { report, plan: Some(plan), settler: is_kept.then_some(settler) })
        };
        Ok(planning.await)
    }

    /// Replays what was written during the planning, so that little is left to replay under the write lock. The plan
    /// must not be staged yet, because an open load holds up checkpoints.
    pub(super) async fn catch_up(
        &self,
        settler: &Settler,
        step: &UndoStep,
        later: &mut LaterWrites,
    ) -> Result<Result<(), undo::Error>, Error> {
        if !settler.watches || later.has_reached(self.log.applied_end().next.saturating_sub(BACKLOG_MAX)) {
            return Ok(Ok(()));
        }
        // This makes a checkpoint, with which the next replay can begin.
        let changed = self.time_travel.present().await?.changed;
        Ok(self.replay_later(step, later, &settler.lane, changed, step.archive.as_deref()).await.map(drop))
    }

    /// Settles the plan in the file `plan`. The caller holds the write lock. `bytes_max` is the room that is left in
    /// the entry for the settlement.
    pub(super) async fn settle(
        &self,
        settler: Settler,
        step: &UndoStep,
        later: &mut LaterWrites,
        plan: PathBuf,
        bytes_max: u64,
    ) -> Result<Result<Settlement, undo::Error>, Error> {
        let Present { file: latest, directory, changed } = self.time_travel.present_without_checkpoint().await?;
        // Other writes mustn't wait for the object store.
        if settler.watches && self.replay_later(step, later, &settler.lane, changed, None).await.is_err() {
            return Ok(Ok(Settlement::Outdated));
        }
        let deletions = self.deletions(step);
        let before = step.before.clone();
        let disk = self.core.world.disk.clone();
        let watches = settler.watches;
        let settling = settler.lane.call(move |kept| {
            let _directory = directory;
            let mut open = kept.take().expect("a settler has open states");
            if !watches && open.watched.needs_replay(deletions) {
                return Ok(Settlement::Outdated);
            }
            let findings = open.findings.take().expect("a settler has findings");
            let settled = undo::settle(&mut open.states, findings, &plan, latest, deletions);
            Ok(match open.states.explain(settled)? {
                Settled::Unchanged => Settlement::Unchanged,
                Settled::Outdated => Settlement::Outdated,
                Settled::Revised(report, None) => Settlement::Revised(before.with_kept(report), None),
                Settled::Revised(report, Some(path)) => match read_up_to(&*disk, &path, bytes_max)? {
                    Some(bytes) => Settlement::Revised(before.with_kept(report), Some(bytes)),
                    None => Settlement::Outdated,
                },
            })
        });
        Ok(settling.await)
    }

    fn deletions(&self, step: &UndoStep) -> Deletions {
        let before = &step.before.point;
        if !Source::of(&before.timeline).is_own_log(&self.log.applied_end().timeline) {
            return Deletions { in_step: TableSet::ALL, since: TableSet::ALL };
        }
        let outcomes = self.log.outcomes.lock();
        let after = step.after.as_ref().map_or(u64::MAX, |after| after.point.index);
        let first = (before.index + 1).min(after);
        // Queued requests share entries. The first and the last entry of the step may therefore also contain requests
        // that come before or after it.
        let is_shared = step.undone.as_ref().is_some_and(|it| it.writes.last.request.is_some());
        let begins_within = step.undone.as_ref().is_some_and(|it| it.writes.first.request.is_some());
        let first = if begins_within { before.index } else { first };
        Deletions {
            in_step: if outcomes.may_have_deleted(first..=after) {
                outcomes.deleted_from(first)
            } else {
                TableSet::default()
            },
            since: outcomes.deleted_from(after.saturating_add(u64::from(!is_shared))),
        }
    }
}

impl Settler {
    /// Makes the plan and proves it. Returns its report, and its file if there is something to do.
    async fn prove(&mut self, step: &UndoStep, deletions: Deletions) -> Result<(Report, Option<PathBuf>), undo::Error> {
        let step = step.clone();
        let proving = self.lane.call(move |open| {
            let OpenStates { states, findings, watched, .. } = open.as_mut().expect("the states are open");
            let proved = match &step.beside {
                Some(name) => undo::restore_beside(states, &step.tables[0], name),
                None if step.is_whole() => undo::compare(states).map(Proved::from),
                None => undo::prove(states, &step.tables),
            };
            let Proved { report, plan, findings: found } = states.explain(proved)?;
            let is_narrowed = step.before.narrowed.is_some();
            *watched = found.as_ref().map(|found| found.watched(states, is_narrowed)).transpose()?.unwrap_or_default();
            let watches = watched.needs_replay(deletions) || found.is_some() && step.has_interruptions();
            *findings = found;
            Ok::<_, undo::Error>((step.before.with_kept(report), plan, watches))
        });
        let (report, plan, watches) = proving.await?;
        self.watches = watches;
        Ok((report, plan))
    }
}

impl Drop for Settler {
    fn drop(&mut self) {
        // Close and remove the files on the lane, because that takes time for large files.
        self.lane.begin(|kept| *kept = None);
    }
}

/// Returns the report of an undo whose writes the `earlier` one has undone. It changes nothing, because a row that it
/// `would_change` may be one that the earlier undo has restored, and that somebody has written again on purpose.
fn repeated(report: Report, would_change: bool, AppliedUndo { index, is_complete, .. }: &AppliedUndo) -> Report {
    let why = match (is_complete, would_change) {
        _ if *index == FORGOTTEN => "it may have been undone already: writes around it were, so many undos ago \
             that the cluster no longer knows which"
            .into(),
        (true, false) => return Report::default(),
        (true, true) => {
            format!("write {index} has undone this write already, and others have written to its rows since")
        }
        (false, _) => format!(
            "write {index} has undone a part of this write already. To take back more, undo write {index}, and then this one again"
        ),
    };
    Report { refusal: Some(why), ..report }
}

/// Returns the content of a file, unless it has more than `bytes_max`.
pub(super) fn read_up_to(disk: &dyn Disk, path: &Path, bytes_max: u64) -> io::Result<Option<Bytes>> {
    let file = disk.open(path, Open::Read)?;
    let length = file.len()?;
    if length > bytes_max {
        return Ok(None);
    }
    let mut bytes = vec![0; length as usize];
    file.read_at(&mut bytes, 0)?;
    Ok(Some(bytes.into()))
}
