//! What a load has to know about the dumps that nodes write (`src/db/copies/dump.rs`): how they begin, and which
//! encoding the database had.
//!
//! A dump is always written in UTF-8. A database, however, stores its strings in UTF-8 or UTF-16, and doesn't validate
//! them. A string that isn't valid in the database's encoding is dumped as raw bytes, and these bytes would mean
//! something else in a database with another encoding.

pub use rqlite_base::sql::dump::{HEADER, NONCHARACTERS, TextEncoding};

/// Whether a statement contains a string that would change in a database with another encoding.
pub(crate) fn depends_on_encoding(statement: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(statement) else { return true };
    let is_cast = |at: usize| text[..at].ends_with("CAST(X") || text[..at].ends_with("CAST(x");
    memchr::memchr_iter(b'\'', statement).any(is_cast)
        || (memchr::memchr(0xef, statement).is_some() && text.contains(NONCHARACTERS))
}

/// Whether a text that begins with `start` is a dump that names its encoding. Such a dump contains the database's
/// bytes, which must not be converted.
pub(crate) fn names_encoding(start: &[u8]) -> bool {
    start.strip_prefix(HEADER.as_bytes()).is_some_and(|rest| rest.starts_with(b"PRAGMA encoding='"))
}

/// Whether a text that begins with `start` looks like a dump that a node has written. A node quotes the name of every
/// table, while `sqlite3` quotes only the names that need it.
pub(crate) fn is_written_by_a_node(start: &[u8]) -> bool {
    const INSERT: &[u8] = b"\nINSERT INTO ";
    let mut tables = memchr::memmem::find_iter(start, INSERT).map(|at| &start[at + INSERT.len()..]);
    start.starts_with(HEADER.as_bytes())
        && tables.find(|table| !table.starts_with(b"sqlite_schema(")).is_none_or(|table| table.starts_with(b"\""))
}

/// Whether `text` is a dump that was truncated within its header, before its transaction begins. A dump that is
/// truncated later needs no such check: its load fails, because the `COMMIT` is missing.
pub fn is_cut_header(text: &[u8]) -> bool {
    !text.is_empty() && HEADER.as_bytes().starts_with(text)
}
