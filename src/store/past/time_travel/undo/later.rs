//! Replays the writes that have followed the undone one, to find the values that they have changed and then changed back
//! (`docs/design/undo.md#what-states-cant-show`).

use std::sync::Arc;

use futures::future::BoxFuture;

use super::{Undo, UndoStep};
use crate::Error;
use crate::ids::TimelineId;
use crate::past::archive::Archived;
use crate::past::course::{Course, Watch};
use crate::past::time_travel::RECENT;
use crate::past::watching::Watcher;
use rqlite_base::world::Lane;
use rqlite_db::changes::Change;
use rqlite_db::command::selection::Selection;
use rqlite_db::command::undone::Undone;
use rqlite_db::command::writes::{Origin, Write};
use rqlite_db::temporary::TemporaryFile;
use rqlite_undo::{self as undo, Findings, ReplayedWrite, States, WatchedTable};

/// Indexes begin again after a recovery, so writes are numbered by their replay, and by these bits of their index.
const INDEX_BITS: u32 = 44;

/// The entry with which a replay of the cluster's past goes on.
#[derive(Clone, Debug, PartialEq)]
pub struct NextEntry {
    /// `None`: the cluster's own log.
    pub timeline: Option<TimelineId>,
    pub index: u64,
}

/// The part of the cluster's past that is in the log archive.
pub trait ArchivedPast: Send + Sync {
    /// Replays entries from `next` on, with this `watch`, and returns the first one that it hasn't replayed. It stops at a
    /// load and at the end of a timeline, and in the cluster's own log after the entry `last`. The error is for the client.
    fn replay(&self, next: NextEntry, last: u64, watch: Watch) -> BoxFuture<'_, Result<NextEntry, String>>;
}

/// How far the later writes of one undo have been replayed. That outlasts an attempt, so the next one needn't start over.
pub(super) struct LaterWrites {
    /// The file with the findings.
    pub file: Arc<TemporaryFile>,
    next: NextEntry,
    /// The number of replays so far.
    replays: i64,
}

/// What the planner keeps on its lane. The fields are dropped in this order, so the files are closed before they are
/// removed.
pub(super) struct OpenStates {
    pub states: States,
    pub findings: Option<Findings>,
    pub watched: Vec<WatchedTable>,
    pub _held: Box<dyn Send>,
}

impl LaterWrites {
    /// Whether the entry at `index` of the cluster's own log has been replayed.
    pub(super) fn has_reached(&self, index: u64) -> bool {
        self.next.timeline.is_none() && self.next.index > index
    }
}

impl Undo {
    pub(super) fn later_writes(&self, step: &UndoStep) -> LaterWrites {
        let writes = step.undone.as_ref().map(|undone| &undone.writes);
        // If only some writes of a range are undone, the others in that range are later writes too.
        let is_narrowed = step.before.narrowed.is_some();
        let next = NextEntry {
            timeline: writes.and_then(|writes| writes.timeline.as_deref().map(TimelineId::from)),
            index: writes.map_or(0, |writes| if is_narrowed { writes.first.index } else { writes.last.index + 1 }),
        };
        LaterWrites { file: Arc::new(self.core.temporaries.file("upload")), next, replays: 0 }
    }

    /// Replays the `later` writes up to the entry `last`, for the states on `lane`. Returns whether they have rewritten
    /// more values than were known. What the recent past lacks comes from the `archive`.
    pub(super) async fn replay_later(
        &self,
        step: &UndoStep,
        later: &mut LaterWrites,
        lane: &Lane<Option<OpenStates>>,
        last: u64,
        archive: Option<&dyn ArchivedPast>,
    ) -> Result<bool, undo::Error> {
        while !later.has_reached(last) {
            let next = later.next.clone();
            let own = step
                .undone
                .as_ref()
                .map(|undone| &undone.writes)
                .filter(|own| own.timeline.as_deref() == next.timeline.as_deref());
            let watcher = Noting {
                lane: lane.clone(),
                last_own: own.map_or(0, |own| own.last.index),
                selection: step.selection.clone(),
                reverted: self.core.observed.get().applied.undos.reverted(next.timeline.as_deref()),
                first_number: later.replays << INDEX_BITS,
            };
            later.replays += 1;
            let watch = Watch { first: next.index, watcher: Arc::new(watcher) };
            later.next = self.replay_stretch(next, last, watch, archive).await.map_err(|why| {
                undo::Error::Refused(format!(
                    "the later writes can't be read, and may have changed the same values: {why}"
                ))
            })?;
        }
        lane.call(|open| open.as_mut().expect("the states are open").states.find_rewrites()).await
    }

    /// Like [`ArchivedPast::replay`], but prefers the recent past.
    async fn replay_stretch(
        &self,
        next: NextEntry,
        last: u64,
        watch: Watch,
        archive: Option<&dyn ArchivedPast>,
    ) -> Result<NextEntry, String> {
        let mut why = format!("this node no longer has entry {}", next.index);
        if next.timeline.is_none() {
            let course = Course { watch: Some(watch.clone()), ..Course::default() };
            match self.time_travel.restore_recent(&RECENT.into(), last, &course).await {
                Ok(Some(copy)) => return Ok(NextEntry::after(None, copy.point.index, last)),
                Ok(None) => {}
                Err(error) => why = error.to_string(),
            }
        }
        archive.ok_or(why)?.replay(next, last, watch).await
    }
}

impl NextEntry {
    /// Returns where to go on after a watched replay that has `reached` an entry, on its way to the entry `end`.
    pub fn after(timeline: Option<TimelineId>, reached: u64, end: u64) -> Self {
        let has_met_load = reached < end;
        Self { timeline, index: reached + 1 + u64::from(has_met_load) }
    }
}

/// Passes the changes of one replay to the planner.
struct Noting {
    lane: Lane<Option<OpenStates>>,
    /// The writes that the undo reverts: up to this index, those that `selection` selects.
    last_own: u64,
    selection: Selection,
    /// The writes that other undos have taken back.
    reverted: Vec<Undone>,
    /// The [`ReplayedWrite::number`] of an entry is its index plus this.
    first_number: i64,
}

impl Noting {
    /// Whether the undo reverts `entry`. `None` if the entry has given no values of its own: it is an undo, or was undone.
    fn is_own(&self, entry: &Archived) -> Option<bool> {
        let command = entry.command.as_deref()?;
        if entry.index <= self.last_own && self.selection.requests(command).is_ok_and(|each| each.contains(&true)) {
            return Some(true);
        }
        let whole = Undone::entry(entry.index);
        let is_undone = self.reverted.iter().any(|undone| undone.covers(&whole));
        (!is_undone && Write::of(command)?.origin != Origin::Undo).then_some(false)
    }
}

impl Watcher for Noting {
    fn see<'a>(&'a self, entries: &'a [Archived], changes: Vec<Change>) -> BoxFuture<'a, Result<(), Error>> {
        let mut noted = Vec::new();
        let mut current: Option<(u64, Option<ReplayedWrite>)> = None;
        for change in changes {
            if current.is_none_or(|(index, _)| index != change.index) {
                let entry = &entries[(change.index - entries[0].index) as usize];
                let number = self.first_number + change.index as i64;
                current = Some((change.index, self.is_own(entry).map(|is_own| ReplayedWrite { number, is_own })));
            }
            noted.extend(current.and_then(|(_, write)| write).map(|write| (write, change)));
        }
        Box::pin(async move {
            let noting = self.lane.call(move |open| {
                let OpenStates { states, watched, .. } = open.as_ref().expect("the states are open");
                states.explain(WatchedTable::note(watched, states, &noted))
            });
            noting.await.map_err(|error| Error::Refused(error.to_string()))
        })
    }
}
