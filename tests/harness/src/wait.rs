//! Waits for conditions, but never for ever.

use std::thread;
use std::time::{Duration, Instant};

/// How long a test waits for anything. This is generous, because the machine may be busy.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `holds` returns true. `what` says what the test waits for.
#[track_caller]
pub fn eventually(what: &str, holds: impl Fn() -> bool) {
    assert!(in_time(Duration::from_millis(20), holds), "not in time: {what}");
}

/// Returns whether `holds` becomes true within [`WAIT_TIMEOUT`]. There is a `pause` between two checks.
pub(crate) fn in_time(pause: Duration, mut holds: impl FnMut() -> bool) -> bool {
    let started = Instant::now();
    while !holds() {
        if started.elapsed() >= WAIT_TIMEOUT {
            return false;
        }
        thread::sleep(pause);
    }
    true
}
