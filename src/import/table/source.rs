//! Recognises the format of a file, and reads its rows from the start as often as needed.

use std::io::{Read, Seek, SeekFrom};

use super::cell::{Form, Row, TakeRow};
use super::csv::{self, SEPARATORS};
use super::json;
use super::options::{Limits, Options};
use super::workbook::{self, Sheet};
use crate::Error;
use crate::origin::refuse_binary_dump;
use rqlite_base::encoding::{self, DetectedEncoding, Utf8};
use rqlite_base::escape;
use rqlite_base::sql::words;

/// Number of bytes in which the separator is searched.
const SAMPLE_BYTES: u64 = 64 << 10;

pub(crate) enum Source<R> {
    Text { file: R, found: DetectedEncoding, row_max: usize, format: Format },
    Sheet(Box<Sheet<R>>),
}

pub(crate) enum Format {
    Separated {
        separator: u8,
        has_quotes: bool,
        has_escapes: bool,
        /// Number of escaped formulas that the last pass has restored. `None`: they keep their apostrophes.
        unescaped: Option<u64>,
    },
    /// `names` has the keys that were seen so far.
    Json { is_array: bool, names: Vec<String> },
}

impl<R: Read + Seek> Source<R> {
    /// Also returns a description of the format.
    pub(crate) fn open(mut file: R, options: &Options, limits: Limits) -> Result<(Source<R>, String), Error> {
        let mut head = Vec::new();
        (&mut file).take(4096).read_to_end(&mut head).map_err(Error::Read)?;
        if workbook::is_workbook(&head, &mut file) {
            let (sheet, description) = Sheet::open(file, options.sheet.as_deref(), limits)?;
            return Ok((Source::Sheet(sheet.into()), description));
        }
        // These formats are binary, so they are refused before the encoding is detected.
        if head.starts_with(b"SQLite format 3") || head.starts_with(b"%PDF") {
            refuse_non_tables(&String::from_utf8_lossy(&head))?;
        }
        refuse_binary_dump(&head)?;
        if options.sheet.is_some() {
            return Err(Error::unusable("--sheet is for workbooks, and this file is none"));
        }
        let found = match options.encoding {
            Some(named) => named,
            None => encoding::detect(from_start(&mut file)?)?,
        };
        let mut start = Vec::new();
        let text = Utf8::new(from_start(&mut file)?, found.encoding);
        text.take(SAMPLE_BYTES).read_to_end(&mut start).map_err(Error::reading)?;
        let start = String::from_utf8_lossy(&start);
        let name = found.encoding.name();
        if !options.is_exact && options.escapes != Some(true) {
            refuse_non_tables(&start)?;
        }
        let marked =
            start.strip_prefix("sep=").and_then(|rest| rest.bytes().next()).filter(|byte| !b"\r\n".contains(byte));
        let has_escapes = options.escapes == Some(true);
        let separator =
            options.separator.or(marked).or(has_escapes.then_some(b'\t')).or_else(|| csv::separator(&start));
        let separated = |separator: u8| {
            // In the default formats of PostgreSQL and MySQL, quotes are ordinary characters.
            let lacks_quotes = options.lacks_quotes || (has_escapes && separator == b'\t');
            let unescaped = (!options.is_literal()).then_some(0);
            Format::Separated { separator, has_quotes: !lacks_quotes, has_escapes, unescaped }
        };
        let words = SEPARATORS.iter().find(|(known, _)| Some(*known) == separator).map(|(_, words)| words.to_string());
        let (format, description) = match (json_start(&start).filter(|_| !options.is_exact && !has_escapes), separator)
        {
            (Some(is_array), _) => (Format::Json { is_array, names: Vec::new() }, format!("JSON in {name}")),
            (None, None) => (separated(b','), format!("a text in {name} with a single column")),
            (None, Some(byte)) => {
                let words = words.unwrap_or(format!("'{}'", byte.escape_ascii()));
                (separated(byte), format!("a text in {name} with {words} between the values"))
            }
        };
        Ok((Source::Text { file, found, row_max: limits.row, format }, description))
    }

    /// Calls `take` with each row, until it returns false. Returns how many lines or objects were read.
    pub(crate) fn for_each_row(&mut self, take: TakeRow<'_>) -> Result<u64, Error> {
        let (text, row_max, format) = match self {
            Source::Sheet(sheet) => return sheet.for_each_row(take),
            Source::Text { file, found, row_max, format } => {
                (Utf8::new(from_start(file)?, found.encoding), *row_max, format)
            }
        };
        match format {
            Format::Json { is_array, names } => json::for_each_row(text, *is_array, row_max, names, take),
            Format::Separated { separator, has_quotes, has_escapes, unescaped } => {
                let mut rows = csv::Rows::new(text, *separator, row_max);
                rows.has_quotes &= *has_quotes;
                rows.has_escapes = *has_escapes;
                let mut row = Row::default();
                *unescaped = unescaped.and(Some(0));
                while rows.next(&mut row)? {
                    *unescaped = unescaped.map(|count| count + unescape_formulas(&mut row));
                    if !take(&mut row)? {
                        break;
                    }
                }
                Ok(rows.lines)
            }
        }
    }

    pub(crate) fn separator(&self) -> Option<u8> {
        match self {
            Source::Text { format: Format::Separated { separator, .. }, .. } => Some(*separator),
            _ => None,
        }
    }

    /// Returns how many escaped formulas the last pass has restored.
    pub(crate) fn unescaped(&self) -> u64 {
        match self {
            Source::Text { format: Format::Separated { unescaped: Some(count), .. }, .. } => *count,
            _ => 0,
        }
    }

    /// Returns the keys of JSON.
    pub(crate) fn names(&self) -> Option<&[String]> {
        if let Source::Text { format: Format::Json { names, .. }, .. } = self { Some(names) } else { None }
    }

    pub(crate) fn is_json(&self) -> bool {
        self.names().is_some()
    }

    /// Returns a warning that concerns the whole file, such as a guessed encoding. `non_ascii` is an example of a value
    /// that depends on the encoding.
    pub(crate) fn doubt(&self, non_ascii: Option<String>) -> Option<String> {
        let found = match self {
            Source::Sheet(sheet) => return sheet.doubt(),
            Source::Text { found, .. } => found,
        };
        let line = found.guessed_from?;
        let name = found.encoding.name();
        let reads = non_ascii.map_or(String::new(), |text| format!(", which reads '{text}'"));
        Some(format!("line {line} isn't UTF-8, so the encoding is a guess: {name}{reads}; --encoding names another"))
    }
}

/// Drops the apostrophes that an export has put before formulas, and returns their number. An export quotes these
/// cells, and escapes only strings, so `"'-5"` isn't a number.
fn unescape_formulas(row: &mut Row) -> u64 {
    let mut count = 0;
    for cell in row.cells.iter_mut().filter(|cell| cell.form == Form::Quoted) {
        let text = escape::unescaped_cell(&cell.text);
        if text.len() < cell.text.len() {
            cell.text = text.to_string();
            cell.form = Form::Literal;
            count += 1;
        }
    }
    count
}

fn from_start<R: Seek>(file: &mut R) -> Result<&mut R, Error> {
    file.seek(SeekFrom::Start(0)).map_err(Error::Read)?;
    Ok(file)
}

/// Returns `None` if a text isn't JSON, and otherwise whether it is an array.
fn json_start(start: &str) -> Option<bool> {
    let start = start.trim_start();
    let next = start.get(1..).unwrap_or_default().trim_start();
    match start.chars().next() {
        Some('[') if next.starts_with(['{', ']', '[']) => Some(true),
        Some('{') if next.starts_with(['"', '}']) => Some(false),
        _ => None,
    }
}

const FENCE: &str = "the file has a Markdown fence around its JSON; remove its first and its last line";

/// Fails if a text isn't a table. Otherwise it would be imported as a single column.
fn refuse_non_tables(start: &str) -> Result<(), Error> {
    let text = start.trim_start();
    let has = |beginning: &str| text.get(..beginning.len()).is_some_and(|start| start.eq_ignore_ascii_case(beginning));
    let others = [
        ("%PDF", "the file is a PDF document; save the table as CSV"),
        ("<", "the file is a web page or XML; save the table as CSV or as a workbook"),
        ("//", "the file begins with a comment, which neither JSON nor CSV has; remove it"),
        ("```json", FENCE),
        ("```\n[", FENCE),
        ("```\n{", FENCE),
    ];
    if text.is_empty() {
        return Err(Error::unusable("the file is empty"));
    }
    if has("SQLite format 3") {
        return Err(Error::NoTable("the file is a database; .restore loads it".into()));
    }
    if is_sql(text) {
        return Err(Error::NoTable("the file is SQL text; .read or .restore runs it".into()));
    }
    match others.into_iter().find(|(beginning, _)| has(beginning)) {
        Some((_, why)) => Err(Error::unusable(why)),
        None => Ok(()),
    }
}

/// Whether a text begins with a statement, after comments.
fn is_sql(text: &str) -> bool {
    let mut words = words(text).filter(|word| !word.is(";")).map(|word| word.text.to_ascii_uppercase());
    let [first, second] = [0; 2].map(|_| words.next().unwrap_or_default());
    let seconds: &[&str] = match first.as_str() {
        "ALTER" | "CREATE" | "DROP" => &["DATABASE", "INDEX", "TABLE", "TEMP", "TRIGGER", "UNIQUE", "VIEW", "VIRTUAL"],
        "BEGIN" => &["CREATE", "DROP", "IMMEDIATE", "INSERT", "PRAGMA", "TRANSACTION"],
        "INSERT" => &["INTO", "OR"],
        "PRAGMA" => return second.starts_with(|letter: char| letter.is_ascii_alphabetic()),
        "REPLACE" => &["INTO"],
        _ => &[],
    };
    seconds.contains(&second.as_str())
}
