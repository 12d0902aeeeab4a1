//! Values as a file has them, and as they are stored.

/// A value as it is stored.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    Integer(i64),
    Real(f64),
    Text(String),
    Blob(Vec<u8>),
}

/// What the file says about a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Form {
    /// A JSON object doesn't have this name. Then the column has its default.
    Absent,
    Null,
    /// A value of a text with separators. It may be a number or a date, and spaces around it may be padding.
    Plain,
    /// The same in quotes, so without padding.
    Quoted,
    /// A text in a sheet.
    Label,
    /// A text in JSON, or in a file whose quotes mark texts.
    Literal,
    /// A number of JSON or of a sheet, with a decimal point.
    Number,
    Bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Cell {
    pub form: Form,
    pub text: String,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Row {
    /// The line of a text or a sheet where the row begins.
    pub line: u64,
    /// Counts the rows from 1 on, also the empty ones. A row may have several lines.
    pub number: u64,
    pub cells: Vec<Cell>,
}

impl Cell {
    pub(crate) fn new(form: Form, text: impl Into<String>) -> Cell {
        Cell { form, text: text.into() }
    }

    /// Returns the text without what may be padding.
    pub(crate) fn bare(&self) -> &str {
        if matches!(self.form, Form::Plain | Form::Label) { self.text.trim_ascii() } else { &self.text }
    }

    pub(crate) fn is_untyped(&self) -> bool {
        matches!(self.form, Form::Plain | Form::Quoted)
    }

    pub(crate) fn is_blank(&self) -> bool {
        self.bare().is_empty()
    }
}

impl Row {
    /// Whether the row has nothing, not even quotes.
    pub(crate) fn is_empty(&self) -> bool {
        self.cells.iter().all(|cell| cell.is_blank() && cell.form != Form::Quoted)
    }

    /// Number of cells up to the last one with a value.
    pub(crate) fn width(&self) -> usize {
        self.cells.iter().rposition(|cell| !cell.is_blank()).map_or(0, |last| last + 1)
    }
}

/// Whether quotes around `text` can only mean that it is a text. Some programs put them around all values with spaces.
pub fn are_needless(text: &str) -> bool {
    !text.is_empty() && !text.contains([',', ';', '\t', '|', '"', '\r', '\n', ' '])
}
