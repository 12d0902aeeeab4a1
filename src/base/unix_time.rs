//! The type for a point in time, so that the compiler tells it from a length of time.

use std::ops::Add;
use std::time::Duration;

use chrono::{DateTime, TimeZone, Utc};

/// A point in wall-clock time, not before 1970.
///
/// There is no `-` operator, because clocks run backwards: the caller has to choose what a negative difference means.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixTime(Duration);

impl UnixTime {
    /// 1970-01-01T00:00:00Z. It is the default, and often stands for an unknown time.
    pub const EPOCH: Self = Self(Duration::ZERO);

    /// A time that is later than all others.
    pub const MAX: Self = Self(Duration::MAX);

    pub const fn after_epoch(elapsed: Duration) -> Self {
        Self(elapsed)
    }

    pub const fn from_secs(secs: u64) -> Self {
        Self(Duration::from_secs(secs))
    }

    pub const fn from_millis(millis: u64) -> Self {
        Self(Duration::from_millis(millis))
    }

    pub const fn from_nanos(nanos: u64) -> Self {
        Self(Duration::from_nanos(nanos))
    }

    /// Returns `None` if `time` is before 1970.
    pub fn from_date_time(time: DateTime<impl TimeZone>) -> Option<Self> {
        time.signed_duration_since(DateTime::UNIX_EPOCH).to_std().ok().map(Self)
    }

    /// Returns the date and the time of day. Panics after the year 262,142.
    pub fn to_date_time(self) -> DateTime<Utc> {
        DateTime::UNIX_EPOCH + self.0
    }

    pub const fn since_epoch(self) -> Duration {
        self.0
    }

    pub const fn as_secs(self) -> u64 {
        self.0.as_secs()
    }

    pub const fn as_millis(self) -> u64 {
        self.0.as_millis() as u64
    }

    pub const fn is_epoch(self) -> bool {
        self.0.is_zero()
    }

    /// Returns the time that has passed since `earlier`, or zero if `earlier` is in fact later.
    pub const fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the time that has passed since `earlier`, or `None` if `earlier` is in fact later.
    pub const fn checked_since(self, earlier: Self) -> Option<Duration> {
        self.0.checked_sub(earlier.0)
    }

    /// Returns the distance between two times, whichever is the later one.
    pub const fn abs_diff(self, other: Self) -> Duration {
        self.0.abs_diff(other.0)
    }

    /// Returns the time `duration` earlier, but not before 1970.
    pub const fn saturating_sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration))
    }
}

impl Add<Duration> for UnixTime {
    type Output = Self;

    /// Panics on overflow, like the sum of two durations.
    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}
