//! Leases: a backup or snapshot reads the main file as it was at one moment, while writes go on into the WAL.
//!
//! No checkpoint may run while a lease reads the main file. When a checkpoint is due, the part that hasn't been read
//! yet is copied to `tmp/` at the disk's speed, and is read from there. So a slow client takes disk space, but never
//! keeps writes waiting. Leases on the same state share one copy. If disk space is short, leases that nobody has read
//! from for a while are ended first.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::SqlError;
use super::authorizer::Role;
use super::connection::Connection;
use super::main_file::MainFile;
use super::temporary::TemporaryFile;
use rqlite_base::world::disk::FREE_MIN;
use rqlite_base::world::{Disk, File, Open};

/// Number of bytes copied at a time.
const PIECE: usize = 1 << 20;

/// Free disk space in bytes that copies must leave. With less, idle leases are ended and nothing is copied. Writes need
/// half of this space.
pub(super) const COPY_FREE_MIN: u64 = 2 * FREE_MIN;

/// If all copies together would take more bytes than this, and more than half of the free space, idle leases are ended.
const COPIES_BYTES: u64 = 1 << 30;

/// A lease is idle if nothing was read from it for this long. Only idle leases are ended when disk space is short.
const IDLE: Duration = Duration::from_secs(60);

/// Why backups end when the node does.
const STOPPING: &str = "the node is stopping";

/// The leases on one generation of the database. Clones share them.
#[derive(Clone, Default)]
pub struct Leases {
    open: Arc<Mutex<Vec<Weak<Lease>>>>,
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

/// Counts as a backup until it is dropped.
pub struct RunningBackup(Arc<Copies>);

impl RunningBackup {
    /// Fails if the node is stopping, so that the backup has to end.
    pub fn may_go_on(&self) -> io::Result<()> {
        if self.0.are_closed.load(Ordering::Acquire) { Err(io::Error::other(STOPPING)) } else { Ok(()) }
    }
}

impl Drop for RunningBackup {
    fn drop(&mut self) {
        self.0.backups.fetch_sub(1, Ordering::AcqRel);
    }
}

/// A copy of the main file from the offset `base` on. Its file is removed when the last lease that reads it ends.
struct Copy {
    file: Box<dyn File>,
    base: u64,
    bytes: u64,
    copies: Arc<Copies>,
    _temporary: TemporaryFile,
}

/// The right to read the database as it was when the lease was taken.
pub struct Lease {
    /// Size of the leased file in bytes.
    pub size: u64,
    /// Whether the lease reads the main file. This isn't behind the lock of `source`, which is held while a copy is
    /// made: the writer looks at this flag and must not wait.
    reads_main_file: AtomicBool,
    /// When the lease was last read from.
    read_at: Mutex<Instant>,
    source: Mutex<Source>,
}

struct Source {
    /// The lease was read up to this offset.
    offset: u64,
    /// The whole file will be read a second time.
    comes_again: bool,
    from: From,
}

enum From {
    MainFile(Box<Connection>),
    Copy(Arc<Copy>),
    /// The lease was ended, for this reason. Its backup or snapshot fails, but the node goes on.
    Lost(String),
}

impl Leases {
    /// Takes a lease on the file at `path`, which is complete without its WAL and stays so until the next checkpoint.
    pub(super) fn take(&self, path: &Path, vfs: &str) -> Result<Arc<Lease>, SqlError> {
        let connection = Connection::open(path, vfs, Role::Reader)?;
        let size = MainFile::of(&connection)
            .size()
            .map_err(|error| SqlError::new(rusqlite::ffi::SQLITE_IOERR, error.to_string()))?;
        let source = Source { offset: 0, comes_again: false, from: From::MainFile(Box::new(connection)) };
        let (reads_main_file, read_at) = (AtomicBool::new(true), Mutex::new(Instant::now()));
        let lease = Arc::new(Lease { size, reads_main_file, read_at, source: Mutex::new(source) });
        let mut open = self.open.lock();
        open.retain(|lease| lease.strong_count() > 0);
        open.push(Arc::downgrade(&lease));
        Ok(lease)
    }

    /// Begins a backup.
    pub fn begin_backup(&self) -> RunningBackup {
        self.copies.backups.fetch_add(1, Ordering::AcqRel);
        RunningBackup(self.copies.clone())
    }

    /// Tells all backups to end, those that run and those that begin later. To be called before [`Leases::end_all`].
    pub fn close(&self) {
        self.copies.are_closed.store(true, Ordering::Release);
    }

    /// Ends all leases. To be called on a lane of its own, because it may have to wait for a piece of a copy.
    pub fn end_all(&self) {
        self.live().iter().for_each(|lease| lease.read_from(From::Lost(STOPPING.into())));
    }

    /// Whether no backup runs.
    pub fn have_no_backups(&self) -> bool {
        self.copies.backups.load(Ordering::Acquire) == 0
    }

    /// Whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.live().is_empty()
    }

    /// Whether a lease reads the main file, so that no checkpoint may run.
    pub fn any_reads_main_file(&self) -> bool {
        self.live().iter().any(|lease| lease.reads_main_file.load(Ordering::Acquire))
    }

    /// Returns how many bytes of the main file are still to be read. To be called on a lane of its own, because it may have to wait
    /// for a copy.
    pub fn unread(&self) -> u64 {
        let reads = |lease: &Arc<Lease>| lease.reads_main_file.load(Ordering::Acquire);
        self.live().iter().filter(|lease| reads(lease)).map(|lease| lease.size - lease.offset()).max().unwrap_or(0)
    }

    /// Copies what the leases haven't read yet to `directory`, so that none of them reads the main file any more.
    pub fn spool(&self, disk: &Arc<dyn Disk>, directory: &Path) {
        let _making = self.copies.making.lock();
        loop {
            let mut waiting = self.live();
            waiting.retain(|lease| lease.reads_main_file.load(Ordering::Acquire));
            // All these leases read the same state, because no checkpoint has run since they were taken.
            let Some((base, first)) = waiting.iter().map(|lease| (lease.offset(), lease)).min_by_key(|(base, _)| *base)
            else {
                return;
            };
            let need = first.size - base;
            if self.is_short(disk, directory, need) && self.end_longest_idle() {
                continue;
            }
            let name = format!("lease-{}", self.copies.count.fetch_add(1, Ordering::Relaxed));
            match self.copy(first, base, disk, &directory.join(name)) {
                Ok(copy) => {
                    let copy = Arc::new(copy);
                    waiting.iter().for_each(|lease| lease.read_from(From::Copy(copy.clone())));
                }
                // The other leases may need a smaller copy, so they are tried again without this one.
                Err(error) => first.read_from(From::Lost(format!("cannot copy the rest of the backup: {error}"))),
            }
        }
    }

    /// Ends idle leases while their copies leave too little disk space for others.
    pub fn make_room(&self, disk: &Arc<dyn Disk>, directory: &Path) {
        let _making = self.copies.making.lock();
        while self.is_short(disk, directory, 0) && self.end_longest_idle() {}
    }

    fn is_short(&self, disk: &Arc<dyn Disk>, directory: &Path, need: u64) -> bool {
        // If the free space is unknown, try to write.
        let free = disk.free_space(directory).unwrap_or(u64::MAX);
        free < need + COPY_FREE_MIN || self.copies.bytes.load(Ordering::Relaxed) + need > COPIES_BYTES.max(free / 2)
    }

    /// Ends the lease that has been idle for longest. Returns false if none is idle.
    fn end_longest_idle(&self) -> bool {
        let live = self.live();
        let idle = live.iter().filter(|lease| !lease.is_over()).map(|lease| (lease.idle_for(), lease));
        let Some((idle, lease)) = idle.max_by_key(|(idle, _)| *idle).filter(|(idle, _)| *idle >= IDLE) else {
            return false;
        };
        tracing::warn!("disk space is short: ended a backup whose client has read nothing for {idle:.0?}");
        lease.read_from(From::Lost("disk space is short, and the backup's client has stopped reading".into()));
        true
    }

    /// Copies the leased file from offset `base` on. Only reads from this lease wait meanwhile.
    fn copy(&self, lease: &Lease, base: u64, disk: &Arc<dyn Disk>, path: &Path) -> io::Result<Copy> {
        let source = lease.source();
        let temporary = TemporaryFile::new(disk.clone(), path.to_path_buf());
        let file = disk.open(path, Open::Create)?;
        let mut copy = Copy { file, base, bytes: 0, copies: self.copies.clone(), _temporary: temporary };
        let mut buffer = vec![0; PIECE];
        while base + copy.bytes < lease.size {
            if self.copies.are_closed.load(Ordering::Acquire) {
                return Err(io::Error::other(STOPPING));
            }
            // Backups are ended before writes run out of space.
            if disk.free_space(path)? < COPY_FREE_MIN {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let length = PIECE.min((lease.size - base - copy.bytes) as usize);
            source.read_at(&mut buffer[..length], base + copy.bytes)?;
            copy.file.write_at(&buffer[..length], copy.bytes)?;
            copy.file.begin_write(copy.bytes, length as u64);
            copy.bytes += length as u64;
            self.copies.bytes.fetch_add(length as u64, Ordering::Relaxed);
        }
        Ok(copy)
    }

    /// Returns an empty list of leases for the next generation of the database. Leases on the old file don't keep its
    /// checkpoints waiting.
    pub(super) fn of_next_generation(&self) -> Self {
        Self { open: Arc::default(), copies: self.copies.clone() }
    }

    fn live(&self) -> Vec<Arc<Lease>> {
        self.open.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

impl Lease {
    /// Reads the next bytes, at most `most`. The result is empty at the end of the file. To be called on a lane.
    pub fn read(&self, most: usize) -> io::Result<Vec<u8>> {
        let mut source = self.source();
        let length = most.min((self.size - source.offset) as usize);
        let mut buffer = vec![0; length];
        self.check_is_held(&source, length);
        source.read_at(&mut buffer, source.offset)?;
        source.offset += length as u64;
        *self.read_at.lock() = Instant::now();
        if self.is_read(&source) {
            self.reads_main_file.store(false, Ordering::Release);
        }
        self.check(&source);
        Ok(buffer)
    }

    /// Reads all bytes into a new file at `path`. To be called on a lane.
    pub fn copy_to(&self, disk: &dyn Disk, path: &Path) -> io::Result<()> {
        let (file, mut length) = (disk.open(path, Open::CreateNew)?, 0);
        loop {
            let piece = self.read(PIECE)?;
            if piece.is_empty() {
                return Ok(());
            }
            file.write_at(&piece, length)?;
            // Otherwise the disk would have to write the whole file at once when it is synced, and writes would wait for that.
            file.begin_write(length, piece.len() as u64);
            length += piece.len() as u64;
        }
    }

    /// Keeps the whole file available until the lease ends, for [`Lease::read_at`].
    pub(super) fn read_in_any_order(&self) {
        self.source().comes_again = true;
    }

    /// Fills `buffer` with the bytes from `offset` on. [`Lease::read_in_any_order`] has to come first.
    pub(super) fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let source = self.source();
        assert!(source.comes_again, "a pin is read out of order, but its copy may lack the beginning");
        self.check_is_held(&source, buffer.len());
        source.read_at(buffer, offset)?;
        *self.read_at.lock() = Instant::now();
        Ok(())
    }

    /// Returns why the lease was ended, if it was.
    pub(super) fn lost(&self) -> Option<io::Error> {
        match &self.source().from {
            From::Lost(why) => Some(io::Error::other(why.clone())),
            From::MainFile(_) | From::Copy(_) => None,
        }
    }

    /// Announces that the whole file will be read twice. To be called before the first read.
    pub(crate) fn read_twice(&self) {
        self.source().comes_again = true;
    }

    /// Goes back to the beginning for the second time.
    pub(crate) fn rewind(&self) {
        let mut source = self.source();
        (source.offset, source.comes_again) = (0, false);
        self.check(&source);
    }

    /// Makes the lease read from `from` instead of the main file.
    fn read_from(&self, from: From) {
        let mut source = self.source();
        if matches!(source.from, From::MainFile(_)) || matches!(from, From::Lost(_)) {
            source.from = from;
        }
        self.reads_main_file.store(false, Ordering::Release);
        self.check(&source);
    }

    /// Checks what must hold between the fields. Otherwise a checkpoint could change the file that the lease reads, or the lease
    /// would need what its copy doesn't have.
    fn check(&self, source: &Source) {
        assert!(source.offset <= self.size, "more was read from a lease than there is");
        match &source.from {
            From::MainFile(_) => {}
            from => {
                assert!(
                    !self.reads_main_file.load(Ordering::Acquire),
                    "a lease has its own copy, but holds up checkpoints"
                );
                let base = if let From::Copy(copy) = from { copy.base } else { 0 };
                let needed = if source.comes_again { 0 } else { source.offset };
                assert!(base <= needed, "the copy of a lease begins at {base}, but {needed} comes next");
            }
        }
    }

    /// Checks that no checkpoint can have changed the `length` bytes that are read next.
    fn check_is_held(&self, source: &Source, length: usize) {
        if length > 0 && matches!(source.from, From::MainFile(_)) {
            let is_held = self.reads_main_file.load(Ordering::Acquire);
            assert!(is_held, "a pin reads the main file after it has let checkpoints go on");
        }
    }

    /// Returns the offset before which nothing will be read any more.
    fn offset(&self) -> u64 {
        let source = self.source();
        if source.comes_again { 0 } else { source.offset }
    }

    fn is_read(&self, source: &Source) -> bool {
        source.offset == self.size && !source.comes_again
    }

    /// Whether nothing more will be read from the lease.
    fn is_over(&self) -> bool {
        let source = self.source();
        self.is_read(&source) || matches!(source.from, From::Lost(_))
    }

    fn idle_for(&self) -> Duration {
        self.read_at.lock().elapsed()
    }

    fn source(&self) -> parking_lot::MutexGuard<'_, Source> {
        self.source.lock()
    }
}

impl Source {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match &self.from {
            From::MainFile(connection) => MainFile::of(connection).read_at(buffer, offset),
            From::Copy(copy) => match copy.file.read_at(buffer, offset - copy.base)? {
                read if read < buffer.len() => Err(io::ErrorKind::UnexpectedEof.into()),
                _ => Ok(()),
            },
            From::Lost(why) => Err(io::Error::other(why.clone())),
        }
    }
}

impl Drop for Copy {
    fn drop(&mut self) {
        self.copies.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
