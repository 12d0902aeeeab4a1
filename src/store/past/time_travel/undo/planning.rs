//! Plans an undo on a lane, and keeps the planner's findings there until the plan is *settled*, that is, corrected for
//! the writes that were made during the planning.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::{Undo, UndoStep};
use crate::Error;
use crate::past::time_travel::Source;
use rqlite_base::world::{Disk, Lane, Open, World};

use crate::past::narrowing::SCRATCH_PART;
use rqlite_db::past::DatabaseFile;
use rqlite_db::table_set::TableSet;
use rqlite_db::temporary::{TemporaryDirectory, TemporaryFile};
use rqlite_db::undo::{self, Deletions, Findings, Proved, Report, Settled, StateFiles, States, StopGuard};
use rqlite_raft::types::proto::AppliedUndo;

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
    _stop: StopGuard,
}

/// The fields are dropped in this order, so the files are closed before they are removed.
struct OpenStates {
    states: States,
    findings: Findings,
    _directory: TemporaryDirectory,
    _permit: Box<dyn Send>,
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
        will_settle: bool,
        permit: impl Send + 'static,
    ) -> Result<Result<Planned, undo::Error>, Error> {
        self.executor.free_space.ensure_space_for_layer()?;
        let (directory, now) = self.time_travel.present().await?;
        let step = step.clone();
        let plan = self.temporaries.file("upload");
        let before = step.before.file.clone();
        let after = step.after.as_ref().map(|after| after.file.clone());
        let World { disk, lanes, .. } = DatabaseFile::world(&self.world, [&before, &now].into_iter().chain(&after));
        let files = StateFiles {
            disk: self.world.disk.clone(),
            vfs: disk.sqlite_vfs().into(),
            before,
            after,
            now,
            directory: directory.path().into(),
            room: self.executor.free_space.bytes().unwrap_or(u64::MAX) / SCRATCH_PART,
            deletions: self.deletions(&step),
        };
        let earlier = step.undone.as_ref().and_then(|it| self.log.observed.lock().undos.of(it).cloned());
        let stop = StopGuard::default();
        let handle = stop.handle();
        let settler = Settler { lane: Lane::background(&*lanes, "compare", None), _stop: stop };
        let planned = settler.lane.call(move |kept| {
            let permit = permit;
            let directory = directory;
            let states = States::open(files, handle)?;
            let proved = match &step.beside {
                Some(name) => undo::restore_beside(&states, &step.tables[0], name),
                None if step.is_whole() => undo::compare(&states).map(Proved::from),
                None => undo::prove(&states, &step.tables),
            };
            let Proved { report, plan: path, findings } = states.explain(proved)?;
            let report = step.before.with_kept(report);
            if let Some(earlier) = earlier {
                return Ok((repeated(report, path.is_some(), &earlier), None, false));
            }
            let Some(path) = path else { return Ok((report, None, false)) };
            disk.rename(&path, plan.path())?;
            if will_settle {
                *kept = findings.map(|findings| OpenStates {
                    states,
                    findings,
                    _directory: directory,
                    _permit: Box::new(permit),
                });
            }
            Ok((report, Some(plan), kept.is_some()))
        });
        let planned = planned.await;
        Ok(planned.map(|(report, plan, is_kept)| Planned { report, plan, settler: is_kept.then_some(settler) }))
    }

    /// Settles the plan in the file `plan`. The caller holds the write lock. `bytes_max` is the room that is left in
    /// the entry for the settlement.
    pub(super) async fn settle(
        &self,
        settler: Settler,
        step: &UndoStep,
        plan: PathBuf,
        bytes_max: u64,
    ) -> Result<Result<Settlement, undo::Error>, Error> {
        let (directory, latest) = self.time_travel.present_without_checkpoint().await?;
        let deletions = self.deletions(step);
        let before = step.before.clone();
        let disk = self.world.disk.clone();
        let settling = settler.lane.call(move |kept| {
            let _directory = directory;
            let mut open = kept.take().expect("a settler has open states");
            let settled = undo::settle(&mut open.states, open.findings, &plan, latest, deletions);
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
