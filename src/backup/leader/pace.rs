//! Slows periodic checks of the object store down while nobody writes. Object stores charge for each request, and most
//! databases are idle most of the time.

use std::time::Duration;

use tokio::time::Instant;

use rqlite_store::Store;

/// A check is due after half of the time for which the cluster has been idle, but at the latest after this many times
/// its usual interval.
const SLOWDOWN_MAX: u32 = 30;

/// The schedule of one periodic check. The task that runs the check calls [`Pace::is_due`] once in each usual interval.
pub(crate) struct Pace {
    store: Store,
    interval_max: Duration,
    /// The cluster's activity at `active_at`.
    activity: [u64; 2],
    active_at: Instant,
    checked_at: Instant,
}

impl Pace {
    /// `interval` is the usual time between two checks.
    pub(crate) fn new(store: &Store, interval: Duration) -> Self {
        let interval_max = interval.saturating_mul(SLOWDOWN_MAX);
        let now = Instant::now();
        Self { store: store.clone(), interval_max, activity: [0; 2], active_at: now, checked_at: now }
    }

    /// Whether to check now.
    pub(crate) fn is_due(&mut self) -> bool {
        let activity = self.store.archive().activity();
        if activity != self.activity || !self.store.is_leader() {
            self.activity = activity;
            self.active_at = Instant::now();
        }
        let is_due = self.checked_at.elapsed() >= self.interval_max.min(self.idle() / 2);
        if is_due {
            self.checked_at = Instant::now();
        }
        is_due
    }

    /// Returns for how long this node has led without a write, as far as [`Pace::is_due`] has seen.
    pub(crate) fn idle(&self) -> Duration {
        self.active_at.elapsed()
    }
}
