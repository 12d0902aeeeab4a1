//! Restores the database as it was at one moment, without any node: downloads the last base before it, and applies the
//! entries that follow.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use chrono::{DateTime, NaiveDateTime};
use futures::future::join_all;

use super::lines::{self, Line, Numbered, Pack};
use super::ranges::{self, Range, Unreadable, ranges};
use crate::auto::fetch::{Error, fetch};
use crate::go::time::rfc3339;
use crate::objects::{self, Bucket, Condition, Labels, Place, put};
use crate::store::history::{Archived, Base};
use crate::store::replay::{self, Replay};
use crate::world::World;
use crate::world::disk::remove_all;

/// After this many entries, the progress is reported.
const REPORT: u64 = 10_000;

/// Number of bases that are looked at together.
const AT_ONCE: usize = 16;

/// By how much the clocks of the nodes and of the store may differ.
pub const CLOCKS: Duration = Duration::from_secs(3600);

/// Reports progress, a line at a time.
pub type Tell<'a> = &'a mut (dyn FnMut(&str) + Send);

/// Which state to restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The state that held at this time, since 1970. If several lines have it, one must be named.
    Time { line: Option<String>, time: Duration },
    /// The state after this entry of a line.
    Entry { line: String, index: u64 },
}

impl FromStr for Moment {
    type Err = String;

    /// Parses a time of RFC 3339, which is UTC if it has no offset, `LINE/TIME` or `LINE/INDEX`.
    fn from_str(text: &str) -> Result<Self, String> {
        let (line, text) = text.split_once('/').map_or((None, text), |(line, text)| (Some(line.to_string()), text));
        let line = match (line, text.parse()) {
            (Some(line), Ok(index)) => return Ok(Self::Entry { line, index }),
            (line, _) => line,
        };
        let plain = || NaiveDateTime::parse_from_str(&text.replacen(' ', "T", 1), "%Y-%m-%dT%H:%M:%S%.f");
        let time =
            DateTime::parse_from_rfc3339(text).map(|time| time.to_utc()).or_else(|_| plain().map(|it| it.and_utc()));
        let time =
            time.map_err(|_| format!("{text} is neither a time such as 2026-12-21T14:03:00Z, nor LINE/INDEX"))?;
        let since_1970 = time.signed_duration_since(DateTime::UNIX_EPOCH).to_std();
        since_1970.map(|time| Self::Time { line, time }).map_err(|_| format!("{text} is before 1970"))
    }
}

/// Finds the line that has the moment. If other lines are `unreadable`, they may have the same time.
fn choose<'a>(ranges: &'a [Range], unreadable: &[Unreadable], moment: &Moment) -> Result<&'a Range, String> {
    let describe = |ranges: &[&Range]| ranges.iter().map(|range| range.moments()).collect::<Vec<_>>().join("\n");
    let all = describe(&ranges.iter().collect::<Vec<_>>());
    let why = unreadable.iter().map(|line| format!("\n{}", line.why)).collect::<String>();
    let may_have =
        |other: &&Unreadable| matches!(moment, Moment::Time { line: None, time } if other.written + CLOCKS >= *time);
    let unreadable: Vec<&str> = unreadable.iter().filter(may_have).map(|line| &*line.why).collect();
    if !unreadable.is_empty() {
        let unreadable = unreadable.join("\n");
        return Err(match &*all {
            "" => unreadable,
            _ => format!("{unreadable}\nIt may have this time too; choose a line, as in LINE/TIME:\n{all}"),
        });
    }
    match &ranges::meant(ranges, moment)[..] {
        [range] => Ok(range),
        [] if all.is_empty() => Err(format!("there is no history that can be read{why}")),
        [] => Err(format!("the history doesn't have this moment. It has:\n{all}{why}")),
        found => Err(format!(
            "this moment may be about several lines; choose one, as in LINE/TIME or LINE/INDEX:\n{}",
            describe(found)
        )),
    }
}

/// A database as it was.
#[derive(Debug)]
pub struct Restored {
    pub path: PathBuf,
    /// The last entry that it contains, and when that was proposed, as time since 1970.
    pub index: u64,
    pub time: Duration,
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
) -> Result<Restored, String> {
    let (bucket, ranges, unreadable) = ranges(world, place).await.map_err(text)?;
    let Range { line, last, .. } = choose(&ranges, &unreadable, moment)?;
    Replaying { world, bucket: &*bucket, directory, received, tell }.run(line, &line.bases, *last, moment).await
}

/// Replays each line from its last base but one to the newest, and compares the two. If they are equal, notes this in the
/// archive. Works in `directory`, which is empty.
pub async fn prove(world: &World, place: &Place, directory: &Path, tell: Tell<'_>) -> Result<(), String> {
    let (bucket, ranges, unreadable) = ranges(world, place).await.map_err(text)?;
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
            let base = lines::describe(&*bucket, &before.1.name).await.map_err(text)?;
            if let Some(why) = replay::difference(world, &base).unwrap_or_else(Some) {
                tell(&format!("line {name} is left out, because its replay may differ: {why}"));
                return Ok(());
            }
            // What follows the last change may not be archived yet.
            let end = lines::describe(&*bucket, &newest.name).await.map_err(text)?.changed;
            let moment = Moment::Entry { line: name.clone(), index: end };
            let (bucket, mut received) = (&*bucket, 0);
            let replaying =
                Replaying { world, bucket, directory: &directory, received: &mut received, tell: &mut *tell };
            let end = (end, Duration::MAX);
            let replayed = replaying.run(line, std::slice::from_ref(before), end, &moment).await?;
            let copy = directory.join("newest.sqlite");
            fetch(world, bucket, &newest.name, Some(&copy), &mut received).await.map_err(text)?;
            if !replay::are_equal(world, [replayed.path, copy]).await.map_err(text)? {
                return Err(format!("the replay up to entry {index} differs from {}", newest.name));
            }
            note_proof(bucket, &lines::proof_name(&line.directory, *index), &before.1.name).await.map_err(text)?;
            tell(&format!("line {name} is proved up to entry {index}"));
            Ok(())
        };
        let proved: Result<(), String> = proving.await;
        failed.extend(proved.err().map(|why| format!("line {name} can't be proved: {why}")));
        // What can't be removed now goes with the whole directory.
        let _ = remove_all(&*world.disk, &directory);
    }
    if failed.is_empty() { Ok(()) } else { Err(failed.join("\n")) }
}

async fn note_proof(bucket: &dyn Bucket, name: &str, from: &str) -> Result<(), Error> {
    let text = format!("A replay from {from} up to here had the same result.\n");
    Ok(put(bucket, name, &Labels::new(), Condition::None, text.into()).await?)
}

/// A replay of entries from the archive.
struct Replaying<'a> {
    world: &'a World,
    bucket: &'a dyn Bucket,
    directory: &'a Path,
    received: &'a mut u64,
    tell: Tell<'a>,
}

impl Replaying<'_> {
    /// Downloads the newest of `bases` that has nothing from after `moment`. Passes over damaged ones: the one before them and
    /// more entries have the same result. Also returns the earliest time of what follows. `end`: see [`before`].
    async fn fetch_base(
        &mut self,
        bases: &[Numbered],
        end: Duration,
        moment: &Moment,
    ) -> Result<(Base, PathBuf, Duration), String> {
        let mut damage = "the line has no database before this moment".to_string();
        let is_after = |(index, _): &&Numbered| matches!(moment, Moment::Entry { index: wanted, .. } if index > wanted);
        let mut names: Vec<&str> = bases.iter().filter(|base| !is_after(base)).map(|(_, base)| &*base.name).collect();
        if matches!(moment, Moment::Entry { .. }) {
            // The older ones would only be needed if all of these were damaged.
            names.drain(..names.len().saturating_sub(AT_ONCE));
        }
        let mut found = Vec::new();
        for names in names.chunks(AT_ONCE) {
            let described = join_all(names.iter().map(|name| lines::describe(self.bucket, name))).await;
            for (name, base) in names.iter().zip(described) {
                match base {
                    Ok(base) => found.push((base, *name)),
                    Err(Error::Damaged(why)) => damage = why,
                    // The leader removes old bases at any time.
                    Err(error @ Error::Store(objects::Error::Missing(_))) => damage = unread(error),
                    Err(error) => return Err(text(error)),
                }
            }
        }
        let later = match moment {
            Moment::Time { time, .. } => before(&mut found, (end, self.world.clock.unix_now()), *time),
            Moment::Entry { .. } => end,
        };
        while let Some((base, name)) = found.pop() {
            if let Some(difference) = replay::difference(self.world, &base)? {
                (self.tell)(&difference);
            }
            (self.tell)(&format!("restoring from {name}"));
            let file = self.directory.join(format!("base-{}.sqlite", base.index));
            match fetch(self.world, self.bucket, name, Some(&file), self.received).await {
                Ok(_) => return Ok((base, file, later)),
                Err(Error::Damaged(why)) => {
                    (self.tell)(&why);
                    damage = why;
                    // What can't be removed now goes with the whole directory.
                    let _ = self.world.disk.remove(&file);
                }
                Err(error) => return Err(unread(error)),
            }
        }
        Err(damage)
    }

    /// Applies the entries of `line` that follow the last one of `bases` before `moment`, up to there. The last entry of the
    /// line has the index and the time `end`.
    async fn run(
        mut self,
        line: &Line,
        bases: &[Numbered],
        end: (u64, Duration),
        moment: &Moment,
    ) -> Result<Restored, String> {
        self.world.disk.create_dir(self.directory).map_err(text)?;
        let (base, file, later) = self.fetch_base(bases, end.1, moment).await?;
        let Self { world, bucket, directory, received, tell } = self;
        let mut replay = Replay::begin(world, directory, file, &base).await.map_err(text)?;
        let (mut last, mut next, mut packs) = ((base.index, base.time), None, line.packs(bucket, base.index + 1));
        while next.is_none() && last.0 < end.0 {
            let before = last.0;
            // If everything is applied, the next pack only tells the time of the next entry. So it may be damaged.
            let has_all = matches!(moment, Moment::Entry { index, .. } if *index == before);
            let missing = || format!("the history is damaged: log entry {} is missing", before + 1);
            let pack = match lines::pack_at(&mut packs, before + 1).await.map_err(text)? {
                None if has_all => break,
                pack => pack.ok_or_else(missing)?,
            };
            let mut pack = Pack::open(bucket, &pack.name).await.map_err(unread)?;
            while let Some(entry) =
                pack.next().await.or_else(|error| if has_all { Ok(None) } else { Err(text(error)) })?
            {
                // The rest of the pack is read too, because its checksum comes last.
                if entry.index <= last.0 || next.is_some() {
                    continue;
                }
                if entry.index != last.0 + 1 {
                    return Err(missing());
                }
                let time = entry.time().unwrap_or(last.1);
                if is_after(&entry, time, moment) {
                    if matches!(moment, Moment::Time { .. }) && time.saturating_sub(later) > CLOCKS {
                        return Err(format!(
                            "the clock of a leader was wrong: log entry {} is of {}, and later ones are of {}. So a time isn't \
                             enough here; choose an entry, from {}/{} on",
                            entry.index,
                            rfc3339(Some(time)),
                            rfc3339(Some(later)),
                            line.name,
                            last.0
                        ));
                    }
                    next = Some((entry.index, time));
                    continue;
                }
                last = (entry.index, time);
                *received += entry.command.as_ref().map_or(0, |command| command.len() as u64);
                replay.apply(entry).await.map_err(text)?;
                if last.0.is_multiple_of(REPORT) {
                    tell(&format!("applied log entry {} of {}", last.0, rfc3339(Some(last.1))));
                }
            }
            if next.is_none() && last.0 == before {
                if has_all {
                    break;
                }
                return Err(missing());
            }
        }
        let path = replay.finish().await.map_err(text)?;
        tell(&format!("restored the state after log entry {}, of {}", last.0, rfc3339(Some(last.1))));
        if let Some((index, time)) = next {
            tell(&format!("the next one, {index}, is of {}", rfc3339(Some(time))));
        }
        Ok(Restored { path, index: last.0, time: last.1 })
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

fn text(error: impl Display) -> String {
    error.to_string()
}

/// Says why an object that was listed can't be read.
fn unread(error: Error) -> String {
    match error {
        Error::Store(objects::Error::Missing(why)) => {
            format!("this moment has just been removed from the history, perhaps because of `keep`: {why}")
        }
        error => text(error),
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
    fn moments_are_times_or_entries() {
        let in_line = |line, millis| Ok(Moment::Time { line, time: Duration::from_millis(millis) });
        let time = |millis: u64| in_line(None, millis);
        check("2026-12-21T14:03:00Z", time(1_797_861_780_000));
        check("2026-12-21T14:03:00.5", time(1_797_861_780_500));
        check("2026-12-21 14:03:00", time(1_797_861_780_000));
        check("2026-12-21T15:03:00+01:00", time(1_797_861_780_000));
        check("abc/17", Ok(Moment::Entry { line: "abc".into(), index: 17 }));
        check("abc/2026-12-21T14:03:00Z", in_line(Some("abc".into()), 1_797_861_780_000));
        check("abc/x", Err("x is neither a time such as 2026-12-21T14:03:00Z, nor LINE/INDEX".into()));
        check("noon", Err("noon is neither a time such as 2026-12-21T14:03:00Z, nor LINE/INDEX".into()));
        check("1969-12-21T14:03:00Z", Err("1969-12-21T14:03:00Z is before 1970".into()));

        #[track_caller]
        fn check(text: &str, want: Result<Moment, String>) {
            assert_eq!(text.parse(), want, "{text}");
        }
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
