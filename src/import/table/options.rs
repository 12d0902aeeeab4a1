//! The options for reading a table, which the shell and the console share.

use std::collections::BTreeSet;

use super::blobs::Notation;
use super::csv::UNIT;
use super::dates::DateFormat;
use super::numbers::Decimal;
use crate::Error;
use crate::words;
use rqlite_base::encoding::DetectedEncoding;

/// How much memory the reader of a table may take.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Number of bytes that a row may have.
    pub row: usize,
    /// Number of bytes that a workbook may take. `None`: as many as it needs.
    pub workbook: Option<u64>,
}

/// A column of the table that gets the rows.
#[derive(Clone, Debug, Default)]
pub struct Target {
    /// Empty if it isn't known.
    pub name: String,
    /// The declared type.
    pub kind: String,
    pub is_not_null: bool,
    pub is_generated: bool,
}

/// What the user has specified about a file. The rest is detected.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub encoding: Option<DetectedEncoding>,
    pub separator: Option<u8>,
    /// Whether the file is read as sqlite3 reads it, which keeps spaces and empty rows.
    pub is_exact: bool,
    /// The name of a workbook's sheet.
    pub sheet: Option<String>,
    /// Whether the file has no header row.
    pub lacks_names: bool,
    /// Number of rows before the header row.
    pub skip: Option<u64>,
    /// Lines that don't belong to the table.
    pub without: BTreeSet<u64>,
    /// Whether rows of units, rows of totals and empty rows are imported like any other row.
    pub all: bool,
    pub decimal: Option<Decimal>,
    pub dates: Option<DateFormat>,
    /// Whether all values are stored as they are written.
    pub as_text: bool,
    /// The string that stands for NULL in addition to an empty value, as `.export` writes it. It doesn't apply to JSON,
    /// which has `null`.
    pub null: String,
    /// Further strings that stand for NULL. These apply to JSON too.
    pub nulls: Vec<String>,
    /// Whether quotes are ordinary characters.
    pub lacks_quotes: bool,
    /// Whether a backslash escapes the next character. `None` if the user hasn't specified it.
    pub escapes: Option<bool>,
    /// Whether rows may have fewer or more values than there are names.
    pub is_uneven: bool,
    pub blobs: Option<Notation>,
    /// The columns of the table, if it exists.
    pub table: Vec<Target>,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { row: 64 << 20, workbook: None }
    }
}

impl Options {
    pub(crate) fn knows_table(&self) -> bool {
        !self.table.is_empty() && self.table.iter().all(|target| !target.name.is_empty())
    }

    /// Whether spaces, empty rows and empty strings are data that must be kept. That is so if the options say that a
    /// database has written the file.
    pub(crate) fn is_literal(&self) -> bool {
        self.is_exact || self.escapes == Some(true)
    }

    /// Whether the user has left it open what backslashes mean. The reader then takes `\N` for NULL, and asks the user
    /// if it finds other escapes.
    pub(crate) fn guesses_escapes(&self) -> bool {
        self.escapes.is_none() && !self.as_text && !self.is_exact
    }

    pub(crate) fn target(&self, name: &str) -> Option<&Target> {
        self.table.iter().find(|target| target.name.eq_ignore_ascii_case(name))
    }

    /// Parses the options at the beginning of `text`, and returns them with the rest of the text. The options of
    /// `.import` in `sqlite3` are accepted too.
    pub fn parse(mut self, text: &str) -> Result<(Options, &str), Error> {
        let mut rest = text.trim();
        while rest.starts_with('-') && rest != "-" && !rest.starts_with("- ") {
            let (name, after) = words::first(rest);
            rest = after;
            let mut value = || {
                let (value, after) = words::first(rest);
                rest = after;
                Some(value)
                    .filter(|value| !value.is_empty())
                    .ok_or_else(|| Error::unusable(format!("{name} needs a value")))
            };
            let unknown = |value: &str, known: &str| Error::unusable(format!("{name} {value} is unknown; use {known}"));
            match name.trim_start_matches('-') {
                "csv" => {
                    self.separator = Some(b',');
                    self.is_exact = true;
                }
                "ascii" => {
                    self.separator = Some(UNIT);
                    self.is_exact = true;
                }
                "schema" if value()? == "main" => {}
                "schema" => return Err(Error::unusable("--schema can only be main, since a cluster has no other")),
                "null" => self.nulls.push(value()?),
                "no-quotes" => self.lacks_quotes = true,
                "escapes" => self.escapes = Some(true),
                "no-escapes" => self.escapes = Some(false),
                "uneven" => self.is_uneven = true,
                "blobs" => {
                    self.blobs = Some(match value()?.as_str() {
                        "hex" => Notation::Hex,
                        "base64" => Notation::Base64,
                        "text" => Notation::Text,
                        other => return Err(unknown(other, "hex, base64 or text")),
                    });
                }
                "tabs" => self.separator = Some(b'\t'),
                "separator" => self.separator = Some(separator(&value()?)?),
                "encoding" => self.encoding = Some(DetectedEncoding::named(&value()?)?),
                "sheet" => self.sheet = Some(value()?),
                "skip" => self.skip = Some(number(&value()?)?),
                "without" => self.without.extend(value()?.split(',').map(number).collect::<Result<Vec<_>, _>>()?),
                "all" => self.all = true,
                "no-names" => self.lacks_names = true,
                "text" => self.as_text = true,
                "decimal" => {
                    self.decimal = Some(match value()?.as_str() {
                        "point" => Decimal::Point,
                        "comma" => Decimal::Comma,
                        other => return Err(unknown(other, "point or comma")),
                    });
                }
                "dates" => {
                    self.dates = Some(match value()?.as_str() {
                        "dmy" => DateFormat::DayFirst,
                        "mdy" => DateFormat::MonthFirst,
                        "ymd" => DateFormat::YearFirst,
                        other => return Err(unknown(other, "dmy, mdy or ymd")),
                    });
                }
                // In `sqlite3`, `-v` prints how many rows were imported. We always print that.
                "v" => {}
                _ => {
                    let known = "--separator, --encoding, --sheet, --skip, --no-names, --without, --all, --uneven, --decimal, \
                                 --dates, --blobs, --null, --escapes, --no-escapes, --no-quotes and --text";
                    return Err(Error::unusable(format!("unknown option {name}; there are {known}")));
                }
            }
        }
        Ok((self, rest))
    }
}

fn number(text: &str) -> Result<u64, Error> {
    text.trim().parse().map_err(|_| Error::unusable(format!("'{text}' is not the number of a line")))
}

/// Reads the name of a separator.
pub fn separator(text: &str) -> Result<u8, Error> {
    match text.as_bytes() {
        b"tab" | b"\\t" | b"\t" => Ok(b'\t'),
        [byte] if byte.is_ascii() && !byte.is_ascii_alphanumeric() && *byte != b'"' => Ok(*byte),
        _ => Err(Error::unusable(format!("'{text}' can't separate values; use a single character, or 'tab'"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_people_and_of_sqlite3() {
        check("a.csv t", "a.csv t");
        check("- t", "- t");
        check("--csv --skip 2 'a b.csv' t", "'a b.csv' t separator=, skip=2");
        check("--separator ; --without 3,9 --all a.csv t", "a.csv t separator=; without=3,9 all");
        check("--separator tab", " separator=\t");
        check("--dates ydm a.csv t", "--dates ydm is unknown; use dmy, mdy or ymd");
        check("--separator x a.csv t", "'x' can't separate values; use a single character, or 'tab'");
        check("--skip", "--skip needs a value");
        check("--skip two a.csv t", "'two' is not the number of a line");

        #[track_caller]
        fn check(text: &str, want: &str) {
            let got = match Options::default().parse(text) {
                Ok((options, rest)) => {
                    let without: Vec<String> = options.without.iter().map(u64::to_string).collect();
                    let mut text = rest.to_string();
                    text += &options.separator.map_or(String::new(), |byte| format!(" separator={}", char::from(byte)));
                    text += &options.skip.map_or(String::new(), |count| format!(" skip={count}"));
                    text += &if without.is_empty() { String::new() } else { format!(" without={}", without.join(",")) };
                    text + if options.all { " all" } else { "" }
                }
                Err(error) => error.to_string(),
            };
            assert_eq!(got, want);
        }
    }
}
