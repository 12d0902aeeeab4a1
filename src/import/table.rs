//! Reads a table from a file: delimited text such as CSV, JSON, or a workbook.
//!
//! The file is read twice instead of being held in memory. In the first pass, [`Table::open`] looks at all values of
//! each column and chooses the column's type. In the second pass, [`Table::rows`] converts the values, and may still
//! find one that can't be stored. Callers therefore collect the rows in a request or a temporary file, and write to the
//! database only after the last row. `docs/guide/import.md` has the rules.

pub mod quoting;
pub mod sql;

mod blobs;
mod cell;
mod column;
mod convert;
mod csv;
mod dates;
mod escapes;
mod formulas;
mod json;
mod layout;
mod numbers;
mod options;
mod source;
mod spellings;
mod stats;
mod survey;
mod tally;
mod workbook;
mod xlsx;

use std::collections::BTreeSet;
use std::io::{Read, Seek};

use self::blobs::Notation;
pub use self::cell::Value;
use self::cell::{Cell, Form, TakeRow};
use self::convert::{Note, Plan};
use self::layout::Layout;
pub use self::options::{Limits, Options, Target, separator};
use self::source::Source;
use self::survey::Survey;
use self::tally::{Tally, plural, shortened};
use super::Error;

/// Number of rows at the beginning of a file in which the header row is searched.
const SAMPLE_ROWS: usize = 200;

const WITHOUT: &str = "by --without";

/// A column of the table.
pub struct Column {
    pub name: String,
    /// Its type in the database.
    pub kind: String,
    /// Notes for the user on how the values are converted, with examples. They are filled in once [`Table::rows`] has
    /// read all rows.
    pub notes: Vec<String>,
    /// The column's index in the file.
    at: usize,
    plan: Plan,
}

impl Column {
    fn convert(&self, cell: &Cell, line: u64, notes: &mut Tally<Note>) -> Result<Value, Error> {
        let wrong = |why| format!("line {line}: column {} has '{}', {why}", self.name, shortened(&cell.text));
        self.plan.convert(cell, line, notes).map_err(|why| Error::unusable(wrong(why)))
    }
}

/// A callback that gets the line number and the values of each row, and returns whether to continue.
pub type TakeValues<'a> = &'a mut dyn FnMut(u64, &[Option<Value>]) -> Result<bool, Error>;

/// A table in a file, with a report that tells the user how the file is read.
pub struct Table<R> {
    source: Source<R>,
    options: Options,
    layout: Layout,
    pub columns: Vec<Column>,
    /// Number of rows.
    pub count: u64,
    /// Number of bytes in all values, as the file has them.
    pub bytes: u64,
    /// A one-line description of the file's format.
    pub description: String,
    /// Lines of the report that say how many lines of the file were read, and which were left out.
    pub lines: Vec<String>,
    /// Warnings about values that may have been meant differently than they are stored.
    pub warnings: Vec<String>,
    /// Whether the report has the notes on the converted values.
    has_notes: bool,
}

impl<R: Read + Seek> Table<R> {
    /// Makes the first pass over the whole file, which finds its format, its header row and the types of its columns.
    pub fn open(file: R, options: Options, limits: Limits) -> Result<Table<R>, Error> {
        let (source, description) = Source::open(file, &options, limits)?;
        let mut table = Table {
            source,
            options,
            layout: Layout::default(),
            columns: Vec::new(),
            count: 0,
            bytes: 0,
            description,
            lines: Vec::new(),
            warnings: Vec::new(),
            has_notes: false,
        };
        if !table.source.is_json() {
            let mut sample = Vec::new();
            let mut bytes = 0;
            table.for_each_row(&mut |row| {
                bytes += row.cells.iter().map(|cell| size_of::<Cell>() + cell.text.len()).sum::<usize>();
                sample.push(row.clone());
                Ok(sample.len() < SAMPLE_ROWS && bytes < limits.row)
            })?;
            table.layout = layout::find(sample, &table.options, table.source.separator())?;
        }
        let survey = table.survey()?;
        table.judge(&survey)?;
        Ok(table)
    }

    /// Reads all rows, checks their shape, and returns statistics on each column.
    fn survey(&mut self) -> Result<Survey, Error> {
        let is_json = self.source.is_json();
        let mut survey = Survey::new(&self.layout, &self.options, self.source.separator(), is_json);
        let (read, left_out) = self.for_each_row(&mut |row| Ok(survey.add(row)))?;
        self.warnings = survey.check(&self.layout, &self.options)?;
        if left_out.get(WITHOUT).map_or(0, |seen| seen.count) < self.options.without.len() as u64 {
            return Err(Error::unusable("--without names a line in which no row begins"));
        }
        if let Some(names) = self.source.names() {
            self.layout.names = names.to_vec();
            self.layout.has_names = true;
        }
        // With `--uneven`, rows may have more values than there are names.
        self.layout.names.resize(survey.columns.len(), String::new());
        if survey.columns.is_empty() && self.options.table.is_empty() {
            return Err(Error::unusable("the file has no rows with values"));
        }
        self.count = survey.rows;
        self.bytes = survey.bytes;
        self.warnings.extend(self.source.doubt(survey.non_ascii.take()));
        self.warnings.extend(self.layout.doubt.take());
        self.warnings
            .extend((self.count == 0 && !is_json).then(|| "the file has names of columns, but no rows".into()));
        let names = match self.layout.line {
            _ if is_json => String::new(),
            0 => "no names, ".into(),
            line => format!("names in line {line}, "),
        };
        let read = plural(read, if is_json { "object" } else { "line" });
        self.lines.push(format!("{read} read: {names}{}", plural(self.count, "row")));
        for (why, seen) in left_out.all() {
            self.lines.push(format!("left out: {} {why} ({})", plural(seen.count, "line"), seen.place()));
        }
        if self.source.unescaped() > 0 {
            let cells = plural(self.source.unescaped(), "cell");
            self.lines.push(format!("unescaped: {cells} with an apostrophe before a formula; --csv keeps it"));
        }
        Ok(survey)
    }

    /// Names the columns, and decides how each is stored.
    fn judge(&mut self, survey: &Survey) -> Result<(), Error> {
        let Layout { names, has_names, .. } = &self.layout;
        let mut stored = self.options.table.iter().filter(|target| !target.is_generated);
        let mut known = BTreeSet::new();
        for (at, (given, own)) in names.iter().zip(&survey.columns).enumerate() {
            let own = own.declared();
            let wanted = if given.is_empty() { format!("column{}", at + 1) } else { given.clone() };
            let is_free = |name: &String| name == &wanted || !names.iter().any(|it| it.eq_ignore_ascii_case(name));
            let mut free =
                std::iter::once(wanted.clone()).chain((2..).map(|n| format!("{wanted}_{n}"))).filter(is_free);
            let name =
                free.find(|name| known.insert(name.to_ascii_lowercase())).expect("there are more numbers than names");
            let target = if *has_names { self.options.target(&name) } else { stored.next() };
            match target {
                // Spreadsheets add empty columns at the end.
                None if given.is_empty() && own.values() == 0 => {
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
            let file = column::File {
                layout: &self.layout,
                separator: self.source.separator(),
                is_json: self.source.is_json(),
                spells_null: self.options.escapes == Some(true)
                    || (survey.escapes.has_null() && self.options.null.is_empty() && self.options.nulls.is_empty()),
                columns: &survey.columns,
                at,
            };
            let (plan, doubt) =
                column::judge(&self.options, target, &file).map_err(|why| Error::unusable(why.of(&name)))?;
            self.warnings
                .extend(doubt.map(|doubt| format!("column {name} {doubt}")).into_iter().chain(own.doubt_days(&name)));
            let kind = target.map_or(plan.kind.into(), |target| target.kind.clone());
            self.columns.push(Column { name, kind, notes: Vec::new(), at, plan });
        }
        let should_decode = matches!(self.options.blobs, Some(Notation::Hex | Notation::Base64));
        if should_decode && self.columns.iter().all(|column| column.plan.blobs.is_none()) {
            self.warnings
                .push("--blobs has decoded nothing; it needs a table with a BLOB column that gets values".into());
        }
        Ok(())
    }

    /// Calls `take` with the line number and the values of each row, in the order of `columns`, until `take` returns
    /// false. A value is `None` if a JSON object lacks that key. After the last row, the notes on the conversions are
    /// added to the report.
    ///
    /// Errors: a value can't be stored, or `take` has failed.
    pub fn rows(&mut self, take: TakeValues<'_>) -> Result<(), Error> {
        let columns = std::mem::take(&mut self.columns);
        let mut notes = vec![Tally::default(); columns.len()];
        let is_json = self.source.is_json();
        let mut values = Vec::new();
        let mut is_complete = true;
        let taken = self.for_each_row(&mut |row| {
            values.clear();
            for (column, notes) in columns.iter().zip(&mut notes) {
                values.push(match row.cells.get(column.at).filter(|cell| cell.form != Form::Absent) {
                    Some(cell) => Some(column.convert(cell, row.line, notes)?),
                    None if is_json => None,
                    // A short row, which `--uneven` has allowed.
                    None => Some(Value::Null),
                });
            }
            is_complete = take(row.line, &values)?;
            Ok(is_complete)
        });
        self.columns = columns;
        taken?;
        if is_complete && !std::mem::replace(&mut self.has_notes, true) {
            self.add_notes(&notes);
        }
        Ok(())
    }

    fn add_notes(&mut self, notes: &[Tally<Note>]) {
        for (column, notes) in self.columns.iter_mut().zip(notes) {
            for (note, seen) in notes.all() {
                let example = format!("{}, {}", plural(seen.count, "value"), seen.place());
                match note {
                    Note::Change(what) => column.notes.push(format!("{what} ({example})")),
                    Note::Doubt(what) => self.warnings.push(format!("column {}: {what} ({example})", column.name)),
                }
            }
        }
    }

    /// Calls `take` with each row of the table, until it returns false. Returns how many lines were read, and which
    /// were left out.
    fn for_each_row(&mut self, take: TakeRow<'_>) -> Result<(u64, Tally<&'static str>), Error> {
        let options = &self.options;
        let layout = &self.layout;
        let is_json = self.source.is_json();
        let mut left_out = Tally::default();
        let mut is_fenced = false;
        let read = self.source.for_each_row(&mut |row| {
            let first = row.cells.first().map_or("", |cell| cell.text.as_str());
            let is_fence = first.starts_with("```") && row.cells.len() == 1 && (row.line == 1 || is_fenced);
            is_fenced |= is_fence;
            let is_hint =
                row.line == 1 && first.starts_with("sep=") && first.len() <= 5 && row.cells[0].form != Form::Quoted;
            let is_end = row.cells.len() == 1
                && (first == "\u{1a}"
                    || (first == escapes::END && row.cells[0].form == Form::Plain && !options.as_text));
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
                () if is_fence || is_hint || is_end => "for other programs",
                () if row.line < layout.line => "above the names",
                () if row.is_empty() && row.cells.len() < layout.names.len() => "without values",
                () if row.is_empty() && !layout.has_empty_rows => "without values; --all imports them",
                () => {
                    layout.interpret(row, options);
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
