//! Checks that a download is a whole backup, by its content, while it arrives.
//!
//! HTTP can't always tell. A proxy that speaks HTTP/1.0 takes a broken connection for the end of a response without a length,
//! another one answers with its login page, and rqlite appends the text of an error to what it has sent.

use std::io::{self, Write};

use flate2::write::MultiGzDecoder;

use crate::error::Error;
use rqlite_storage::db::main_file::page_size;

/// The first byte of gzip, with which neither a database nor a dump begins.
const GZIP: u8 = 0x1f;

/// Size of a database's header in bytes.
const HEADER: usize = 100;

/// Number of bytes that an error shows of an answer that is no backup.
const SHOWN: usize = 40;

/// The last line of every dump. COMMIT is a reserved word, so it can't occur anywhere else without quotes.
const COMMIT: &[u8] = b"\nCOMMIT;\n";

/// What was asked for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Database,
    Dump,
}

/// What the content of a download proves, if nothing is wrong with it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Verdict {
    Whole,
    /// The database has no valid page count: SQLite before 3.7.0 has written it last.
    Unknown,
}

/// A download, of which only its beginning and a few numbers are kept.
pub(crate) struct Received {
    content: Content,
    /// Gets the bytes instead of `content` if they are compressed.
    gzip: Option<MultiGzDecoder<Content>>,
}

struct Content {
    kind: Kind,
    /// The first [`HEADER`] bytes.
    start: Vec<u8>,
    size: u64,
    sql: Sql,
}

/// Follows SQL text. `Splitter` would hold a whole statement, which can have gigabytes.
#[derive(Default)]
struct Sql {
    place: Place,
    /// The last bytes outside of quotes and comments.
    last: [u8; COMMIT.len()],
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Place {
    #[default]
    Code,
    /// After `-` or `/`, which may begin a comment.
    After(u8),
    /// In a literal, a name or a `--` comment, which ends with this byte.
    Until(u8),
    BlockComment,
    /// After a `*` in a block comment.
    Star,
}

impl Received {
    pub(crate) fn new(kind: Kind) -> Self {
        Self { content: Content::new(kind), gzip: None }
    }

    /// Takes the next bytes. Fails as soon as they can't be a backup.
    pub(crate) fn add(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if self.gzip.is_none() && self.content.size == 0 && bytes.first() == Some(&GZIP) {
            self.gzip = Some(MultiGzDecoder::new(Content::new(self.content.kind)));
        }
        let Some(gzip) = &mut self.gzip else {
            self.content.add(bytes);
            return self.content.check_start();
        };
        gzip.write_all(bytes).map_err(|error| incomplete(format!("gzip: {error}")))
    }

    /// Judges the download after its last byte.
    pub(crate) fn finish(self) -> Result<Verdict, Error> {
        let Some(gzip) = self.gzip else { return self.content.finish() };
        gzip.finish().map_err(|error| incomplete(format!("gzip: {error}")))?.finish()
    }
}

impl Content {
    fn new(kind: Kind) -> Self {
        Self { kind, start: Vec::new(), size: 0, sql: Sql::default() }
    }

    fn add(&mut self, bytes: &[u8]) {
        self.start.extend(bytes.iter().take(HEADER - self.start.len()));
        self.size += bytes.len() as u64;
        if self.kind == Kind::Dump {
            self.sql.add(bytes);
        }
    }

    fn check_start(&self) -> Result<(), Error> {
        let (magic, what): (&[u8], _) = match self.kind {
            Kind::Database => (b"SQLite format 3\0", "an SQLite database"),
            Kind::Dump => (b"PRAGMA ", "an SQL dump"),
        };
        if magic.iter().zip(&self.start).all(|(want, byte)| want == byte) {
            return Ok(());
        }
        let start = self.start[..self.start.len().min(SHOWN)].escape_ascii();
        Err(Error::Unexpected(format!("not {what}; it begins with \"{start}\"")))
    }

    fn finish(self) -> Result<Verdict, Error> {
        self.check_start()?;
        match self.kind {
            Kind::Database => self.count_pages(),
            Kind::Dump if self.sql.last == COMMIT => Ok(Verdict::Whole),
            Kind::Dump => Err(incomplete(format!("it ends after {} bytes, and not with COMMIT", self.size))),
        }
    }

    /// Source: <https://sqlite.org/fileformat2.html#in_header_database_size>.
    fn count_pages(&self) -> Result<Verdict, Error> {
        let (header, size) = (&self.start, self.size);
        if header.len() < HEADER {
            return Err(incomplete(format!("it has only {size} bytes")));
        }
        let number = |at: usize| u32::from_be_bytes(header[at..at + 4].try_into().expect("four bytes"));
        let page_size = page_size(header) as u64;
        if !page_size.is_power_of_two() {
            return Err(Error::Answer(format!("the backup is damaged: page size {page_size} is not a power of two")));
        }
        let want = u64::from(number(28)) * page_size;
        let has_page_count = want > 0 && number(24) == number(92);
        if has_page_count && size < want {
            return Err(incomplete(format!("it has {size} of {want} bytes")));
        }
        if size % page_size != 0 {
            return Err(incomplete(format!("it ends in the middle of a page, after {size} bytes")));
        }
        Ok(if has_page_count { Verdict::Whole } else { Verdict::Unknown })
    }
}

impl Write for Content {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.add(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Sql {
    fn add(&mut self, mut text: &[u8]) {
        loop {
            if let Place::Until(end) = self.place {
                text = &text[memchr::memchr(end, text).unwrap_or(text.len())..];
            }
            let Some((&byte, rest)) = text.split_first() else { return };
            text = rest;
            self.place = match (self.place, byte) {
                (Place::Until(b'\n'), _) => self.code(byte),
                (Place::Until(_), _) | (Place::Star, b'/') => Place::Code,
                (Place::BlockComment | Place::Star, b'*') => Place::Star,
                (Place::BlockComment | Place::Star, _) | (Place::After(b'/'), b'*') => Place::BlockComment,
                (Place::After(b'-'), b'-') => Place::Until(b'\n'),
                (Place::Code | Place::After(_), _) => self.code(byte),
            };
        }
    }

    /// Notes a byte outside of quotes and comments, and returns what it begins.
    fn code(&mut self, byte: u8) -> Place {
        self.last.copy_within(1.., 0);
        self.last[COMMIT.len() - 1] = byte;
        match byte {
            b'\'' | b'"' | b'`' => Place::Until(byte),
            b'[' => Place::Until(b']'),
            b'-' | b'/' => Place::After(byte),
            _ => Place::Code,
        }
    }
}

fn incomplete(why: String) -> Error {
    Error::Answer(format!("the backup is incomplete: {why}"))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    const DUMP: &str = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n\
        CREATE TABLE \"a\nCOMMIT;\n\"([b'\nCOMMIT;\n], `c\nCOMMIT;\n` /* it's **\nCOMMIT;\n**/, d -- it's\n);\n\
        INSERT INTO t VALUES('it''s;\nCOMMIT;\n',-1,1/'\nCOMMIT;\n',2-'--');\n\
        CREATE VIEW v AS SELECT 1 AS NOCOMMIT;\nCOMMIT;\n";

    fn judge(kind: Kind, bytes: &[u8], chunk: usize) -> Result<Verdict, String> {
        let mut received = Received::new(kind);
        let added = bytes.chunks(chunk).try_for_each(|chunk| received.add(chunk));
        added.and_then(|()| received.finish()).map_err(|error| error.to_string())
    }

    fn database() -> Vec<u8> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let sql = "PRAGMA page_size=512; CREATE TABLE t(a); INSERT INTO t VALUES(zeroblob(900))";
        rqlite_storage::db::engine::initialize(&std::env::temp_dir());
        rusqlite::Connection::open(file.path()).unwrap().execute_batch(sql).unwrap();
        fs::read(file.path()).unwrap()
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn nothing_but_the_whole_backup_passes() {
        for (kind, plain) in [(Kind::Database, database()), (Kind::Dump, DUMP.into())] {
            assert!(judge(kind, &gzip(&plain[..plain.len() / 3]), 1000).is_err(), "{kind:?}: cut before gzip");
            for whole in [gzip(&plain), plain] {
                for chunk in [1, 1000] {
                    assert_eq!(judge(kind, &whole, chunk), Ok(Verdict::Whole), "{kind:?}");
                    assert!(judge(kind, &[&whole[..], b"disk I/O error\n"].concat(), chunk).is_err(), "{kind:?}");
                }
                for length in 0..whole.len() {
                    assert!(judge(kind, &whole[..length], 1000).is_err(), "{kind:?}: {length} of {}", whole.len());
                }
            }
        }
    }

    #[test]
    fn an_old_database_has_no_page_count() {
        let mut old = database();
        old[92] ^= 1;
        assert_eq!(judge(Kind::Database, &old, 1000), Ok(Verdict::Unknown));
    }

    #[test]
    fn the_dumps_of_rqlite_pass() {
        let mut refused = Vec::new();
        for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fixtures/dumps")).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy();
            if name.ends_with(".rqlite-dump.sql") && judge(Kind::Dump, &fs::read(&path).unwrap(), 7).is_err() {
                refused.push(name.into_owned());
            }
        }
        assert_eq!(refused, [""; 0]);
    }
}
