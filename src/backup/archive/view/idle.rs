//! Decides whether a time after the end of a timeline can be restored. Either nothing was written since the end, or the
//! archive lacks writes. Only the heartbeat, or a recovery that has begun with that end, can tell which.
//!
//! `GET /backups`, restores and time-travel queries all ask here, so that a time that is listed is also accepted.

use std::ops::RangeInclusive;

use super::ranges::Range;
use crate::access::unpack::Error;
use crate::archive::restoring::recovery_point::RecoveryPoint;
use crate::archive::timelines::Timeline;
use crate::leader::prefix::{head_if_allowed, heartbeat_name, last_change};
use rqlite_base::world::UnixTime;
use rqlite_objects::Bucket;
use rqlite_store::ids::TimelineId;
use rqlite_store::origin::Origin;

/// A period in which the database is known not to have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IdlePeriod {
    timeline: TimelineId,
    /// The timeline has the state of that period if it ends with one of these entries.
    ends: RangeInclusive<u64>,
    pub until: UnixTime,
}

impl IdlePeriod {
    /// Returns the period since the last change that the heartbeat beside the backups of `name` reports.
    pub(crate) async fn of_heartbeat(bucket: &dyn Bucket, name: &str) -> Result<Option<Self>, Error> {
        let heartbeat = head_if_allowed(bucket, &heartbeat_name(name)).await?;
        let change = heartbeat.and_then(|heartbeat| last_change(&heartbeat.labels));
        Ok(change.map(|(change, until)| Self { timeline: change.timeline, ends: change.index..=u64::MAX, until }))
    }

    /// Returns the period before a cluster with this `origin` was recovered from the entry `last` of a `timeline`.
    pub(crate) fn before_recovery(timeline: &Timeline, last: u64, origin: &Origin, restored_ms: u64) -> Option<Self> {
        // A full backup may have had later writes than the timeline beside it, and then its mark is after `last`.
        let marks = origin.marks.iter().filter(|mark| mark.run.stands_for(&timeline.cluster()));
        let is_of_log_alone = origin.marks.is_empty() && origin.end.is_some();
        let changed = if is_of_log_alone { last } else { marks.map(|mark| mark.entry.index).min()? };
        let until = UnixTime::from_millis(restored_ms);
        (restored_ms > 0).then(|| Self { timeline: timeline.name.clone(), ends: changed..=last, until })
    }

    /// Returns the periods after the `ended` timelines that the base backups of their `successors` show.
    pub(crate) fn before_recoveries(ended: &[Range], successors: &[Range]) -> Vec<Self> {
        let before = |Range { base, .. }: &Range| {
            let origin = base.origin();
            let end = origin.end.as_ref()?;
            let range = ended.iter().find(|range| range.timeline.name == end.timeline)?;
            Self::before_recovery(&range.timeline, end.index, &origin, base.times().restored_ms)
        };
        successors.iter().filter_map(before).collect()
    }

    /// Returns the index of the first entry with the state of this period.
    pub(crate) fn since(&self) -> u64 {
        *self.ends.start()
    }

    /// Whether this period follows a `timeline` that ends with the entry at `end`.
    pub(crate) fn follows(&self, timeline: &TimelineId, end: u64) -> bool {
        self.timeline == *timeline && self.ends.contains(&end)
    }

    /// Whether `point` is a time in this period, at which the database was as at the end of `range`.
    pub(crate) fn extends(&self, range: &Range, point: &RecoveryPoint) -> bool {
        let RecoveryPoint::Time { timeline, time } = point else { return false };
        self.follows(&range.timeline.name, range.last.index)
            && timeline.as_ref().is_none_or(|timeline| *timeline == self.timeline)
            && range.last.time < *time
            && *time <= self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_store::archive::BaseBackup;
    use rqlite_store::points::{DatedEntry, TimelineEntry};

    #[test]
    fn the_end_that_a_recovery_has_taken_lasts_until_that_recovery() {
        let timeline = Timeline::new("db.history/cluster/a/");
        let origin = Origin { end: Some(TimelineEntry { timeline: "a".into(), index: 20 }), ..Origin::default() };
        let period = IdlePeriod::before_recovery(&timeline, 20, &origin, 90_000).unwrap();
        for (end, named, second, want) in [
            (20, None, 50, true),
            (20, Some("a"), 50, true),
            (20, None, 90, true),
            (20, None, 91, false),
            (20, Some("b"), 50, false),
            // The last segment is lost, or the recovery has taken an earlier entry.
            (19, None, 50, false),
            (21, None, 50, false),
        ] {
            let [first, last] = [10, end].map(|index| DatedEntry { index, time: UnixTime::from_secs(index) });
            let base = BaseBackup::default();
            let range = Range { timeline: timeline.clone(), first, last, base, proved: None, damage: None };
            let point =
                RecoveryPoint::Time { timeline: named.map(TimelineId::from), time: UnixTime::from_secs(second) };
            assert_eq!(period.extends(&range, &point), want, "{end} {point:?}");
        }
        assert_eq!(IdlePeriod::before_recovery(&timeline, 20, &origin, 0), None, "a load by hand is no recovery");
    }
}
