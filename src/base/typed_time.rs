//! Parses a time as people type it. The API, the shell and the console all use this parser, so they differ only in
//! their default time zone.

use chrono::{DateTime, FixedOffset, NaiveDate, NaiveTime, TimeDelta, TimeZone};

use crate::go;

/// Examples for the error message about a time that can't be parsed.
pub const EXAMPLES: &str = "2026-12-21T14:03:00Z, 14:03, 14:03+01:00, yesterday 14:03, or 10m for ten minutes ago";

/// The same for [`parse_absolute`].
pub const ABSOLUTE_EXAMPLE: &str = "2026-12-21T14:03:00Z";

/// Parses a date with a time, a time of day, or an age such as `10m`. A time of day means its last occurrence before
/// `now`. Returns `None` if the text can't be parsed, or if a change to daylight saving time has skipped this time.
pub fn parse<Z: TimeZone>(text: &str, now: &DateTime<Z>) -> Option<DateTime<Z>> {
    let text = text.trim().to_ascii_lowercase();
    if let Some(ago) = age(&text) {
        return now.clone().checked_sub_signed(ago);
    }
    let zone = now.timezone();
    let (days, rest) = [("today", 0..1), ("yesterday", 1..2), ("", 0..2)]
        .into_iter()
        .find_map(|(word, days)| Some((days, text.strip_prefix(word)?.trim_start())))?;
    let Some((time, offset)) = time_of_day(rest) else { return parse_absolute(&text, &zone) };
    let today = offset.map_or(now.date_naive(), |offset| now.with_timezone(&offset).date_naive());
    let mut times = days.filter_map(|ago| at(today - TimeDelta::days(ago), time, offset, &zone)).peekable();
    let first = times.peek().cloned();
    times.find(|time| time <= now).or(first)
}

/// Reads a date with a time.
pub fn parse_absolute<Z: TimeZone>(text: &str, zone: &Z) -> Option<DateTime<Z>> {
    let text = text.trim().to_ascii_lowercase();
    let (date, rest) =
        ["%Y-%m-%d", "%Y/%m/%d"].iter().find_map(|format| NaiveDate::parse_and_remainder(&text, format).ok())?;
    let (time, offset) = time_of_day(rest.strip_prefix(['t', ' '])?.trim_start())?;
    at(date, time, offset, zone)
}

/// Reads an offset from UTC, such as `+01:00`, `-0500` or `Z`. In a URL, a plus sign that isn't escaped arrives as a
/// space.
pub fn offset(text: &str) -> Option<FixedOffset> {
    let signed = match text.trim().to_ascii_lowercase().as_str() {
        "z" | "utc" => "+00:00".into(),
        digits if text.starts_with(' ') && digits.starts_with(|c: char| c.is_ascii_digit()) => format!("+{digits}"),
        signed => signed.to_string(),
    };
    signed.parse().ok().filter(|_| signed.len() <= "+00:00".len())
}

fn time_of_day(text: &str) -> Option<(NaiveTime, Option<FixedOffset>)> {
    let (time, rest) =
        ["%H:%M:%S%.f", "%H:%M"].iter().find_map(|format| NaiveTime::parse_and_remainder(text, format).ok())?;
    Some((time, if rest.is_empty() { None } else { Some(offset(rest)?) }))
}

/// Combines a date and a time. When daylight saving time ends, a local time can occur twice; the earlier occurrence is
/// used.
fn at<Z: TimeZone>(date: NaiveDate, time: NaiveTime, offset: Option<FixedOffset>, zone: &Z) -> Option<DateTime<Z>> {
    match offset {
        Some(offset) => Some(offset.from_local_datetime(&date.and_time(time)).single()?.with_timezone(zone)),
        None => zone.from_local_datetime(&date.and_time(time)).earliest(),
    }
}

/// Reads `1h30m`, `10 minutes ago` or `2 days`.
fn age(text: &str) -> Option<TimeDelta> {
    let text = text.strip_suffix("ago").unwrap_or(text).trim_end();
    if let Ok(duration) = go::Duration::parse(text) {
        return TimeDelta::from_std(duration.positive()?).ok();
    }
    let (count, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let seconds = match unit.trim_start() {
        "s" | "sec" | "second" | "seconds" => 1,
        "m" | "min" | "minute" | "minutes" => 60,
        "h" | "hour" | "hours" => 3600,
        "d" | "day" | "days" => 86_400,
        _ => return None,
    };
    TimeDelta::try_seconds(count.parse::<i64>().ok().filter(|count| *count > 0)?.checked_mul(seconds)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_type_them() {
        let now = DateTime::parse_from_rfc3339("2026-12-22T00:30:00+01:00").unwrap();
        let read = |text: &str| parse(text, &now).map(|time| time.to_utc().format("%d %T%.f").to_string());
        for (texts, want) in [
            (
                &["00:20", "0:20", "today 00:20", "10m", "10 min", "10 Minutes ago", "600s ago", "23:20Z", "23:20 UTC"]
                    [..],
                "21 23:20:00",
            ),
            (&["14:03", "yesterday 14:03", "14:03+01:00", "14:03 01:00", "14:03 +0100", "08:03-05:00"], "21 13:03:00"),
            (
                &["2026-12-21T13:03:00Z", "2026-12-21 14:03", "2026-12-21T14:03:00 01:00", " 2026-12-21t14:03 "],
                "21 13:03:00",
            ),
            (&["2026-12-21T14:03:05.25", "14:03:05.25"], "21 13:03:05.250"),
            (&["1d", "24h", "1 day ago", "yesterday 00:30"], "20 23:30:00"),
            (&["today 14:03"], "22 13:03:00"),
        ] {
            texts.iter().for_each(|text| assert_eq!(read(text).as_deref(), Some(want), "{text}"));
        }
        for text in [
            "",
            "10",
            "-5m",
            "0s",
            "noon",
            "25:00",
            "14:03 pm",
            "2:03pm",
            "2026-12-21",
            "2026-02-30 10:00",
            "14:03+01:00x",
            "1e99 days",
        ] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
