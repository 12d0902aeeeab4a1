//! Writes the CSV of `.export`, which `.import` reads back unchanged.
//!
//! A value is quoted only if CSV needs that, or to *mark* it as a string. The strings of a column are marked if the
//! column also has numbers, or has a *misleading* string, which an import would read as something else, such as `123`.
//! Quotes mark a value only if CSV doesn't need them anyway. For the other values, the column's name is quoted too,
//! which marks all quoted values of the column. `docs/guide/import.md` has these rules from the reader's side.
//!
//! An escaped formula is quoted too. An import drops its apostrophe first, so these rules apply to the original string.

use std::io::{self, Write};

use super::rows::{Field, Kind};
use crate::output::formulas::{Formulas, looks_escaped};
use crate::settings::Settings;
use rqlite_import::table::quoting::{are_needless, is_for_numbers, is_misleading};

/// Finds out from all rows which quotes a table needs, and then writes the rows.
pub(super) struct Quotes<'a> {
    has_names: bool,
    null: String,
    columns: Vec<Column>,
    /// Whether the table has a row in which all values are NULL.
    has_empty_row: bool,
    /// `None`: strings are written exactly.
    formulas: Option<&'a Formulas>,
    /// Whether an exact string was written that an import takes for an escaped formula.
    pub has_false_escapes: bool,
}

#[derive(Clone, Default)]
struct Column {
    has_numbers: bool,
    has_texts: bool,
    has_misleading: bool,
    /// Whether the column has a string that its own quotes can't mark, because it would be quoted anyway. The next
    /// field says whether such a string is also misleading.
    has_unmarked: bool,
    has_unmarked_misleading: bool,
}

impl Column {
    /// Whether all strings of the column are quoted.
    fn is_marked(&self) -> bool {
        self.has_misleading || (self.has_numbers && self.has_texts)
    }

    /// Whether `text` is quoted to mark it. A string that looks escaped keeps its apostrophe only without quotes, but
    /// can't do without them among numbers.
    fn marks(&self, text: &str) -> bool {
        self.is_marked() && (self.has_numbers || !looks_escaped(text))
    }

    /// Whether the column's name is quoted, which marks all quoted values of the column as strings.
    fn marks_name(&self) -> bool {
        self.has_unmarked_misleading || (self.has_numbers && self.has_unmarked)
    }
}

impl<'a> Quotes<'a> {
    /// `types` has the declared type of each of the `count` columns, if the node has sent them.
    pub(super) fn new(settings: &Settings, count: usize, types: &[String], formulas: Option<&'a Formulas>) -> Self {
        let column = |at| Column {
            has_numbers: types.get(at).is_some_and(|kind: &String| is_for_numbers(kind)),
            ..Column::default()
        };
        let null = settings.null.clone().unwrap_or_default();
        Quotes {
            has_names: settings.headers,
            null,
            columns: (0..count).map(column).collect(),
            has_empty_row: false,
            formulas,
            has_false_escapes: false,
        }
    }

    /// Notes a row in the first pass.
    pub(super) fn add(&mut self, row: &[Field]) {
        self.has_empty_row |= row.iter().all(|field| field.kind == Kind::Null);
        let is_single = row.len() == 1;
        for (column, field) in self.columns.iter_mut().zip(row) {
            column.has_numbers |= field.kind == Kind::Number;
            if field.kind != Kind::Text {
                continue;
            }
            let text = field.text();
            let misleads = is_misleading(&text) || (!text.is_empty() && text == self.null);
            // Once `has_unmarked` is set, only a misleading string can change anything, so the test is skipped for the
            // others.
            let is_unmarked =
                (misleads || !column.has_unmarked) && !are_needless(&text) && (!text.is_empty() || is_single);
            column.has_texts = true;
            column.has_misleading |= misleads;
            column.has_unmarked |= is_unmarked;
            column.has_unmarked_misleading |= misleads && is_unmarked;
        }
    }

    pub(super) fn write_names(&mut self, names: &[String], out: &mut impl Write) -> io::Result<()> {
        if !self.has_names {
            return Ok(());
        }
        let mut are_all_quoted = true;
        for (at, name) in names.iter().enumerate() {
            let column = &self.columns[at];
            // A file that begins like this may be taken for another format, or its first line for a comment.
            let signs = ['[', '{', '<', '%', '/', '`', '#', '-', '\u{feff}'];
            let is_odd = at == 0 && (name.starts_with(signs) || name.starts_with("sep=") || self.has_empty_row);
            let is_marked = column.marks_name() || is_odd || name.starts_with(char::is_numeric) || is_misleading(name);
            out.write_all(if at > 0 { b"," } else { b"" })?;
            are_all_quoted &= self.write_text(name, is_marked, out)?;
        }
        // In a file that quotes every field, quotes don't mark strings. If all names are quoted, an empty name without
        // quotes is therefore added to the header.
        let lacks_plain = are_all_quoted && self.columns.iter().any(Column::is_marked);
        out.write_all(if lacks_plain { b",\n" } else { b"\n" })
    }

    pub(super) fn write_row(&mut self, row: &[Field], out: &mut impl Write) -> io::Result<()> {
        for (at, field) in row.iter().enumerate() {
            if at > 0 {
                out.write_all(b",")?;
            }
            match field.kind {
                Kind::Null if self.null.is_empty() => {}
                Kind::Null => write_field(&self.null, needs_quotes(&self.null), out)?,
                Kind::Number => out.write_all(&field.bytes)?,
                Kind::Text | Kind::Blob => {
                    let text = field.text();
                    self.write_text(&text, self.columns[at].marks(&text), out)?;
                }
            }
        }
        out.write_all(b"\n")
    }

    /// Writes a name or a string, and returns whether it is quoted.
    fn write_text(&mut self, text: &str, is_marked: bool, out: &mut impl Write) -> io::Result<bool> {
        if let Some(escaped) = self.formulas.and_then(|formulas| formulas.escape(text)) {
            return write_quoted(&escaped, out).map(|()| true);
        }
        let is_quoted = is_marked || needs_quotes(text);
        self.has_false_escapes |= is_quoted && looks_escaped(text);
        write_field(text, is_quoted, out).map(|()| is_quoted)
    }
}

/// Whether `text` has to be quoted in CSV. That includes values with other common separators than the comma, because a
/// reader has to guess which separator the file uses.
fn needs_quotes(text: &str) -> bool {
    let is_special = |byte| matches!(byte, b',' | b';' | b'\t' | b'|' | b'"' | b'\r' | b'\n');
    text.is_empty() || text == r"\." || text.trim().len() != text.len() || text.bytes().any(is_special)
}

fn write_field(text: &str, is_quoted: bool, out: &mut impl Write) -> io::Result<()> {
    if is_quoted { write_quoted(text, out) } else { out.write_all(text.as_bytes()) }
}

fn write_quoted(text: &str, out: &mut impl Write) -> io::Result<()> {
    out.write_all(b"\"")?;
    for part in text.split_inclusive('"') {
        out.write_all(part.as_bytes())?;
        out.write_all(if part.ends_with('"') { b"\"" } else { b"" })?;
    }
    out.write_all(b"\"")
}
