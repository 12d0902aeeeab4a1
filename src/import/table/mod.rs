//! Reads a table from a file, as people and spreadsheets save it: a text with separators, JSON, or a workbook.
//!
//! The file is read three times: to judge each column by its values, to try their conversion, and to get the rows. So nothing is
//! written before the whole file is checked, and memory doesn't grow with its size. `docs/guide/import.md` has the rules.

pub mod quoting;
pub mod sql;

mod cell;
mod column;
mod convert;
mod csv;
mod dates;
mod json;
mod layout;
mod numbers;
mod options;
mod source;
mod tally;
mod workbook;
mod xlsx;

use std::collections::BTreeSet;
use std::io::{Read, Seek};

pub use self::cell::Value;
use self::cell::{Cell, Form, Row};
use self::column::Stats;
use self::convert::{Note, Plan};
use self::layout::Layout;
pub use self::options::{Limits, Options, Target, separator};
use self::source::Source;
use self::tally::{Tally, plural, shortened};
use super::Error;

/// Number of rows in which the names of the columns are searched.
const SAMPLE_ROWS: usize = 200;

/// Number of wrong rows that a message names.
const ROWS_NAMED: usize = 10;

const WITHOUT: &str = "by --without";

/// A column of the table.
pub struct Column {
    pub name: String,
    /// Its type in the database.
    pub kind: String,
    /// What is converted, with examples.
    pub notes: Vec<String>,
    /// The column's index in the file.
    at: usize,
    plan: Plan,
}

/// A table in a file, with the report on it.
pub struct Table<R> {
    source: Source<R>,
    options: Options,
    layout: Layout,
    pub columns: Vec<Column>,
    /// Number of rows.
    pub count: u64,
    /// The format, in one line.
    pub description: String,
    /// How many lines were read, and what has become of them.
    pub lines: Vec<String>,
    /// What may mean something else than what is stored.
    pub warnings: Vec<String>,
}

impl<R: Read + Seek> Table<R> {
    /// Reads a whole file to learn what is in it.
    pub fn open(file: R, options: Options, limits: Limits) -> Result<Table<R>, Error> {
        let (source, description) = Source::open(file, &options, limits)?;
        let (layout, columns, lines, warnings) = Default::default();
        let mut table = Table { source, options, layout, columns, count: 0, description, lines, warnings };
        if !table.source.is_json() {
            let (mut sample, mut bytes) = (Vec::new(), 0);
            table.for_each_row(&mut |row| {
                bytes += row.cells.iter().map(|cell| size_of::<Cell>() + cell.text.len()).sum::<usize>();
                sample.push(row);
                Ok(sample.len() < SAMPLE_ROWS && bytes < limits.row)
            })?;
            table.layout = layout::find(sample, &table.options, table.source.separator())?;
        }
        let stats = table.measure()?;
        table.judge(&stats)?;
        table.convert_all()?;
        Ok(table)
    }

    /// Checks the shape of the rows, and returns what each column has.
    fn measure(&mut self) -> Result<Vec<Stats>, Error> {
        let (width, is_json) = (self.layout.names.len(), self.source.is_json());
        let mut stats = vec![Stats::default(); width];
        let (mut count, mut last, mut wrong) = (0, None, Vec::new());
        // The first value that shows whether the guess of the encoding is right.
        let mut non_ascii = None;
        let (separator, mut quotes, mut has_quoted) = (self.source.separator(), Tally::default(), false);
        let (read, left_out) = self.for_each_row(&mut |row| {
            for (cell, separator) in row.cells.iter().filter_map(|cell| Some((cell, separator?))) {
                has_quoted |= matches!(cell.form, Form::Quoted | Form::Literal);
                csv::doubt_quotes(cell, separator, width)
                    .inspect(|why| quotes.add(*why, row.line, || cell.text.clone()));
            }
            let has = if row.width() > width { row.width() } else { row.cells.len().min(width) };
            if has != width && !is_json {
                wrong.push(format!("line {} has {} instead of {width}", row.line, plural(has as u64, "value")));
            }
            stats.resize(if is_json { row.cells.len() } else { width }, Stats::default());
            let columns = stats.len();
            stats.iter_mut().zip(&row.cells).for_each(|(stats, cell)| stats.add(row.line, cell, columns));
            non_ascii =
                non_ascii.take().or_else(|| Some(shortened(&row.cells.iter().find(|it| !it.text.is_ascii())?.text)));
            (count, last) = (count + 1, Some(row));
            Ok(wrong.len() < ROWS_NAMED)
        })?;
        if !wrong.is_empty() {
            wrong.extend(
                (width == 1).then(|| "for a single column, give --separator a sign that the file lacks".into()),
            );
            return Err(Error::unusable(wrong.join("\n")));
        }
        if let Some(last) = last.filter(|_| !is_json && !self.options.all) {
            layout::check_totals(&last, width, stats.iter().any(Stats::ends_with_sum))?;
        }
        if left_out.get(WITHOUT).map_or(0, |seen| seen.count) < self.options.without.len() as u64 {
            return Err(Error::unusable("--without names a line in which no row begins"));
        }
        for (why, seen) in quotes.all().filter(|_| has_quoted) {
            self.warnings.push(format!("{why} ({}); --no-quotes keeps all quotes", seen.place()));
        }
        if let Some(names) = self.source.names() {
            (self.layout.names, self.layout.has_names) = (names.to_vec(), true);
        }
        if stats.is_empty() && self.options.table.is_empty() {
            return Err(Error::unusable("the file has no rows with values"));
        }
        self.warnings.extend(self.source.doubt(non_ascii));
        self.warnings.extend((count == 0 && !is_json).then(|| "the file has names of columns, but no rows".into()));
        let names = match self.layout.line {
            _ if is_json => String::new(),
            0 => "no names, ".into(),
            line => format!("names in line {line}, "),
        };
        self.lines.push(format!(
            "{} read: {names}{}",
            plural(read, if is_json { "object" } else { "line" }),
            plural(count, "row")
        ));
        for (why, seen) in left_out.all() {
            self.lines.push(format!("left out: {} {why} ({})", plural(seen.count, "line"), seen.place()));
        }
        self.count = count;
        Ok(stats)
    }

    /// Names the columns, and decides how each is stored.
    fn judge(&mut self, stats: &[Stats]) -> Result<(), Error> {
        let Layout { names, has_names, .. } = &self.layout;
        let mut stored = self.options.table.iter().filter(|target| !target.is_generated);
        let mut known = BTreeSet::new();
        for (at, (given, own)) in names.iter().zip(stats).enumerate() {
            let wanted = if given.is_empty() { format!("column{}", at + 1) } else { given.clone() };
            let is_free = |name: &String| name == &wanted || !names.iter().any(|it| it.eq_ignore_ascii_case(name));
            let mut free =
                std::iter::once(wanted.clone()).chain((2..).map(|n| format!("{wanted}_{n}"))).filter(is_free);
            let name =
                free.find(|name| known.insert(name.to_ascii_lowercase())).expect("there are more numbers than names");
            let target = if *has_names { self.options.target(&name) } else { stored.next() };
            match target {
                // Spreadsheets add empty columns at the end.
                None if given.is_empty() && own.is_empty() => {
                    self.lines.push(format!("left out: column {}, which has neither a name nor values", at + 1));
                    continue;
                }
                Some(Target { is_generated: true, .. }) => {
                    self.warnings.push(format!("column {name} is left out, because the table computes it"));
                    continue;
                }
                None if self.options.knows_table() => {
                    let hint = "; if the file has no names, use --no-names, and if it has others, --skip 1 --no-names";
                    let why = if *has_names {
                        format!("no column named {name}{}", if self.source.is_json() { "" } else { hint })
                    } else {
                        format!("only {}", plural(at as u64, "column"))
                    };
                    return Err(Error::unusable(format!("the table has {why}")));
                }
                _ if name != wanted => {
                    self.warnings.push(format!("two columns are called {wanted} for SQLite, so one becomes {name}"))
                }
                _ => {}
            }
            let name = target.filter(|it| !it.name.is_empty()).map_or(name, |it| it.name.clone());
            let file = column::File { layout: &self.layout, separator: self.source.separator(), columns: stats, at };
            let (plan, doubt) =
                own.judge(&self.options, target, &file).map_err(|why| Error::unusable(why.of(&name)))?;
            self.warnings
                .extend(doubt.map(|doubt| format!("column {name} {doubt}")).into_iter().chain(own.doubt_days(&name)));
            let kind = target.map_or(plan.kind.into(), |target| target.kind.clone());
            self.columns.push(Column { name, kind, notes: Vec::new(), at, plan });
        }
        Ok(())
    }

    /// Fails if a value can't be stored. Notes what happens to the others.
    fn convert_all(&mut self) -> Result<(), Error> {
        let mut notes = vec![Tally::default(); self.columns.len()];
        self.converted(&mut |_, _| Ok(true), &mut notes)?;
        for (column, notes) in self.columns.iter_mut().zip(notes) {
            for (note, seen) in notes.all() {
                let (count, place) = (plural(seen.count, "value"), seen.place());
                match note {
                    Note::Change(what) => column.notes.push(format!("{what} ({count}, {place})")),
                    Note::Doubt(what) => {
                        self.warnings.push(format!("column {}: {what} ({count}, {place})", column.name))
                    }
                }
            }
        }
        Ok(())
    }

    /// Calls `take` with the line and the values of each row, in the order of `columns`, until it returns false. `None`: the row
    /// says nothing about this column.
    pub fn rows(&mut self, take: &mut dyn FnMut(u64, Vec<Option<Value>>) -> Result<bool, Error>) -> Result<(), Error> {
        self.converted(take, &mut vec![Tally::default(); self.columns.len()])
    }

    fn converted(
        &mut self,
        take: &mut dyn FnMut(u64, Vec<Option<Value>>) -> Result<bool, Error>,
        notes: &mut [Tally<Note>],
    ) -> Result<(), Error> {
        let columns = std::mem::take(&mut self.columns);
        let taken = self.for_each_row(&mut |Row { line, cells, .. }| {
            let value = |(column, notes): (&Column, &mut Tally<Note>)| {
                let Some(cell) = cells.get(column.at).filter(|cell| cell.form != Form::Absent) else { return Ok(None) };
                let wrong = |why| format!("line {line}: column {} has '{}', {why}", column.name, shortened(&cell.text));
                column.plan.convert(cell, line, notes).map(Some).map_err(|why| Error::unusable(wrong(why)))
            };
            take(line, columns.iter().zip(&mut *notes).map(value).collect::<Result<_, _>>()?)
        });
        self.columns = columns;
        taken.map(drop)
    }

    /// Calls `take` with each row of the table, until it returns false. Returns how many lines were read, and which were left out.
    fn for_each_row(
        &mut self,
        take: &mut dyn FnMut(Row) -> Result<bool, Error>,
    ) -> Result<(u64, Tally<&'static str>), Error> {
        let (options, layout, is_json) = (&self.options, &self.layout, self.source.is_json());
        let (mut left_out, mut is_fenced) = (Tally::default(), false);
        let read = self.source.for_each_row(&mut |mut row| {
            let first = row.cells.first().map_or("", |cell| cell.text.as_str());
            let is_fence = first.starts_with("```") && row.cells.len() == 1 && (row.line == 1 || is_fenced);
            is_fenced |= is_fence;
            let is_hint =
                row.line == 1 && first.starts_with("sep=") && first.len() <= 5 && row.cells[0].form != Form::Quoted;
            let why = match () {
                () if options.without.contains(&row.line) => WITHOUT,
                () if row.number <= options.skip.unwrap_or(0) => "by --skip",
                () if is_json => {
                    row.cells
                        .iter_mut()
                        .filter(|it| options.nulls.contains(&it.text))
                        .for_each(|it| it.form = Form::Null);
                    return take(row);
                }
                () if row.line == layout.line => return Ok(true),
                () if is_fence || is_hint || (first == "\u{1a}" && row.cells.len() == 1) => "for other programs",
                () if row.line < layout.line => "above the names",
                () if row.is_empty() && row.cells.len() < layout.names.len() => "without values",
                () if row.is_empty() && !layout.has_empty_rows => "without values; --all imports them",
                () => {
                    layout.interpret(&mut row, options);
                    return take(row);
                }
            };
            left_out.add(why, row.line, || first.trim().into());
            Ok(true)
        })?;
        Ok((read, left_out))
    }
}

#[cfg(test)]
mod tests;
