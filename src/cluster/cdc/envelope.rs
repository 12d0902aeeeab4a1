//! Builds the *envelope*, the JSON body that the endpoint receives. It contains recorded changes, grouped by
//! log entry.
//!
//! ```text
//! {"service_id":"…","node_id":"…","history_id":"…","payload":[
//!   {"index":3,"commit_timestamp":1795384003589,"events":[
//!     {"op":"INSERT","table":"foo","new_row_id":1,"after":{"id":1,"name":"fiona"}} ]} ]}
//! ```
//!
//! An entry can change any number of rows, so the JSON is streamed in pieces. The JSON is generated twice: the
//! first pass only computes its length, and the second pass sends it.
//!
//! Source: `docs/reference/server.md`.

use std::io;

use bytes::Bytes;

use super::config::Settings;
use rqlite_base::go::json_writer::Json;
use rqlite_db::changes::{Change, Kind, Operation, Position, Reader, Value};

/// A piece of JSON is returned as soon as it has reached this size.
const PIECE_BYTES: usize = 64 << 10;

/// What one request contains.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Batch {
    pub start: Position,
    pub end: Position,
    /// Length of the JSON in bytes.
    pub length: u64,
    pub changes: usize,
    /// Log entry of the last change.
    pub last_entry: u64,
    pub entries: usize,
    /// Whether more entries would fit.
    pub is_partial: bool,
}

/// Generates the JSON of batches, one envelope at a time.
pub(crate) struct Envelopes {
    reader: Reader,
    settings: Settings,
    node_id: String,
    /// Names the log that the indexes belong to. It must stay the same between the two passes.
    pub history_id: String,
    /// Sequence number of the envelope that is being generated.
    current: u64,
    /// Maximum number of entries in the current envelope.
    entries_max: usize,
    json: Json,
    position: Position,
    /// Index of the entry that is being written.
    entry: Option<u64>,
    has_ended: bool,
    entries: usize,
    changes: usize,
    last_entry: u64,
}

impl Envelopes {
    pub(crate) fn new(reader: Reader, settings: Settings, node_id: &str) -> Self {
        Self {
            reader,
            settings,
            node_id: node_id.into(),
            history_id: String::new(),
            current: 0,
            entries_max: 0,
            json: Json::new(false),
            position: Position::default(),
            entry: None,
            has_ended: false,
            entries: 0,
            changes: 0,
            last_entry: 0,
        }
    }

    /// Returns the position of the first undelivered change, given the number of changes that are `delivered`.
    pub(crate) fn find(&mut self, delivered: u64) -> io::Result<Position> {
        self.reader.find(delivered)
    }

    /// Returns the batch that begins at `start` and has at most `entries_max` log entries.
    pub(crate) fn batch(&mut self, start: Position, entries_max: usize) -> io::Result<Batch> {
        let number = self.begin(start, entries_max);
        let mut length = 0;
        while let Some(piece) = self.piece(number, u64::MAX)? {
            length += piece.len() as u64;
        }
        Ok(Batch {
            start,
            end: self.position,
            length,
            changes: self.changes,
            last_entry: self.last_entry,
            entries: self.entries,
            is_partial: self.entries < entries_max,
        })
    }

    /// Starts a new envelope with at most `entries_max` entries, and returns its sequence number.
    pub(crate) fn begin(&mut self, start: Position, entries_max: usize) -> u64 {
        self.current += 1;
        self.position = start;
        self.entry = None;
        self.has_ended = false;
        self.entries = 0;
        self.changes = 0;
        self.entries_max = entries_max;
        self.json = Json::new(false);
        self.json.open(b'{');
        if !self.settings.service_id.is_empty() {
            self.json.key("service_id");
            self.json.string(self.settings.service_id.as_bytes());
        }
        self.json.key("node_id");
        self.json.string(self.node_id.as_bytes());
        self.json.key("history_id");
        self.json.string(self.history_id.as_bytes());
        self.json.key("payload");
        self.json.open(b'[');
        self.current
    }

    /// Returns the next piece of the envelope `number`, or `None` if the envelope is complete. The envelope contains
    /// only changes whose number is below `end`.
    ///
    /// Errors: another envelope has been started since. An endpoint may answer while it is still reading the body, so
    /// the old request can outlive its response. That request must not consume pieces of the next one.
    pub(crate) fn piece(&mut self, number: u64, end: u64) -> io::Result<Option<Bytes>> {
        if number != self.current {
            return Err(io::Error::other("this request was given up"));
        }
        while self.json.buffered() < PIECE_BYTES && !self.has_ended {
            let before = self.position;
            let next = self.reader.next(&mut self.position)?.filter(|change| change.number < end);
            // All changes of an entry go into one request, so that the endpoint can recognise duplicates by the entry's
            // index.
            let is_full = |change: &Change| {
                let is_other = self.entry.is_some_and(|index| index != change.index);
                is_other && self.is_wanted(change) && self.entries >= self.entries_max
            };
            match next.filter(|change| !is_full(change)) {
                Some(change) if self.is_wanted(&change) => self.add(&change),
                Some(_) => {}
                None => {
                    self.position = before;
                    self.end();
                }
            }
        }
        let piece = self.json.take();
        Ok(Some(piece).filter(|piece| !piece.is_empty()))
    }

    fn is_wanted(&self, change: &Change) -> bool {
        self.settings.tables.as_ref().is_none_or(|tables| tables.is_match(&change.table))
    }

    fn end(&mut self) {
        if self.entry.take().is_some() {
            self.json.close(b']');
            self.json.close(b'}');
        }
        self.json.close(b']');
        self.json.close(b'}');
        self.has_ended = true;
    }

    fn add(&mut self, change: &Change) {
        let entry = Some(change.index);
        let json = &mut self.json;
        if self.entry != entry {
            if self.entry.is_some() {
                json.close(b']');
                json.close(b'}');
            }
            json.item();
            json.open(b'{');
            json.key("index");
            json.unsigned(change.index);
            json.key("commit_timestamp");
            json.unsigned(change.time_ms);
            json.key("events");
            json.open(b'[');
            self.entry = entry;
            self.entries += 1;
        }
        self.changes += 1;
        self.last_entry = change.index;
        json.item();
        write(change, self.settings.row_ids_only, json);
    }
}

fn write(change: &Change, row_ids_only: bool, json: &mut Json) {
    json.open(b'{');
    json.key("op");
    json.string(match change.operation() {
        Operation::Insert => b"INSERT",
        Operation::Update => b"UPDATE",
        Operation::Delete => b"DELETE",
    });
    json.key("table");
    json.string(change.table.as_bytes());
    for (key, row) in [("new_row_id", change.new_row), ("old_row_id", change.old_row)] {
        if row != 0 {
            json.key(key);
            json.integer(row);
        }
    }
    for (key, values) in [("before", &change.before), ("after", &change.after)] {
        if !values.is_empty() && !row_ids_only {
            json.key(key);
            json.open(b'{');
            let mut columns: Vec<_> = change.columns.iter().zip(values).collect();
            columns.sort_by_key(|(name, _)| *name);
            for (name, value) in columns {
                json.key(name);
                write_value(value, json);
            }
            json.close(b'}');
        }
    }
    json.close(b'}');
}

fn write_value(value: &Value, json: &mut Json) {
    match &value.kind {
        Some(Kind::Integer(integer)) => json.integer(*integer),
        Some(Kind::Real(real)) if real.is_finite() => json.real(*real),
        // JSON has no infinite numbers. SQLite stores no NaN.
        Some(Kind::Real(real)) if *real > 0.0 => json.string(b"Infinity"),
        Some(Kind::Real(_)) => json.string(b"-Infinity"),
        Some(Kind::Text(text)) => json.string(text),
        Some(Kind::Blob(blob)) => json.base64(blob),
        None => json.literal("null"),
    }
}
