//! Finds the timelines that make up a cluster's past: its own, and those of the clusters that it descends from.
//!
//! Other clusters may use the same location, and an ancestor may have gone on after it was copied. Neither belongs to
//! the past of this cluster.

use crate::access::document;
use crate::access::unpack::Error;
use crate::archive::restoring::recovery_point::RecoveryPoint;
use crate::archive::view::idle::IdlePeriod;
use crate::archive::view::ranges::{Range, beginnings, ranges};
use crate::archive::writing::archiver::Archiver;
use crate::lineage::record::Record;
use crate::manifest;
use rqlite_base::world::UnixTime;
use rqlite_objects::{Bucket, Http, Location};
use rqlite_store::Store;
use rqlite_store::ids::ClusterId;
use rqlite_store::origin::Origin;
use rqlite_store::points::{Mark, TimelineEntry};
use rqlite_store::timeline::TimelineState;
use rqlite_store::writes::AppliedEnd;

pub(crate) struct Ancestry {
    /// The timelines whose log leads up to the present database, the newest first.
    pub ancestors: Vec<Ancestor>,
    /// The same, and among them those that a boot has cut off.
    pub past: Vec<Ancestor>,
    /// All timelines in the archive.
    pub all: Vec<Range>,
}

#[derive(Clone)]
pub(crate) struct Ancestor {
    pub range: Range,
    /// The last entry that its successor is known to share.
    pub last: u64,
    /// Whether that successor belongs to another cluster.
    pub is_recovered: bool,
    /// The time before that recovery.
    pub idle: Option<IdlePeriod>,
    /// The earliest time at which one of its successors is known to have existed.
    replaced_at: Option<UnixTime>,
}

/// What a timeline says about its predecessor.
struct Link {
    cluster: ClusterId,
    previous: TimelineEntry,
    origin: Origin,
    restored_ms: u64,
}

impl Ancestry {
    pub(crate) async fn read(
        http: &Http,
        location: &Location,
        store: &Store,
    ) -> Result<(Box<dyn Bucket>, Self), Error> {
        let end = store.log().applied_end();
        let (bucket, all, _) = ranges(http, location).await?;
        Ok((bucket, Self::among(all, end, http, location, store).await?))
    }

    /// Like [`Self::read`], but knows only where the timelines begin. That needs no log segment.
    pub(crate) async fn outline(bucket: &dyn Bucket, archiver: &Archiver) -> Result<Self, Error> {
        let Archiver { world, http, location, store, .. } = archiver;
        let end = store.log().applied_end();
        let described = manifest::all_timelines(bucket, location.name()).await?;
        let timelines = described.into_iter().map(|described| described.timeline).collect();
        let all = beginnings(bucket, timelines, world.clock.now()).await?;
        Self::among(all, end, http, location, store).await
    }

    async fn among(
        all: Vec<Range>,
        end: AppliedEnd,
        http: &Http,
        location: &Location,
        store: &Store,
    ) -> Result<Self, Error> {
        let previous = match TimelineState::decode(&end.timeline) {
            TimelineState::Begun(timeline) => TimelineEntry { timeline, index: u64::MAX },
            TimelineState::Beginning { after } => after,
            TimelineState::None => TimelineEntry::default(),
        };
        let origin = store.archive().origin();
        let mut record = Record::default();
        let own_timelines = all.iter().filter(|range| range.timeline.cluster() == end.cluster_id).count();
        if !origin.is_empty() || own_timelines > 1 {
            // Only the record knows what came before a load by hand, or before a boot.
            match document::read(&*location.unencrypted().open(http)?, location.name()).await {
                Err(error) if error.affects_one_object() => {}
                stored => record = stored?.map_or(record, |stored| stored.content),
            }
        }
        let restored_ms = store.observed().applied.times.restored_ms;
        let link = Link { cluster: end.cluster_id, previous, origin, restored_ms };
        let ancestors = link.ancestors(&all, &record);
        Ok(Self { past: with_cut_off(&ancestors, &all, &record), ancestors, all })
    }
}

/// Returns the `ancestors`, each followed by the earlier timelines of its log, if it doesn't name a previous one. That
/// is so after a boot, and after a time without a log archive.
fn with_cut_off(ancestors: &[Ancestor], all: &[Range], record: &Record) -> Vec<Ancestor> {
    let mut past = Vec::new();
    for ancestor in ancestors {
        past.push(ancestor.clone());
        if !ancestor.range.base.previous.timeline.is_empty() {
            continue;
        }
        let is_ancestor = |range: &Range| ancestors.iter().any(|it| it.range.timeline.name == range.timeline.name);
        let mut cut_off =
            Vec::from_iter(all.iter().filter(|range| !is_ancestor(range) && precedes(range, &ancestor.range, record)));
        cut_off.sort_by_key(|range| range.first.index);
        let mut replaced_at = ancestor.range.first.time.min(ancestor.replaced_at.unwrap_or(UnixTime::MAX));
        for range in cut_off.into_iter().rev() {
            past.push(Ancestor { replaced_at: Some(replaced_at), ..Ancestor::whole(range.clone()) });
            replaced_at = replaced_at.min(range.first.time);
        }
    }
    past
}

/// Whether the log that has written the `later` timeline has written the `earlier` one before. The cluster's id doesn't
/// show that, because a copy of a disk has the same.
fn precedes(earlier: &Range, later: &Range, record: &Record) -> bool {
    let cluster = later.timeline.cluster();
    let source = |range: &Range| {
        record
            .sources
            .iter()
            .find(|source| source.cluster == cluster && source.timeline() == Some(&range.timeline.name))
    };
    let (Some(first), Some(second)) = (source(earlier), source(later)) else { return false };
    earlier.first.index < later.first.index && first.reached.is_some() && second.announced().contains(&first.uploaded())
}

impl Link {
    /// Follows this link, and then those of the timelines that it leads to.
    fn ancestors(mut self, all: &[Range], record: &Record) -> Vec<Ancestor> {
        let mut ancestors: Vec<Ancestor> = Vec::new();
        while let Some(ancestor) = self.follow(all, record)
            && !ancestors.iter().any(|later| later.range.timeline.name == ancestor.range.timeline.name)
        {
            let restored =
                (ancestor.is_recovered && self.restored_ms > 0).then(|| UnixTime::from_millis(self.restored_ms));
            let later = ancestors
                .last()
                .into_iter()
                .flat_map(|later| later.replaced_at.into_iter().chain([later.range.first.time]));
            let replaced_at = later.chain(restored).min();
            let Range { timeline, base, .. } = &ancestor.range;
            self = Link {
                cluster: timeline.cluster(),
                previous: base.previous.clone(),
                origin: base.origin(),
                restored_ms: base.times().restored_ms,
            };
            ancestors.push(Ancestor { replaced_at, ..ancestor });
        }
        ancestors
    }

    fn follow(&self, all: &[Range], record: &Record) -> Option<Ancestor> {
        let named = |entry: &TimelineEntry| {
            Some((all.iter().find(|range| range.timeline.name == entry.timeline)?, entry.index))
        };
        if let Some((range, last)) = named(&self.previous) {
            return Some(Ancestor { last, ..Ancestor::whole(range.clone()) });
        }
        let (range, last) = self.origin.end.as_ref().and_then(named).or_else(|| self.by_marks(all, record))?;
        let idle = IdlePeriod::before_recovery(&range.timeline, last, &self.origin, self.restored_ms);
        Some(Ancestor { range: range.clone(), last, is_recovered: true, idle, replaced_at: None })
    }

    /// Finds the timeline that leads up to the full backup with which the cluster has begun.
    fn by_marks<'a>(&self, all: &'a [Range], record: &Record) -> Option<(&'a Range, u64)> {
        let recorded = record.sources_of(&self.cluster).next_back().map(|source| source.history.inherited.clone());
        let inherited = recorded.unwrap_or_else(|| record.inherited(&self.origin));
        inherited.reach.iter().chain(&self.origin.marks).rev().find_map(|Mark { run, entry }| {
            let cluster = ClusterId::from(run.as_str());
            // Two copies of one disk write two timelines under the same id.
            let is_shared = |range: &&Range| {
                let mut sources =
                    record.sources_of(&cluster).filter(|source| source.timeline() == Some(&range.timeline.name));
                sources.all(|source| {
                    inherited.contains(&source.history.at(source.reached.unwrap_or_default().min(*entry)))
                })
            };
            let earlier =
                all.iter().filter(|range| range.timeline.cluster() == cluster && range.base.changed <= entry.index);
            Some((earlier.filter(is_shared).max_by_key(|range| range.first.index)?, entry.index))
        })
    }
}

impl Ancestor {
    /// Stands for a whole timeline, whoever has written it.
    pub(crate) fn whole(range: Range) -> Self {
        Self { range, last: u64::MAX, is_recovered: false, idle: None, replaced_at: None }
    }

    /// Returns the position among `ancestors` of the timeline with the entry at `index` of the cluster's own log. That log
    /// has several timelines if, for example, its SQLite has changed.
    pub(crate) fn with_own_entry(ancestors: &[Self], index: u64) -> Option<usize> {
        ancestors.iter().take_while(|ancestor| !ancestor.is_recovered && index <= ancestor.last).count().checked_sub(1)
    }

    /// Whether the state after the entry at `index` belongs to the cluster's past.
    pub(crate) fn shares(&self, index: u64) -> bool {
        !self.is_recovered || index <= self.last.max(self.range.first.index)
    }

    /// Returns a recovery point of this timeline with the same state as `wanted`.
    pub(crate) fn find(&self, wanted: &RecoveryPoint) -> Option<RecoveryPoint> {
        let Range { timeline: own, first, last, base, .. } = &self.range;
        let entry = |index| RecoveryPoint::Entry { timeline: own.name.clone(), index };
        match wanted {
            RecoveryPoint::Entry { index, .. } if !self.shares(*index) => None,
            _ if self.idle.as_ref().is_some_and(|idle| idle.extends(&self.range, wanted)) => Some(entry(last.index)),
            // If its clock was ahead, a timeline seems to cover times at which the database had another state.
            RecoveryPoint::Time { timeline: None, time } if self.replaced_at.is_some_and(|at| at <= *time) => None,
            _ if self.range.has(wanted) => Some(wanted.clone()),
            // The first base backup may end with entries that changed nothing.
            RecoveryPoint::Entry { timeline, index } => {
                (*timeline == own.name && (base.changed..first.index).contains(index)).then(|| entry(first.index))
            }
            RecoveryPoint::Time { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::timelines::Timeline;
    use crate::lineage::history::{History, Run};
    use crate::lineage::record::{Place, Source};
    use rqlite_store::archive::BaseBackup;
    use rqlite_store::ids::RunId;
    use rqlite_store::points::{DatedEntry, EntryId};

    /// Returns a timeline that follows `previous`, and reaches from one second to another.
    fn range(name: &str, previous: &str, seconds: [u64; 2]) -> Range {
        let [first, last] = seconds.map(|at| DatedEntry { index: at, time: UnixTime::from_secs(at) });
        let mut base = BaseBackup::default();
        base.previous.timeline = previous.into();
        let timeline = Timeline::new(&format!("db.history/cluster/{name}/"));
        Range { timeline, first, last, base, proved: None, damage: None }
    }

    /// Returns the timeline from which the cluster with this `link` takes its state at `second`.
    fn chosen(link: Link, all: &[Range], second: u64) -> Option<String> {
        let point = RecoveryPoint::Time { timeline: None, time: UnixTime::from_secs(second) };
        let mut ancestors = link.ancestors(all, &Record::default()).into_iter();
        ancestors.find(|ancestor| ancestor.find(&point).is_some()).map(|ancestor| ancestor.range.timeline.name.into())
    }

    #[test]
    fn a_timeline_whose_clock_was_ahead_fills_no_later_gap() {
        let all = [range("a", "", [10, 9_000]), range("b", "a", [30, 40]), range("c", "b", [50, 60])];
        for (second, want) in [(15, Some("a")), (35, Some("b")), (45, None), (55, Some("c")), (65, None)] {
            let previous = TimelineEntry { timeline: "c".into(), index: u64::MAX };
            let link = Link { cluster: "cluster".into(), previous, origin: Origin::default(), restored_ms: 0 };
            assert_eq!(chosen(link, &all, second).as_deref(), want, "{second}");
        }
    }

    #[test]
    fn the_past_goes_on_before_a_boot_but_not_in_a_copy() {
        let all = [range("a", "", [10, 20]), range("copy", "a", [25, 28]), range("b", "", [30, 40])];
        let run = |id, term, first, end| Run { id: RunId::parse(id).unwrap(), term, first, written: end, end };
        let source = |name: &str, runs: Vec<Run>| {
            let last = runs.last().unwrap();
            let known = EntryId { term: last.term, index: last.end };
            let source = Source::new("cluster".into(), Place::Timeline(name.into()));
            Source { history: History { runs, known, ..source.history.clone() }, reached: Some(known), ..source }
        };
        let sources = vec![
            source("a", vec![run("one", 1, 5, 20)]),
            source("copy", vec![run("one", 1, 5, 20), run("other", 2, 21, 28)]),
            source("b", vec![run("one", 1, 5, 40)]),
        ];
        let past = with_cut_off(&[Ancestor::whole(all[2].clone())], &all, &Record { sources, ..Record::default() });
        assert_eq!(Vec::from_iter(past.iter().map(|it| &*it.range.timeline.name)), ["b", "a"]);
    }

    #[test]
    fn an_entry_of_the_own_log_is_in_the_oldest_timeline_that_reaches_it() {
        let ancestor = |last, is_recovered| Ancestor { last, is_recovered, ..Ancestor::whole(range("a", "", [0, 0])) };
        let ancestors = [ancestor(u64::MAX, false), ancestor(20, false), ancestor(10, false), ancestor(99, true)];
        let found = [21, 20, 11, 10, 1].map(|index| Ancestor::with_own_entry(&ancestors, index));
        assert_eq!(found, [0, 1, 1, 2, 2].map(Some));
        assert_eq!(Ancestor::with_own_entry(&ancestors[3..], 1), None);
    }

    #[test]
    fn an_ancestor_has_no_time_after_the_recovery_from_it() {
        let all = [range("a", "", [10, 9_000])];
        for (second, want) in [(19, Some("a")), (20, None)] {
            let origin =
                Origin { end: Some(TimelineEntry { timeline: "a".into(), index: 9_000 }), ..Origin::default() };
            let link = Link { cluster: "new".into(), previous: TimelineEntry::default(), origin, restored_ms: 20_000 };
            assert_eq!(chosen(link, &all, second).as_deref(), want, "{second}");
        }
    }
}
