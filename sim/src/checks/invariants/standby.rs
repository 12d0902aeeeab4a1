//! A standby keeps its delay, and isn't promoted without `force` while production may be running.
//!
//! All times count from the start of the run.
//!
//! Source: `docs/reference/recovery.md#standbys`.

use std::ops::Range;
use std::time::Duration;

use crate::database::ops::OpId;

/// Allows for the length of a tick, and for the drift of the clocks.
pub const CLOCK_MARGIN: Duration = Duration::from_millis(200);

/// Production counts as gone after it has been silent for this long.
const SILENCE: Duration = Duration::from_secs(75);

/// Checks that a standby with this `delay` may show the operation `op` by `now`. No client had sent it at `unsent`.
pub fn check_delay(op: OpId, unsent: Duration, delay: Duration, now: Duration) -> Result<(), String> {
    ensure!(
        unsent + delay <= now + CLOCK_MARGIN,
        "standby: at {now:?} it shows operation {op}, which was sent after {unsent:?}, despite its delay of {delay:?}"
    );
    Ok(())
}

/// A version of production's heartbeat in the object store.
#[derive(Clone, Copy, Debug)]
pub struct Heartbeat {
    pub written: Duration,
    /// The shorter silence that suffices because the leader has shut down.
    pub released_after: Option<Duration>,
}

/// Returns those of the `heartbeats` by which a request that begins at `began` may be decided. A stale answer has the
/// version before the last, and a late answer may have the one before that.
pub fn readable(heartbeats: &[Heartbeat], began: Duration) -> &[Heartbeat] {
    &heartbeats[heartbeats.partition_point(|heartbeat| heartbeat.written < began).saturating_sub(3)..]
}

/// Whether one of the `heartbeats` lets production count as gone at some time `during` a request.
pub fn may_seem_gone(heartbeats: &[Heartbeat], during: Range<Duration>) -> bool {
    let is_old = |heartbeat: &Heartbeat| heartbeat.written + heartbeat.released_after.unwrap_or(SILENCE) <= during.end;
    readable(heartbeats, during.start).iter().any(is_old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_held_back_for_the_delay() {
        let at = Duration::from_secs;
        assert!(check_delay(1, at(10), at(3), at(13)).is_ok() && check_delay(1, at(10), at(3), at(12)).is_err());
    }

    #[test]
    fn production_is_gone_after_a_silence_or_a_shutdown() {
        let at = Duration::from_secs;
        let heartbeats = [(1, Some(0)), (2, None), (3, None), (4, None), (200, Some(30))].map(
            |(written, released): (u64, Option<u64>)| Heartbeat {
                written: at(written),
                released_after: released.map(at),
            },
        );
        let is_gone = |count: usize, time: u64| may_seem_gone(&heartbeats[..count], at(time)..at(time));
        assert_eq!([is_gone(3, 5), is_gone(4, 5), is_gone(4, 76), is_gone(4, 77)], [true, false, false, true]);
        assert!(
            !may_seem_gone(&heartbeats[4..], at(229)..at(229)) && may_seem_gone(&heartbeats[4..], at(229)..at(230))
        );
    }
}
