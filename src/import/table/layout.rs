//! Finds the header row of a sheet or a text. There may be titles above it, units below it, and totals at the end.

use super::{Cell, Options, Row};
use crate::Error;
use crate::table::numbers;

/// The header row of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Layout {
    /// The line with the names. 0: there is none.
    pub names_line: u64,
    /// One for each column; empty where the file has none.
    pub names: Vec<String>,
}

/// Words with which a row of totals begins.
const TOTALS: &[&str] =
    &["total", "totals", "grand total", "sum", "summe", "gesamt", "somme", "suma", "totale", "итого", "合计"];

/// Finds the names in the first rows of a file. Rows without values are left out in `rows`.
pub(crate) fn find(rows: &[Row], options: &Options) -> Result<Layout, Error> {
    let Some(first) = rows.first() else { return Ok(Layout::default()) };
    if !options.has_names {
        let width = rows.iter().map(Row::width).max().unwrap_or_default();
        return Ok(Layout { names_line: 0, names: (1..=width).map(|number| format!("column{number}")).collect() });
    }
    // `--skip` names the header line, so there is nothing to guess.
    if options.skip.is_some() {
        return Ok(Layout::at(first));
    }
    let usual = usual_count(rows);
    let at = rows.iter().position(|row| row.count() >= usual).expect("a row has the usual number of values");
    let mut names = &rows[at];
    let above = at.checked_sub(1).map(|above| &rows[above]);
    // A row directly above has some names: those of groups, or all but the first.
    if let Some(above) = above.filter(|above| above.line + 1 == names.line && !above.is_title()) {
        if names.are_names() {
            return Err(Error::unusable(format!(
                "the names of the columns may be in line {} or {}; --skip {} takes the second, and --skip {} the first",
                above.line,
                names.line,
                above.line,
                above.line - 1,
            )));
        }
        names = above;
    }
    let below: Vec<&Row> = rows.iter().filter(|row| row.line > names.line).collect();
    check_names(names, &below)?;
    check_units(names, &below)?;
    Ok(Layout::at(names))
}

impl Layout {
    fn at(row: &Row) -> Layout {
        let names = row.cells[..row.width()].iter().map(Cell::shown).collect();
        Layout { names_line: row.line, names }
    }
}

/// Returns how many values most rows have.
fn usual_count(rows: &[Row]) -> usize {
    let mut counts: Vec<usize> = rows.iter().map(Row::count).collect();
    counts.sort_unstable();
    counts[counts.len() / 2]
}

/// Fails if the first row has the same kinds of values as the others.
fn check_names(names: &Row, below: &[&Row]) -> Result<(), Error> {
    if names.are_names() || below.is_empty() {
        return Ok(());
    }
    let is_same = |column: usize| {
        let mut values = below.iter().filter_map(|row| row.cells.get(column)).filter(|cell| !cell.is_missing());
        let is_number = names.cells[column].is_number();
        names.cells[column].is_missing() || values.all(|cell| cell.is_number() == is_number)
    };
    if (0..names.width()).all(is_same) {
        return Err(Error::unusable(format!(
            "line {0} seems to have values, not the names of the columns; --no-names says that the file has no names, and --skip {1} \
             that these are the names",
            names.line,
            names.line - 1
        )));
    }
    Ok(())
}

/// Fails if there are units below the names.
fn check_units(names: &Row, below: &[&Row]) -> Result<(), Error> {
    let [first, others @ ..] = below else { return Ok(()) };
    let is_unit = |(column, cell): (usize, &Cell)| {
        let mut values =
            others.iter().filter_map(|row| row.cells.get(column)).filter(|cell| !cell.is_missing()).peekable();
        cell.is_missing() || (!cell.is_number() && values.peek().is_some() && values.all(Cell::is_number))
    };
    if first.count() < names.count() && first.cells.iter().enumerate().all(is_unit) {
        return Err(Error::unusable(format!(
            "line {0} seems to have the units of the numbers below; --without {0} leaves it out, and --all takes every line",
            first.line
        )));
    }
    Ok(())
}

/// Fails if the last row has the totals of the rows before it.
pub(crate) fn check_totals(last: &Row, columns: usize) -> Result<(), Error> {
    let first = last.cells.iter().find(|cell| !cell.is_missing()).map(Cell::shown).unwrap_or_default().to_lowercase();
    if last.count() < columns && TOTALS.contains(&first.trim_end_matches(':')) {
        return Err(Error::unusable(format!(
            "line {0} seems to have totals; --without {0} leaves it out, and --all takes every line",
            last.line
        )));
    }
    Ok(())
}

impl Row {
    /// Number of cells up to the last one with a value.
    pub(crate) fn width(&self) -> usize {
        self.cells.iter().rposition(|cell| !cell.is_missing()).map_or(0, |last| last + 1)
    }

    /// Number of cells with a value.
    fn count(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.is_missing()).count()
    }

    /// Whether this is a line of text above a table, and not a part of it.
    fn is_title(&self) -> bool {
        let is_first = self.cells.first().is_some_and(|cell| !cell.is_missing());
        is_first
            && (self.count() == 1 || self.cells[0].shown().starts_with('#') || self.cells[0].shown().ends_with(':'))
    }

    /// Whether all cells may be names of columns.
    fn are_names(&self) -> bool {
        self.cells.iter().all(|cell| cell.is_missing() || !cell.is_number())
    }
}

impl Cell {
    /// Whether this is a number, a date, or another value that begins with a digit.
    fn is_number(&self) -> bool {
        match self {
            Cell::Typed(value) => value.is_number(),
            Cell::Missing | Cell::Absent => false,
            Cell::Text(text) | Cell::Literal(text) => numbers::is_number(text) || numbers::is_code(text),
        }
    }
}
