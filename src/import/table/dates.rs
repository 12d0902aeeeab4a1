//! Dates as people and spreadsheets write them. SQLite's functions for dates understand only `2024-01-31`.

use chrono::{Datelike, NaiveDate, NaiveTime};

/// The format of a date. A column may fit several formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DateFormat {
    /// `2024-01-31`, which is stored as it is.
    Iso,
    /// `2024/1/31` or `2024.01.31`
    YearFirst,
    /// `31.01.2024`, `31/1/2024` or `31-01-2024`
    DayFirst,
    /// `1/31/2024` or `01-31-2024`
    MonthFirst,
    /// `31 Jan 2024` or `January 31, 2024`
    Name,
}

pub(crate) const DATE_FORMATS: &[DateFormat] =
    &[DateFormat::Iso, DateFormat::YearFirst, DateFormat::DayFirst, DateFormat::MonthFirst, DateFormat::Name];

/// Formats of chrono. They accept numbers with and without a leading zero, and months with and without their last letters.
fn formats(date_format: DateFormat) -> &'static [&'static str] {
    match date_format {
        DateFormat::Iso => &["%Y-%m-%d"],
        DateFormat::YearFirst => &["%Y/%m/%d", "%Y.%m.%d"],
        DateFormat::DayFirst => &["%d.%m.%Y", "%d/%m/%Y", "%d-%m-%Y"],
        DateFormat::MonthFirst => &["%m/%d/%Y", "%m-%d-%Y"],
        DateFormat::Name => &["%d %B %Y", "%d. %B %Y", "%d-%B-%Y", "%B %d, %Y", "%B %d %Y"],
    }
}

const TIMES: &[&str] = &["%H:%M:%S%.f", "%H:%M", "%I:%M:%S %p", "%I:%M %p"];

/// Reads a date, with or without a time, and returns it as SQLite writes it: `2024-01-31` or `2024-01-31 20:15:00`.
pub(crate) fn read(text: &str, date_format: DateFormat) -> Option<String> {
    // Most values aren't dates, so a cheap test comes first.
    let has_year = || text.as_bytes().windows(4).any(|digits| digits.iter().all(u8::is_ascii_digit));
    if !(8..=40).contains(&text.len()) || !has_year() {
        return None;
    }
    if date_format == DateFormat::Iso {
        let is_date = text.get(..10).is_some_and(|date| NaiveDate::parse_from_str(date, "%Y-%m-%d").is_ok());
        return (is_date && !text[10..].starts_with(|next: char| next.is_ascii_digit())).then(|| text.into());
    }
    let (date, time) = match text.find(':') {
        // The time begins after the last space before the colon.
        Some(colon) => {
            let (date, time) = text.split_at(text[..colon].rfind(' ')?);
            (date.trim_end_matches(','), Some(time.trim()))
        }
        None => (text, None),
    };
    // 2024.1.3 and 6.1.7601 are versions. `%Y` also accepts years such as 24.
    let is_version = date_format == DateFormat::YearFirst && date.contains('.') && date.len() < 10;
    let date = formats(date_format).iter().find_map(|format| NaiveDate::parse_from_str(date, format).ok())?;
    let date = Some(date).filter(|date| ((1000..2300).contains(&date.year()) || date.year() == 9999) && !is_version)?;
    let Some(time) = time else { return Some(date.to_string()) };
    let time = TIMES.iter().find_map(|format| NaiveTime::parse_from_str(time, format).ok())?;
    Some(format!("{date} {time}"))
}

/// Returns the formats in which a text is a date.
pub(crate) fn formats_of(text: &str) -> impl Iterator<Item = DateFormat> {
    DATE_FORMATS.iter().copied().filter(move |format| read(text, *format).is_some())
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
            ("20:15", ""),
        ] {
            let read = |date_format: &DateFormat| Some(format!("{date_format:?} {}", read(text, *date_format)?));
            let got: Vec<String> = DATE_FORMATS.iter().filter_map(read).collect();
            assert_eq!(got.join(", "), want, "{text}");
        }
        assert!(is_short("31.01.24") && is_short("1/31/24") && !is_short("1.9.2024") && !is_short("99.99.99"));
    }
}
