//! Backslash escapes, as PostgreSQL's `COPY` and MySQL write them: `\N` is NULL, `\n` a line break, `\\` a backslash.
//!
//! Such a file doesn't declare that it has escapes, and `C:\new` could be a path as well as two lines. [`Evidence`]
//! only finds out whether both interpretations are possible. The user then chooses one with an option.

use super::cell::{Cell, Form};
use super::tally::Seen;

/// The whole value that stands for NULL.
pub(crate) const NULL: &str = r"\N";

/// The line with which `COPY` may end its rows.
pub(crate) const END: &str = r"\.";

/// Returns the byte that `letter` stands for after a backslash, if PostgreSQL or MySQL writes that escape.
fn meaning(letter: u8) -> Option<u8> {
    Some(match letter {
        b'0' => 0,
        b'b' => 0x08,
        b't' => b'\t',
        b'n' => b'\n',
        b'v' => 0x0b,
        b'f' => 0x0c,
        b'r' => b'\r',
        b'\\' => b'\\',
        _ => return None,
    })
}

/// Returns the byte that `letter` stands for after a backslash. Any other character stands for itself, as in MySQL.
/// PostgreSQL would also read octal and hex escapes such as `\101`, but never writes them.
pub(crate) fn decode(letter: u8) -> u8 {
    meaning(letter).unwrap_or(letter)
}

/// Evidence for and against escapes, collected while the file is read without decoding them.
#[derive(Default)]
pub(crate) struct Evidence {
    has_null: bool,
    /// The first value that would be different with escapes.
    first_escape: Option<Seen>,
    /// Whether a backslash comes before a character that no program escapes, as in `C:\data`.
    has_plain_backslash: bool,
}

impl Evidence {
    pub(crate) fn add(&mut self, line: u64, cell: &Cell) {
        let bytes = cell.text.as_bytes();
        if !bytes.contains(&b'\\') {
            return;
        }
        if cell.text == NULL {
            self.has_null |= cell.form == Form::Null;
            return;
        }
        let mut rest = bytes;
        while let Some(at) = memchr::memchr(b'\\', rest) {
            // At the end of a value, a backslash may escape the separator or the line break that follows it.
            self.has_plain_backslash |= rest.get(at + 1).is_some_and(|&next| meaning(next).is_none() && next != b'"');
            rest = rest.get(at + 2..).unwrap_or_default();
        }
        self.first_escape.get_or_insert_with(|| Seen::new(line, &cell.text));
    }

    /// Whether the file writes NULL as `\N`, and can therefore distinguish NULL from the empty string.
    pub(crate) fn has_null(&self) -> bool {
        self.has_null
    }

    /// Returns a value with backslashes, if all backslashes of the file are valid escapes.
    pub(crate) fn possible_escape(&self) -> Option<&Seen> {
        self.first_escape.as_ref().filter(|_| !self.has_plain_backslash)
    }
}
