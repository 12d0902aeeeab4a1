//! Writes the CSV of `.export`, which `.import` reads back unchanged.
//!
//! A value has quotes only if CSV needs them, or if its column has a text that would be read as something else. `docs/guide/import.md`
//! says what such quotes mean.

use std::io::{self, Write};

use super::results::{Sink, Value};
use super::settings::Settings;
use rqlite_import::table::quoting::{are_needless, is_for_numbers, is_misleading};

/// Finds out which quotes a table needs.
pub(crate) struct Quotes {
    has_names: bool,
    null: String,
    columns: Vec<Column>,
    /// Whether all values of a row are NULL.
    has_empty_row: bool,
}

#[derive(Clone, Default)]
struct Column {
    has_numbers: bool,
    has_texts: bool,
    has_misleading: bool,
    /// Whether quotes alone don't mark some text, or some misleading one.
    has_unmarked: bool,
    has_unmarked_misleading: bool,
}

pub(crate) struct Csv<'a> {
    pub out: &'a mut dyn Write,
    pub quotes: Quotes,
}

impl Quotes {
    /// `types` has the declared type of each column.
    pub(crate) fn new(settings: &Settings, types: &[String]) -> Quotes {
        let column = |kind: &String| Column { has_numbers: is_for_numbers(kind), ..Column::default() };
        let null = settings.null.clone().unwrap_or_default();
        Quotes { has_names: settings.headers, null, columns: types.iter().map(column).collect(), has_empty_row: false }
    }
}

impl Column {
    /// Whether all its texts get quotes.
    fn is_marked(&self) -> bool {
        self.has_misleading || (self.has_numbers && self.has_texts)
    }

    /// Whether its name gets quotes, which mark all its values that have them.
    fn marks_name(&self) -> bool {
        self.has_unmarked_misleading || (self.has_numbers && self.has_unmarked)
    }
}

impl Sink for Quotes {
    fn columns(&mut self, names: &[Value]) -> io::Result<()> {
        self.columns.resize(names.len(), Column::default());
        Ok(())
    }

    fn row(&mut self, row: &[Value]) -> io::Result<()> {
        self.has_empty_row |= row.iter().all(Value::is_null);
        let is_single = row.len() == 1;
        for (column, value) in self.columns.iter_mut().zip(row).filter(|(_, value)| !value.is_null()) {
            let Some(text) = text(value) else {
                column.has_numbers = true;
                continue;
            };
            let misleads = is_misleading(&text) || (!text.is_empty() && text == self.null);
            let is_unmarked = !are_needless(&text) && (!text.is_empty() || is_single);
            column.has_texts = true;
            column.has_misleading |= misleads;
            column.has_unmarked |= is_unmarked;
            column.has_unmarked_misleading |= misleads && is_unmarked;
        }
        Ok(())
    }
}

impl Sink for Csv<'_> {
    fn columns(&mut self, names: &[Value]) -> io::Result<()> {
        let Quotes { has_names: true, columns, has_empty_row, .. } = &self.quotes else { return Ok(()) };
        let name = |(at, (name, column)): (usize, (&Value, &Column))| {
            let name = name.text();
            // A file that begins like this may be taken for another format, or its first line for a comment.
            let signs = ['[', '{', '<', '%', '/', '`', '#', '-', '\u{feff}'];
            let is_odd = at == 0 && (name.starts_with(signs) || name.starts_with("sep="));
            field(
                &name,
                column.marks_name() || (at == 0 && *has_empty_row) || is_odd || name.starts_with(char::is_numeric),
            )
        };
        let names: Vec<String> = names.iter().zip(columns).enumerate().map(name).collect();
        // If everything has quotes, they say nothing.
        let lacks_plain = names.iter().all(|name| name.starts_with('"')) && columns.iter().any(Column::is_marked);
        writeln!(self.out, "{}{}", names.join(","), if lacks_plain { "," } else { "" })
    }

    fn row(&mut self, row: &[Value]) -> io::Result<()> {
        let value = |(value, column): (&Value, &Column)| match text(value) {
            Some(text) => field(&text, column.is_marked()),
            None if value.is_null() && self.quotes.null.is_empty() => String::new(),
            None if value.is_null() => field(&self.quotes.null, false),
            None => value.json().into(),
        };
        writeln!(self.out, "{}", row.iter().zip(&self.quotes.columns).map(value).collect::<Vec<_>>().join(","))
    }
}

fn text(value: &Value) -> Option<String> {
    value.json().starts_with('"').then(|| value.text())
}

/// Other separators get quotes too, because a reader has to guess which one a file has.
fn field(text: &str, is_marked: bool) -> String {
    let needs_quotes = text.is_empty()
        || text == r"\."
        || text.trim() != text
        || text.contains([',', ';', '\t', '|', '"', '\r', '\n']);
    if is_marked || needs_quotes { format!("\"{}\"", text.replace('"', "\"\"")) } else { text.into() }
}
