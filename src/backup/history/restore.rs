//! Restores the database as it was at one moment, without any node: downloads the last base before it, and applies the
//! entries that follow.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::future::{join_all, ready};
use futures::{StreamExt, TryStreamExt, stream};

use super::lines::{self, Line, Numbered};
use super::moment::CLOCKS;
pub use super::moment::Moment;
use super::prefetch::Prefetch;
use super::ranges::{self, Range, Unreadable, ranges, ranges_of};
use crate::error::RestoreError;
use crate::fetch::{Error, fetch};
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::World;
use rqlite_base::world::disk::remove_all;
use rqlite_net::objects::{self, Bucket, Condition, Http, Labels, Place, put};
use rqlite_store::history::{Archived, Base};
use rqlite_store::replay::{self, Replay};

/// After this many entries, the progress is reported.
const REPORT: u64 = 10_000;

/// Number of bases that are looked at together.
const AT_ONCE: usize = 16;

/// Reports progress, a line at a time.
pub type Tell<'a> = &'a mut (dyn FnMut(&str) + Send);

/// Finds the line that has the moment. If other lines are `unreadable`, they may have the same time.
fn choose<'a>(ranges: &'a [Range], unreadable: &[Unreadable], moment: &Moment) -> Result<&'a Range, RestoreError> {
    let describe = |ranges: &[&Range]| ranges.iter().map(|range| range.moments()).collect::<Vec<_>>().join("\n");
    let all = describe(&ranges.iter().collect::<Vec<_>>());
    let why = unreadable.iter().map(|line| format!("\n{}", line.why)).collect::<String>();
    let may_have =
        |other: &&Unreadable| matches!(moment, Moment::Time { line: None, time } if other.written + CLOCKS >= *time);
    let unreadable: Vec<&str> = unreadable.iter().filter(may_have).map(|line| &*line.why).collect();
    if !unreadable.is_empty() {
        let unreadable = unreadable.join("\n");
        return Err(match &*all {
            "" => RestoreError::NotFound(unreadable),
            _ => RestoreError::Ambiguous(format!(
                "{unreadable}\nIt may have this time too; choose a line, as in LINE/TIME:\n{all}"
            )),
        });
    }
    match &ranges::meant(ranges, moment)[..] {
        [range] => Ok(range),
        [] if all.is_empty() => Err(RestoreError::NotFound(format!("there is no history that can be read{why}"))),
        [] => Err(RestoreError::NotFound(format!("the history doesn't have this moment. It has:\n{all}{why}"))),
        found => Err(RestoreError::Ambiguous(format!(
            "this moment may be about several lines; choose one, as in LINE/TIME or LINE/INDEX:\n{}",
            describe(found)
        ))),
    }
}

/// A database as it was.
#[derive(Debug)]
pub struct Restored {
    pub path: PathBuf,
    pub(crate) line: String,
    /// The last entry that it contains, and when that was proposed, as time since 1970.
    pub index: u64,
    pub(crate) time: Duration,
}

/// Restores `moment` from the archive beside the backups at `place`. Works in `directory`, which is empty or doesn't exist
/// yet. Reports progress to `tell`, and adds the number of bytes that came from the store to `received`.
pub async fn restore(
    world: &World,
    place: &Place,
    moment: &Moment,
    directory: &Path,
    received: &mut u64,
    tell: Tell<'_>,
) -> Result<Restored, RestoreError> {
    let bucket = place.open(&Http::new(world)?)?.into();
    restore_from(world, &bucket, place, moment, directory, received, tell).await
}

/// Like [`restore`], in a store that is open.
pub(crate) async fn restore_from(
    world: &World,
    bucket: &Arc<dyn Bucket>,
    place: &Place,
    moment: &Moment,
    directory: &Path,
    received: &mut u64,
    tell: Tell<'_>,
) -> Result<Restored, RestoreError> {
    let mut lines = lines::lines(&**bucket, &lines::root(place)).await?;
    // If the moment names its line, the objects of the others don't matter.
    if let Moment::Entry { line: name, .. } | Moment::Time { line: Some(name), .. } = moment
        && lines.iter().any(|line| line.name == *name)
    {
        lines.retain(|line| line.name == *name);
    }
    let (ranges, unreadable) = ranges_of(&**bucket, lines).await?;
    let Range { line, last, .. } = choose(&ranges, &unreadable, moment)?;
    Replaying { world, bucket, directory, received, tell }.run(line, &line.bases, *last, moment).await
}

/// Restores the state after the entry at `index` of `line`, and reads nothing that comes after it.
pub(crate) async fn replay(
    world: &World,
    bucket: &Arc<dyn Bucket>,
    line: &Line,
    index: u64,
    directory: &Path,
    received: &mut u64,
    tell: Tell<'_>,
) -> Result<Restored, RestoreError> {
    let moment = Moment::Entry { line: line.name.clone(), index };
    Replaying { world, bucket, directory, received, tell }.run(line, &line.bases, (index, Duration::MAX), &moment).await
}

/// Replays each line from its last base but one to the newest, and compares the two. If they are equal, notes this in the
/// archive. Works in `directory`, which is empty.
pub fn prove<'a>(
    world: &'a World,
    place: &'a Place,
    directory: &'a Path,
    tell: Tell<'a>,
) -> BoxFuture<'a, Result<(), RestoreError>> {
    Box::pin(async move {
        let (bucket, ranges, unreadable) = ranges(world, place).await?;
        let bucket: Arc<dyn Bucket> = bucket.into();
        let mut failed: Vec<String> = unreadable.into_iter().map(|line| line.why).collect();
        for Range { line, .. } in &ranges {
            let name = &line.name;
            let [.., before, (index, newest)] = &line.bases[..] else {
                tell(&format!("line {name} has only one copy of the database, so there is nothing to compare yet"));
                continue;
            };
            if line.proofs.iter().any(|(proved, _)| proved == index) {
                tell(&format!("line {name} was proved before"));
                continue;
            }
            let directory = directory.join(name);
            let proving = async {
                let base = lines::describe(&*bucket, &before.1.name).await?;
                if let Some(why) = replay::difference(world, &base).unwrap_or_else(|error| Some(error.to_string())) {
                    tell(&format!("line {name} is left out, because its replay may differ: {why}"));
                    return Ok(());
                }
                // What follows the last change may not be archived yet.
                let end = lines::describe(&*bucket, &newest.name).await?.changed;
                let moment = Moment::Entry { line: name.clone(), index: end };
                let mut received = 0;
                let replaying = Replaying {
                    world,
                    bucket: &bucket,
                    directory: &directory,
                    received: &mut received,
                    tell: &mut *tell,
                };
                let end = (end, Duration::MAX);
                let replayed = replaying.run(line, std::slice::from_ref(before), end, &moment).await?;
                let copy = directory.join("newest.sqlite");
                fetch(world, &*bucket, &newest.name, Some(&copy), &mut received).await?;
                if !replay::are_equal(world, [replayed.path, copy]).await? {
                    return Err(RestoreError::damaged(format!(
                        "the replay up to entry {index} differs from {}",
                        newest.name
                    )));
                }
                note_proof(&*bucket, &lines::proof_name(&line.directory, *index), &before.1.name).await?;
                tell(&format!("line {name} is proved up to entry {index}"));
                Ok(())
            };
            let proved: Result<(), RestoreError> = proving.await;
            failed.extend(proved.err().map(|why| format!("line {name} can't be proved: {why}")));
            // What can't be removed now goes with the whole directory.
            let _ = remove_all(&*world.disk, &directory);
        }
        if failed.is_empty() { Ok(()) } else { Err(RestoreError::Unproved(failed)) }
    })
}

async fn note_proof(bucket: &dyn Bucket, name: &str, from: &str) -> Result<(), Error> {
    let text = format!("A replay from {from} up to here had the same result.\n");
    Ok(put(bucket, name, &Labels::new(), Condition::None, text.into()).await?)
}

/// A replay of entries from the archive.
struct Replaying<'a> {
    world: &'a World,
    bucket: &'a Arc<dyn Bucket>,
    directory: &'a Path,
    received: &'a mut u64,
    tell: Tell<'a>,
}

impl Replaying<'_> {
    /// Returns those of `bases` that have nothing from after `moment`, and the earliest time of what follows. `end`: see [`before`].
    async fn bases_before<'a>(
        &mut self,
        bases: &'a [Numbered],
        end: Duration,
        moment: &Moment,
    ) -> Result<(Vec<&'a str>, Duration), RestoreError> {
        let time = match moment {
            Moment::Time { time, .. } => *time,
            Moment::Entry { index, .. } => {
                let before = bases.iter().filter(|(base, _)| base <= index);
                return Ok((before.map(|(_, base)| &*base.name).collect(), end));
            }
        };
        let (mut found, mut failure) = (Vec::new(), None);
        for bases in bases.chunks(AT_ONCE) {
            let described = join_all(bases.iter().map(|(_, base)| lines::describe(&**self.bucket, &base.name))).await;
            for ((_, object), base) in bases.iter().zip(described) {
                match base {
                    Ok(base) => found.push((base, &*object.name)),
                    Err(error) if error.is_of_object() => failure = Some(unread(error)),
                    Err(error) => return Err(error.into()),
                }
            }
        }
        let later = before(&mut found, (end, self.world.clock.unix_now()), time);
        match failure {
            Some(why) if found.is_empty() => Err(why),
            _ => Ok((found.into_iter().map(|(_, name)| name).collect(), later)),
        }
    }

    /// Downloads the newest of the bases with these `names`. Passes over those that are damaged, cold, or just removed by the leader: the
    /// one before them and more entries have the same result. Also returns why the newest one was passed over, if it was.
    async fn fetch_base(
        &mut self,
        line: &Line,
        names: &[&str],
    ) -> Result<(Base, PathBuf, Option<RestoreError>), RestoreError> {
        let mut failure = None;
        for name in names.iter().rev() {
            let file = self.directory.join("base.sqlite");
            let error = match lines::describe(&**self.bucket, name).await {
                Ok(base) => {
                    let difference = replay::difference(self.world, &base);
                    if let Some(difference) = difference.map_err(|error| RestoreError::Incompatible(error.into()))? {
                        (self.tell)(&difference);
                    }
                    (self.tell)(&format!("restoring from {name}"));
                    match fetch(self.world, &**self.bucket, name, Some(&file), self.received).await {
                        Ok(_) => return Ok((base, file, failure)),
                        // It was there a moment ago. `keep` has removed the older ones first.
                        Err(error @ Error::Store(objects::Error::Missing(_))) => return Err(unread(error)),
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            if !error.is_of_object() {
                return Err(error.into());
            }
            (self.tell)(&error.to_string());
            failure.get_or_insert(unread(error));
            // It may not exist. Otherwise the next download fails, and says why.
            let _ = self.world.disk.remove(&file);
        }
        Err(match failure {
            Some(failure) => failure,
            None if line.bases.is_empty() => RestoreError::damaged(lines::no_base(&line.directory)),
            None => RestoreError::NotFound("the timeline has no base backup before this recovery point".into()),
        })
    }

    /// Applies the entries of `line` that follow the last one of `bases` before `moment`, up to there. The last entry of the
    /// line has the index and the time `end`.
    async fn run(
        mut self,
        line: &Line,
        bases: &[Numbered],
        end: (u64, Duration),
        moment: &Moment,
    ) -> Result<Restored, RestoreError> {
        self.world.disk.create_dir(self.directory)?;
        let (names, later) = self.bases_before(bases, end.1, moment).await?;
        let (base, file, passed_over) = self.fetch_base(line, &names).await?;
        let replay = Replay::begin(self.world, self.directory, file, &base).await?;
        let mut state = Replayed { replay, line, moment, later, last: (base.index, base.time), next: None };
        self.apply_log(&mut state, end.0).await.map_err(|error| match passed_over {
            Some(first) => RestoreError::context(format!("{first}; and from an older base backup"), error),
            None => error,
        })?;
        let Replayed { replay, last: (index, time), next, .. } = state;
        let path = replay.finish().await?;
        (self.tell)(&format!("restored the state after log entry {index}, of {}", rfc3339(Some(time))));
        if let Some((index, time)) = next {
            (self.tell)(&format!("the next one, {index}, is of {}", rfc3339(Some(time))));
        }
        Ok(Restored { path, line: line.name.clone(), index, time })
    }

    /// Applies entries until the moment is reached, or the entry at `end`.
    async fn apply_log(&mut self, state: &mut Replayed<'_>, end: u64) -> Result<(), RestoreError> {
        let Replayed { line, moment, last: (base, _), .. } = *state;
        if base >= end {
            return Ok(());
        }
        let mut listing = line.packs(&**self.bucket, base + 1);
        let first = lines::pack_at(&mut listing, base + 1).await?;
        // The entry after the moment is read too, to tell its time.
        let upto = if let Moment::Entry { index, .. } = moment { end.min(index + 1) } else { end };
        let listing = listing.try_take_while(move |(first, _)| ready(Ok(*first <= upto)));
        let mut packs =
            Prefetch::new(self.bucket, stream::iter(first.map(|first| Ok((0, first)))).chain(listing).boxed());
        let mut expected = base + 1;
        while state.next.is_none() && state.last.0 < end {
            // Then the next pack would only tell the time of the next entry, so it may be missing or damaged.
            let has_all = match moment {
                Moment::Entry { index, .. } => *index == state.last.0,
                Moment::Time { time, .. } => *time == state.last.1,
            };
            let mut pack = match packs.next().await? {
                Some(((first, _), Ok(pack))) if first <= expected => pack,
                Some((_, Err(error))) if has_all && error.is_of_object() => break,
                Some(((first, _), Err(error))) if first <= expected => return Err(unread(error)),
                _ if has_all => break,
                _ => {
                    return Err(RestoreError::damaged(format!(
                        "the history is damaged: {}",
                        lines::missing(&line.directory, expected)
                    )));
                }
            };
            let before = state.last;
            // The whole pack is read, because its checksum comes last.
            loop {
                let entry = match pack.next().await {
                    Ok(Some(entry)) => entry,
                    Ok(None) => break,
                    Err(error) if has_all && state.last == before && error.is_of_object() => return Ok(()),
                    Err(error) => return Err(error.into()),
                };
                expected = entry.index + 1;
                *self.received += entry.command.as_ref().map_or(0, |command| command.len() as u64);
                if state.take(entry).await? && state.last.0.is_multiple_of(REPORT) {
                    (self.tell)(&format!("applied log entry {} of {}", state.last.0, rfc3339(Some(state.last.1))));
                }
            }
        }
        Ok(())
    }
}

/// A database on its way to a moment.
struct Replayed<'a> {
    replay: Replay,
    line: &'a Line,
    moment: &'a Moment,
    /// See [`before`].
    later: Duration,
    /// Index and time of the last entry that was applied, and of the first one after the moment.
    last: (u64, Duration),
    next: Option<(u64, Duration)>,
}

impl Replayed<'_> {
    /// Applies an entry, unless it is in the base or after the moment. Returns whether it did.
    async fn take(&mut self, entry: Archived) -> Result<bool, RestoreError> {
        if entry.index <= self.last.0 || self.next.is_some() {
            return Ok(false);
        }
        if entry.index != self.last.0 + 1 {
            return Err(RestoreError::damaged(format!(
                "the history is damaged: log entry {} is missing",
                self.last.0 + 1
            )));
        }
        let time = entry.time().unwrap_or(self.last.1);
        if !is_after(&entry, time, self.moment) {
            self.last = (entry.index, time);
            self.replay.apply(entry).await?;
            return Ok(true);
        }
        if matches!(self.moment, Moment::Time { .. }) && time.saturating_sub(self.later) > CLOCKS {
            return Err(RestoreError::Ambiguous(format!(
                "the clock of a leader was wrong: log entry {} is of {}, and later ones are of {}. So a time isn't enough here; \
                 choose an entry, from {}/{} on",
                entry.index,
                rfc3339(Some(time)),
                rfc3339(Some(self.later)),
                self.line.name,
                self.last.0
            )));
        }
        self.next = Some((entry.index, time));
        Ok(false)
    }
}

/// Removes the bases of a line that contain something from after `time`, and returns the earliest time of what follows on the
/// others. `bases` has the oldest one first, and the line's last entry is of the time `end`.
///
/// The clock of a leader may have been wrong, so times can go back. If one is before the line's first time or after its
/// last one, it is certainly wrong, and tells nothing. But the clock may still be behind, so what comes before `now` is possible.
fn before<T>(bases: &mut Vec<(Base, T)>, (end, now): (Duration, Duration), time: Duration) -> Duration {
    let possible = bases.first().map_or(end, |(first, _)| first.time)..=end;
    let has_later = |(base, _): &(Base, T)| base.latest > time && base.latest <= end.max(now);
    let sound = bases.iter().position(has_later).unwrap_or(bases.len());
    let count = bases[..sound].iter().rposition(|(base, _)| base.time <= time).map_or(0, |newest| newest + 1);
    let following = bases.drain(count..).map(|(base, _)| base.time).filter(|time| possible.contains(time));
    let later = following.min().unwrap_or(end);
    bases.retain(|(base, _)| base.time <= time);
    later
}

/// Says why an object that was listed can't be read.
fn unread(error: Error) -> RestoreError {
    match error {
        Error::Store(missing @ objects::Error::Missing(_)) => RestoreError::Removed(missing),
        error => error.into(),
    }
}

fn is_after(entry: &Archived, time: Duration, moment: &Moment) -> bool {
    match moment {
        Moment::Time { time: wanted, .. } => time > *wanted,
        Moment::Entry { index, .. } => entry.index > *index,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_say_whether_another_request_may_succeed() {
        let wanted = Moment::Entry { line: "a".into(), index: 7 };
        assert!(matches!(choose(&[], &[], &wanted), Err(RestoreError::NotFound(_))));
        assert!(matches!(unread(Error::Store(objects::Error::Missing("x".into()))), RestoreError::Removed(_)));
        assert!(matches!(unread(Error::Damaged("x".into())), RestoreError::Read(Error::Damaged(_))));
    }

    /// A clock that was wrong never lets a restore begin with what came later.
    #[test]
    fn bases_before_a_time() {
        // The clock is put back from 100 to 50, and later from 100 to 150.
        let behind = [(80, 80), (50, 100), (75, 75), (98, 98), (150, 150)];
        check(&behind, 160, 90, (&[80], 98));
        check(&behind, 160, 99, (&[80], 98));
        check(&behind, 160, 155, (&[80, 50, 75, 98, 150], 160));
        // Nobody has noticed yet.
        check(&behind[..3], 96, 90, (&[80], 96));
        // From 30 to 80, and later from 95 to 45.
        let ahead = [(0, 0), (80, 80), (45, 95), (69, 69), (93, 93), (117, 117)];
        check(&ahead, 126, 70, (&[0], 45));
        check(&ahead, 126, 94, (&[0, 80], 45));
        check(&ahead, 126, 100, (&[0, 80, 45, 69, 93], 117));
        // From 30 to 1000, and later from 1015 to 45.
        let far_ahead = [(0, 0), (1000, 1000), (45, 1015), (69, 69), (93, 93)];
        check(&far_ahead, 126, 40, (&[0], 45));
        check(&far_ahead, 126, 70, (&[0, 45, 69], 93));

        /// The time of each base, and the latest one since the base before.
        #[track_caller]
        fn check(bases: &[(u64, u64)], end: u64, time: u64, (want, later): (&[u64], u64)) {
            let hours = |hours| Duration::from_secs(hours * 3600);
            let base = |&(time, latest)| {
                let mut base = Base::default();
                (base.time, base.latest) = (hours(time), hours(latest));
                (base, ())
            };
            let mut bases: Vec<_> = bases.iter().map(base).collect();
            assert_eq!(before(&mut bases, (hours(end), hours(200)), hours(time)), hours(later), "{time}");
            let found: Vec<u64> = bases.iter().map(|(base, ())| base.time.as_secs() / 3600).collect();
            assert_eq!(found, want, "{time}");
        }
    }
}
