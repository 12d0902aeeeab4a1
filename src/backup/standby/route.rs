//! Decides, without I/O, whether a standby may go where a recovery would.

use std::cmp::min_by_key;

use crate::lineage::history::Writes;
use crate::lineage::record::{Record, Source, Status};
use rqlite_store::ids::{ProcessId, RunId, TimelineId};
use rqlite_store::points::{EntryId, Mark};
use rqlite_store::standby::Position;

/// What a standby does about the timeline that a recovery would take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// Its own timeline has all writes.
    Stay,
    /// That timeline continues its own.
    Move,
    /// A person has set its own timeline aside, so no more of that may be applied.
    Leave,
    /// That timeline lacks writes that the standby has shown.
    Refuse,
}

/// `is_alive` says that production's heartbeat names the standby's own timeline.
pub(super) fn choose(record: &Record, chosen: &Source, position: &Position, is_alive: bool) -> Route {
    let writes = chosen.restorable().unwrap_or_default();
    let has_shown = writes.contains(&shown(record, position));
    let Some(own) = record.source_of(&position.timeline) else {
        // Retention has removed it. After so long, its runs may be forgotten, but its log is not.
        let of_log = Mark { run: RunId::from(&position.descent.cluster), entry: position.shown };
        return if has_shown || writes.contains(&Writes::up_to(&[of_log])) { Route::Move } else { Route::Refuse };
    };
    match own.status {
        _ if own == chosen => Route::Stay,
        Status::SetAside => Route::Leave,
        // An unwritten test copy has all writes too, until production's next one.
        Status::Open if is_alive && own.restorable().is_some_and(|own| own.contains(&writes)) => Route::Stay,
        Status::Open if !has_shown => Route::Refuse,
        Status::Open | Status::Closed => Route::Move,
    }
}

/// Returns the entry of `timeline` from which reads may go on, after its base backup at `base` has replaced the
/// database at `position`.
pub(super) fn first_readable(record: &Record, timeline: &TimelineId, base: EntryId, position: &Position) -> EntryId {
    if *timeline == position.timeline {
        return base.max(position.shown);
    }
    let shown = shown(record, position);
    let Some(source) = record.source_of(timeline) else { return base };
    let last = source.found.as_ref().map_or(base, |found| found.last);
    let complete = [base, last].into_iter().find(|entry| source.history.at(*entry).contains(&shown));
    // If a person has chosen a timeline without some of those writes, reads go back only to where the two have parted.
    let shared = shown.of_run(&source.history.log).map(|mark| min_by_key(mark.entry, last, |entry| entry.index));
    complete.or(shared.filter(|shared| shared.index > base.index)).unwrap_or(base)
}

/// Returns the writes that clients of the standby may have seen.
fn shown(record: &Record, position: &Position) -> Writes {
    match record.source_of(&position.timeline) {
        Some(source) => source.history.at(position.shown),
        None => record.leader(&position.descent, &ProcessId::default()).history.at(position.shown),
    }
}
