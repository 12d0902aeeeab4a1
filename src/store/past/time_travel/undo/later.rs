//! Replays the writes that have followed the undone one, to find the values that they have changed and then changed back
//! (`docs/design/undo.md#what-states-cant-show`).

use std::ops::RangeInclusive;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;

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
use rqlite_db::command::undone::{RequestPosition, Undone, Writes};
use rqlite_db::command::writes::{Origin, Write};
use rqlite_db::temporary::TemporaryFile;
use rqlite_undo::{self as undo, Findings, ReplayedWrite, States, WatchedTable};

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
    progress: Arc<Mutex<Progress>>,
}

/// The last transaction whose changes were noted.
#[derive(Default)]
struct Progress {
    /// The index of its entry, and its number in that entry.
    position: (u64, u32),
    /// How many transactions there were up to it. Unlike the index, this doesn't begin again after a recovery.
    count: i64,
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
        // Other writes may also lie within a narrowed range, and in an entry that queued requests share.
        let first = |writes: &Writes| match writes.last.request {
            _ if step.before.narrowed.is_some() => writes.first.index,
            Some(_) => writes.last.index,
            None => writes.last.index + 1,
        };
        let next = NextEntry {
            timeline: writes.and_then(|writes| writes.timeline.as_deref().map(TimelineId::from)),
            index: writes.map_or(0, first),
        };
        LaterWrites { file: Arc::new(self.core.temporaries.file("upload")), next, progress: Arc::default() }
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
                range: own.map(|own| own.bounds()).map(|[first, last]| first..=last),
                selection: step.selection.clone(),
                reverted: self.core.observed.get().applied.undos.reverted(next.timeline.as_deref()),
                progress: later.progress.clone(),
            };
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
    /// The undo reverts the requests in this range that `selection` selects. `None`: they are in another timeline.
    range: Option<RangeInclusive<RequestPosition>>,
    selection: Selection,
    /// The writes that other undos have taken back.
    reverted: Vec<Undone>,
    progress: Arc<Mutex<Progress>>,
}

impl Noting {
    /// Describes a transaction of `entry`, except for its number. Returns `None` if the entry has given no values of its
    /// own: it is an undo, or was undone.
    fn describe(&self, &Archived { index, ref command, .. }: &Archived) -> Option<ReplayedWrite> {
        let command = command.as_deref()?;
        let mut own = Vec::new();
        if let Some(range) = self.range.as_ref().filter(|range| index <= range.end().index) {
            let selected = (1..).zip(self.selection.requests(command).unwrap_or_default());
            own.extend(selected.map(|(request, is_it)| is_it && range.contains(&RequestPosition { index, request })));
        }
        if own.contains(&true) {
            return Some(ReplayedWrite { number: 0, is_own: (!own.contains(&false)).then_some(true) });
        }
        let whole = Undone::entry(index);
        let is_undone = self.reverted.iter().any(|undone| undone.covers(&whole));
        (!is_undone && Write::of(command)?.origin != Origin::Undo)
            .then_some(ReplayedWrite { number: 0, is_own: Some(false) })
    }

    /// Gives each change its transaction, and leaves out those that don't count.
    fn attribute(&self, entries: &[Archived], changes: Vec<Change>) -> Vec<(ReplayedWrite, Change)> {
        let mut progress = self.progress.lock();
        let mut described: Option<(u64, Option<ReplayedWrite>)> = None;
        let mut attributed = Vec::new();
        for change in changes {
            let position = (change.index, change.transaction);
            if position != progress.position {
                *progress = Progress { position, count: progress.count + 1 };
            }
            described.take_if(|(index, _)| *index != change.index);
            let entry = &entries[(change.index - entries[0].index) as usize];
            let (_, write) = described.get_or_insert_with(|| (entry.index, self.describe(entry)));
            attributed.extend(write.map(|write| (ReplayedWrite { number: progress.count, ..write }, change)));
        }
        attributed
    }
}

impl Watcher for Noting {
    fn see<'a>(&'a self, entries: &'a [Archived], changes: Vec<Change>) -> BoxFuture<'a, Result<(), Error>> {
        let noted = self.attribute(entries, changes);
        Box::pin(async move {
            let noting = self.lane.call(move |open| {
                let OpenStates { states, watched, .. } = open.as_ref().expect("the states are open");
                states.explain(WatchedTable::note(watched, states, &noted))
            });
            noting.await.map_err(|error| Error::Refused(error.to_string()))
        })
    }
}
