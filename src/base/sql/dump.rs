//! What the writer and the reader of SQL dumps both have to know: how a dump begins, how long a statement may be, and
//! the encodings in which a database stores its texts.

use super::Pragma;

/// SQLite's limit on the length of a statement, in bytes.
pub const LENGTH_MAX: usize = 1_000_000_000;

/// The first lines of a dump. rqlite and the `sqlite3` shell write the same.
pub const HEADER: &str = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n";

/// The characters that SQLite replaces when it converts a text to UTF-16.
pub const NONCHARACTERS: [char; 2] = ['\u{fffe}', '\u{ffff}'];

/// The encoding in which a database stores its texts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TextEncoding {
    #[default]
    Utf8,
    Utf16Le,
    Utf16Be,
}

impl TextEncoding {
    /// Returns the encoding that `PRAGMA encoding` calls `name`.
    pub fn named(name: &str) -> Option<TextEncoding> {
        match name.to_ascii_lowercase().replace('-', "").as_str() {
            "utf8" => Some(TextEncoding::Utf8),
            "utf16" | "utf16le" => Some(TextEncoding::Utf16Le),
            "utf16be" => Some(TextEncoding::Utf16Be),
            _ => None,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            TextEncoding::Utf8 => "UTF-8",
            TextEncoding::Utf16Le => "UTF-16le",
            TextEncoding::Utf16Be => "UTF-16be",
        }
    }

    /// Returns the line that gives a new database this encoding.
    pub fn pragma(self) -> String {
        format!("PRAGMA encoding='{}';\n", self.name())
    }

    /// Returns the encoding that a statement sets, if it is such a pragma.
    pub fn set_by(statement: &str) -> Option<TextEncoding> {
        TextEncoding::named(&Pragma::assigned(statement, "encoding")?)
    }
}
