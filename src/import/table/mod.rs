//! Reads a table from a file, as people and spreadsheets save it: a text with separators, JSON, or a workbook.
//!
//! The file is read in several passes: to find the header row, to infer the columns' types, and to get the rows. So nothing
//! is written before the whole file is checked, and memory doesn't grow with its size. An ambiguous file is refused, and
//! the message names the option that decides.

pub mod column;
mod csv;
pub(crate) mod dates;
mod json;
mod layout;
pub(crate) mod numbers;
mod options;
pub mod sql;
mod workbook;
mod workbook_size;

use std::collections::BTreeSet;
use std::io::{Read, Seek, SeekFrom};

use serde_json::Value;

use self::column::ColumnStats;
pub use self::column::Kind;
use self::csv::SEPARATORS;
use self::dates::DateFormat;
use self::layout::Layout;
use self::numbers::Decimal;
pub use self::options::{Options, separator};
use self::workbook::Sheet;
use super::Error;
use super::encoding::{self, DetectedEncoding, Utf8};
use rqlite_base::sql::words;

const UTF_8: DetectedEncoding = DetectedEncoding { encoding: encoding_rs::UTF_8, has_bom: false, guessed_from: None };

/// Number of rows in which the names of the columns are searched.
const SAMPLE_ROWS: usize = 200;

/// Number of bytes in which the separator is searched.
const SAMPLE_BYTES: u64 = 64 << 10;

/// Spreadsheets have no more columns.
const COLUMNS_MAX: usize = 16_384;

/// Number of wrong rows that a message names.
const ROWS_NAMED: usize = 10;

/// A value in a file.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Cell {
    Missing,
    /// A JSON object doesn't have this name. Then the column has its default.
    Absent,
    /// It may be a number or a date.
    Text(String),
    /// A text in a JSON file, which may be a date, but no number.
    Literal(String),
    Typed(Value),
}

impl Cell {
    fn text(text: impl Into<String>) -> Cell {
        let text = text.into();
        if text.is_empty() { Cell::Missing } else { Cell::Text(text) }
    }

    fn is_missing(&self) -> bool {
        matches!(self, Cell::Missing | Cell::Absent)
    }

    fn shown(&self) -> String {
        match self {
            Cell::Missing | Cell::Absent => String::new(),
            Cell::Text(text) | Cell::Literal(text) => text.clone(),
            Cell::Typed(value) => value.to_string(),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Row {
    /// The line of a text or a sheet where the row begins.
    pub line: u64,
    pub cells: Vec<Cell>,
}

impl Row {
    /// About how much memory the row takes.
    fn bytes(&self) -> usize {
        let text = |cell: &Cell| match cell {
            Cell::Text(text) | Cell::Literal(text) => text.len(),
            Cell::Typed(_) | Cell::Missing | Cell::Absent => 0,
        };
        self.cells.iter().map(|cell| size_of::<Cell>() + text(cell)).sum()
    }

    fn is_empty(&self) -> bool {
        self.cells.iter().all(Cell::is_missing)
    }

    /// Whether the row is never part of a table: Excel's `sep=` line, a Markdown fence, or the end-of-file character of
    /// DOS.
    fn is_noise(&self) -> bool {
        let text = self.cells.first().map(Cell::shown).unwrap_or_default();
        (self.line == 1 && text.starts_with("sep="))
            || (self.width() == 1 && (text.starts_with("```") || text == "\u{1a}"))
    }
}

/// A column of the table.
#[derive(Clone, Debug, PartialEq)]
pub struct Column {
    pub name: String,
    pub kind: Kind,
    /// The column's index in the file.
    at: usize,
}

/// How much memory the reader of a table may take.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Number of bytes that a row may have.
    pub row: usize,
    /// Number of bytes that a workbook may take. `None`: as many as it needs.
    pub workbook: Option<u64>,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { row: 64 << 20, workbook: None }
    }
}

/// Where the rows are.
enum RowSource<R> {
    Text { file: R, found: DetectedEncoding, separator: u8 },
    Json { file: R, found: DetectedEncoding, is_array: bool, names: Vec<String> },
    Sheet(Sheet<R>),
}

/// A table in a file.
pub struct Table<R> {
    source: RowSource<R>,
    options: Options,
    limits: Limits,
    names_line: u64,
    pub columns: Vec<Column>,
    /// Number of rows.
    pub count: u64,
    /// The detected format, in one line.
    pub description: String,
    /// What is stored as it is, although it may mean something else.
    pub warnings: Vec<String>,
}

impl<R: Read + Seek> Table<R> {
    /// Reads a whole file to learn what is in it.
    pub fn open(mut file: R, options: Options, limits: Limits) -> Result<Table<R>, Error> {
        let mut head = Vec::new();
        (&mut file).take(4096).read_to_end(&mut head).map_err(Error::Read)?;
        if workbook::is_workbook(&head, &mut file) {
            if let Some(bytes_max) = limits.workbook {
                workbook_size::check(&mut file, bytes_max)?;
            }
            let sheet = Sheet::open(file, options.sheet.as_deref())?;
            let mut description = format!("the sheet '{}' of a workbook", sheet.name);
            if !sheet.others.is_empty() {
                description += &format!(" (it also has {}; --sheet chooses)", sheet.others.join(", "));
            }
            return Table::new(RowSource::Sheet(sheet), options, limits, description).infer_columns();
        }
        // These formats are binary, so they are refused before the encoding is detected.
        if head.starts_with(b"SQLite format 3") || head.starts_with(b"%PDF") {
            refuse_non_tables(&String::from_utf8_lossy(&head))?;
        }
        let found = match options.encoding {
            Some(found) => found,
            None => encoding::detect(from_start(&mut file)?)?,
        };
        let mut start = Vec::new();
        let text = Utf8::new(from_start(&mut file)?, found);
        text.take(SAMPLE_BYTES).read_to_end(&mut start).map_err(Error::reading)?;
        let start = String::from_utf8_lossy(&start);
        refuse_non_tables(&start)?;
        let name = found.encoding.name();
        if let Some(is_array) = json_start(&start) {
            let source = RowSource::Json { file, found, is_array, names: Vec::new() };
            let mut table = Table::new(source, options, limits, format!("JSON in {name}"));
            table.find_names()?;
            return table.infer_columns();
        }
        let marked =
            start.strip_prefix("sep=").and_then(|rest| rest.bytes().next()).filter(|byte| !b"\r\n".contains(byte));
        let separator = options.separator.or(marked).or_else(|| csv::separator(&start));
        let words = SEPARATORS.iter().find(|(known, _)| Some(*known) == separator).map(|(_, words)| *words);
        let description = match (separator, words) {
            (None, _) => format!("a text in {name} with a single column"),
            (_, Some(words)) => format!("a text in {name} with {words} between the values"),
            (Some(byte), None) => format!("a text in {name} with '{}' between the values", char::from(byte)),
        };
        let source = RowSource::Text { file, found, separator: separator.unwrap_or(b',') };
        Table::new(source, options, limits, description).infer_columns()
    }

    fn new(source: RowSource<R>, options: Options, limits: Limits, description: String) -> Table<R> {
        Table { source, options, limits, names_line: 0, columns: vec![], count: 0, description, warnings: vec![] }
    }

    /// Finds the names and kinds of the columns.
    fn infer_columns(mut self) -> Result<Table<R>, Error> {
        let names = match &self.source {
            RowSource::Json { names, .. } => names.clone(),
            _ => {
                let mut sample = Vec::new();
                let mut bytes = 0;
                let most = self.limits.row;
                self.for_each_row(&mut |row| {
                    bytes += row.bytes();
                    sample.push(row);
                    Ok(sample.len() < SAMPLE_ROWS && bytes < most)
                })?;
                let Layout { names_line, names } = layout::find(&sample, &self.options)?;
                self.names_line = names_line;
                names
            }
        };
        if names.is_empty() {
            return Err(Error::unusable("the file has no rows"));
        }
        let guessed = match &self.source {
            RowSource::Text { found, .. } | RowSource::Json { found, .. } => {
                found.guessed_from.map(|line| (line, found.encoding.name()))
            }
            RowSource::Sheet(_) => None,
        };
        // The first value that shows whether the guess is right.
        let mut non_ascii = None;
        let mut columns = vec![ColumnStats::default(); names.len()];
        let mut last = None;
        let mut count = 0;
        let mut wrong = Vec::new();
        self.for_each_row(&mut |row| {
            count += 1;
            let has = if row.width() > names.len() { row.width() } else { row.cells.len() };
            if has < names.len() || row.width() > names.len() {
                let values = if has == 1 { "value" } else { "values" };
                wrong.push(format!("line {} has {has} {values} instead of {}", row.line, names.len()));
            }
            for (column, cell) in columns.iter_mut().zip(&row.cells) {
                column.add(row.line, cell);
            }
            if guessed.is_some() && non_ascii.is_none() {
                non_ascii = row.cells.iter().map(Cell::shown).find(|text| !text.is_ascii());
            }
            last = Some(row);
            Ok(wrong.len() < ROWS_NAMED)
        })?;
        if !wrong.is_empty() {
            return Err(Error::unusable(wrong.join("\n")));
        }
        if let Some((line, name)) = guessed {
            let reads = non_ascii.map_or(String::new(), |text| format!(", which reads '{}'", column::shortened(&text)));
            let why =
                format!("line {line} isn't UTF-8, so the encoding is a guess: {name}{reads}; --encoding names another");
            self.warnings.push(why);
        }
        if count == 0 {
            self.warnings.push("the file has names of columns, but no rows".into());
        }
        let is_json = matches!(self.source, RowSource::Json { .. });
        if let Some(last) = last.filter(|_| !is_json && !self.options.all) {
            layout::check_totals(&last, names.len())?;
        }
        let is_comma = matches!(self.source, RowSource::Text { separator: b',', .. });
        let names = unique(names, &columns);
        let kinds = column::infer_kinds(&columns, &names, &self.options, is_comma, &mut self.warnings)?;
        let all = names.into_iter().zip(kinds).enumerate();
        // Spreadsheets add empty columns at the end.
        self.columns =
            all.filter(|(_, (name, _))| !name.is_empty()).map(|(at, (name, kind))| Column { name, kind, at }).collect();
        self.count = count;
        self.describe();
        Ok(self)
    }

    /// Adds unusual findings to the description.
    fn describe(&mut self) {
        if self.names_line > 1 {
            self.description += &format!(", names in line {}", self.names_line);
        }
        let kinds = || self.columns.iter().map(|column| column.kind);
        if kinds().any(|kind| matches!(kind, Kind::Integer(Decimal::Comma) | Kind::Number(Decimal::Comma))) {
            self.description += ", decimal commas";
        }
        let dates: Vec<&str> = [
            (DateFormat::YearFirst, "2024/12/31"),
            (DateFormat::DayFirst, "31/12/2024"),
            (DateFormat::MonthFirst, "12/31/2024"),
            (DateFormat::Name, "31 Dec 2024"),
        ]
        .into_iter()
        .filter(|(date_format, _)| kinds().any(|kind| kind == Kind::Date(*date_format)))
        .map(|(_, example)| example)
        .collect();
        if !dates.is_empty() {
            self.description += &format!(", dates such as {}", dates.join(" and "));
        }
    }

    /// Collects the names in all objects.
    fn find_names(&mut self) -> Result<(), Error> {
        let RowSource::Json { file, found, is_array, names } = &mut self.source else { return Ok(()) };
        json::for_each_object(Utf8::new(from_start(file)?, *found), *is_array, self.limits.row, &mut |_, object| {
            json::add_names(names, &object)?;
            Ok(true)
        })
    }

    /// Keeps all digits of numbers that go to columns for texts. `texts` has the name of each such column in lower case, and an
    /// empty text for each other column of the database's table.
    pub fn keep_texts(&mut self, texts: &[String]) {
        for (at, column) in self.columns.iter_mut().enumerate() {
            let takes_text = if self.options.has_names {
                texts.contains(&column.name.to_ascii_lowercase())
            } else {
                texts.get(at).is_some_and(|name| !name.is_empty())
            };
            if takes_text && matches!(column.kind, Kind::Integer(_) | Kind::Number(_)) {
                column.kind = Kind::Text;
            }
        }
    }

    /// Calls `take` with the values of each row, in the order of `columns`, until it returns false. `None`: the row says
    /// nothing about this column.
    pub fn rows(&mut self, take: &mut dyn FnMut(u64, Vec<Option<Value>>) -> Result<bool, Error>) -> Result<(), Error> {
        let columns = std::mem::take(&mut self.columns);
        let taken = self.for_each_row(&mut |Row { line, mut cells }| {
            let value =
                |column: &Column| match cells.get_mut(column.at).map(|cell| std::mem::replace(cell, Cell::Missing)) {
                    Some(Cell::Absent) => None,
                    cell => Some(column.kind.convert(cell.unwrap_or(Cell::Missing))),
                };
            take(line, columns.iter().map(value).collect())
        });
        self.columns = columns;
        taken
    }

    /// Calls `take` with each row below the names that belongs to the table, until it returns false.
    fn for_each_row(&mut self, take: &mut dyn FnMut(Row) -> Result<bool, Error>) -> Result<(), Error> {
        let options = &self.options;
        let names_line = self.names_line;
        let row_max = self.limits.row;
        let first = names_line.max(options.skip.unwrap_or(0));
        let mut take = |mut row: Row| {
            if row.line <= first || row.is_empty() || row.is_noise() || options.without.contains(&row.line) {
                return Ok(true);
            }
            // MySQL and PostgreSQL write \N for NULL.
            let is_null = |cell: &&mut Cell| matches!(cell, Cell::Text(text) if *text == options.null || text == "\\N");
            row.cells.iter_mut().filter(is_null).for_each(|cell| *cell = Cell::Missing);
            take(row)
        };
        match &mut self.source {
            RowSource::Text { file, found, separator } => {
                let mut rows = csv::Rows::new(Utf8::new(from_start(file)?, *found), *separator, row_max);
                while let Some(row) = rows.next()? {
                    if !take(row)? {
                        break;
                    }
                }
                Ok(())
            }
            RowSource::Json { file, found, is_array, names } => {
                json::for_each_object(Utf8::new(from_start(file)?, *found), *is_array, row_max, &mut |line, object| {
                    take(Row { line, cells: json::cells(object, names) })
                })
            }
            RowSource::Sheet(sheet) => sheet.for_each_row(row_max, &mut take),
        }
    }
}

fn from_start<R: Seek>(file: &mut R) -> Result<&mut R, Error> {
    file.seek(SeekFrom::Start(0)).map_err(Error::Read)?;
    Ok(file)
}

/// Names the columns that have none, and gives each name only once. A column without a name and without values has none
/// afterwards.
fn unique(names: Vec<String>, columns: &[ColumnStats]) -> Vec<String> {
    let mut known = BTreeSet::new();
    let name = |(at, (name, column)): (usize, (String, &ColumnStats))| {
        if name.is_empty() && column.is_empty() {
            return name;
        }
        let name = if name.is_empty() { format!("column{}", at + 1) } else { name };
        let others = (2..).map(|number| format!("{name}_{number}"));
        let free = std::iter::once(name.clone()).chain(others).find(|name| known.insert(name.to_lowercase()));
        free.expect("there are more numbers than columns")
    };
    names.into_iter().zip(columns).enumerate().map(name).collect()
}

/// Whether a text is JSON, and if so, whether it is an array. `None`: it isn't.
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

#[cfg(test)]
mod tests;
