//! What the search for gaps records in the replicated state, for the other nodes and for the next leader.

use std::collections::BTreeSet;

use crate::archive::timelines::Timeline;
use rqlite_store::points::TimelineEntry;
use rqlite_store::schedule::FINDINGS_MAX;

/// The base backups that are lost, or after which the log has a gap. The newest come first.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Findings {
    /// Those of the timeline that is being written. They are stored as `INDEX`, the only form that release 0.5.0 reads.
    pub own: Vec<u64>,
    /// Those of earlier timelines, stored as `TIMELINE/INDEX`.
    pub earlier: Vec<TimelineEntry>,
}

impl Findings {
    pub(crate) fn decode(stored: &[String]) -> Self {
        let entry = |text: &String| {
            let (timeline, index) = text.split_once('/')?;
            Some(TimelineEntry { timeline: timeline.into(), index: index.parse().ok()? })
        };
        Self {
            own: stored.iter().filter_map(|index| index.parse().ok()).collect(),
            earlier: stored.iter().filter_map(entry).collect(),
        }
    }

    /// Leaves out what the record has no room for.
    pub(crate) fn encode(&self) -> Vec<String> {
        let earlier = self.earlier.iter().map(|TimelineEntry { timeline, index }| format!("{timeline}/{index}"));
        self.own.iter().map(u64::to_string).chain(earlier).take(FINDINGS_MAX).collect()
    }

    /// Returns the indexes of the base backups that may be affected in the `timeline` that is being written.
    pub(crate) fn in_own(&self, timeline: &Timeline) -> BTreeSet<u64> {
        let found = self.own.iter().copied().collect();
        if self.own.len() == FINDINGS_MAX { with_all_older(found, timeline) } else { found }
    }

    /// Does the same for an earlier `timeline`.
    pub(crate) fn in_earlier(&self, timeline: &Timeline) -> BTreeSet<u64> {
        let is_of_it = |entry: &TimelineEntry| entry.timeline == timeline.name;
        let found = BTreeSet::from_iter(self.earlier.iter().filter(|entry| is_of_it(entry)).map(|entry| entry.index));
        let is_full = self.own.len() + self.earlier.len() == FINDINGS_MAX;
        let may_be_cut = found.is_empty() || self.earlier.last().is_some_and(is_of_it);
        if is_full && may_be_cut { with_all_older(found, timeline) } else { found }
    }
}

/// A full record has only the newest findings, so nothing is known of the base backups before those that were `found`.
fn with_all_older(mut found: BTreeSet<u64>, timeline: &Timeline) -> BTreeSet<u64> {
    let oldest = found.first().copied().unwrap_or(u64::MAX);
    found.extend(timeline.roots().map(|root| root.index).filter(|index| *index < oldest));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_full_record_has_no_room_for_counts_as_lost() {
        let timeline = |name: &str| {
            let mut timeline = Timeline::new(&format!("h/c/{name}/"));
            [10, 20, 30].iter().for_each(|index| timeline.add_name(&format!("base/{index:020}.1.1.root.gz")));
            timeline
        };
        let all = &[10, 20, 30][..];
        for (own, in_b, in_a) in
            [(0, &[20, 30][..], &[10][..]), (FINDINGS_MAX - 2, all, all), (FINDINGS_MAX - 3, &[20, 30], &[10])]
        {
            let earlier = [("b", 30), ("b", 20), ("a", 10)];
            let earlier = earlier.map(|(timeline, index)| TimelineEntry { timeline: timeline.into(), index }).to_vec();
            let findings = Findings { own: (100..).take(own).collect(), earlier };
            let findings = Findings::decode(&findings.encode());
            assert_eq!(Vec::from_iter(findings.in_earlier(&timeline("b"))), in_b, "{own}");
            assert_eq!(Vec::from_iter(findings.in_earlier(&timeline("a"))), in_a, "{own}");
            assert_eq!(findings.in_own(&timeline("c")).len(), own);
        }
    }
}
