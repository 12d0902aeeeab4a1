//! Converts values of date columns to RFC 3339.
//!
//! This applies to strings and integers in columns that are declared exactly as `date`, `datetime` or `timestamp`.
//! The functions return `None` for a value that is no time, or one that RFC 3339 can't express. The client then gets it
//! as it is stored.

use std::fmt;

use chrono::{DateTime, Datelike, NaiveDate, NaiveDateTime, NaiveTime};

use super::time::without_zone;

/// Converts a string in a date column.
///
/// Source: go-sqlite3 `SQLiteTimestampFormats`, Go `time.Parse`.
pub fn of_text(text: &[u8]) -> Option<String> {
    let text = text.strip_suffix(b"Z").unwrap_or(text);
    let (time, zone) = parse(std::str::from_utf8(text).ok()?)?;
    format(time, zone)
}

/// Converts an integer of a date column: seconds since 1970, or milliseconds if the number is too large for seconds.
pub fn of_integer(unix: i64) -> Option<String> {
    const SECONDS_MAX: i64 = 1_000_000_000_000;
    let time = if (-SECONDS_MAX..=SECONDS_MAX).contains(&unix) {
        DateTime::from_timestamp_secs(unix)
    } else {
        DateTime::from_timestamp_millis(unix)
    };
    format(time?.naive_utc(), Zone::default())
}

/// Offset from UTC, as written in the text.
#[derive(Clone, Copy, Default, PartialEq)]
struct Zone {
    negative: bool,
    hours: u32,
    minutes: u32,
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.hours == 0 && self.minutes == 0 {
            return f.write_str("Z");
        }
        write!(f, "{}{:02}:{:02}", if self.negative { '-' } else { '+' }, self.hours, self.minutes)
    }
}

/// Parses `YYYY-MM-DD`. After a space or `T` a time may follow, and after a time with seconds, a time zone.
fn parse(text: &str) -> Option<(NaiveDateTime, Zone)> {
    let mut rest = text;
    let year = number(&mut rest, 4)?;
    skip(&mut rest, "-")?;
    let month = number(&mut rest, 2)?;
    skip(&mut rest, "-")?;
    let day = number(&mut rest, 2)?;
    let date = NaiveDate::from_ymd_opt(year as i32, month, day)?;
    if rest.is_empty() {
        return Some((date.into(), Zone::default()));
    }

    skip(&mut rest, " ").or_else(|| skip(&mut rest, "T"))?;
    // Go accepts one digit for the hour, but needs two for all other parts.
    let hour = number(&mut rest, 2).or_else(|| number(&mut rest, 1))?;
    skip(&mut rest, ":")?;
    let minute = number(&mut rest, 2)?;
    let time = NaiveTime::from_hms_opt(hour, minute, 0)?;
    if rest.is_empty() {
        return Some((date.and_time(time), Zone::default()));
    }

    skip(&mut rest, ":")?;
    let second = number(&mut rest, 2)?;
    let (nanosecond, digits) = fraction(&mut rest)?;
    let time = NaiveTime::from_hms_nano_opt(hour, minute, second, nanosecond).filter(|_| second < 60)?;
    if rest.is_empty() {
        return Some((date.and_time(time), Zone::default()));
    }

    let negative = skip(&mut rest, "-").is_some();
    if !negative {
        skip(&mut rest, "+")?;
    }
    let hours = number(&mut rest, 2)?;
    skip(&mut rest, ":")?;
    let minutes = number(&mut rest, 2)?;
    let is_zone = rest.is_empty() && hours <= 24 && minutes <= 60 && digits <= 9;
    is_zone.then_some((date.and_time(time), Zone { negative, hours, minutes }))
}

/// Takes a number with exactly `digits` digits from the front of `rest`.
fn number(rest: &mut &str, digits: usize) -> Option<u32> {
    let (number, after) = rest.split_at_checked(digits).filter(|(number, _)| is_digits(number))?;
    *rest = after;
    number.parse().ok()
}

fn skip(rest: &mut &str, text: &str) -> Option<()> {
    *rest = rest.strip_prefix(text)?;
    Some(())
}

/// Takes the fraction of a second from the front of `rest`. Returns it in nanoseconds, with the number of digits in the
/// text. Digits after the ninth are cut off.
fn fraction(rest: &mut &str) -> Option<(u32, usize)> {
    let Some(after) = rest.strip_prefix(['.', ',']) else { return Some((0, 0)) };
    let digits = after.bytes().take_while(u8::is_ascii_digit).count();
    if digits == 0 {
        return None;
    }
    let nanosecond = format!("{:0<9.9}", &after[..digits]).parse().ok()?;
    *rest = &after[digits..];
    Some((nanosecond, digits))
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Formats a time as RFC 3339, without trailing zeros in the fraction.
fn format(time: NaiveDateTime, zone: Zone) -> Option<String> {
    // Go accepts 60 minutes in a time zone and counts them as an hour, so 23:60 is 24 hours.
    let zone = Zone { hours: zone.hours + zone.minutes / 60, minutes: zone.minutes % 60, ..zone };
    ((0..=9999).contains(&time.year()) && zone.hours <= 23).then(|| format!("{}{zone}", without_zone(time)))
}

#[cfg(test)]
mod tests {
    use super::{of_integer, of_text};

    #[test]
    fn texts() {
        check("2024-02-03", "2024-02-03T00:00:00Z");
        check("2021-06-07 08:09:10", "2021-06-07T08:09:10Z");
        check("2021-06-07T08:09:10", "2021-06-07T08:09:10Z");
        check("2021-06-07T08:09:10Z", "2021-06-07T08:09:10Z");
        check("2021-06-07 08:09:10.123456", "2021-06-07T08:09:10.123456Z");
        check("2024-01-01 00:00:00.120", "2024-01-01T00:00:00.12Z");
        check("2024-01-01 00:00:00.000", "2024-01-01T00:00:00Z");
        check("2024-01-01 00:00:00,5", "2024-01-01T00:00:00.5Z");
        check("2024-01-01 00:00:00.1234567899", "2024-01-01T00:00:00.123456789Z");
        check("2021-06-07 08:09:10+05:30", "2021-06-07T08:09:10+05:30");
        check("2021-06-07T08:09:10.5-02:00", "2021-06-07T08:09:10.5-02:00");
        check("2021-06-07 08:09:10+00:00", "2021-06-07T08:09:10Z");
        check("2021-06-07 08:09:10-00:00", "2021-06-07T08:09:10Z");
        check("2021-06-07 08:09", "2021-06-07T08:09:00Z");
        check("2021-06-07T8:09", "2021-06-07T08:09:00Z");
        check("0000-01-01", "0000-01-01T00:00:00Z");
        check("9999-12-31T23:59:59.999999999", "9999-12-31T23:59:59.999999999Z");
    }

    #[test]
    fn texts_that_are_no_time_are_not_converted() {
        for text in [
            "",
            "Z",
            "words",
            "08:09:10",
            "2021-13-01",
            "2021-02-29",
            "2021-6-7",
            "21-06-07",
            "2021-06-07 ",
            "2021-06-07 24:00",
            "2021-06-07 08:60",
            "2021-06-07 08:09:60",
            "2021-06-07 08:09:10.",
            "2021-06-07 08:09+01:00",
            "2021-06-07 08:09:10 +01:00",
            "2021-06-07 08:09:10+0100",
            "2021-06-07 08:09:10.1234567890+01:00",
            "2021-06-07 08:09:10+24:00",
            "31.01.2024",
            "2021-06-07x08:09",
            "2021-06-07ZZ",
            "2021-06-0é",
        ] {
            assert_eq!(of_text(text.as_bytes()), None, "{text}");
        }
        assert_eq!(of_text(b"2021-06-07\xff"), None);
    }

    #[test]
    fn integers() {
        check(0, "1970-01-01T00:00:00Z");
        check(-1, "1969-12-31T23:59:59Z");
        check(1_700_000_000, "2023-11-14T22:13:20Z");
        check(1_700_000_000_123, "2023-11-14T22:13:20.123Z");
        check(-1_000_000_000_001, "1938-04-24T22:13:19.999Z");
        for unix in [1_000_000_000_000, -62_167_219_201, i64::MAX, i64::MIN] {
            assert_eq!(of_integer(unix), None, "{unix}");
        }

        #[track_caller]
        fn check(unix: i64, want: &str) {
            assert_eq!(of_integer(unix).as_deref(), Some(want));
        }
    }

    #[track_caller]
    fn check(text: &str, want: &str) {
        assert_eq!(of_text(text.as_bytes()).as_deref(), Some(want), "{text}");
    }
}
