//! Limits `-follow-delay` by the standby's own clock. An entry has the time of production's clock, and if that was a
//! year ahead, the entry would block all later ones for a year.

use std::time::Duration;

use tokio::time::Instant;

use rqlite_store::ids::TimelineId;
use rqlite_store::points::TimelineEntry;

/// How far the archive's timelines reached at two earlier times.
#[derive(Default)]
pub(super) struct Sightings {
    /// From at least one delay ago.
    old: Vec<TimelineEntry>,
    recent: Option<(Instant, Vec<TimelineEntry>)>,
}

impl Sightings {
    /// Notes that the archive has these `ends` now.
    pub(super) fn note(&mut self, ends: Vec<TimelineEntry>, delay: Duration) {
        if let Some((_, old)) = self.recent.take_if(|(time, _)| time.elapsed() >= delay) {
            self.old = old;
        }
        self.recent.get_or_insert((Instant::now(), ends));
    }

    /// Whether the entry is known to be older than the delay. That takes two delays at most.
    pub(super) fn is_old(&self, timeline: &TimelineId, index: u64) -> bool {
        self.old.iter().any(|end| end.timeline == *timeline && index <= end.index)
    }
}
