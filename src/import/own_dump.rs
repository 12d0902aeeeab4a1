//! What a load has to know about the dumps that nodes write (`db/dump.rs`): how they begin, and which encoding the database had.
//!
//! The text of a dump is always UTF-8. But a database stores its texts in UTF-8 or UTF-16, and doesn't check them. A value that
//! isn't valid in its encoding is dumped as bytes, which mean something else in a database with another one.

use rqlite_base::sql::Pragma;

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
    pub(crate) fn set_by(statement: &str) -> Option<TextEncoding> {
        TextEncoding::named(&Pragma::assigned(statement, "encoding")?)
    }
}

/// Whether a statement has a text that would change in a database with another encoding.
pub(crate) fn depends_on_encoding(statement: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(statement) else { return true };
    let is_cast = |at: usize| text[..at].ends_with("CAST(X") || text[..at].ends_with("CAST(x");
    memchr::memchr_iter(b'\'', statement).any(is_cast)
        || (memchr::memchr(0xef, statement).is_some() && text.contains(NONCHARACTERS))
}

/// Whether a text that begins with `start` is a dump that names its encoding. Its bytes are then those of the database.
pub(crate) fn names_encoding(start: &[u8]) -> bool {
    start.strip_prefix(HEADER.as_bytes()).is_some_and(|rest| rest.starts_with(b"PRAGMA encoding='"))
}

/// Whether a text that begins with `start` has the form that nodes write. Unlike them, `sqlite3` quotes only names that need it.
pub(crate) fn is_written_by_a_node(start: &[u8]) -> bool {
    const INSERT: &[u8] = b"\nINSERT INTO ";
    let mut tables = memchr::memmem::find_iter(start, INSERT).map(|at| &start[at + INSERT.len()..]);
    start.starts_with(HEADER.as_bytes())
        && tables.find(|table| !table.starts_with(b"sqlite_schema(")).is_none_or(|table| table.starts_with(b"\""))
}

/// Whether `text` is no more than the beginning of a dump, cut before its transaction begins. A dump that is cut later fails,
/// because it doesn't commit.
pub fn is_cut_header(text: &[u8]) -> bool {
    !text.is_empty() && HEADER.as_bytes().starts_with(text)
}
