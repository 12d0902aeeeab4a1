//! Finds the header row of a sheet or a text, which has the names of the columns. There may be titles above it, units
//! below it, and totals at the end. A line is treated as a title only if it can't be a part of the table.

use std::collections::BTreeSet;

use super::cell::{Cell, Form, Row, are_needless};
use super::options::Options;
use super::{dates, escapes, numbers};
use crate::Error;

/// Words with which a row of totals begins.
const TOTALS: &[&str] =
    &["total", "totals", "all", "grand total", "sum", "summe", "gesamt", "somme", "suma", "totale", "итого", "合计"];

/// The shape of a table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    /// The line of the header row, or 0 if there is none.
    pub line: u64,
    pub has_names: bool,
    /// The name of each column. It is empty if the file has no name for the column.
    pub names: Vec<String>,
    /// Whether quotes can mark a value as a string. They can't in a file that quotes every value.
    pub marks_texts: bool,
    /// The columns whose names are quoted although CSV doesn't require it. In these columns every quoted value is a
    /// string, even a value that needs its quotes anyway.
    pub quoted_names: BTreeSet<usize>,
    /// Whether a row without values is imported as a row of NULLs. By default it is skipped, because spreadsheets write
    /// such rows around and within a table.
    pub has_empty_rows: bool,
    /// A warning that the presumed header row may be the first row of data.
    pub doubt: Option<String>,
    /// If a wider table begins further down, as below the summary in a bank statement: the argument of `--skip` that
    /// selects it.
    pub wider_after: Option<u64>,
}

/// Finds the header row among `rows`, which are the first rows of a file that aren't empty.
pub(crate) fn find(mut rows: Vec<Row>, options: &Options, separator: Option<u8>) -> Result<Layout, Error> {
    let is_plain = |cell: &Cell| cell.form == Form::Plain && !cell.is_blank();
    let marks_texts = rows.iter().any(|row| row.cells.iter().any(is_plain))
        || rows.first().is_some_and(|row| row.cells.iter().any(|it| it.form == Form::Plain));
    let mut layout = Layout { marks_texts, has_empty_rows: options.all || options.is_literal(), ..Layout::default() };
    rows.iter_mut().for_each(|row| layout.interpret(row, options));
    let Some(first) = rows.first() else { return Ok(layout) };
    // When sqlite3 imports into an existing table, it takes every row for data and expects no header.
    let is_as_in_sqlite3 = options.knows_table() && (options.skip.is_some() || options.is_exact);
    let known = first.cells.iter().filter(|cell| options.target(cell.bare()).is_some()).count();
    if options.lacks_names || (is_as_in_sqlite3 && known * 2 <= first.count()) {
        let stored = options.table.iter().filter(|target| !target.is_generated).count();
        let width = rows.iter().map(Row::width).max().unwrap_or_default();
        return Ok(Layout { names: vec![String::new(); if options.knows_table() { stored } else { width }], ..layout });
    }
    // `--skip` names the header line, so there is nothing to guess.
    let at = if options.skip.is_some() { 0 } else { guess(&rows, options)? };
    let names = &rows[at];
    if options.skip.is_none() && !options.is_exact && !options.knows_table() {
        layout.doubt = doubt_names(names, &rows[at + 1..])?;
    }
    let usual = usual(rows.iter().map(|row| row.cells.len()));
    let wider = rows[at..].iter().find(|row| row.cells.len() == usual && row.count() > names.cells.len());
    layout.wider_after = wider.filter(|row| row.are_names()).map(|row| row.number - 1);
    let needs_quotes = |text: &str| text.bytes().any(|byte| b"\"\r\n".contains(&byte) || Some(byte) == separator);
    let is_marked = |cell: &Cell| matches!(cell.form, Form::Quoted | Form::Literal) && !needs_quotes(&cell.text);
    layout.quoted_names =
        (0..names.cells.len()).filter(|at| separator.is_some() && is_marked(&names.cells[*at])).collect();
    layout.has_empty_rows |= layout.quoted_names.contains(&0);
    let line = names.line;
    let names = names.cells[..names.width()].iter().map(|cell| cell.bare().into()).collect();
    Ok(Layout { line, has_names: true, names, ..layout })
}

/// Returns the median of some numbers.
fn usual(numbers: impl Iterator<Item = usize>) -> usize {
    let mut numbers: Vec<usize> = numbers.collect();
    numbers.sort_unstable();
    numbers[numbers.len() / 2]
}

/// Returns the position of the row with the names.
fn guess(rows: &[Row], options: &Options) -> Result<usize, Error> {
    let count = usual(rows.iter().map(Row::count));
    let full = rows.iter().position(|row| row.count() >= count).expect("a row has the usual number of values");
    // If an empty line precedes a possible header row, and all rows above it are titles or narrower, these rows aren't
    // a part of the table.
    let is_set_off = |at: &usize| {
        let is_above = |row: &Row| row.is_title() || row.width() < rows[*at].width();
        rows[*at].number > rows[at - 1].number + 1 && rows[*at].are_names() && rows[..*at].iter().all(is_above)
    };
    let start = (1..=full).rfind(is_set_off).unwrap_or(0);
    let at = (start..full).find(|at| !rows[*at].is_title()).unwrap_or(full);
    let ambiguous = |at: usize| {
        let first = &rows[at];
        let second = &rows[at + 1];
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
    // The row may only name groups of columns, with the real header row below it.
    if at < full
        && rows[at + 1].count() > rows[at].count()
        && heads_numbers(&rows[at + 1..], options)
        && !heads_numbers(&rows[at..], options)
    {
        return Err(ambiguous(at));
    }
    check_names(&rows[at], &rows[at + 1..], options)?;
    if !options.all {
        check_units(&rows[at], &rows[at + 1..])?;
    }
    Ok(at)
}

/// Whether the first row has names: those of the existing table, or words above a column of numbers.
fn heads_numbers(rows: &[Row], options: &Options) -> bool {
    let names = &rows[0];
    let below = &rows[1..];
    let are_known =
        options.knows_table() && names.cells.iter().all(|it| it.is_blank() || options.target(it.bare()).is_some());
    are_known
        || (names.are_names() && (0..names.width()).any(|at| !names.cells[at].is_blank() && has_numbers(below, at)))
}

fn has_numbers(rows: &[Row], column: usize) -> bool {
    share(rows, column, Cell::is_number) == 1.0
}

/// Returns the fraction of a column's values that pass `test`, or 0 if the column has no values.
fn share(rows: &[Row], column: usize, test: impl Fn(&Cell) -> bool) -> f64 {
    let cells = rows.iter().filter_map(|row| row.cells.get(column));
    let values = cells.filter(|cell| !cell.is_blank() && cell.form != Form::Null);
    values.clone().filter(|cell| test(cell)).count() as f64 / values.count().max(1) as f64
}

/// Fails if the presumed header row has a number, a date or NULL, and may therefore be the first row of data.
fn check_names(names: &Row, below: &[Row], options: &Options) -> Result<(), Error> {
    let are_known = names.cells.iter().all(|cell| cell.is_blank() || options.target(cell.bare()).is_some());
    let mut values = names.cells.iter().filter(|cell| cell.is_value() || cell.text == escapes::NULL).peekable();
    if are_known || values.peek().is_none() {
        return Ok(());
    }
    // Columns are often named after years, as in `country,2023,2024,total`. Such a row is accepted if another of its
    // cells shows that it is a header.
    let are_labels = values.all(|cell| cell.bare().bytes().all(|byte| byte.is_ascii_digit()));
    if are_labels && stands_out(names, below) { Ok(()) } else { Err(names_or_values(names)) }
}

/// Returns a warning if the presumed header row looks like the rows below it. Fails instead if the file has `\N`,
/// because the programs that write NULL this way write no header by default.
fn doubt_names(names: &Row, below: &[Row]) -> Result<Option<String>, Error> {
    if below.is_empty() || stands_out(names, below) {
        return Ok(None);
    }
    if below.iter().flat_map(|row| &row.cells).any(|cell| cell.form == Form::Null && cell.text == escapes::NULL) {
        return Err(names_or_values(names));
    }
    Ok(Some(format!(
        "line {} is taken for the names, but looks like the other rows; --no-names imports it as a row",
        names.line
    )))
}

/// Whether a cell of `names` is a plain word, while most values below it have a digit or are e-mail addresses.
fn stands_out(names: &Row, below: &[Row]) -> bool {
    let is_data =
        |cell: &Cell| cell.form == Form::Bool || cell.text.contains(|sign: char| sign.is_ascii_digit() || sign == '@');
    names.cells.iter().enumerate().filter(|(_, name)| !name.is_blank() && name.form != Form::Null).any(|(at, name)| {
        (!is_data(name) && share(below, at, is_data) > 0.5)
            || (!name.is_value() && share(below, at, Cell::is_value) > 0.5)
    })
}

fn names_or_values(names: &Row) -> Error {
    Error::unusable(format!(
        "line {} seems to have values, not the names of the columns; --no-names says that the file has no names, and --skip {} \
         that these are the names",
        names.line,
        names.number - 1
    ))
}

/// Fails if the row below the header seems to have the units of the columns.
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

/// Whether the first value of a row is a word such as "Total".
pub(crate) fn has_label_of_total(row: &Row) -> bool {
    let first = row.cells.iter().find(|cell| !cell.is_blank());
    first.is_some_and(|first| first.form != Form::Literal && is_total(first.bare()))
}

/// Returns the error for the rows of totals in these `lines`.
pub(crate) fn totals(lines: &[u64]) -> Error {
    let list = lines.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    let them = if lines.len() == 1 { "it" } else { "it and the other such lines" };
    Error::unusable(format!(
        "line {} seems to have totals; --without {list} leaves {them} out, and --all takes every line",
        lines[0]
    ))
}

pub(crate) fn is_total(text: &str) -> bool {
    let text = text.strip_suffix(':').unwrap_or(text);
    match text.as_bytes() {
        _ if text.len() > 11 => false,
        // This is called for every row, and the first letter rules out most rows.
        [b'a' | b'A' | b'g' | b'G' | b's' | b'S' | b't' | b'T', ..] => {
            TOTALS.iter().any(|total| total.eq_ignore_ascii_case(text))
        }
        [0x80..=0xff, ..] => TOTALS.contains(&text.to_lowercase().as_str()),
        _ => false,
    }
}

impl Layout {
    /// Updates the form of each cell: recognises the quoted values that are strings, and the words that stand for NULL.
    pub(crate) fn interpret(&self, row: &mut Row, options: &Options) {
        let guesses_escapes = options.guesses_escapes();
        let has_own_nulls = !options.null.is_empty() || !options.nulls.is_empty();
        // Most cells are neither in quotes nor `\N`, and need no further look.
        let may_change = |cell: &Cell| has_own_nulls || cell.form == Form::Quoted || cell.text == escapes::NULL;
        for (at, cell) in row.cells.iter_mut().enumerate().filter(|(_, cell)| may_change(cell) && !cell.is_blank()) {
            let is_marked = || self.marks_texts && (are_needless(&cell.text) || self.quoted_names.contains(&at));
            cell.form = match cell.form {
                // The user's option overrides the file's quotes.
                Form::Plain | Form::Quoted | Form::Label if options.nulls.iter().any(|null| null == cell.bare()) => {
                    Form::Null
                }
                Form::Quoted if is_marked() => Form::Literal,
                Form::Plain if guesses_escapes && cell.text == escapes::NULL => Form::Null,
                Form::Plain | Form::Quoted | Form::Label if cell.bare() == options.null => Form::Null,
                form => form,
            };
        }
    }
}

impl Row {
    /// Number of cells with a value.
    pub(crate) fn count(&self) -> usize {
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
        !matches!(self.form, Form::Literal | Form::Date)
            && (numbers::is_number(self.bare()) || numbers::is_code(self.bare()))
    }

    /// Whether this is a number, a date or a time in any spelling, which a name rarely is.
    fn is_value(&self) -> bool {
        self.is_number() || (self.form != Form::Literal && dates::formats_of(self.bare()) != 0)
    }
}
