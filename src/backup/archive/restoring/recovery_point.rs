//! A recovery point, as operators and clients name it.

use std::str::FromStr;
use std::time::Duration;

use chrono::{DateTime, Utc};

use rqlite_base::typed_time;
use rqlite_base::world::UnixTime;

/// By how much the clocks of the nodes and of the object store may differ.
pub(crate) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(3600);

/// Which state to restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryPoint {
    /// The state at this Unix time. If several timelines cover it, one must be named.
    Time { timeline: Option<String>, time: UnixTime },
    /// The state after this entry of a timeline.
    Entry { timeline: String, index: u64 },
}

impl FromStr for RecoveryPoint {
    type Err = String;

    /// Parses a date with a time, which is in UTC if it has no offset, `TIMELINE/TIME` or `TIMELINE/INDEX`.
    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse_with(text, |time| typed_time::parse_absolute(time, &Utc), typed_time::ABSOLUTE_EXAMPLE)
    }
}

impl RecoveryPoint {
    /// Parses a recovery point like `from_str`, but also accepts a time of day, and a relative time (how long ago).
    pub fn parse(text: &str, now: UnixTime) -> Result<Self, String> {
        Self::parse_with(text, |time| typed_time::parse(time, &now.to_date_time()), typed_time::EXAMPLES)
    }

    fn parse_with(text: &str, time: impl Fn(&str) -> Option<DateTime<Utc>>, examples: &str) -> Result<Self, String> {
        let whole = text;
        // The log writes its dates with slashes.
        let (timeline, text) = text
            .split_once('/')
            .filter(|_| time(whole).is_none())
            .map_or((None, text), |(timeline, text)| (Some(timeline.to_string()), text));
        let timeline = match (timeline, text.parse()) {
            (Some(timeline), Ok(index)) => return Ok(Self::Entry { timeline, index }),
            (timeline, _) => timeline,
        };
        let time =
            time(text).ok_or_else(|| format!("{whole} is neither a time such as {examples}, nor TIMELINE/INDEX"))?;
        let time = UnixTime::from_date_time(time).ok_or_else(|| format!("{text} is before 1970"))?;
        Ok(Self::Time { timeline, time })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_points_are_times_or_entries() {
        let in_timeline = |timeline, millis| Ok(RecoveryPoint::Time { timeline, time: UnixTime::from_millis(millis) });
        let time = |millis: u64| in_timeline(None, millis);
        check("2026-12-21T14:03:00Z", time(1_797_861_780_000));
        check("2026-12-21T14:03:00.5", time(1_797_861_780_500));
        check("2026-12-21 14:03:00", time(1_797_861_780_000));
        check("2026-12-21T15:03:00+01:00", time(1_797_861_780_000));
        check("2026/12/21 15:03:00 +01:00", time(1_797_861_780_000));
        check("abc/17", Ok(RecoveryPoint::Entry { timeline: "abc".into(), index: 17 }));
        check("abc/2026-12-21T14:03:00Z", in_timeline(Some("abc".into()), 1_797_861_780_000));
        check("abc/x", Err("abc/x is neither a time such as 2026-12-21T14:03:00Z, nor TIMELINE/INDEX".into()));
        check("noon", Err("noon is neither a time such as 2026-12-21T14:03:00Z, nor TIMELINE/INDEX".into()));
        check("1969-12-21T14:03:00Z", Err("1969-12-21T14:03:00Z is before 1970".into()));

        #[track_caller]
        fn check(text: &str, want: Result<RecoveryPoint, String>) {
            assert_eq!(text.parse(), want, "{text}");
        }
    }
}
