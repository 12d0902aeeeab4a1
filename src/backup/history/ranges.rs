//! Where the lines begin and end, and which one has a moment.

use std::time::Duration;

use super::lines::{self, Last, Line, Pack};
use super::moment::{CLOCKS, Moment};
use crate::fetch::Error;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::World;
use rqlite_net::objects::{Bucket, Http, Place};
use rqlite_store::history::Base;

/// The first and the last moment of a line that can be restored.
#[derive(Clone, Debug)]
pub struct Range {
    pub line: Line,
    pub first: (u64, Duration),
    pub last: (u64, Duration),
    /// Describes the first copy of the database.
    pub base: Base,
    /// Up to when the line was proved.
    pub(crate) proved: Option<Duration>,
    /// Why what follows can't be read, if something does.
    pub(crate) damage: Option<String>,
}

/// If two unrelated databases were written at the same time, and one ended this long before a time, the time may still be about
/// that one.
const RECENTLY: Duration = Duration::from_secs(24 * 3600);

/// A line of which nothing can be read.
#[derive(Clone, Debug)]
pub struct Unreadable {
    pub(crate) why: String,
    /// When its newest object was written, by the clock of the store.
    pub(crate) written: Duration,
}

/// Opens the store of the backups at `place`, and finds out where each line begins and ends. There may be gaps in between.
pub async fn ranges(world: &World, place: &Place) -> Result<(Box<dyn Bucket>, Vec<Range>, Vec<Unreadable>), Error> {
    let bucket = place.open(&Http::new(world)?)?;
    let (ranges, unreadable) = ranges_of(&*bucket, lines::lines(&*bucket, &lines::root(place)).await?).await?;
    Ok((bucket, ranges, unreadable))
}

/// Finds out where each of `lines` begins and ends.
pub(crate) async fn ranges_of(bucket: &dyn Bucket, lines: Vec<Line>) -> Result<(Vec<Range>, Vec<Unreadable>), Error> {
    let (mut ranges, mut unreadable) = (Vec::new(), Vec::new());
    for line in lines {
        match range(bucket, line.clone()).await {
            Ok(range) => ranges.extend(range),
            Err(why) if why.is_of_object() => {
                let packs = line.newest_packs(bucket).await?;
                let written =
                    line.bases.iter().chain(&packs).map(|(_, object)| object.written).max().unwrap_or_default();
                unreadable.push(Unreadable { why: format!("line {} can't be read: {why}", line.name), written });
            }
            Err(error) => return Err(error),
        }
    }
    ranges.sort_by_key(|range| range.first.1);
    Ok((ranges, unreadable))
}

/// Returns where a line begins and ends, or `None` if it has no base. Bases at the beginning, and packs at the end, that can't be read
/// are left out. If no base is left, that is an error.
pub(crate) async fn range(bucket: &dyn Bucket, line: Line) -> Result<Option<Range>, Error> {
    if line.bases.is_empty() {
        return Ok(None);
    }
    let base = line.beginning(bucket).await?;
    let (mut last, mut damage) = ((base.index, base.time), None);
    for (_, pack) in line.newest_packs(bucket).await?.iter().rev() {
        let before = Last { term: base.term, index: base.index, time: base.time };
        match async { Pack::open(bucket, &pack.name).await?.last(Some(before)).await }.await {
            Err(error) if error.is_of_object() => drop(damage.get_or_insert(error.to_string())),
            read => {
                last = read.map(|end| (end.index, end.time))?.max(last);
                break;
            }
        }
    }
    if let Some((_, newest)) = line.bases.last().filter(|(index, _)| *index > last.0) {
        match lines::describe(bucket, &newest.name).await {
            Err(error) if error.is_of_object() => {}
            newest => last = newest.map(|newest| (newest.index, newest.time))?,
        }
    }
    let first = (base.index, first_time(&base, last.1));
    let proved = line.proved(bucket).await;
    Ok(Some(Range { line, first, last, base, proved, damage }))
}

/// Returns the first time that can be restored from `base`, in a line that reaches to `end`. If the leader before had a clock that was
/// further on, the base has entries from after its own time. A time after the end is certainly wrong.
pub(super) fn first_time(base: &Base, end: Duration) -> Duration {
    if base.latest <= end { base.time.max(base.latest) } else { base.time }
}

/// Returns the lines that a moment may be about. A time that only one of them has may be about another one all the same: if
/// its database was lost, and a copy of that goes on.
pub fn meant<'a>(ranges: &'a [Range], moment: &Moment) -> Vec<&'a Range> {
    let mut found: Vec<&Range> = ranges.iter().filter(|range| range.has(moment)).collect();
    if let (Moment::Time { line: None, time }, [only]) = (moment, &found[..]) {
        let only: &Range = only;
        found.extend(ranges.iter().filter(|other| other.last.1 < *time && other.may_be_meant(*time, only)));
    }
    found
}

/// Returns the lines that no other one goes on with.
pub fn ends(ranges: &[Range]) -> Vec<&Range> {
    let is_followed = |range: &Range| ranges.iter().any(|next| next.base.previous.0 == range.line.name);
    ranges.iter().filter(|range| !is_followed(range)).collect()
}

/// Describes for people the moments of `line` from `first` to `last`. `damage` is why there are no more.
pub(super) fn describe_moments(
    line: &str,
    first: (u64, Duration),
    last: (u64, Duration),
    damage: Option<&str>,
) -> String {
    let moment = |(index, time): (u64, Duration)| format!("{} (entry {index})", rfc3339(Some(time)));
    let damage = damage.map_or_else(String::new, |why| format!("\n  what follows is lost: {why}"));
    format!("line {line} from {} to {}{damage}", moment(first), moment(last))
}

impl Range {
    /// Whether `time`, which is after the end of this line, may be about it, and not about `other`.
    fn may_be_meant(&self, time: Duration, other: &Range) -> bool {
        let (previous, end) = &other.base.previous;
        if *previous == self.line.name {
            return self.last.0 > *end;
        }
        self.last.1 > other.first.1 + CLOCKS && self.last.1 + RECENTLY > time
    }

    pub fn has(&self, moment: &Moment) -> bool {
        match moment {
            Moment::Time { line, time } => {
                let is_chosen = line.as_ref().is_none_or(|line| *line == self.line.name);
                is_chosen && (self.first.1..=self.last.1).contains(time)
            }
            Moment::Entry { line, index } => *line == self.line.name && (self.first.0..=self.last.0).contains(index),
        }
    }

    /// Describes for people which moments there are.
    pub fn moments(&self) -> String {
        describe_moments(&self.line.name, self.first, self.last, self.damage.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A restore doesn't begin with a base that has something later than its moment.
    #[test]
    fn a_line_begins_at_the_latest_time_in_its_oldest_base() {
        for (latest, want) in [(0, 50), (50, 50), (51, 51), (100, 100), (1_000, 50)] {
            let mut base = Base::default();
            (base.time, base.latest) = (Duration::from_secs(50), Duration::from_secs(latest));
            assert_eq!(first_time(&base, Duration::from_secs(100)).as_secs(), want, "{latest}");
        }
    }
}
