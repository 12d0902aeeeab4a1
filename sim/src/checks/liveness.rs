//! The one bound on how long a cluster may take for what it has to do by itself.
//!
//! A random run has random latencies, disks and flags, so a tight bound would fail by chance. The delays that the manual
//! promises are checked by directed tests, with fixed latencies.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Longest wait for something that the cluster has to do by itself.
pub const WAIT_MAX: Duration = Duration::from_secs(90);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until `is_done`, or returns the `violation` after [`WAIT_MAX`].
pub async fn wait_until(violation: &str, mut is_done: impl AsyncFnMut() -> bool) -> Result<(), String> {
    let patience = Patience::new(1);
    while !is_done().await {
        if !patience.pause().await {
            return Err(violation.into());
        }
    }
    Ok(())
}

/// What is left of [`WAIT_MAX`], for a loop that tries something again.
pub struct Patience(Instant);

impl Patience {
    /// `slowdown` stretches the bound for work that depends on slow disks and links, such as catching up.
    pub fn new(slowdown: u32) -> Self {
        Self(Instant::now() + WAIT_MAX * slowdown)
    }

    /// Pauses before the next try. Returns false if the time is over.
    pub async fn pause(&self) -> bool {
        let has_time = Instant::now() <= self.0;
        sleep(POLL_INTERVAL).await;
        has_time
    }
}
