//! Checks from its content that a download is a complete backup, while the download arrives.
//!
//! A successful HTTP response doesn't prove that. A proxy that speaks HTTP/1.0 takes a broken connection for the end of
//! a response without a length. Another proxy may answer with its login page. And if rqlite fails during a backup, it
//! appends the error message to the data that it has already sent.

use std::io::{self, Write};

use flate2::write::MultiGzDecoder;

use crate::error::Error;
use rqlite_db::main_file::page_size;

/// The first byte of gzip, with which neither a database nor a dump begins.
const GZIP: u8 = 0x1f;

const HEADER_BYTES: usize = 100;

/// Number of bytes that an error message shows of a response that isn't a backup.
const SHOWN_BYTES: usize = 40;

/// The last line of every dump. COMMIT is a reserved word, so it can't occur anywhere else without quotes.
const COMMIT: &[u8] = b"\nCOMMIT;\n";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum BackupKind {
    Database,
    Dump,
}

/// What the content of a download proves, if it has no error.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Completeness {
    Complete,
    /// The database has no valid page count, because its last writer was SQLite before 3.7.0.
    Unknown,
}

/// Checks a download. Keeps only its first bytes and a few counters.
pub(crate) struct BackupCheck {
    inspector: Inspector,
    /// Gets the bytes instead of `inspector` if they are compressed.
    gzip: Option<MultiGzDecoder<Inspector>>,
}

struct Inspector {
    kind: BackupKind,
    /// The first [`HEADER_BYTES`] bytes.
    start: Vec<u8>,
    size: u64,
    sql: SqlScanner,
}

/// Tracks quotes and comments in SQL text. `Splitter` would hold a whole statement, which can have gigabytes.
#[derive(Default)]
struct SqlScanner {
    token: Token,
    /// The last bytes outside of quotes and comments.
    last: [u8; COMMIT.len()],
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Token {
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

impl BackupCheck {
    pub(crate) fn new(kind: BackupKind) -> Self {
        Self { inspector: Inspector::new(kind), gzip: None }
    }

    /// Takes the next bytes. Fails as soon as they can't be a backup.
    pub(crate) fn add(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if self.gzip.is_none() && self.inspector.size == 0 && bytes.first() == Some(&GZIP) {
            self.gzip = Some(MultiGzDecoder::new(Inspector::new(self.inspector.kind)));
        }
        let Some(gzip) = &mut self.gzip else {
            self.inspector.add(bytes);
            return self.inspector.check_start();
        };
        gzip.write_all(bytes).map_err(|error| incomplete(format!("gzip: {error}")))
    }

    /// Checks the download after its last byte.
    pub(crate) fn finish(self) -> Result<Completeness, Error> {
        let Some(gzip) = self.gzip else { return self.inspector.finish() };
        gzip.finish().map_err(|error| incomplete(format!("gzip: {error}")))?.finish()
    }
}

impl Inspector {
    fn new(kind: BackupKind) -> Self {
        Self { kind, start: Vec::new(), size: 0, sql: SqlScanner::default() }
    }

    fn add(&mut self, bytes: &[u8]) {
        self.start.extend(bytes.iter().take(HEADER_BYTES - self.start.len()));
        self.size += bytes.len() as u64;
        if self.kind == BackupKind::Dump {
            self.sql.add(bytes);
        }
    }

    fn check_start(&self) -> Result<(), Error> {
        let (magic, what): (&[u8], _) = match self.kind {
            BackupKind::Database => (b"SQLite format 3\0", "an SQLite database"),
            BackupKind::Dump => (b"PRAGMA ", "an SQL dump"),
        };
        if magic.iter().zip(&self.start).all(|(want, byte)| want == byte) {
            return Ok(());
        }
        let start = self.start[..self.start.len().min(SHOWN_BYTES)].escape_ascii();
        Err(Error::Unexpected(format!("not {what}; it begins with \"{start}\"")))
    }

    fn finish(self) -> Result<Completeness, Error> {
        self.check_start()?;
        match self.kind {
            BackupKind::Database => self.count_pages(),
            BackupKind::Dump if self.sql.last == COMMIT => Ok(Completeness::Complete),
            BackupKind::Dump => Err(incomplete(format!("it ends after {} bytes, and not with COMMIT", self.size))),
        }
    }

    /// Source: <https://sqlite.org/fileformat2.html#in_header_database_size>.
    fn count_pages(&self) -> Result<Completeness, Error> {
        let header = &self.start;
        let size = self.size;
        if header.len() < HEADER_BYTES {
            return Err(incomplete(format!("it has only {size} bytes")));
        }
        let number = |at: usize| u32::from_be_bytes(header[at..at + 4].try_into().expect("four bytes"));
        let page_size = page_size(header) as u64;
        if !page_size.is_power_of_two() {
            return Err(Error::DamagedBackup(format!("page size {page_size} is not a power of two").into()));
        }
        let want = u64::from(number(28)) * page_size;
        let has_page_count = want > 0 && number(24) == number(92);
        if has_page_count && size < want {
            return Err(incomplete(format!("it has {size} of {want} bytes")));
        }
        if !size.is_multiple_of(page_size) {
            return Err(incomplete(format!("it ends in the middle of a page, after {size} bytes")));
        }
        Ok(if has_page_count { Completeness::Complete } else { Completeness::Unknown })
    }
}

impl Write for Inspector {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.add(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SqlScanner {
    fn add(&mut self, mut text: &[u8]) {
        loop {
            if let Token::Until(end) = self.token {
                text = &text[memchr::memchr(end, text).unwrap_or(text.len())..];
            }
            let Some((&byte, rest)) = text.split_first() else { return };
            text = rest;
            self.token = match (self.token, byte) {
                (Token::Until(b'\n'), _) => self.code(byte),
                (Token::Until(_), _) | (Token::Star, b'/') => Token::Code,
                (Token::BlockComment | Token::Star, b'*') => Token::Star,
                (Token::BlockComment | Token::Star, _) | (Token::After(b'/'), b'*') => Token::BlockComment,
                (Token::After(b'-'), b'-') => Token::Until(b'\n'),
                (Token::Code | Token::After(_), _) => self.code(byte),
            };
        }
    }

    /// Records a byte that is outside of quotes and comments, and returns the scanner's next state.
    fn code(&mut self, byte: u8) -> Token {
        self.last.copy_within(1.., 0);
        self.last[COMMIT.len() - 1] = byte;
        match byte {
            b'\'' | b'"' | b'`' => Token::Until(byte),
            b'[' => Token::Until(b']'),
            b'-' | b'/' => Token::After(byte),
            _ => Token::Code,
        }
    }
}

fn incomplete(why: String) -> Error {
    Error::IncompleteBackup(why.into())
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

    fn check_download(kind: BackupKind, bytes: &[u8], chunk: usize) -> Result<Completeness, String> {
        let mut check = BackupCheck::new(kind);
        let added = bytes.chunks(chunk).try_for_each(|chunk| check.add(chunk));
        added.and_then(|()| check.finish()).map_err(|error| error.to_string())
    }

    fn database() -> Vec<u8> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let sql = "PRAGMA page_size=512; CREATE TABLE t(a); INSERT INTO t VALUES(zeroblob(900))";
        rqlite_db::setup::initialize(&std::env::temp_dir());
        rusqlite::Connection::open(file.path()).unwrap().execute_batch(sql).unwrap();
        fs::read(file.path()).unwrap()
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn only_a_complete_backup_passes() {
        for (kind, plain) in [(BackupKind::Database, database()), (BackupKind::Dump, DUMP.into())] {
            assert!(check_download(kind, &gzip(&plain[..plain.len() / 3]), 1000).is_err(), "{kind:?}: cut before gzip");
            for complete in [gzip(&plain), plain] {
                for chunk in [1, 1000] {
                    assert_eq!(check_download(kind, &complete, chunk), Ok(Completeness::Complete), "{kind:?}");
                    assert!(
                        check_download(kind, &[&complete[..], b"disk I/O error\n"].concat(), chunk).is_err(),
                        "{kind:?}"
                    );
                }
                for length in 0..complete.len() {
                    assert!(
                        check_download(kind, &complete[..length], 1000).is_err(),
                        "{kind:?}: {length} of {}",
                        complete.len()
                    );
                }
            }
        }
    }

    #[test]
    fn an_old_database_has_no_page_count() {
        let mut old = database();
        old[92] ^= 1;
        assert_eq!(check_download(BackupKind::Database, &old, 1000), Ok(Completeness::Unknown));
    }

    #[test]
    fn the_dumps_of_rqlite_pass() {
        let mut refused = Vec::new();
        for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fixtures/dumps")).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy();
            if name.ends_with(".rqlite-dump.sql")
                && check_download(BackupKind::Dump, &fs::read(&path).unwrap(), 7).is_err()
            {
                refused.push(name.into_owned());
            }
        }
        assert_eq!(refused, [""; 0]);
    }
}
