//! Finds the header row of a sheet or a text. There may be titles above it, units below it, and totals at the end. A line is taken
//! for a title only if it can't be a part of the table.

use std::collections::BTreeSet;

use super::cell::{Cell, Form, Row, are_needless};
use super::numbers;
use super::options::Options;
use crate::Error;

/// Words with which a row of totals begins.
const TOTALS: &[&str] =
    &["total", "totals", "all", "grand total", "sum", "summe", "gesamt", "somme", "suma", "totale", "итого", "合计"];

/// The shape of a table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    /// The line with the names. 0: there is none.
    pub line: u64,
    pub has_names: bool,
    /// One for each column; empty where the file has none.
    pub names: Vec<String>,
    /// Whether quotes say anything: not all values have them.
    pub marks_texts: bool,
    /// The columns whose names have quotes without a need. Their values in quotes are texts, even if these need them.
    pub quoted_names: BTreeSet<usize>,
    /// Whether a row without values is a row of NULLs. Spreadsheets write such rows around and between those of the table.
    pub has_empty_rows: bool,
}

/// Finds the names in the first `rows` of a file that aren't empty.
pub(crate) fn find(mut rows: Vec<Row>, options: &Options, separator: Option<u8>) -> Result<Layout, Error> {
    let is_plain = |cell: &Cell| cell.form == Form::Plain && !cell.is_blank();
    let marks_texts = rows.iter().any(|row| row.cells.iter().any(is_plain))
        || rows.first().is_some_and(|row| row.cells.iter().any(|it| it.form == Form::Plain));
    let mut layout = Layout { marks_texts, has_empty_rows: options.all || options.is_exact, ..Layout::default() };
    rows.iter_mut().for_each(|row| layout.interpret(row, options));
    let Some(first) = rows.first() else { return Ok(layout) };
    // For sqlite3, all rows that go to an existing table have values.
    let is_as_in_sqlite3 = options.knows_table() && (options.skip.is_some() || options.is_exact);
    let known = first.cells.iter().filter(|cell| options.target(cell.bare()).is_some()).count();
    if options.lacks_names || (is_as_in_sqlite3 && known * 2 <= first.count()) {
        let stored = options.table.iter().filter(|target| !target.is_generated).count();
        let width = rows.iter().map(Row::width).max().unwrap_or_default();
        return Ok(Layout { names: vec![String::new(); if options.knows_table() { stored } else { width }], ..layout });
    }
    // `--skip` names the header line, so there is nothing to guess.
    let names = if options.skip.is_some() { first } else { guess(&rows, options)? };
    let needs_quotes = |text: &str| text.bytes().any(|byte| b"\"\r\n".contains(&byte) || Some(byte) == separator);
    let is_marked = |cell: &Cell| matches!(cell.form, Form::Quoted | Form::Literal) && !needs_quotes(&cell.text);
    layout.quoted_names =
        (0..names.cells.len()).filter(|at| separator.is_some() && is_marked(&names.cells[*at])).collect();
    layout.has_empty_rows |= layout.quoted_names.contains(&0);
    let (line, names) = (names.line, names.cells[..names.width()].iter().map(|cell| cell.bare().into()).collect());
    Ok(Layout { line, has_names: true, names, ..layout })
}

fn guess<'a>(rows: &'a [Row], options: &Options) -> Result<&'a Row, Error> {
    let mut counts: Vec<usize> = rows.iter().map(Row::count).collect();
    counts.sort_unstable();
    let full = rows
        .iter()
        .position(|row| row.count() >= counts[counts.len() / 2])
        .expect("a row has the usual number of values");
    // An empty line sets off what is narrower than the names below it.
    let is_set_off = |at: &usize| {
        let is_above = |row: &Row| row.is_title() || row.width() < rows[*at].width();
        rows[*at].number > rows[at - 1].number + 1 && rows[*at].are_names() && rows[..*at].iter().all(is_above)
    };
    let start = (1..=full).rfind(is_set_off).unwrap_or(0);
    let at = (start..full).find(|at| !rows[*at].is_title()).unwrap_or(full);
    let ambiguous = |at: usize| {
        let (first, second) = (&rows[at], &rows[at + 1]);
        Error::unusable(format!(
            "the names of the columns may be in line {} or {}; --skip {} takes the second, and --skip {} the first. For a single \
             column, use --separator tab",
            first.line,
            second.line,
            first.number,
            first.number - 1,
        ))
    };
    if at > start && !rows[at - 1].is_comment() && !heads_numbers(&rows[at..], options) {
        return Err(ambiguous(at - 1));
    }
    // The row may have the names of groups of columns.
    if at < full
        && rows[at + 1].count() > rows[at].count()
        && heads_numbers(&rows[at + 1..], options)
        && !heads_numbers(&rows[at..], options)
    {
        return Err(ambiguous(at));
    }
    check_names(&rows[at], &rows[at + 1..])?;
    if !options.all {
        check_units(&rows[at], &rows[at + 1..])?;
    }
    Ok(&rows[at])
}

/// Whether the first row has names: those of the existing table, or words above a column of numbers.
fn heads_numbers(rows: &[Row], options: &Options) -> bool {
    let (names, below) = (&rows[0], &rows[1..]);
    let are_known =
        options.knows_table() && names.cells.iter().all(|it| it.is_blank() || options.target(it.bare()).is_some());
    are_known
        || (names.are_names() && (0..names.width()).any(|at| !names.cells[at].is_blank() && has_numbers(below, at)))
}

fn has_numbers(rows: &[Row], column: usize) -> bool {
    let mut values = rows
        .iter()
        .filter_map(|row| row.cells.get(column))
        .filter(|cell| !cell.is_blank() && cell.form != Form::Null)
        .peekable();
    values.peek().is_some() && values.all(Cell::is_number)
}

/// Fails if the first row has the same kinds of values as the others.
fn check_names(names: &Row, below: &[Row]) -> Result<(), Error> {
    let is_same = |(column, cell): (usize, &Cell)| {
        cell.is_blank() || cell.form == Form::Null || cell.is_number() == has_numbers(below, column)
    };
    if !names.are_names() && !below.is_empty() && names.cells.iter().enumerate().all(is_same) {
        return Err(Error::unusable(format!(
            "line {} seems to have values, not the names of the columns; --no-names says that the file has no names, and --skip {} \
             that these are the names",
            names.line,
            names.number - 1
        )));
    }
    Ok(())
}

/// Fails if there are units below the names.
fn check_units(names: &Row, below: &[Row]) -> Result<(), Error> {
    let [first, others @ ..] = below else { return Ok(()) };
    let is_word = |cell: &Cell| !cell.is_number() && matches!(cell.form, Form::Plain | Form::Label);
    let is_unit = |(column, cell): (usize, &Cell)| cell.is_blank() || (is_word(cell) && has_numbers(others, column));
    if (1..names.count()).contains(&first.count()) && first.cells.iter().enumerate().all(is_unit) {
        return Err(Error::unusable(format!(
            "line {0} seems to have the units of the numbers below; --without {0} leaves it out, and --all takes every line",
            first.line
        )));
    }
    Ok(())
}

/// Fails if the last row has the totals of the rows before it. `has_sum`: one of its numbers is such a sum.
pub(crate) fn check_totals(last: &Row, columns: usize, has_sum: bool) -> Result<(), Error> {
    let first = last.cells.iter().find(|cell| !cell.is_blank()).filter(|cell| cell.form != Form::Literal);
    if (last.count() < columns || has_sum) && first.is_some_and(|first| is_total(first.bare())) {
        return Err(Error::unusable(format!(
            "line {0} seems to have totals; --without {0} leaves it out, and --all takes every line",
            last.line
        )));
    }
    Ok(())
}

pub(crate) fn is_total(text: &str) -> bool {
    text.len() < 20 && TOTALS.contains(&text.to_lowercase().trim_end_matches(':'))
}

impl Layout {
    /// Finds the texts that quotes mark, and the words for NULL.
    pub(crate) fn interpret(&self, row: &mut Row, options: &Options) {
        for (at, cell) in row.cells.iter_mut().enumerate().filter(|(_, cell)| !cell.is_blank()) {
            let is_marked = are_needless(&cell.text) || self.quoted_names.contains(&at);
            // MySQL and PostgreSQL write \N.
            let is_escape = cell.text == "\\N" && cell.form == Form::Plain && !options.as_text && !options.is_exact;
            let is_null =
                is_escape || cell.bare() == options.null || options.nulls.iter().any(|null| null == cell.bare());
            cell.form = match cell.form {
                Form::Quoted if self.marks_texts && is_marked => Form::Literal,
                Form::Plain | Form::Quoted | Form::Label if is_null => Form::Null,
                form => form,
            };
        }
    }
}

impl Row {
    /// Number of cells with a value.
    fn count(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.is_blank()).count()
    }

    fn is_comment(&self) -> bool {
        self.cells[0].bare().starts_with('#') || self.cells[0].bare().contains(':')
    }

    /// Whether this may be a line of text above a table.
    fn is_title(&self) -> bool {
        !self.cells[0].is_blank()
            && (self.count() == 1 || self.cells[0].bare().starts_with('#') || self.cells[0].bare().ends_with(':'))
    }

    /// Whether all cells may be names of columns.
    fn are_names(&self) -> bool {
        !self.cells.iter().any(Cell::is_number)
    }
}

impl Cell {
    /// Whether this is a number, a date, or another value of digits.
    fn is_number(&self) -> bool {
        self.form != Form::Literal && (numbers::is_number(self.bare()) || numbers::is_code(self.bare()))
    }
}
