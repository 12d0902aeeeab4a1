//! Writes the log to standard error from a thread of its own. The server never waits for the log's reader, such as a
//! terminal after Ctrl-S or a log collector that hangs. While the reader is blocked, the newest lines are dropped and
//! counted.
//!
//! ```text
//! any thread ─► text, at most BYTES_MAX ─► thread "log" ─► standard error
//! ```

use std::io;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::unistd::write;
use parking_lot::{Condvar, Mutex, MutexGuard};
use rqlite::escape;

/// Maximum number of bytes of the log that are buffered for a slow reader.
const BYTES_MAX: usize = 1 << 20;

/// Pause before a retry if standard error is non-blocking and full.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The lines that aren't written yet. Cloning is cheap.
#[derive(Clone, Default)]
pub struct LogWriter(Arc<Shared>);

#[derive(Default)]
struct Shared {
    waiting: Mutex<Waiting>,
    changed: Condvar,
}

#[derive(Default)]
struct Waiting {
    text: Vec<u8>,
    /// Number of lines in `text`.
    count: u64,
    /// Number of lines that were dropped or could not be written, and aren't reported yet.
    lost: u64,
    is_writing: bool,
}

impl LogWriter {
    /// Starts the thread that writes the lines.
    pub fn start() -> io::Result<Self> {
        let lines = Self::default();
        let own = lines.clone();
        thread::Builder::new().name("log".into()).spawn(move || own.run(write_all))?;
        Ok(lines)
    }

    /// Adds a line. Never waits for the reader.
    pub fn add(&self, line: &[u8]) {
        let mut waiting = self.lock();
        if waiting.text.is_empty() || waiting.text.len() + line.len() <= BYTES_MAX {
            waiting.text.extend_from_slice(line);
            waiting.count += 1;
        } else {
            waiting.lost += 1;
        }
        self.0.changed.notify_all();
    }

    /// Waits until all lines are written, but no longer than `limit`.
    pub fn flush(&self, limit: Duration) {
        let is_busy = |waiting: &mut Waiting| waiting.is_writing || !waiting.text.is_empty();
        self.0.changed.wait_while_for(&mut self.lock(), is_busy, limit);
    }

    fn run(&self, write: impl Fn(&[u8]) -> Result<(), Errno>) -> ! {
        loop {
            self.write_waiting(&write);
        }
    }

    /// Waits for lines and writes them. If lines were lost earlier, then logs how many.
    fn write_waiting(&self, write: impl Fn(&[u8]) -> Result<(), Errno>) {
        let is_empty = |waiting: &mut Waiting| waiting.text.is_empty();
        let mut waiting = self.lock();
        self.0.changed.wait_while(&mut waiting, is_empty);
        let text = std::mem::take(&mut waiting.text);
        let count = std::mem::take(&mut waiting.count);
        waiting.is_writing = true;
        drop(waiting);
        let written = write(&text);
        let mut waiting = self.lock();
        waiting.is_writing = false;
        if written.is_err() {
            waiting.lost += count;
        }
        let lost = if written.is_ok() { std::mem::take(&mut waiting.lost) } else { 0 };
        drop(waiting);
        if lost > 0 {
            tracing::warn!("{lost} lines of the log are missing here, because they could not be written");
        }
        self.0.changed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.0.waiting.lock()
    }
}

/// Lets `tracing` write lines. Each call passes one whole line. The line is escaped, because names, statements and
/// errors in it may contain any characters.
impl io::Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        self.add(format!("{}\n", escape::line(text.trim_end_matches('\n'))).as_bytes());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes to standard error without taking Rust's lock on it. Otherwise a blocked write would block every other user of
/// standard error too.
fn write_all(mut text: &[u8]) -> Result<(), Errno> {
    while !text.is_empty() {
        match write(io::stderr(), text) {
            Ok(written) => text = &text[written..],
            Err(Errno::EINTR) => {}
            Err(Errno::EAGAIN) => thread::sleep(RETRY_PAUSE),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
