//! The trace: everything that happened in a run, in order, with one line per event. Two runs of a seed give the same
//! bytes.
//!
//! ```text
//! TIME NODE disk OPERATION PATH [OFFSET] [LENGTH] [! ERROR]     an operation on the node's disk, also by SQLite
//! TIME NODE net listen|connect|accept|read|write|close ...      an event on one of the node's connections
//! TIME NODE applied INDEX HASH                                  an entry was applied; HASH covers the whole database
//! TIME NODE operation NUMBER at INDEX: SQL                      what a client has sent, when it is first applied
//! TIME NODE start|stop|...                                      a process of the node starts or stops
//! TIME NODE|network fault ...                                   a fault begins or ends
//! TIME CLIENT call|answer ...                                   a client's request, or its result
//! TIME NODE chaos|reached ...                                   the server takes a rare path, or reports an event
//! TIME NODE warns: TEXT                                         a warning or an error in the node's log
//! TIME s3 OPERATION KEY OUTCOME                                 a request to the object store
//! TIME phase|step ...                                           the next phase, or the next step of a scenario
//! TIME undo|backup|archive ...                                  what a client or a check has found
//! TIME FAILED: REASON                                           the last line of a run that fails
//! ```
//!
//! TIME is simulated time in microseconds. A run has a trace only if it is given a file.
// The trace file belongs to the harness, not to the simulated world.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fmt::{self, Write as _};
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::clock;

/// Collects the events of a run. Cloning is cheap.
#[derive(Clone)]
pub struct Trace(Option<Arc<Mutex<TraceWriter>>>);

struct TraceWriter {
    lines: u64,
    hash: u64,
    line: String,
    file: BufWriter<File>,
}

/// Number and hash of a trace's lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    pub lines: u64,
    pub hash: u64,
}

impl Trace {
    /// A trace that drops all events.
    pub fn silent() -> Self {
        Self(None)
    }

    /// A trace that writes events to `path`, and counts and hashes them.
    pub fn start(path: &Path) -> io::Result<Self> {
        let file = BufWriter::with_capacity(1 << 20, File::create(path)?);
        let state = TraceWriter { lines: 0, hash: HASH_START, line: String::new(), file };
        Ok(Self(Some(Arc::new(Mutex::new(state)))))
    }

    /// Adds an event.
    pub fn line(&self, event: fmt::Arguments<'_>) {
        let Some(state) = &self.0 else { return };
        let mut state = state.lock();
        let TraceWriter { lines, hash, line, file } = &mut *state;
        let now_us = clock::elapsed().as_micros();
        line.clear();
        writeln!(line, "{now_us} {event}").expect("writing to a string can't fail");
        *lines += 1;
        *hash = fold(*hash, line.as_bytes());
        file.write_all(line.as_bytes()).expect("the trace file can be written");
    }

    /// Digest of all lines so far. Flushes the file.
    pub fn digest(&self) -> Option<Digest> {
        let mut state = self.0.as_ref()?.lock();
        state.file.flush().expect("the trace file can be written");
        Some(Digest { lines: state.lines, hash: state.hash })
    }

    /// Whether events are dropped. Callers then skip expensive formatting.
    pub fn is_silent(&self) -> bool {
        self.0.is_none()
    }
}

/// Initial value for [`fold`].
pub const HASH_START: u64 = 0x9e37_79b9_7f4a_7c15;

/// Adds `bytes` and their length to a 64-bit hash. It is quick, and good enough against accidents, but not against
/// attackers.
pub fn fold(hash: u64, bytes: &[u8]) -> u64 {
    let mut hash = mix(hash ^ bytes.len() as u64);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        hash = mix(hash ^ u64::from_le_bytes(*word));
    }
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    mix(hash ^ u64::from_le_bytes(last))
}

fn mix(word: u64) -> u64 {
    let product = u128::from(word ^ 0xa076_1d64_78bd_642f) * 0xe703_7ed1_a0b4_28db;
    (product as u64) ^ (product >> 64) as u64
}
