//! Dates and times as people and programs write them. SQLite's functions understand only `2024-01-31`, `09:05:00`, and
//! both together with an optional zone such as `+01:00`.

use chrono::{Datelike, NaiveDate, NaiveTime};

/// The format of a date. A column may fit several formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DateFormat {
    /// `2024-01-31`. Only the time that follows may have to be rewritten.
    Iso,
    /// `2024/1/31`, `2024.01.31` or `2024-1-31`
    YearFirst,
    /// `31.01.2024`, `31/1/2024` or `31-01-2024`
    DayFirst,
    /// `1/31/2024` or `01-31-2024`
    MonthFirst,
    /// `31 Jan 2024` or `January 31, 2024`
    Name,
    /// A time without a date: `9:05:00` or `9:05 PM`.
    Clock,
}

impl DateFormat {
    /// Returns the bit for this format in a set of formats.
    pub(crate) fn bit(self) -> u8 {
        1 << self as u8
    }
}

pub(crate) const DATE_FORMATS: [DateFormat; 6] = [
    DateFormat::Iso,
    DateFormat::YearFirst,
    DateFormat::DayFirst,
    DateFormat::MonthFirst,
    DateFormat::Name,
    DateFormat::Clock,
];

/// What follows a date at midnight.
pub(crate) const MIDNIGHT: &str = " 00:00:00";

/// Formats of chrono with the name of a month, which may be abbreviated.
const NAMED: [&str; 5] = ["%d %B %Y", "%d. %B %Y", "%d-%B-%Y", "%B %d, %Y", "%B %d %Y"];

const MONTHS: [&[u8; 3]; 12] =
    [b"jan", b"feb", b"mar", b"apr", b"may", b"jun", b"jul", b"aug", b"sep", b"oct", b"nov", b"dec"];

/// Whether SQLite's date functions understand `text` as it is. This is called for every value, so it allocates nothing.
pub(crate) fn is_readable(text: &str) -> bool {
    match after_iso_date(text) {
        Some("") => true,
        Some(rest) => rest.strip_prefix([' ', 'T']).is_some_and(is_readable_time),
        None => is_readable_time(text),
    }
}

/// Whether `text` is `2024-01-31` followed by a time that SQLite's functions don't understand.
pub(crate) fn has_unreadable_time(text: &str) -> bool {
    matches!(text.as_bytes().get(10..12), Some([b' ' | b'T', b'0'..=b'9'])) && has_iso_date(text) && !is_readable(text)
}

/// Whether `text` begins with `2024-01-31`, whatever follows.
pub(crate) fn has_iso_date(text: &str) -> bool {
    after_iso_date(text).is_some()
}

fn after_iso_date(text: &str) -> Option<&str> {
    let (date, rest) = text.split_at_checked(10).filter(|(date, _)| fits(date, "0000-00-00"))?;
    let value = |digits: &[u8]| digits.iter().fold(0, |value, digit| value * 10 + u32::from(digit - b'0'));
    let date = date.as_bytes();
    NaiveDate::from_ymd_opt(value(&date[..4]) as i32, value(&date[5..7]), value(&date[8..]))?;
    Some(rest).filter(|rest| !rest.starts_with(|next: char| next.is_ascii_digit()))
}

/// Source: SQLite, "Date And Time Functions", 2.
fn is_readable_time(text: &str) -> bool {
    if text.as_bytes().get(2) != Some(&b':') {
        return false;
    }
    let (clock, zone) = split_zone(text);
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, "0"));
    let zone = zone.trim_start();
    (fits(clock, "00:00") || fits(clock, "00:00:00") && &clock[6..] < "60")
        && (&clock[..2] <= "24" && &clock[3..5] < "60")
        && number(fraction, 1..=20).is_some()
        && (matches!(zone, "" | "Z") || fits(zone, "+00:00") || fits(zone, "-00:00"))
}

/// Splits a time into the digits of its clock and whatever follows them.
fn split_zone(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(|byte| matches!(byte, b'0'..=b'9' | b':' | b'.')).count())
}

/// Whether `text` is like `pattern`, in which `0` stands for any digit.
fn fits(text: &str, pattern: &str) -> bool {
    let is_like = |(byte, wanted): (u8, u8)| if wanted == b'0' { byte.is_ascii_digit() } else { byte == wanted };
    text.len() == pattern.len() && text.bytes().zip(pattern.bytes()).all(is_like)
}

fn number(text: &str, digits: std::ops::RangeInclusive<usize>) -> Option<u32> {
    let is_number = digits.contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().unwrap_or(u32::MAX))
}

/// Reads a date, a time or both, and returns them as SQLite's functions need them.
pub(crate) fn read(text: &str, format: DateFormat) -> Option<String> {
    let (date, time) = match format {
        DateFormat::Iso | DateFormat::Clock if is_readable(text) => {
            return (has_iso_date(text) == (format == DateFormat::Iso)).then(|| text.into());
        }
        DateFormat::Clock if is_bare_clock(text) => return read_time(text).map(|_| format!("0{text}")),
        DateFormat::Clock => return read_time(text),
        DateFormat::Iso => {
            let time = after_iso_date(text)?.strip_prefix([' ', 'T'])?;
            return Some(format!("{}{}", &text[..11], read_time(time.trim_start())?));
        }
        _ if has_iso_date(text) => return None,
        _ => match text.find(':') {
            // The time begins after the last space before the colon.
            Some(colon) => {
                let (date, time) = text.split_at(text[..colon].rfind(' ')?);
                (date.trim_end_matches([',', ' ']), Some(time.trim()))
            }
            None => (text, None),
        },
    };
    // A number outside of these years is more likely the last part of a version, such as 6.1.7601.
    let date = read_date(date, format).filter(|date| (1000..2300).contains(&date.year()) || date.year() == 9999)?;
    match time {
        Some(time) => Some(format!("{date} {}", read_time(time)?)),
        None => Some(date.to_string()),
    }
}

fn read_date(text: &str, format: DateFormat) -> Option<NaiveDate> {
    if format == DateFormat::Name {
        // chrono is slow, so it is called only if the first word begins like the name of a month.
        let start = text.find(|sign: char| sign.is_ascii_alphabetic())?;
        let mut formats = NAMED.iter().filter(|_| starts_with_month(&text[start..]));
        return formats.find_map(|format| NaiveDate::parse_from_str(text, format).ok());
    }
    let separator = text.chars().find(|sign| !sign.is_ascii_digit()).filter(|sign| "./-".contains(*sign))?;
    let (first, rest) = text.split_once(separator)?;
    let (second, third) = rest.split_once(separator)?;
    let [year, month, day] = match format {
        // 2024.1.3 is a version.
        DateFormat::YearFirst if separator == '.' && text.len() < 10 => return None,
        DateFormat::YearFirst => [first, second, third],
        DateFormat::DayFirst => [third, second.trim_start(), first],
        DateFormat::MonthFirst if separator != '.' => [third, first, second],
        _ => return None,
    };
    NaiveDate::from_ymd_opt(number(year.trim_start(), 4..=4)? as i32, number(month, 1..=2)?, number(day, 1..=2)?)
}

/// Reads a time with an optional `AM` or `PM` and an optional zone. The digits of a fraction are kept as they are.
fn read_time(text: &str) -> Option<String> {
    let (clock, rest) = split_zone(text);
    let (clock, fraction) = clock.split_at(clock.find('.').unwrap_or(clock.len()));
    let (hour, minutes) = clock.split_once(':')?;
    let (minute, second) = minutes.split_once(':').or(fraction.is_empty().then_some((minutes, "00")))?;
    let mut hour = number(hour, 1..=2)?;
    let mut zone = rest.trim_start();
    if let Some(half) =
        ["AM", "PM"].iter().position(|half| zone.get(..2).is_some_and(|it| it.eq_ignore_ascii_case(half)))
    {
        hour = Some(hour).filter(|hour| (1..=12).contains(hour))? % 12 + 12 * half as u32;
        zone = zone[2..].trim_start();
    }
    let clock = NaiveTime::from_hms_opt(hour, number(minute, 2..=2)?, number(second, 2..=2)?)?;
    let zone = match zone {
        "UTC" | "GMT" => "+00:00".into(),
        _ if fits(zone, "+00") || fits(zone, "-00") => format!("{zone}:00"),
        _ if fits(zone, "+0000") || fits(zone, "-0000") => format!("{}:{}", &zone[..3], &zone[3..]),
        _ => zone.into(),
    };
    Some(format!("{clock}{fraction}{zone}")).filter(|time| is_readable_time(time))
}

/// Returns the formats in which a text is a date or a time, with one [bit](DateFormat::bit) for each.
pub(crate) fn formats_of(text: &str) -> u8 {
    // Most values are neither a date nor a time, so a cheap test comes first.
    let may_be_one = text.starts_with(|first: char| first.is_ascii_digit()) || starts_with_month(text);
    if !may_be_one || !(4..=48).contains(&text.len()) {
        return 0;
    }
    if is_readable(text) {
        return if text.as_bytes()[2] == b':' { DateFormat::Clock.bit() } else { DateFormat::Iso.bit() };
    }
    DATE_FORMATS.into_iter().filter(|format| read(text, *format).is_some()).map(DateFormat::bit).sum()
}

fn starts_with_month(text: &str) -> bool {
    text.as_bytes()
        .first_chunk()
        .is_some_and(|start: &[u8; 3]| MONTHS.contains(&&start.map(|byte| byte.to_ascii_lowercase())))
}

/// Whether a string is only an hour and a minute, such as `3:16`. It could also be a score, a Bible verse, or minutes
/// and seconds.
pub(crate) fn is_bare_clock(text: &str) -> bool {
    fits(text, "0:00")
}

/// Whether a text is a date whose year has only two digits.
pub(crate) fn is_short(text: &str) -> bool {
    let is_date = |format| NaiveDate::parse_from_str(text, format).is_ok();
    text.rfind(['.', '/']).is_some_and(|at| at + 3 == text.len())
        && ["%d.%m.%y", "%d/%m/%y", "%m/%d/%y"].into_iter().any(is_date)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_dates() {
        for (text, want) in [
            ("2024-01-31", "Iso 2024-01-31"),
            ("2024-01-31T20:15:00Z", "Iso 2024-01-31T20:15:00Z"),
            ("2024/1/31", "YearFirst 2024-01-31"),
            ("31.01.2024", "DayFirst 2024-01-31"),
            ("31.1.2024 20:15", "DayFirst 2024-01-31 20:15:00"),
            ("1/31/2024, 8:15 PM", "MonthFirst 2024-01-31 20:15:00"),
            ("01/02/2024", "DayFirst 2024-02-01, MonthFirst 2024-01-02"),
            ("31 Jan 2024", "Name 2024-01-31"),
            ("January 31, 2024", "Name 2024-01-31"),
            ("31.01.24", ""),
            ("2024.1.3", ""),
            ("6.1.7601", ""),
            ("2024-13-01", ""),
            ("2024-01-311", ""),
            ("10.12.1.2024", ""),
            ("in 2024 or so", ""),
            ("1234567890", ""),
            ("20:15", "Clock 20:15"),
            ("9:05:00", "Clock 09:05:00"),
            ("12:05 am", "Clock 00:05:00"),
            ("2024-01-31 09:05:00.25+00", "Iso 2024-01-31 09:05:00.25+00:00"),
            ("2024-01-31T9:05:00 -0530", "Iso 2024-01-31T09:05:00-05:30"),
            ("2024-01-31 09:05:00 UTC", "Iso 2024-01-31 09:05:00+00:00"),
            ("2024-1-5", "YearFirst 2024-01-05"),
            ("2024-01-31 09:05:00 CET", ""),
            ("25:61", ""),
        ] {
            let read = |date_format: &DateFormat| Some(format!("{date_format:?} {}", read(text, *date_format)?));
            let got: Vec<String> = DATE_FORMATS.iter().filter_map(read).collect();
            assert_eq!(got.join(", "), want, "{text}");
        }
        assert!(is_short("31.01.24") && is_short("1/31/24") && !is_short("1.9.2024") && !is_short("99.99.99"));
    }
}
