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
use rqlite_db::capture::SCHEMA_TABLE;
use rqlite_db::changes::Change;
use rqlite_db::command::selection::Selection;
use rqlite_db::command::undone::{RequestPosition, Undone, Writes};
use rqlite_db::command::writes::{Origin, Write};
use rqlite_db::temporary::TemporaryFile;
use rqlite_undo::{self as undo, Findings, Renames, ReplayedChange, ReplayedWrite, States, Watched};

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
    first: NextEntry,
    next: NextEntry,
    progress: Arc<Mutex<Progress>>,
}

/// What the changes that were noted so far have to tell about the next ones.
#[derive(Default)]
struct Progress {
    renames: Renames,
    /// The last transaction: the index of its entry, its number in that entry, and that of its request.
    position: (u64, u32, usize),
    /// How many transactions there were up to it. Unlike the index, this doesn't begin again after a recovery.
    count: i64,
}

/// What the planner keeps on its lane. The fields are dropped in this order, so the files are closed before they are
/// removed.
pub(super) struct OpenStates {
    pub states: States,
    pub findings: Option<Findings>,
    pub watched: Watched,
    pub _held: Box<dyn Send>,
}

impl LaterWrites {
    pub(super) fn start_over(&mut self) {
        (self.next, self.progress) = (self.first.clone(), Arc::default());
    }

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
        let file = Arc::new(self.core.temporaries.file("upload"));
        LaterWrites { file, first: next.clone(), next, progress: Arc::default() }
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
                narrowed: step.has_interruptions().then(|| step.tables.clone()),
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
        let new_columns = later.progress.lock().renames.new_columns();
        let concluding = lane.call(move |open| {
            let OpenStates { states, watched, .. } = open.as_mut().expect("the states are open");
            watched.note_new_columns(states, &new_columns)?;
            states.find_rewrites()
        });
        concluding.await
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
    /// If others may have written between the selected requests: the tables that the undo is limited to.
    narrowed: Option<Vec<String>>,
    /// The writes that other undos have taken back.
    reverted: Vec<Undone>,
    progress: Arc<Mutex<Progress>>,
}

/// The requests of an entry.
#[derive(Default)]
struct Requests {
    /// The number of statements before each but the first.
    borders: Vec<u64>,
    /// Each one, except for its number. `None`: it came before the undone writes, is an undo, or was undone.
    writes: Vec<Option<ReplayedWrite>>,
}

impl Noting {
    fn describe(&self, &Archived { index, ref command, .. }: &Archived) -> Requests {
        let Some((command, write)) = command.as_deref().and_then(|command| Some((command, Write::of(command)?))) else {
            return Requests::default();
        };
        let range = self.range.as_ref().filter(|range| index <= range.end().index);
        let selected = range.and_then(|_| self.selection.requests(command).ok()).unwrap_or_default();
        let whole = Undone::entry(index);
        let counts = write.origin != Origin::Undo && !self.reverted.iter().any(|undone| undone.covers(&whole));
        let borders = write.borders();
        let describe = |(request, at)| {
            let position = RequestPosition { index, request };
            let is_in_range = range.is_some_and(|range| range.contains(&position));
            let is_own = is_in_range && selected.get(at) == Some(&true);
            let is_early = range.is_some_and(|range| position < *range.start());
            (is_own || counts && !is_early).then_some(ReplayedWrite { number: 0, is_own, is_in_range })
        };
        Requests { writes: (1..).zip(0..=borders.len()).map(describe).collect(), borders }
    }

    /// Gives each change its transaction, and leaves out those that don't count.
    fn attribute(&self, entries: &[Archived], changes: Vec<Change>) -> Vec<ReplayedChange> {
        let mut progress = self.progress.lock();
        let mut described: Option<(u64, Requests)> = None;
        let mut attributed = Vec::new();
        for change in changes {
            described.take_if(|(index, _)| *index != change.index);
            let entry = &entries[(change.index - entries[0].index) as usize];
            let (_, requests) = described.get_or_insert_with(|| (entry.index, self.describe(entry)));
            let request = requests.borders.partition_point(|before| *before <= change.statement);
            let position = (change.index, change.transaction, request);
            if position != progress.position {
                progress.position = position;
                progress.count += 1;
            }
            let write = requests.writes.get(request).copied().flatten();
            // The undo knows the names that its own writes have given.
            let is_own_rename = change.table == SCHEMA_TABLE && write.is_some_and(|write| write.is_own);
            let under_all_names = if is_own_rename { Vec::new() } else { progress.renames.follow(change) };
            if let Some(write) = write {
                let write = ReplayedWrite { number: progress.count, ..write };
                let replayed = |(at, change)| ReplayedChange { write, change, is_alias: at > 0 };
                attributed.extend(under_all_names.into_iter().enumerate().map(replayed));
            }
        }
        attributed
    }
}

impl Watcher for Noting {
    fn see<'a>(&'a self, entries: &'a [Archived], changes: Vec<Change>) -> BoxFuture<'a, Result<(), Error>> {
        let noted = self.attribute(entries, changes);
        Box::pin(async move {
            let narrowed = self.narrowed.clone();
            let noting = self.lane.call(move |open| {
                let OpenStates { states, watched, .. } = open.as_ref().expect("the states are open");
                states.explain(narrowed.map_or(Ok(()), |tables| states.note_interruptions(&tables, &noted)))?;
                states.explain(watched.note(states, &noted))
            });
            noting.await.map_err(|error| Error::Refused(error.to_string()))
        })
    }
}
