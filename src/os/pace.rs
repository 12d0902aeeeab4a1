//! When a job is quick enough to run on a tokio thread. Lanes and serial queues decide this alike.

use std::time::Duration;

/// A job that takes longer than this is slow: handing it to another thread costs little in comparison.
pub(crate) const SLOW_JOB: Duration = Duration::from_millis(1);

/// After this many jobs that were neither slow nor queued, the next quick job may run on a tokio thread.
pub(crate) const QUICK_STREAK: u32 = 16;
