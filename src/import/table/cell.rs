//! Values as a file has them, and as they are stored.

use crate::Error;

/// A value as it is stored.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    Integer(i64),
    Real(f64),
    Text(String),
    Blob(Vec<u8>),
}

/// What the file itself declares about a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Form {
    /// A JSON object doesn't have this key, so the column gets its default.
    Absent,
    #[default]
    Null,
    /// A value without quotes in a text file. It may be a number or a date, and spaces around it may be padding.
    Plain,
    /// A value in quotes in a text file. It may be a number or a date too, but its spaces belong to it.
    Quoted,
    /// A text cell of a sheet.
    Label,
    /// A JSON string, an escaped formula, or a quoted value in a column where quotes mark strings (see
    /// [`super::quoting`]).
    Literal,
    /// A number of JSON or of a sheet. Its decimal separator is always a point.
    Number,
    Bool,
    /// A date, a time or a duration of a sheet, already spelled as SQLite spells it.
    Date,
    /// A formula of a sheet that no program has computed.
    Uncomputed,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Cell {
    pub form: Form,
    pub text: String,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Row {
    /// The line of a text or a sheet where the row begins.
    pub line: u64,
    /// The position of the row in the file, from 1, counting empty rows too. A row may span several lines.
    pub number: u64,
    pub cells: Vec<Cell>,
    /// Whether this row of a sheet has a formula that sums up the cells above it.
    pub has_total: bool,
}

/// A callback that gets the rows of a file one by one, and returns whether to continue. It may change the row, whose
/// buffers are reused for the next row.
pub(crate) type TakeRow<'a> = &'a mut dyn FnMut(&mut Row) -> Result<bool, Error>;

impl Form {
    /// Whether the file doesn't say if the value is a string, a number or a date.
    pub(crate) fn is_untyped(self) -> bool {
        matches!(self, Form::Plain | Form::Quoted)
    }

    /// Whether the file declares the value as a string.
    pub(crate) fn is_text(self) -> bool {
        matches!(self, Form::Label | Form::Literal)
    }
}

impl Cell {
    pub(crate) fn new(form: Form, text: impl Into<String>) -> Cell {
        Cell { form, text: text.into() }
    }

    /// Returns the text without the spaces that may be padding.
    pub(crate) fn bare(&self) -> &str {
        if matches!(self.form, Form::Plain | Form::Label) { self.text.trim_ascii() } else { &self.text }
    }

    pub(crate) fn is_blank(&self) -> bool {
        self.bare().is_empty()
    }
}

impl Row {
    /// Whether all cells of the row are blank. A quoted empty string doesn't count as blank.
    pub(crate) fn is_empty(&self) -> bool {
        self.cells.iter().all(|cell| cell.is_blank() && cell.form != Form::Quoted)
    }

    /// Number of cells up to the last one with a value.
    pub(crate) fn width(&self) -> usize {
        self.cells.iter().rposition(|cell| !cell.is_blank()).map_or(0, |last| last + 1)
    }
}

/// Whether CSV doesn't need quotes around `text`, so that quotes can only be there to mark it as a string. This isn't
/// so for a value with a space, because some programs quote all such values.
pub fn are_needless(text: &str) -> bool {
    !text.is_empty()
        && !text.bytes().any(|byte| matches!(byte, b',' | b';' | b'\t' | b'|' | b'"' | b'\r' | b'\n' | b' '))
}
