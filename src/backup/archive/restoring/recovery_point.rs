//! A recovery point, as operators and clients name it.

use std::str::FromStr;
use std::time::Duration;

use chrono::{DateTime, FixedOffset, SecondsFormat, Utc};

use rqlite_base::typed_time;
use rqlite_base::world::{Clock, UnixTime};
use rqlite_store::ids::TimelineId;

/// By how much the clocks of the nodes and of the object store may differ.
pub(crate) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(3600);

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Which state to restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryPoint {
    /// The state at this Unix time. If several timelines cover it, one must be named.
    Time { timeline: Option<TimelineId>, time: UnixTime },
    /// The state after this entry of a timeline.
    Entry { timeline: TimelineId, index: u64 },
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

    /// Like [`RecoveryPoint::parse`], but refuses a time without a zone, unless the machine is in UTC at that time. The
    /// log and the shell show local times, whereas the API takes UTC, so the operator could mean either.
    pub(crate) fn parse_unambiguous(text: &str, clock: &dyn Clock) -> Result<Self, String> {
        let now = clock.now();
        let point = Self::parse(text, now)?;
        let Self::Time { timeline, time } = &point else { return Ok(point) };
        let prefix = timeline.as_ref().map(|timeline| format!("{timeline}/")).unwrap_or_default();
        let Some(local) = local_reading(&text[prefix.len()..], *time, now, clock) else { return Ok(point) };
        let [local, utc] =
            [local, time.to_date_time().fixed_offset()].map(|time| time.to_rfc3339_opts(SecondsFormat::AutoSi, true));
        Err(format!(
            "{text} has no time zone, and this machine isn't in UTC; give -at {prefix}{local} for local time, or \
             -at {prefix}{utc} for UTC"
        ))
    }

    fn parse_with(text: &str, time: impl Fn(&str) -> Option<DateTime<Utc>>, examples: &str) -> Result<Self, String> {
        let whole = text;
        // The log writes its dates with slashes.
        let (timeline, text) = text
            .split_once('/')
            .filter(|_| time(whole).is_none())
            .map_or((None, text), |(timeline, text)| (Some(TimelineId::from(timeline)), text));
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

/// Returns what `text` means in the machine's zone, if that differs from `in_utc`, which is its meaning in UTC.
fn local_reading(text: &str, in_utc: UnixTime, now: UnixTime, clock: &dyn Clock) -> Option<DateTime<FixedOffset>> {
    let read_with_offset_at = |time| {
        let zone = FixedOffset::east_opt(clock.utc_offset(time))?;
        let local = typed_time::parse(text, &now.to_date_time().with_timezone(&zone))?;
        Some(local).filter(|local| *local != in_utc.to_date_time())
    };
    let has_its_offset = |local: &DateTime<FixedOffset>| {
        UnixTime::from_date_time(*local).is_some_and(|time| clock.utc_offset(time) == local.offset().local_minus_utc())
    };
    // Daylight saving time may begin or end between the two meanings. A time that it skips fits neither offset.
    let around = [in_utc.saturating_sub(DAY), in_utc + DAY];
    around.into_iter().filter_map(read_with_offset_at).find(has_its_offset).or_else(|| read_with_offset_at(in_utc))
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

    /// A machine at noon UTC on 2026-12-21. It is this many hours ahead of UTC, and one more in the European summer.
    struct Machine(i32);

    impl Clock for Machine {
        fn unix_now(&self) -> Duration {
            utc("2026-12-21 12:00").since_epoch()
        }

        fn utc_offset(&self, time: UnixTime) -> i32 {
            let is_summer = (utc("2026-03-29 01:00")..utc("2026-10-25 01:00")).contains(&time);
            (self.0 + i32::from(is_summer)) * 3600
        }
    }

    fn utc(text: &str) -> UnixTime {
        UnixTime::from_date_time(typed_time::parse_absolute(text, &Utc).unwrap()).unwrap()
    }

    #[test]
    fn a_time_without_a_zone_is_refused_outside_of_utc() {
        for (hours, text, local, utc) in [
            (5, "14:03", "2026-12-21T14:03:00+05:00", "2026-12-20T14:03:00Z"),
            (-5, "yesterday 14:03:05.25", "2026-12-20T14:03:05.250-05:00", "2026-12-20T14:03:05.250Z"),
            (1, "2026/12/01 14:03:00", "2026-12-01T14:03:00+01:00", "2026-12-01T14:03:00Z"),
            (1, "abc/9:00", "abc/2026-12-21T09:00:00+01:00", "abc/2026-12-21T09:00:00Z"),
            (0, "2026-07-01 14:03", "2026-07-01T14:03:00+01:00", "2026-07-01T14:03:00Z"),
            // Just before summer time, in the hour that it skips, and in the hour that its end repeats.
            (1, "2026-03-29 01:30", "2026-03-29T01:30:00+01:00", "2026-03-29T01:30:00Z"),
            (1, "2026-03-29 02:30", "2026-03-29T02:30:00+02:00", "2026-03-29T02:30:00Z"),
            (0, "2026-10-25 01:30", "2026-10-25T01:30:00+01:00", "2026-10-25T01:30:00Z"),
        ] {
            let parse = |text| RecoveryPoint::parse_unambiguous(text, &Machine(hours));
            let why = parse(text).unwrap_err();
            assert!(why.ends_with(&format!("give -at {local} for local time, or -at {utc} for UTC")), "{why}");
            assert!(parse(local).is_ok() && parse(utc).is_ok(), "{text}");
        }
    }

    #[test]
    fn a_time_with_only_one_meaning_is_taken() {
        let with_zone = ["10m", "1 day ago", "14:03Z", "today 9:00+01:00", "abc/2026-07-01 14:03 UTC", "abc/17"];
        let in_winter = ["14:03", "2026-03-29 00:30", "2026-10-25 02:30"];
        for (machine, texts) in [(Machine(5), &with_zone[..]), (Machine(0), &in_winter[..])] {
            for text in texts {
                let want = RecoveryPoint::parse(text, machine.now()).unwrap();
                assert_eq!(RecoveryPoint::parse_unambiguous(text, &machine), Ok(want), "{text}");
            }
        }
    }
}
