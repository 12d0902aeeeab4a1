//! Stores the rest of a result in `tmp/` when a checkpoint waits for a read whose client hasn't taken everything yet
//! (`docs/design/hazards.md#h15`).
//!
//! ```text
//! cursor ─► Recorder ─► tmp/result-N ─► Spool ─► the client's sink, at the client's pace
//! ```
//!
//! The file contains the values from SQLite, not the response for the client: this module doesn't know the format of
//! responses.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::query::Progress;
use super::temporary::TemporaryFile;
use super::value::{Columns, RowSink, ValueRef};
use rqlite_base::world::disk::FREE_MIN;
use rqlite_base::world::{Disk, File, Open};

/// Number of bytes written at a time.
const PIECE: usize = 1 << 20;
/// Number of bytes read at a time. A longer record is read as a whole.
const READ: usize = 64 << 10;

/// The disk space that all spool files of a node may take together.
pub(crate) struct Space {
    used: AtomicU64,
    max: u64,
}

impl Space {
    /// Allows `max` bytes.
    pub(crate) fn new(max: u64) -> Self {
        Self { used: AtomicU64::new(0), max }
    }
}

/// The part of the space that one spool file takes.
struct Claim {
    space: Arc<Space>,
    bytes: u64,
}

impl Claim {
    fn extend(&mut self, bytes: u64) -> io::Result<()> {
        self.bytes += bytes;
        if self.space.used.fetch_add(bytes, Ordering::Relaxed) + bytes > self.space.max {
            return Err(io::Error::other("too many bytes of results are waiting for slow clients"));
        }
        Ok(())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.space.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The rest of a result. Its file is removed when this is dropped.
pub(crate) struct Spool {
    file: Box<dyn File>,
    /// Size of the file, and the number of bytes that were read from it.
    length: u64,
    read: u64,
    /// Bytes read from the file. The sink has received those before `taken`.
    buffer: Vec<u8>,
    taken: usize,
    /// The sink refused a row, so the rest of that statement's rows is skipped.
    is_refused: bool,
    _claim: Claim,
    _temporary: TemporaryFile,
}

impl Spool {
    /// Writes everything that `advance` still returns to the file at `path`, at the disk's speed.
    pub(crate) fn fill(
        disk: &Arc<dyn Disk>,
        path: PathBuf,
        space: &Arc<Space>,
        mut advance: impl FnMut(&mut dyn RowSink, usize) -> Progress,
    ) -> io::Result<Self> {
        let temporary = TemporaryFile::new(disk.clone(), path);
        let mut claim = Claim { space: space.clone(), bytes: 0 };
        let file = disk.open(temporary.path(), Open::CreateNew)?;
        let mut recorder = Recorder::default();
        loop {
            let progress = advance(&mut recorder, PIECE);
            let bytes = std::mem::take(&mut recorder.bytes);
            // The log needs the last free space more than a result does.
            if disk.free_space(temporary.path())? < FREE_MIN + bytes.len() as u64 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let offset = claim.bytes;
            claim.extend(bytes.len() as u64)?;
            file.write_at(&bytes, offset)?;
            file.begin_write(offset, bytes.len() as u64);
            if progress == Progress::Finished {
                return Ok(Self {
                    file,
                    length: claim.bytes,
                    read: 0,
                    buffer: Vec::new(),
                    taken: 0,
                    is_refused: false,
                    _claim: claim,
                    _temporary: temporary,
                });
            }
        }
    }

    /// Continues until `sink` contains `enough` bytes, or the result is complete.
    pub(crate) fn advance(&mut self, sink: &mut dyn RowSink, enough: usize) -> io::Result<Progress> {
        while sink.buffered() < enough {
            if !self.read_record()? {
                return Ok(Progress::Finished);
            }
            let mut record = Parser(&self.buffer[self.taken..]);
            let damaged = || io::Error::from(io::ErrorKind::InvalidData);
            let length = record.number().ok_or_else(damaged)? as usize;
            let event = Parser(&record.0[..length]).event().ok_or_else(damaged)?;
            match event {
                Event::End(_) | Event::Error(_) if self.is_refused => self.is_refused = false,
                Event::Row(_) if self.is_refused => {}
                Event::Begin(columns) => sink.begin(&columns),
                Event::Row(row) => {
                    if let Err(text) = sink.row(&row) {
                        sink.error(&text);
                        self.is_refused = true;
                    }
                }
                Event::End(elapsed) => sink.end(elapsed),
                Event::Error(text) => sink.error(&text),
            }
            self.taken += 8 + length;
        }
        Ok(Progress::Paused)
    }

    /// Reads until the buffer contains the whole next record. Returns false if there are no more records.
    fn read_record(&mut self) -> io::Result<bool> {
        if self.taken == self.buffer.len() && self.read == self.length {
            return Ok(false);
        }
        self.read_to(8)?;
        let length = Parser(&self.buffer[self.taken..]).number().unwrap_or(0);
        self.read_to(8 + length as usize)?;
        Ok(true)
    }

    fn read_to(&mut self, wanted: usize) -> io::Result<()> {
        let there = self.buffer.len() - self.taken;
        if there >= wanted {
            return Ok(());
        }
        self.buffer.drain(..self.taken);
        self.taken = 0;
        let max = (self.length - self.read) as usize;
        let more = (wanted - there).max(READ).min(max);
        self.buffer.resize(there + more, 0);
        let read = self.file.read_at(&mut self.buffer[there..], self.read)?;
        self.read += read as u64;
        if read < more || there + more < wanted {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }
}

/// A call to a [`RowSink`].
enum Event<'a> {
    Begin(Columns),
    Row(Vec<ValueRef<'a>>),
    End(Duration),
    Error(String),
}

/// Records the calls to a [`RowSink`]. Each record consists of its length, its kind and its content.
#[derive(Default)]
struct Recorder {
    bytes: Vec<u8>,
}

impl Recorder {
    fn record(&mut self, kind: u8, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&[0; 8]);
        self.bytes.push(kind);
        write(&mut self.bytes);
        let length = (self.bytes.len() - start - 8) as u64;
        self.bytes[start..start + 8].copy_from_slice(&length.to_le_bytes());
    }
}

impl RowSink for Recorder {
    fn begin(&mut self, columns: &Columns) {
        self.record(b'B', |out| {
            put_number(out, columns.names.len() as u64);
            for ((name, decltype), table) in columns.names.iter().zip(&columns.decltypes).zip(&columns.tables) {
                put_bytes(out, name.as_bytes());
                put_bytes(out, decltype.as_bytes());
                out.push(u8::from(table.is_some()));
                put_bytes(out, table.as_deref().unwrap_or_default().as_bytes());
            }
        });
    }

    fn row(&mut self, row: &[ValueRef<'_>]) -> Result<(), String> {
        self.record(b'R', |out| row.iter().for_each(|value| put_value(out, *value)));
        Ok(())
    }

    fn end(&mut self, elapsed: Duration) {
        self.record(b'E', |out| put_number(out, elapsed.as_nanos() as u64));
    }

    fn error(&mut self, text: &str) {
        self.record(b'X', |out| put_bytes(out, text.as_bytes()));
    }

    fn buffered(&self) -> usize {
        self.bytes.len()
    }
}

fn put_number(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(&number.to_le_bytes());
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn put_value(out: &mut Vec<u8>, value: ValueRef<'_>) {
    match value {
        ValueRef::Null => out.push(b'n'),
        ValueRef::Integer(integer) => {
            out.push(b'i');
            put_number(out, integer as u64);
        }
        ValueRef::Real(real) => {
            out.push(b'r');
            put_number(out, real.to_bits());
        }
        ValueRef::Text(text) => {
            out.push(b't');
            put_bytes(out, text);
        }
        ValueRef::Blob(blob) => {
            out.push(b'b');
            put_bytes(out, blob);
        }
    }
}

/// Parses a record. Its methods return `None` if the bytes aren't what [`Recorder`] writes.
struct Parser<'a>(&'a [u8]);

impl<'a> Parser<'a> {
    fn event(mut self) -> Option<Event<'a>> {
        match self.byte()? {
            b'B' => {
                let mut columns = Columns::default();
                for _ in 0..self.number()? {
                    columns.names.push(self.text()?);
                    columns.decltypes.push(self.text()?);
                    let has_table = self.byte()? == 1;
                    let table = self.text()?;
                    columns.tables.push(has_table.then_some(table));
                }
                Some(Event::Begin(columns))
            }
            b'R' => {
                let mut row = Vec::new();
                while !self.0.is_empty() {
                    row.push(self.value()?);
                }
                Some(Event::Row(row))
            }
            b'E' => Some(Event::End(Duration::from_nanos(self.number()?))),
            b'X' => Some(Event::Error(self.text()?)),
            _ => None,
        }
    }

    fn value(&mut self) -> Option<ValueRef<'a>> {
        Some(match self.byte()? {
            b'n' => ValueRef::Null,
            b'i' => ValueRef::Integer(self.number()? as i64),
            b'r' => ValueRef::Real(f64::from_bits(self.number()?)),
            b't' => ValueRef::Text(self.bytes()?),
            b'b' => ValueRef::Blob(self.bytes()?),
            _ => return None,
        })
    }

    fn byte(&mut self) -> Option<u8> {
        let (byte, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*byte)
    }

    fn number(&mut self) -> Option<u64> {
        let (number, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u64::from_le_bytes(*number))
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.number()? as usize;
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(bytes)
    }

    fn text(&mut self) -> Option<String> {
        String::from_utf8(self.bytes()?.to_vec()).ok()
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;
    use rqlite_os as os;

    /// Records each call as a line of text.
    #[derive(Default)]
    struct Transcript {
        lines: Vec<String>,
        /// Number of rows that it accepts for each statement.
        rows_max: usize,
        rows: usize,
        taken: usize,
    }

    impl RowSink for Transcript {
        fn begin(&mut self, columns: &Columns) {
            self.rows = 0;
            self.lines.push(format!("{columns:?}"));
        }
        fn row(&mut self, row: &[ValueRef<'_>]) -> Result<(), String> {
            self.rows += 1;
            if self.rows > self.rows_max {
                return Err("no more".into());
            }
            self.lines.push(format!("{row:?}"));
            Ok(())
        }
        fn end(&mut self, elapsed: Duration) {
            self.lines.push(format!("{elapsed:?}"));
        }
        fn error(&mut self, text: &str) {
            self.lines.push(text.into());
        }
        fn buffered(&self) -> usize {
            self.lines.len() - self.taken
        }
    }

    /// Makes the calls that a cursor would make.
    fn send_rows(sink: &mut dyn RowSink) {
        let long = vec![b'x'; 3 * READ];
        let columns = Columns {
            names: vec!["a".into(), "ü".into()],
            decltypes: vec!["INTEGER".into(), String::new()],
            tables: vec![Some("t".into()), None],
        };
        sink.begin(&columns);
        let rows: [&[ValueRef<'_>]; 3] = [
            &[ValueRef::Null, ValueRef::Integer(i64::MIN)],
            &[ValueRef::Real(-0.5), ValueRef::Text(b"\xff\0'")],
            &[ValueRef::Blob(&long), ValueRef::Blob(b"")],
        ];
        for row in rows {
            sink.row(row).unwrap();
        }
    }

    fn spool(path: PathBuf, max: u64, events: impl FnOnce(&mut dyn RowSink)) -> io::Result<Spool> {
        let disk = os::world().disk;
        let mut events = Some(events);
        Spool::fill(&disk, path, &Arc::new(Space::new(max)), move |sink, _| match events.take() {
            Some(events) => {
                events(sink);
                Progress::Paused
            }
            None => Progress::Finished,
        })
    }

    fn all(sink: &mut dyn RowSink) {
        send_rows(sink);
        sink.end(Duration::from_nanos(17));
        sink.begin(&Columns::default());
        sink.end(Duration::ZERO);
        sink.error("no such table: x");
    }

    #[test]
    fn a_sink_gets_the_same_calls() {
        let directory = tempfile::tempdir().unwrap();
        let mut transcript = Transcript { rows_max: 9, ..Transcript::default() };
        all(&mut transcript);
        let path = directory.path().join("spool");
        let mut spool = spool(path.clone(), 1 << 20, all).unwrap();
        let mut again = Transcript { rows_max: 9, ..Transcript::default() };
        // One event at a time, like a slow client.
        while spool.advance(&mut again, 1).unwrap() == Progress::Paused {
            again.taken = again.lines.len();
        }
        assert_eq!(again.lines, transcript.lines);
        assert_eq!(transcript.lines.len(), 8);
        drop(spool);
        assert!(!os::world().disk.exists(&path).unwrap(), "the file stays");
    }

    #[test]
    fn a_statement_whose_row_is_refused_ends_there() {
        let directory = tempfile::tempdir().unwrap();
        let mut spool = spool(directory.path().join("spool"), 1 << 20, all).unwrap();
        let mut transcript = Transcript { rows_max: 1, ..Transcript::default() };
        assert_eq!(spool.advance(&mut transcript, usize::MAX).unwrap(), Progress::Finished);
        let want = ["[Null, Integer(-9223372036854775808)]", "no more"];
        assert_eq!(transcript.lines[1..3], want);
        assert_eq!(transcript.lines[4..], ["0ns", "no such table: x"]);
    }

    #[test]
    fn a_spool_beyond_the_bound_fails_and_gives_its_space_back() {
        let directory = tempfile::tempdir().unwrap();
        let disk = os::world().disk;
        let space = Arc::new(Space::new(1000));
        let path = directory.path().join("spool");
        let filled = Spool::fill(&disk, path.clone(), &space, |sink, _| {
            sink.error(&"x".repeat(600));
            Progress::Paused
        });
        assert!(filled.is_err());
        assert_eq!(space.used.load(Ordering::Relaxed), 0);
        assert!(!os::world().disk.exists(&path).unwrap(), "the file stays");
    }
}
