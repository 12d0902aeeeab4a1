//! Checks point-in-time recovery (PITR). At the end of a run, recovery points are restored from the log archive. After
//! each entry that a restore applies, the database must be as it was when the nodes applied that entry.

use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use rqlite::backup::archive::ranges::{self, Range, ranges};
use rqlite::backup::archive::restore::{self, Access, RecoveryPoint};
use rqlite::backup::archive::{prove, timelines};
use rqlite::backup::config;
use rqlite::db::past::DatabaseFile;
use rqlite::db::pin::Pins;
use rqlite::objects::Http;
use rqlite::world::{Event, Lane, Look, UnixTime, World};

use super::object_store::{CONFIG, is_own};
use super::shared::Shared;
use crate::checks::invariants::fingerprints;
use crate::checks::operations::{DatabaseState, Index};
use crate::database::backup_form::Form;
use crate::database::{incremental, ops};
use crate::random::Random;
use crate::world::chaos::Observer;
use crate::world::clock::EPOCH;
use crate::world::disk::SimDisk;

/// Number of recovery points that are restored by time at the end of a run.
const TIMES: u64 = 3;

/// Longest time from the proposal of an entry until it is applied.
const APPLY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Longest time that a leader may take to detect a lost object and make a new base backup. The guide promises the
/// detection within a minute.
const HEALING_MAX: Duration = Duration::from_secs(90);

/// Prefix of the error for a time that is ambiguous because a clock was wrong.
const AMBIGUOUS_TIME: &str = "the clock of a leader was wrong";

/// Observes a restore, and reports the state after each entry to the history, as if it were a node named `archive`.
pub struct RestoreObserver {
    pub disk: SimDisk,
    pub shared: Shared,
    pub is_upgraded: bool,
}

impl Observer for RestoreObserver {
    fn restored(&self, entry: &Look<'_>) {
        let read = || {
            Ok::<_, rusqlite::Error>((incremental::of(entry.connection, entry.index)?, ops::mark(entry.connection)?))
        };
        let read = self.disk.undisturbed(read);
        // A restore that fetches pages on demand may hit a lost object only during this read. The restore then fails
        // with the name of that object, so there is nothing to check here.
        let is_unread =
            |error: &rusqlite::Error| error.sqlite_error_code() == Some(rusqlite::ErrorCode::SystemIoFailure);
        if read.as_ref().is_err_and(is_unread) && self.shared.history().reached.count(Event::BaseBackupPagesLost) > 0 {
            return;
        }
        let (content, mark) = read.unwrap_or_else(|error| panic!("the restored database can't be read: {error}"));
        let mut history = self.shared.history();
        if history.reached.count(Event::BaseBackupPagesLost) > 0 {
            // The checksum of a log segment is at its end, so a restore applies the entries of a corrupt segment before
            // it fails. Keep the state, and check it only if the restore succeeds.
            history.restored_so_far.push((entry.index, DatabaseState { content, mark }));
        } else {
            history.apply("archive", entry.index, &[], DatabaseState { content, mark });
        }
        history.reached.note(Event::ArchiveEntriesReplayed);
    }

    fn engine(&self, real: String) -> String {
        fingerprints::fingerprint(real, self.is_upgraded)
    }
}

/// Checks that the change at the index `changed` is archived within `delay_max`. That time counts from when the change
/// was applied, the nodes were `ready`, and their leader had read what others have stored. The change may be the last
/// of the three, because a leader also writes by itself, for example with `-auto-optimize-int`.
pub async fn check_in_time(
    world: &World,
    changed: Index,
    ready: Duration,
    delay_max: impl Fn() -> Duration,
    shared: &Shared,
) {
    let Some((_, archived)) = wait_until_archived(world, changed, shared).await else { return };
    let mut history = shared.history();
    let applied = history.applied_at.get(&changed).map_or(Duration::ZERO, |(elapsed, _)| *elapsed);
    let due = applied.max(ready).max(history.store_read) + delay_max();
    if archived > due {
        history.record_violation(format!(
            "archive: the change at {changed} was archived after {archived:?}, and not by {due:?}"
        ));
    }
}

/// Returns the ranges once they have the change at `changed`, and when it was archived. `None` after a violation.
async fn wait_until_archived(world: &World, changed: Index, shared: &Shared) -> Option<(Vec<Range>, Duration)> {
    let mut tries = 0..600;
    loop {
        match find(world, changed, shared).await {
            Ok((found, Some(archived))) => return Some((found, archived - EPOCH)),
            _ if tries.next().is_some() => tokio::time::sleep(Duration::from_millis(100)).await,
            found => {
                let all = found.map(|(found, _)| found.iter().map(Range::describe).collect::<Vec<_>>());
                let violation = format!("archive: the change at {changed} isn't archived; there is {all:?}");
                return shared.history().record_check(Err(violation));
            }
        }
    }
}

/// Checks the log archive at the end of a run, whose last change is at the index `changed`.
///
/// Restores recovery points of the timelines, each with the SQLite that it needs: `worlds` has a world with the old
/// SQLite and a world with the new one.
///
/// - `clocks_agree`: no node's clock has jumped. A restore by time must then have everything that was applied before
///   that time, and nothing from long after it.
/// - `is_alone`: no other cluster uses the object store.
/// - `is_unbroken`: nothing has happened that ends a timeline, so the archive must have no gap, unless a quorum
///   [lacked its entries](may_quorum_lack).
/// - `lost`: the objects that the simulation has removed or corrupted. Recovery points that need one of them may be
///   gone, but the leader has to make the newest recovery point restorable again.
pub async fn check(
    worlds: &[World; 2],
    changed: Index,
    [clocks_agree, is_alone, is_unbroken]: [bool; 3],
    lost: &[String],
    mut random: Random,
    shared: &Shared,
) {
    let [world, _] = worlds;
    let Some((found, _)) = wait_until_archived(world, changed, shared).await else { return };
    let is_lost = |why: &str| lost.iter().any(|name| why.contains(name) || begins_within(name, why));
    if !lost.is_empty()
        && let Err(why) = wait_until_healed(worlds, changed, shared).await
    {
        return shared.history().record_violation(format!("archive: lost pages aren't healed: {why}"));
    }
    shared.history().reached.add(Event::Timeline, found.len() as u64);
    shared.history().reached.add(Event::TimelineEnd, ranges::ends(&found).len() as u64);
    check_upgrades(&found, shared);
    // Don't count timelines with a single recovery point. A leader that was deposed during its first base backup leaves
    // such a timeline.
    let lasting: Vec<_> = found.iter().filter(|range| range.first.index < range.last.index).collect();
    let mut gaps = lasting.windows(2).map(|pair| pair[0].last.index..=pair[1].first.index);
    if is_unbroken && !gaps.all(|gap| may_quorum_lack(&gap, &shared.history().snapshots)) {
        let all: Vec<_> = found.iter().map(Range::describe).collect();
        return shared.history().record_violation(format!("archive: it has a gap without a reason: {all:?}"));
    }
    let mut points = Vec::new();
    for range in found.iter().rev().take(3) {
        for index in [range.last.index, random.between(range.first.index, range.last.index + 1)] {
            points.push((index..=index, RecoveryPoint::Entry { timeline: range.timeline.name.clone(), index }));
        }
    }
    for part in 0..TIMES {
        points.extend(draw_time(&found, part, is_alone, &mut random, shared).filter(|_| clocks_agree));
    }
    for (number, (wanted, point)) in points.into_iter().enumerate() {
        let range = found.iter().find(|range| range.has(&point)).expect("the point comes from a range");
        let world = &worlds[usize::from(fingerprints::is_upgraded(&range.base.fingerprint))];
        let directory = format!("/moment-{number}");
        match check_point(world, &wanted, &point, Path::new(&directory), number % 2 == 1, shared).await {
            Err(why) if is_lost(&why) => {}
            Err(why) if why.starts_with(AMBIGUOUS_TIME) && shared.history().reached.count(Event::ClockSetWrong) > 0 => {
                shared.history().reached.note(Event::RecoveryTimeUnclear);
            }
            Err(_) if has_expired(world, &point, shared).await => {}
            Err(why) => {
                return shared.history().record_violation(format!("archive: {point:?}, entries {wanted:?}: {why}"));
            }
            Ok(()) => {}
        }
    }
    for range in &found {
        for index in [range.first.index - 1, range.last.index + 1] {
            let point = RecoveryPoint::Entry { timeline: range.timeline.name.clone(), index };
            let restored = check_point(world, &(index..=index), &point, Path::new("/no-moment"), false, shared).await;
            // The leader may have archived the index after the end meanwhile, and that entry may even have expired
            // again. The index before the beginning may be that of a kept base backup.
            let has_grown = |now: &Range| {
                now.timeline.name == range.timeline.name && (range.last.index + 1..=now.last.index).contains(&index)
            };
            let is_new = async || find(world, index, shared).await.is_ok_and(|(now, _)| now.iter().any(has_grown));
            if restored.is_ok() && !range.has(&point) && !is_new().await {
                return shared.history().record_violation(format!("archive: {point:?} isn't there, but was restored"));
            }
        }
    }
    // `-prove` replays the timelines of all clusters in the object store, so it is checked only if there is no other
    // cluster.
    for world in worlds.iter().filter(|_| is_alone) {
        if found.iter().any(|range| range.timeline.bases.len() > 1) {
            match prove(world, shared).await {
                Ok(()) => shared.history().reached.note(Event::BaseBackupProved),
                Err(why) if why.lines().all(is_lost) => {}
                Err(why) => shared.history().record_violation(format!("archive: {why}")),
            }
        }
    }
}

/// Whether a leader may have been unable to get the entries of a `gap` in the archive.
///
/// A node lacks the entries before a snapshot that it has installed, for example when it joined. If only the leader
/// lacks them, another voter of its quorum has them. It takes two such nodes to form a quorum without them.
fn may_quorum_lack(gap: &RangeInclusive<Index>, snapshots: &[(String, Index)]) -> bool {
    let lacking: BTreeSet<_> =
        snapshots.iter().filter(|(_, index)| gap.contains(index)).map(|(node, _)| node).collect();
    lacking.len() >= 2
}

/// Waits until the end of the timeline that has the entry at `changed` can be restored.
async fn wait_until_healed(worlds: &[World; 2], changed: Index, shared: &Shared) -> Result<(), String> {
    let mut restored = Ok(());
    for attempt in 0..HEALING_MAX.as_secs() / 10 {
        let (found, _) = find(&worlds[0], changed, shared).await?;
        let range = found.iter().max_by_key(|range| range.last.index).expect("the change is archived");
        let world = &worlds[usize::from(fingerprints::is_upgraded(&range.base.fingerprint))];
        let index = range.last.index;
        let point = RecoveryPoint::Entry { timeline: range.timeline.name.clone(), index };
        restored =
            check_point(world, &(index..=index), &point, Path::new(&format!("/healed-{attempt}")), false, shared).await;
        if restored.is_ok() {
            shared.history().reached.note(Event::BaseBackupPagesHealed);
            break;
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
    restored
}

/// Whether the error `why` is about a gap in the archived log that may begin within the `lost` segment. A restore that
/// starts from a base backup in the middle of a removed segment can't know the name of that segment. Its error instead
/// has the name of a segment that would begin with the first entry that it needs.
fn begins_within(lost: &str, why: &str) -> bool {
    let Some((timeline, first)) = lost.split_once("/log/") else { return false };
    let missing = why.split_once(&format!("{timeline}/log/")).filter(|_| why.ends_with("is missing"));
    // The names are indexes with a fixed number of digits, so they can be compared as strings.
    missing.is_some_and(|(_, name)| name > first)
}

/// Whether retention has just removed this recovery point. [`retention`](crate::checks::invariants::retention) checks
/// what may be removed.
async fn has_expired(world: &World, point: &RecoveryPoint, shared: &Shared) -> bool {
    let history = config::backup(world, Path::new(CONFIG)).ok().and_then(|backup| backup.history);
    history.is_some_and(|history| history.keep.is_some())
        && find(world, Index::MAX, shared).await.is_ok_and(|(found, _)| !found.iter().any(|range| range.has(point)))
}

/// Checks that no timeline goes on after an upgrade of SQLite, and counts the entries before and after the upgrade that
/// can't be restored.
fn check_upgrades(found: &[Range], shared: &Shared) {
    for range in found {
        let previous = &range.base.previous.timeline;
        let changed = range.base.fingerprint_since;
        let before = found.iter().find(|before| before.timeline.name == *previous && before.first.index < changed);
        if let Some(before) = before {
            shared.trace.line(format_args!("archive {} {changed} {}", before.last.index, range.first.index));
            let Some(gap) = changed.checked_sub(before.last.index) else {
                let why = format!("archive: timeline {previous} goes on after the upgrade of SQLite at {changed}");
                return shared.history().record_violation(why);
            };
            shared.history().reached.add(Event::ArchiveGapBeforeSqliteUpgrade, gap);
            shared.history().reached.add(Event::ArchiveGapAfterSqliteUpgrade, range.first.index - changed);
        }
    }
}

/// Returns the ranges of this cluster that can be restored, and when the entry at `index` was archived.
async fn find(world: &World, index: Index, shared: &Shared) -> Result<(Vec<Range>, Option<Duration>), String> {
    let location = config::backup(world, Path::new(CONFIG)).map_err(|error| error.to_string())?.location;
    let http = Http::new(world).expect("the nodes have such a client");
    let (bucket, mut ranges, _) = ranges(&http, &location).await.map_err(|error| error.to_string())?;
    ranges.retain(|range| is_own(&range.timeline.bases[0].object.name, shared));
    let mut archived = None;
    for range in ranges.iter().filter(|range| range.last.index >= index) {
        let segment = timelines::segment_at(&mut range.timeline.segments(&*bucket, index), index).await;
        let segment = segment.map_err(|error| error.to_string())?;
        let written = segment.as_ref().unwrap_or(&range.timeline.bases[0].object).written.since_epoch();
        archived = Some(archived.map_or(written, |archived: Duration| archived.min(written)));
    }
    Ok((ranges, archived))
}

/// Draws a recovery point by time. The newest timeline is divided into [`TIMES`] parts, and the point is the time at
/// which a random entry near the part with the number `part` was first applied. Returns the range of indexes at which a
/// correct restore may end, and the point. Returns `None` unless exactly one timeline covers that time.
fn draw_time(
    found: &[Range],
    part: u64,
    is_alone: bool,
    random: &mut Random,
    shared: &Shared,
) -> Option<(RangeInclusive<Index>, RecoveryPoint)> {
    let newest = found.last()?;
    let entries = newest.last.index + 1 - newest.first.index;
    let from = newest.first.index + (entries * part + random.below(entries)) / TIMES;
    let history = shared.history();
    let mut applied = history.applied_at.range(from..).map(|(index, (elapsed, time))| (*index, *elapsed, *time));
    let (index, elapsed, time) = applied.find_map(|(index, elapsed, time)| Some((index, elapsed, time?)))?;
    let late =
        applied.find(|(_, later, _)| *later > elapsed + APPLY_DELAY_MAX).map_or(Index::MAX, |(late, ..)| late - 1);
    let time = UnixTime::after_epoch(time);
    let point = RecoveryPoint::Time { timeline: (!is_alone).then(|| newest.timeline.name.clone()), time };
    (ranges::meant(found, &point).len() == 1).then_some((index..=late, point))
}

async fn prove(world: &World, shared: &Shared) -> Result<(), String> {
    let location = config::backup(world, Path::new(CONFIG)).map_err(|error| error.to_string())?.location;
    let mut log = |line: &str| shared.trace.line(format_args!("archive {line}"));
    let mut attempt =
        async || prove::prove(world, &location, Path::new("/proof"), &mut log).await.map_err(|error| error.to_string());
    match attempt().await {
        // Retention may retire a base backup between the listing and its download.
        Err(why) if why.contains(".root.gz: 404") => attempt().await,
        proved => proved,
    }
}

/// Restores a recovery point, and checks the result. The index of its last entry must be in the range `wanted`.
async fn check_point(
    world: &World,
    wanted: &RangeInclusive<Index>,
    point: &RecoveryPoint,
    directory: &Path,
    is_on_demand: bool,
    shared: &Shared,
) -> Result<(), String> {
    let location = config::backup(world, Path::new(CONFIG)).map_err(|error| error.to_string())?.location;
    let mut log = |line: &str| shared.trace.line(format_args!("archive {line}"));
    let access = if is_on_demand {
        Access::OnDemand { local: None, lost: Default::default(), course: Default::default() }
    } else {
        Access::Whole
    };
    shared.history().restored_so_far.clear();
    let restored = restore::open(world, &location, point, &access, directory, &mut 0, &mut log)
        .await
        .map_err(|error| error.to_string())?;
    let states = std::mem::take(&mut shared.history().restored_so_far);
    states.into_iter().for_each(|(index, state)| shared.history().apply("archive", index, &[], state));
    let is_time = matches!(point, RecoveryPoint::Time { .. });
    if !wanted.contains(&restored.index) {
        return Err(format!("the state after entry {} was restored", restored.index));
    }
    if restored.file.is_layer() {
        shared.history().reached.note(Event::RecoveryPointReadOnDemand);
    }
    let World { disk, lanes, .. } = DatabaseFile::world(world, [&restored.file]);
    let file = restored.file.clone();
    let bytes = Lane::start(&*lanes, "read", ())
        .call(move |()| {
            let read = Pins::default()
                .take(&file.path, disk.sqlite_vfs())
                .map_err(io::Error::other)
                .and_then(|pin| pin.read(usize::MAX));
            read.map_err(|error| file.failure().unwrap_or(error.to_string()))
        })
        .await?;
    shared.check_backup(None, Form::PLAIN, Some(restored.index), &bytes);
    shared.history().reached.note(if is_time {
        Event::RecoveryPointRestoredByTime
    } else {
        Event::RecoveryPointRestored
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_snapshots_of_two_nodes_within_a_gap_explain_it() {
        let explains = |snapshots: [(&str, Index); 2]| {
            may_quorum_lack(&(10..=20), &snapshots.map(|(node, index)| (node.to_string(), index)))
        };
        assert!(explains([("n2", 10), ("n3", 20)]));
        assert!(!explains([("n2", 12), ("n2", 15)]));
        assert!(!explains([("n2", 9), ("n3", 15)]));
        assert!(!explains([("n2", 15), ("n3", 21)]));
    }
}
