//! Pins. A *pin* lets a backup or a Raft snapshot read the main file as it was when the pin was taken, while writes go
//! on into the WAL.
//!
//! A checkpoint would change the main file, so none may run while a pin reads that file. When a checkpoint is due, the
//! part that the pin hasn't read yet is copied to `tmp/` as fast as the disk allows, and the pin reads the rest from
//! this copy. A slow client therefore costs disk space, but never blocks writes. Pins on the same state share one copy.
//! If disk space is short, idle pins are ended first, which makes their backups fail.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::main_file::MainFile;
use super::temporary::TemporaryFile;
use crate::SqlError;
use crate::binding::connection::Connection;
use crate::semantics::authorizer::Role;
use rqlite_base::world::disk::FREE_MIN;
use rqlite_base::world::lanes::check_cancelled;
use rqlite_base::world::{Disk, File, Open};

/// Number of bytes copied at a time.
const PIECE: usize = 1 << 20;

/// Free disk space in bytes that copies must leave. With less free space, idle pins are ended and nothing is copied.
/// Writes are refused only at half of this amount, so backups fail before writes do.
pub(crate) const COPY_FREE_MIN: u64 = 2 * FREE_MIN;

/// If all copies together would take more bytes than this, and more than half of the free space, idle pins are ended.
const COPIES_BYTES: u64 = 1 << 30;

/// A pin is idle if nothing was read from it for this long. Only idle pins are ended when disk space is short.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The error message for backups that are cancelled because the node is stopping.
const STOPPING: &str = "the node is stopping";

/// The pins on one generation of the database. Clones share them.
#[derive(Clone, Default)]
pub struct Pins {
    open: Arc<Mutex<Vec<Weak<FilePin>>>>,
    copies: Arc<Copies>,
}

/// The copies in `tmp/`, for all generations of the database.
#[derive(Default)]
struct Copies {
    /// Locked while a copy is made.
    making: Mutex<()>,
    /// Number of copies made so far; it is a part of their file names.
    count: AtomicU64,
    /// Bytes in all existing copies.
    bytes: AtomicU64,
    /// Whether the node is stopping.
    are_closed: AtomicBool,
    /// Number of backups that still run.
    backups: AtomicUsize,
}

/// A guard that counts as one running backup until it is dropped.
pub struct RunningBackup(Arc<Copies>);

impl RunningBackup {
    /// Fails if the node is stopping, so that the backup has to end.
    pub fn check_not_stopping(&self) -> io::Result<()> {
        if self.0.are_closed.load(Ordering::Acquire) { Err(io::Error::other(STOPPING)) } else { Ok(()) }
    }
}

impl Drop for RunningBackup {
    fn drop(&mut self) {
        self.0.backups.fetch_sub(1, Ordering::AcqRel);
    }
}

/// A copy of the main file from the offset `base` on. Its file is removed when the last pin that reads it ends.
struct Copy {
    file: Box<dyn File>,
    base: u64,
    bytes: u64,
    copies: Arc<Copies>,
    _temporary: TemporaryFile,
}

/// A pin: it keeps the content of the main file readable as it was when the pin was taken.
pub struct FilePin {
    /// Size of the pinned file in bytes.
    pub size: u64,
    /// The VFS of the disk.
    pub(crate) vfs: String,
    /// Whether the pin reads the main file. This isn't behind the lock of `state`, which is held while a copy is
    /// made: the writer reads this flag and must not wait.
    reads_main_file: AtomicBool,
    /// When the pin was last read from.
    read_at: Mutex<Instant>,
    state: Mutex<PinState>,
}

struct PinState {
    /// The pin was read up to this offset.
    offset: u64,
    /// Whether the parts that were already read must stay available, because they will be read again.
    keeps_all: bool,
    backing: Backing,
}

enum Backing {
    MainFile(Box<Connection>),
    Copy(Arc<Copy>),
    /// The pin was ended, for this reason. Its backup or snapshot fails, but the node goes on.
    Ended(String),
}

impl Pins {
    /// Takes a pin on the file at `path`. The file must be complete without its WAL, and stays unchanged until the next
    /// checkpoint.
    pub fn take(&self, path: &Path, vfs: &str) -> Result<Arc<FilePin>, SqlError> {
        let connection = Connection::open(path, vfs, Role::Reader)?;
        let size = MainFile::of(&connection)
            .size()
            .map_err(|error| SqlError::new(rusqlite::ffi::SQLITE_IOERR, error.to_string()))?;
        let state = PinState { offset: 0, keeps_all: false, backing: Backing::MainFile(Box::new(connection)) };
        let reads_main_file = AtomicBool::new(true);
        let read_at = Mutex::new(Instant::now());
        let pin = Arc::new(FilePin { size, vfs: vfs.into(), reads_main_file, read_at, state: Mutex::new(state) });
        let mut open = self.open.lock();
        open.retain(|pin| pin.strong_count() > 0);
        open.push(Arc::downgrade(&pin));
        Ok(pin)
    }

    /// Begins a backup.
    pub fn begin_backup(&self) -> RunningBackup {
        self.copies.backups.fetch_add(1, Ordering::AcqRel);
        RunningBackup(self.copies.clone())
    }

    /// Cancels all running and future backups. To be called before [`Pins::end_all`].
    pub fn close(&self) {
        self.copies.are_closed.store(true, Ordering::Release);
    }

    /// Ends all pins. Call this on a separate lane, because it blocks while a piece of a copy is being written.
    pub fn end_all(&self) {
        self.live().iter().for_each(|pin| pin.read_from(Backing::Ended(STOPPING.into())));
    }

    /// Whether no backup runs.
    pub fn have_no_backups(&self) -> bool {
        self.copies.backups.load(Ordering::Acquire) == 0
    }

    /// Whether there are no pins.
    pub fn is_empty(&self) -> bool {
        self.live().is_empty()
    }

    /// Whether a pin reads the main file, so that no checkpoint may run.
    pub fn any_reads_main_file(&self) -> bool {
        self.live().iter().any(|pin| pin.reads_main_file.load(Ordering::Acquire))
    }

    /// Returns the largest number of bytes that any pin still has to read from the main file. Call this on a separate
    /// lane, because it blocks while a copy is being made.
    pub fn unread(&self) -> u64 {
        let reads = |pin: &Arc<FilePin>| pin.reads_main_file.load(Ordering::Acquire);
        self.live().iter().filter(|pin| reads(pin)).map(|pin| pin.size - pin.offset()).max().unwrap_or(0)
    }

    /// Copies what the pins haven't read yet to `directory`, so that none of them reads the main file any more.
    pub fn spool(&self, disk: &Arc<dyn Disk>, directory: &Path) {
        let _making = self.copies.making.lock();
        loop {
            let mut waiting = self.live();
            waiting.retain(|pin| pin.reads_main_file.load(Ordering::Acquire));
            // All these pins read the same state, because no checkpoint has run since they were taken.
            let Some((base, first)) = waiting.iter().map(|pin| (pin.offset(), pin)).min_by_key(|(base, _)| *base)
            else {
                return;
            };
            let need = first.size - base;
            if self.is_space_short(disk, directory, need) && self.end_longest_idle() {
                continue;
            }
            let name = format!("lease-{}", self.copies.count.fetch_add(1, Ordering::Relaxed));
            match self.copy(first, base, disk, &directory.join(name)) {
                Ok(copy) => {
                    let copy = Arc::new(copy);
                    waiting.iter().for_each(|pin| pin.read_from(Backing::Copy(copy.clone())));
                }
                // Only the pin that needs the largest copy is ended. The other pins may need a smaller copy, so the
                // loop tries again for them.
                Err(error) => first.read_from(Backing::Ended(format!("cannot copy the rest of the backup: {error}"))),
            }
        }
    }

    /// Ends idle pins for as long as the existing copies leave too little free disk space.
    pub fn free_disk_space(&self, disk: &Arc<dyn Disk>, directory: &Path) {
        let _making = self.copies.making.lock();
        while self.is_space_short(disk, directory, 0) && self.end_longest_idle() {}
    }

    fn is_space_short(&self, disk: &Arc<dyn Disk>, directory: &Path, need: u64) -> bool {
        // If the free space is unknown, try to write.
        let free = disk.free_space(directory).unwrap_or(u64::MAX);
        free < need + COPY_FREE_MIN || self.copies.bytes.load(Ordering::Relaxed) + need > COPIES_BYTES.max(free / 2)
    }

    /// Ends the pin that has been idle for longest. Returns false if none is idle.
    fn end_longest_idle(&self) -> bool {
        let live = self.live();
        let idle = live.iter().filter(|pin| !pin.is_over()).map(|pin| (pin.idle_for(), pin));
        let Some((idle, pin)) = idle.max_by_key(|(idle, _)| *idle).filter(|(idle, _)| *idle >= IDLE_TIMEOUT) else {
            return false;
        };
        tracing::warn!("disk space is short: ended a backup whose client has read nothing for {idle:.0?}");
        pin.read_from(Backing::Ended("disk space is short, and the backup's client has stopped reading".into()));
        true
    }

    /// Copies the pinned file from offset `base` on. Only reads from this pin wait meanwhile.
    fn copy(&self, pin: &FilePin, base: u64, disk: &Arc<dyn Disk>, path: &Path) -> io::Result<Copy> {
        let state = pin.state.lock();
        let temporary = TemporaryFile::new(disk.clone(), path.to_path_buf());
        let file = disk.open(path, Open::Create)?;
        let mut copy = Copy { file, base, bytes: 0, copies: self.copies.clone(), _temporary: temporary };
        let mut buffer = vec![0; PIECE];
        while base + copy.bytes < pin.size {
            if self.copies.are_closed.load(Ordering::Acquire) {
                return Err(io::Error::other(STOPPING));
            }
            // The copy fails early, so that the remaining space is left for writes.
            if disk.free_space(path)? < COPY_FREE_MIN {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let length = PIECE.min((pin.size - base - copy.bytes) as usize);
            state.read_at(&mut buffer[..length], base + copy.bytes)?;
            copy.file.write_at(&buffer[..length], copy.bytes)?;
            copy.file.begin_write(copy.bytes, length as u64);
            copy.bytes += length as u64;
            self.copies.bytes.fetch_add(length as u64, Ordering::Relaxed);
        }
        Ok(copy)
    }

    /// Returns an empty list of pins for the next generation of the database. Pins on the old file don't block the
    /// checkpoints of the new file.
    pub(crate) fn of_next_generation(&self) -> Self {
        Self { open: Arc::default(), copies: self.copies.clone() }
    }

    fn live(&self) -> Vec<Arc<FilePin>> {
        self.open.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

impl FilePin {
    /// Reads the next bytes, at most `max`. The result is empty at the end of the file. To be called on a lane.
    pub fn read(&self, max: usize) -> io::Result<Vec<u8>> {
        let mut state = self.state.lock();
        let length = max.min((self.size - state.offset) as usize);
        let mut buffer = vec![0; length];
        self.assert_held(&state, length);
        state.read_at(&mut buffer, state.offset)?;
        state.offset += length as u64;
        *self.read_at.lock() = Instant::now();
        if self.is_read(&state) {
            self.reads_main_file.store(false, Ordering::Release);
        }
        self.assert_consistent(&state);
        Ok(buffer)
    }

    /// Skips the bytes before `offset`. The pin must not have been read beyond `offset` yet.
    pub fn skip_to(&self, offset: u64) {
        let mut state = self.state.lock();
        assert!(state.offset <= offset, "a pin is read backwards");
        state.offset = offset;
        self.assert_consistent(&state);
    }

    /// Reads all bytes into a new file at `path`. To be called on a lane.
    pub fn copy_to(&self, disk: &dyn Disk, path: &Path) -> io::Result<()> {
        let file = disk.open(path, Open::CreateNew)?;
        let mut length = 0;
        loop {
            check_cancelled()?;
            let piece = self.read(PIECE)?;
            if piece.is_empty() {
                return Ok(());
            }
            file.write_at(&piece, length)?;
            // This starts the write-back of each piece. Otherwise the disk would have to write the whole file at once
            // when it is synced, and the fsyncs of other writes would wait for that.
            file.begin_write(length, piece.len() as u64);
            length += piece.len() as u64;
        }
    }

    /// Keeps the whole file available until the pin ends, for [`FilePin::read_at`] or [`FilePin::rewind`]. To be called
    /// before the first read.
    pub(crate) fn read_in_any_order(&self) {
        self.state.lock().keeps_all = true;
    }

    /// Fills `buffer` with the bytes from `offset` on. [`FilePin::read_in_any_order`] has to come first.
    pub(crate) fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let state = self.state.lock();
        assert!(state.keeps_all, "a pin is read out of order, but its copy may lack the beginning");
        self.assert_held(&state, buffer.len());
        state.read_at(buffer, offset)?;
        *self.read_at.lock() = Instant::now();
        Ok(())
    }

    /// Returns why the pin was ended, if it was.
    pub(crate) fn end_reason(&self) -> Option<io::Error> {
        match &self.state.lock().backing {
            Backing::Ended(why) => Some(io::Error::other(why.clone())),
            Backing::MainFile(_) | Backing::Copy(_) => None,
        }
    }

    /// Restarts at the beginning for the second and last pass. The parts that this pass has read aren't kept.
    pub(crate) fn rewind(&self) {
        let mut state = self.state.lock();
        state.offset = 0;
        state.keeps_all = false;
        self.assert_consistent(&state);
    }

    /// Makes the pin read from `backing` instead of the main file.
    fn read_from(&self, backing: Backing) {
        let mut state = self.state.lock();
        if matches!(state.backing, Backing::MainFile(_)) || matches!(backing, Backing::Ended(_)) {
            state.backing = backing;
        }
        self.reads_main_file.store(false, Ordering::Release);
        self.assert_consistent(&state);
    }

    /// Asserts the invariants between the fields. If they were violated, a checkpoint could change the file that the
    /// pin reads, or the pin would need bytes that its copy lacks.
    fn assert_consistent(&self, state: &PinState) {
        assert!(state.offset <= self.size, "more was read from a pin than there is");
        match &state.backing {
            Backing::MainFile(_) => {}
            backing => {
                assert!(
                    !self.reads_main_file.load(Ordering::Acquire),
                    "a pin has its own copy, but holds up checkpoints"
                );
                let base = if let Backing::Copy(copy) = backing { copy.base } else { 0 };
                let needed = if state.keeps_all { 0 } else { state.offset };
                assert!(base <= needed, "the copy of a pin begins at {base}, but {needed} comes next");
            }
        }
    }

    /// Checks that no checkpoint can have changed the `length` bytes that are read next.
    fn assert_held(&self, state: &PinState, length: usize) {
        if length > 0 && matches!(state.backing, Backing::MainFile(_)) {
            let is_held = self.reads_main_file.load(Ordering::Acquire);
            assert!(is_held, "a pin reads the main file after it has let checkpoints go on");
        }
    }

    /// Returns the offset before which nothing will be read any more.
    fn offset(&self) -> u64 {
        let state = self.state.lock();
        if state.keeps_all { 0 } else { state.offset }
    }

    fn is_read(&self, state: &PinState) -> bool {
        state.offset == self.size && !state.keeps_all
    }

    /// Whether nothing more will be read from the pin.
    fn is_over(&self) -> bool {
        let state = self.state.lock();
        self.is_read(&state) || matches!(state.backing, Backing::Ended(_))
    }

    fn idle_for(&self) -> Duration {
        self.read_at.lock().elapsed()
    }
}

impl PinState {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match &self.backing {
            Backing::MainFile(connection) => MainFile::of(connection).read_at(buffer, offset),
            Backing::Copy(copy) => match copy.file.read_at(buffer, offset - copy.base)? {
                read if read < buffer.len() => Err(io::ErrorKind::UnexpectedEof.into()),
                _ => Ok(()),
            },
            Backing::Ended(why) => Err(io::Error::other(why.clone())),
        }
    }
}

impl Drop for Copy {
    fn drop(&mut self) {
        self.copies.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
