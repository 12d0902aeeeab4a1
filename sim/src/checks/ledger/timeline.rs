//! Works out which recovery points the objects of a timeline make up. A point needs a base backup with all its pages,
//! and each entry from there to the point.
//!
//! Source: `docs/reference/archive-format.md#replay-the-log`, `docs/reference/log-archive.md#recovery-points`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use super::content::{self, Content, Entry, Root, Shelf};
use super::{Ledger, Loss, Object};
use crate::checks::operations::Index;

/// A restore takes a clock for wrong if the times of the entries go back by more than this.
const CLOCK_SKEW_MAX_MS: u64 = 3_600_000;

/// Which objects count as readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// Those that nobody has touched. What they make up must be restorable.
    Certain,
    /// Also the damaged and the cold ones, which only a reader can tell from the others. Nothing else can be
    /// restorable.
    Possible,
    /// Those that would be certain if the nodes had removed nothing.
    WithoutRetention,
    /// All that were ever written.
    Uploaded,
}

/// What has become of an object, or the worst of what has become of several.
#[derive(Clone, Copy, Debug, Default)]
struct Fate {
    is_removed: bool,
    loss: Option<Loss>,
}

impl Fate {
    fn of(object: &Object<'_>) -> Self {
        Self { is_removed: object.removed.is_some(), loss: object.loss }
    }

    fn and(self, other: Self) -> Self {
        Self { is_removed: self.is_removed || other.is_removed, loss: self.loss.max(other.loss) }
    }

    fn is_in(self, view: View) -> bool {
        match view {
            View::Certain => !self.is_removed && self.loss.is_none(),
            View::Possible => !self.is_removed && self.loss != Some(Loss::Removed),
            View::WithoutRetention => self.loss.is_none(),
            View::Uploaded => true,
        }
    }
}

struct Base {
    root: Arc<Root>,
    is_kept: bool,
    /// Whether the root itself is still there. `fate` includes its pages.
    exists: bool,
    fate: Fate,
}

struct Segment {
    name: String,
    entries: Arc<[Entry]>,
    fate: Fate,
}

impl Segment {
    fn indexes(&self) -> RangeInclusive<Index> {
        self.entries[0].index..=self.entries[self.entries.len() - 1].index
    }
}

/// All base backups and log segments that a timeline ever had.
pub struct Timeline {
    /// `NAME.history/CLUSTER/TIMELINE`.
    pub directory: String,
    /// When its first root was written, and its last root or segment. Copies that retention makes don't count.
    pub written: RangeInclusive<Duration>,
    /// Both are in the order of the log, except that the kept base backups come last. `bases` isn't empty.
    bases: Vec<Base>,
    segments: Vec<Segment>,
}

impl Ledger {
    /// Returns all timelines that ever had a base backup, in the order in which they began.
    pub fn timelines(&self) -> Vec<Timeline> {
        let objects = self.objects();
        let mut timelines: BTreeMap<&str, Timeline> = BTreeMap::new();
        // The names in `base/` come before the other names of their timeline.
        for (&name, object) in &objects {
            let directory = content::directory(name);
            let shelf = content::shelf(name);
            let written = object.first.written;
            if shelf == Some(Shelf::Base) {
                timelines.entry(directory).or_insert_with(|| Timeline {
                    directory: directory.into(),
                    written: written..=written,
                    bases: Vec::new(),
                    segments: Vec::new(),
                });
            }
            let Some(timeline) = timelines.get_mut(directory) else { continue };
            let own = Fate::of(object);
            match object.last.content {
                Content::Root(root) if shelf != Some(Shelf::Retired) => {
                    let absent = Fate { is_removed: true, loss: None };
                    let pages = root.needs.iter().map(|name| objects.get(name.as_str()).map_or(absent, Fate::of));
                    let (is_kept, exists) = (shelf == Some(Shelf::Kept), own.is_in(View::Possible));
                    timeline.bases.push(Base { root: root.clone(), is_kept, exists, fate: pages.fold(own, Fate::and) });
                }
                Content::Segment(entries) => {
                    timeline.segments.push(Segment { name: name.into(), entries: entries.clone(), fate: own });
                }
                _ => continue,
            }
            if shelf != Some(Shelf::Kept) {
                timeline.written = *timeline.written.start()..=written.max(*timeline.written.end());
            }
        }
        let mut timelines = Vec::from_iter(timelines.into_values());
        timelines.sort_by_key(|timeline| *timeline.written.start());
        timelines
    }
}

impl Timeline {
    pub fn name(&self) -> &str {
        self.directory.rsplit('/').next().unwrap_or_default()
    }

    /// The base backup with which it began.
    pub fn first(&self) -> &Root {
        &self.bases[0].root
    }

    /// Returns the last entry that it ever had.
    pub fn end(&self) -> Index {
        self.bases.iter().map(|base| base.root.index).fold(self.log_end(), Index::max)
    }

    /// Returns the last entry that its segments ever had, or 0.
    pub fn log_end(&self) -> Index {
        self.segments.iter().map(|segment| *segment.indexes().end()).max().unwrap_or(0)
    }

    /// Returns the roots that are in `base/` now, whatever has become of their pages.
    pub fn roots(&self) -> impl DoubleEndedIterator<Item = &Root> {
        self.bases.iter().filter(|base| base.exists && !base.is_kept).map(|base| &*base.root)
    }

    /// Returns the segments that nobody has touched: their names, and the indexes of their entries.
    pub fn intact_segments(&self) -> impl Iterator<Item = (&str, RangeInclusive<Index>)> {
        let intact = self.segments.iter().filter(|segment| segment.fate.is_in(View::Certain));
        intact.map(|segment| (segment.name.as_str(), segment.indexes()))
    }

    /// Returns the indexes of the entries after which the state can be restored.
    pub fn points(&self, view: View) -> BTreeSet<Index> {
        let segments = self.segments.iter().filter(|segment| segment.fate.is_in(view));
        let entries = segments.flat_map(|segment| segment.entries.iter()).filter(|entry| !entry.needs_base);
        let entries = BTreeSet::from_iter(entries.map(|entry| entry.index));
        let bases = || self.bases.iter().filter(move |base| base.fate.is_in(view));
        let mut points = BTreeSet::new();
        for base in bases().filter(|base| !base.is_kept) {
            let mut index = base.root.index;
            while points.insert(index) && entries.contains(&(index + 1)) {
                index += 1;
            }
        }
        points.extend(bases().map(|base| base.root.index));
        points
    }

    /// Whether the state at `index`, or a later one, can be restored from the newest base backup.
    pub fn is_whole_up_to(&self, index: Index, view: View) -> bool {
        let newest = self.bases.iter().rfind(|base| base.exists && !base.is_kept);
        newest.is_some_and(|base| base.fate.is_in(view) && self.points(view).contains(&index.max(base.root.index)))
    }

    /// Whether the object with this `name` is one of its segments, or has pages of one of its base backups.
    pub fn has_needed(&self, name: &str) -> bool {
        let mut pages = self.bases.iter().flat_map(|base| &base.root.needs);
        self.segments.iter().any(|segment| segment.name == name) || pages.any(|needed| needed == name)
    }

    /// Whether a base backup at one of these `indexes` needs an object that the simulation has hit.
    pub fn has_lost_base(&self, indexes: RangeInclusive<Index>) -> bool {
        self.bases.iter().any(|base| base.fate.loss.is_some() && indexes.contains(&base.root.index))
    }

    /// Returns the highest index of a base backup or of an entry that has suffered such a loss.
    pub fn last_loss(&self) -> Option<Index> {
        let bases = self.bases.iter().filter(|base| base.fate.loss.is_some()).map(|base| base.root.index);
        let segments = self.segments.iter().filter(|segment| segment.fate.loss.is_some());
        bases.chain(segments.map(|segment| *segment.indexes().end())).max()
    }

    /// Returns the index and the time of each base backup and each command from `from` on, in the order of the log.
    pub fn times_ms(&self, from: Index) -> Vec<(Index, u64)> {
        let bases = self.bases.iter().map(|base| (base.root.index, base.root.time_ms));
        let entries = self.segments.iter().flat_map(|segment| segment.entries.iter());
        let commands = entries.filter_map(|entry| Some((entry.index, entry.time_ms?)));
        BTreeMap::from_iter(bases.chain(commands).filter(|(index, _)| *index >= from)).into_iter().collect()
    }

    /// Returns the lowest and the highest time that it ever had.
    pub fn period_ms(&self) -> RangeInclusive<u64> {
        let latest = self.bases.iter().map(|base| base.root.latest_ms.max(base.root.time_ms));
        let times = Vec::from_iter(self.times_ms(0).into_iter().map(|(_, time)| time).chain(latest));
        times.iter().copied().min().unwrap_or(0)..=times.iter().copied().max().unwrap_or(0)
    }

    /// Returns the entries with which a restore to `time_ms` may end: the last command up to then, or an entry without
    /// a command after it. Returns `None` if the restore may be refused, because it needs an object that is gone, or
    /// because a wrong clock has made that time unclear.
    pub fn indexes_at(&self, time_ms: u64) -> Option<RangeInclusive<Index>> {
        let times = self.times_ms(self.roots().next()?.index);
        let (first_ms, last_ms) = (times.first()?.1, times.last()?.1);
        let (before, after) = times.split_at(times.iter().position(|(_, time)| *time > time_ms)?);
        let (from, (next, next_ms)) = (before.last()?.0, after[0]);
        let later = || after.iter().map(|(_, time)| *time);
        // A time outside of the timeline's first and last one is known to be wrong. But if a clock was ahead and then
        // behind, a base backup needn't show that it has later entries.
        let is_clear = last_ms > time_ms
            && later().all(|time| time < first_ms || (time > time_ms && time + CLOCK_SKEW_MAX_MS >= next_ms))
            && later().skip_while(|time| *time <= last_ms).all(|time| time >= first_ms)
            && self.roots().all(|root| root.index >= next || root.latest_ms <= time_ms);
        // Only the next command shows that the time is reached.
        let points = self.points(View::Certain);
        let is_readable = (from..next).all(|index| points.contains(&index))
            && self.intact_segments().any(|(_, indexes)| indexes.contains(&next));
        (is_clear && is_readable).then(|| from..=next - 1)
    }

    /// Whether `time_ms` can only mean this timeline: each other one of `all` begins later, or has ended before this
    /// one began.
    pub fn is_alone_at(&self, time_ms: u64, all: &[Self]) -> bool {
        let Root { previous, previous_end, .. } = self.first();
        let began_ms = *self.period_ms().start();
        all.iter().filter(|other| other.directory != self.directory).all(|other| {
            let has_gone_on = other.name() == previous.as_str() && other.end() > *previous_end;
            let period = other.period_ms();
            *period.start() > time_ms || (*period.end() < began_ms && !has_gone_on)
        })
    }
}

/// Returns the runs of consecutive indexes.
pub fn stretches(points: &BTreeSet<Index>) -> Vec<RangeInclusive<Index>> {
    let points = Vec::from_iter(points.iter().copied());
    points.chunk_by(|one, next| one + 1 == *next).map(|run| run[0]..=run[run.len() - 1]).collect()
}

/// Describes a timeline for the message of a violation.
impl fmt::Debug for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [uploaded, possible, certain] =
            [View::Uploaded, View::Possible, View::Certain].map(|view| stretches(&self.points(view)));
        let roots = Vec::from_iter(self.roots().map(|root| root.index));
        let lost = self.segments.iter().filter_map(|segment| Some((segment.indexes(), segment.fate.loss?)));
        let lost_bases = self.bases.iter().filter_map(|base| Some((base.root.index, base.fate.loss?)));
        write!(
            f,
            "{} (written {:?}, uploaded {uploaded:?}, possible {possible:?}, certain {certain:?}, roots {roots:?}, \
             lost segments {:?}, roots with lost pages {:?})",
            self.directory,
            self.written,
            Vec::from_iter(lost),
            Vec::from_iter(lost_bases),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::ledger;
    use super::*;

    #[test]
    fn a_point_needs_a_base_backup_and_the_log_from_there() {
        // The certain points, the possible ones, and whether the newest base backup leads to entry 25.
        for (story, want) in [
            ("b10 s11-20 s21-25", "[10..=25] [10..=25] true"),
            ("b10 s11-20 s21-25 !s11", "[10..=10] [10..=10] false"),
            ("b10 s11-20 s21-25 ~s21", "[10..=20] [10..=25] false"),
            ("b10 s11-20 s21-25 !s21 s21-26", "[10..=26] [10..=26] true"),
            ("b10 s11-20 b20 s21-25 !s11", "[10..=10, 20..=25] [10..=10, 20..=25] true"),
            ("b10 s11-20 b18 s21-25 !s11", "[10..=10, 18..=18] [10..=10, 18..=18] false"),
            ("b10 s11-20 b20 s21-25 !p20", "[10..=25] [10..=25] false"),
            ("b10 s11-20 b21 l21-25 !p21", "[10..=20] [10..=20] false"),
            ("b10 s11-20 b21 l21-25", "[10..=25] [10..=25] true"),
            ("b10 s11-20 b20 s21-25 k10 -b10", "[10..=10, 20..=25] [10..=10, 20..=25] true"),
            ("b10 s11-25 -p10", "[] [] false"),
        ] {
            let timeline = ledger(story).timelines().remove(0);
            let [certain, possible] = [View::Certain, View::Possible].map(|view| stretches(&timeline.points(view)));
            let is_whole = timeline.is_whole_up_to(25, View::Certain);
            assert_eq!(format!("{certain:?} {possible:?} {is_whole}"), want, "{story}");
        }
    }

    #[test]
    fn a_time_means_the_last_command_up_to_it() {
        for (story, time_ms, want) in [
            ("b10 s11-20", 99, None),
            ("b10 s11-20", 100, Some(10)),
            ("b10 s11-20", 149, Some(14)),
            ("b10 s11-20", 150, Some(15)),
            ("b10 s11-20", 200, None),
            ("b10 s11-15 s16-20 b20 !s16", 140, Some(14)),
            ("b10 s11-15 s16-20 b20 !s16", 150, None),
        ] {
            let found = ledger(story).timelines()[0].indexes_at(time_ms);
            assert_eq!(found, want.map(|index| index..=index), "{story} at {time_ms}");
        }
    }

    #[test]
    fn a_time_is_ambiguous_once_another_timeline_has_begun() {
        let all = ledger("b10 s11-30 @u b20 s21-40 @v b50").timelines();
        for (at, time_ms, is_alone) in [(0, 199, true), (0, 200, false), (1, 350, false), (2, 500, true)] {
            assert_eq!(all[at].is_alone_at(time_ms, &all), is_alone, "{at} at {time_ms}");
        }
    }
}
