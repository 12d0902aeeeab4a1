//! The first pass over the rows of a file. It checks that they form a table, and collects statistics on each column.

use super::cell::{Form, Row};
use super::layout::{self, Layout};
use super::options::Options;
use super::stats::Readings;
use super::tally::{Seen, Tally, plural, shortened};
use super::{csv, escapes, workbook};
use crate::Error;

/// Number of rows with too few or too many values that a message names.
const UNEVEN_NAMED: usize = 3;

/// Number of rows with totals that a message names. The user can copy the list into `--without`.
const TOTALS_NAMED: usize = 100;

/// What the rows of a file have shown so far.
#[derive(Default)]
pub(super) struct Survey {
    pub columns: Vec<Readings>,
    pub rows: u64,
    /// Number of bytes in all values.
    pub bytes: u64,
    /// The first value with non-ASCII characters. A warning shows it, so that the user can check the guessed encoding.
    pub non_ascii: Option<String>,
    pub escapes: escapes::Evidence,
    /// The number of values that each row must have. `None`: any number is allowed.
    width: Option<usize>,
    /// Whether `--uneven` allows rows with too few values. Rows with too many are still errors if the table exists.
    allows_short: bool,
    separator: Option<u8>,
    is_json: bool,
    marks_texts: bool,
    /// Descriptions of the first rows that have another number of values.
    uneven: Vec<String>,
    /// The lines in which a formula sums up the rows above.
    totals: Vec<u64>,
    /// The first line with a formula that has no result.
    uncomputed: Option<u64>,
    /// Signs that the quotes of the file may be ordinary characters.
    quotes: Tally<&'static str>,
    /// The first value that is in quotes.
    quoted: Option<Seen>,
    /// The last row, if its first value is a word such as "Total".
    labelled_total: Option<Row>,
}

impl Survey {
    pub(super) fn new(layout: &Layout, options: &Options, separator: Option<u8>, is_json: bool) -> Survey {
        Survey {
            columns: vec![Readings::default(); layout.names.len()],
            width: Some(layout.names.len()).filter(|_| !is_json && (!options.is_uneven || options.knows_table())),
            allows_short: options.is_uneven,
            separator,
            is_json,
            marks_texts: layout.marks_texts,
            ..Survey::default()
        }
    }

    /// Records a row. Returns false once there are as many uneven rows as the error message names, because reading on
    /// would be pointless.
    pub(super) fn add(&mut self, row: &Row) -> bool {
        // Empty values after the last column don't count, because spreadsheets write them.
        let count =
            if self.is_json { row.cells.len() } else { row.width().max(row.cells.len().min(self.columns.len())) };
        match self.width {
            Some(width) if count > width || (count < width && !self.allows_short) => {
                self.uneven.push(format!("line {} has {} instead of {width}", row.line, plural(count as u64, "value")));
            }
            None if count > self.columns.len() => self.columns.resize(count, Readings::default()),
            _ => {}
        }
        let width = self.columns.len();
        for (column, cell) in self.columns.iter_mut().zip(&row.cells) {
            column.add(row.line, cell, width, self.marks_texts);
        }
        for cell in &row.cells {
            self.bytes += cell.text.len() as u64;
            if self.non_ascii.is_none() && !cell.text.is_ascii() {
                self.non_ascii = Some(shortened(&cell.text));
            }
            if cell.form == Form::Uncomputed {
                self.uncomputed.get_or_insert(row.line);
            }
            let Some(separator) = self.separator else { continue };
            self.escapes.add(row.line, cell);
            if matches!(cell.form, Form::Quoted | Form::Literal) {
                self.quoted.get_or_insert_with(|| Seen::new(row.line, &cell.text));
            }
            if let Some(why) = csv::doubt_quotes(cell, separator, width) {
                self.quotes.add(why, row.line, || cell.text.clone());
            }
        }
        if row.has_total && self.totals.len() < TOTALS_NAMED {
            self.totals.push(row.line);
        }
        self.labelled_total = layout::has_label_of_total(row).then(|| row.clone());
        self.rows += 1;
        self.uneven.len() < UNEVEN_NAMED
    }

    /// Fails if the rows can't be imported without a further option. Returns warnings about the whole file.
    pub(super) fn check(&self, layout: &Layout, options: &Options) -> Result<Vec<String>, Error> {
        // Escapes come first, because an escaped separator or line break also makes rows uneven.
        let escapes = if options.guesses_escapes() { self.check_escapes()? } else { None };
        if !self.uneven.is_empty() {
            return Err(self.uneven_rows(layout, options));
        }
        if !options.all && !self.is_json {
            if !self.totals.is_empty() {
                return Err(layout::totals(&self.totals));
            }
            let has_sum = self.columns.iter().any(|column| column.declared().ends_with_sum());
            let has_gaps = |row: &Row| row.count() < self.columns.len();
            if let Some(last) = self.labelled_total.as_ref().filter(|last| has_sum || has_gaps(last)) {
                return Err(layout::totals(&[last.line]));
            }
        }
        if let Some(line) = self.uncomputed {
            return Err(workbook::uncomputed(line));
        }
        let doubts = self.quotes.all().filter(|_| self.quoted.is_some());
        let doubts = doubts.map(|(why, seen)| format!("{why} ({}); --no-quotes keeps all quotes", seen.place()));
        Ok(doubts.chain(escapes).collect())
    }

    /// Fails if the file is probably in the text format of PostgreSQL or MySQL, and its values would be different in
    /// that format. Both programs write tabs and `\N` by default. If the file has neither, only a warning is returned.
    fn check_escapes(&self) -> Result<Option<String>, Error> {
        let has_tabs = self.separator == Some(b'\t');
        if let Some(seen) = self.escapes.possible_escape() {
            let separator = self.separator.filter(|_| !has_tabs && self.columns.len() > 1);
            let separator = separator.map_or(String::new(), |byte| format!(" --separator \"{}\"", byte.escape_ascii()));
            let why = format!(
                "line {} has '{}', whose backslashes may be escapes, as PostgreSQL and MySQL write them; --escapes{separator} \
                 decodes them, and --no-escapes keeps them",
                seen.line, seen.example
            );
            return if has_tabs || self.escapes.has_null() { Err(Error::unusable(why)) } else { Ok(Some(why)) };
        }
        match self.quoted.as_ref().filter(|_| has_tabs && self.escapes.has_null()) {
            Some(seen) => Err(Error::unusable(format!(
                "line {} has '{}' in quotes, which belong to the value if PostgreSQL or MySQL has written the file; --escapes \
                 keeps them, and --no-escapes --null \\N drops them",
                seen.line, seen.example
            ))),
            None => Ok(None),
        }
    }

    fn uneven_rows(&self, layout: &Layout, options: &Options) -> Error {
        let mut lines = self.uneven.clone();
        if let Some(count) = layout.wider_after {
            lines.push(format!(
                "line {} was taken for the names; if the table begins further down, use --skip {count}",
                layout.line
            ));
        }
        let uneven = if options.knows_table() {
            "--uneven takes short rows, whose missing values are NULL"
        } else {
            "--uneven takes such rows: missing values are NULL, and further values get columns of their own"
        };
        lines.push(format!("{uneven}; --without leaves lines out"));
        if self.width == Some(1) {
            lines.push("for a single column, give --separator a sign that the file lacks".into());
        }
        Error::unusable(lines.join("\n"))
    }
}
