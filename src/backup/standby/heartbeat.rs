//! What a standby learns from production's heartbeat. Without it, an idle production would look like a dead one.

use std::time::Duration;

use tokio::time::Instant;

use crate::access::identity::{self, CLUSTER};
use crate::leader::prefix::{FREE_AFTER, HEARTBEAT_INTERVAL_MAX, TIMELINE, last_change, released_after};
use rqlite_base::world::UnixTime;
use rqlite_objects::Labels;
use rqlite_store::ids::{ClusterId, TimelineId};

/// A running production rewrites its heartbeat within this time, even across a failover.
pub(super) const SILENT_AFTER: Duration = HEARTBEAT_INTERVAL_MAX.saturating_add(Duration::from_secs(20));

#[derive(Clone, Debug)]
pub(super) struct Heartbeat {
    /// Empty if the object store has no heartbeat.
    pub labels: Labels,
    /// When it was written, but no later than it was first read.
    pub time: UnixTime,
    first_read: Instant,
}

impl Heartbeat {
    pub(super) fn new(labels: Labels, now: UnixTime) -> Self {
        Self { time: identity::time(&labels).unwrap_or_default().min(now), labels, first_read: Instant::now() }
    }

    pub(super) fn names(&self, timeline: &TimelineId) -> bool {
        self.labels.get(TIMELINE).is_some_and(|named| named == timeline)
    }

    /// Whether the state after the entry at `index` has all writes that production had at [`Self::time`].
    pub(super) fn confirms(&self, timeline: &TimelineId, index: u64) -> bool {
        last_change(&self.labels).is_some_and(|(change, _)| change.timeline == *timeline && change.index <= index)
    }

    pub(super) fn has_stopped(&self) -> bool {
        released_after(&self.labels).is_some()
    }

    /// Returns how much longer `cluster` has to stay silent to count as gone, and why. Its last archived entry has this
    /// `age`.
    pub(super) fn silence_needed(&self, cluster: &ClusterId, age: Duration) -> (Duration, &'static str) {
        if self.labels.get(CLUSTER).is_none_or(|holder| holder != cluster) {
            // A cluster that was just recovered waits before it takes the heartbeat over.
            return (
                (FREE_AFTER + SILENT_AFTER).saturating_sub(age),
                "production may be running, but may not have begun its ownership heartbeat yet, as after a recovery",
            );
        }
        let (silence, why) = match released_after(&self.labels) {
            Some(silence) => (silence, "production's leader has stopped, but another of its nodes may take over"),
            None => (SILENT_AFTER, "production may still be running"),
        };
        (silence.saturating_sub(self.first_read.elapsed()), why)
    }
}
