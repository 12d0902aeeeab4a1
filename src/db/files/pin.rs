//! Pins. A *pin* lets a backup or a Raft snapshot read the main file as it was when the pin was taken, while writes and
//! checkpoints go on.
//!
//! Before a checkpoint overwrites a page that a pin has yet to read, it saves that page in `tmp/`. A slow client
//! therefore costs disk space for the pages that change meanwhile, and never blocks writes. Pins on the same state share
//! these pages. If disk space is short, idle pins are ended first, which makes their backups fail.

mod old_pages;

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::main_file::{self, MainFile};
use super::page_set::PageSet;
use crate::SqlError;
use crate::binding::{connection, fault};

use super::temporary::COPY_FREE_MIN;
use old_pages::OldPages;
use rqlite_base::world::Disk;
use rqlite_base::world::disk::FREE_MIN;

/// Number of bytes copied at a time.
pub(super) const PIECE: usize = 1 << 20;

/// Free disk space in bytes that all other pins must leave. Backups fail after everything else, but before writes.
const KEEP_FREE_MIN: u64 = FREE_MIN + FREE_MIN / 4;

/// A pin is idle if nothing was read from it for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The error message for backups that are cancelled because the node is stopping.
const STOPPING: &str = "the node is stopping";

/// The pins on one generation of the database. Clones share them.
#[derive(Clone, Default)]
pub struct Pins {
    open: Arc<Mutex<Vec<Weak<FilePin>>>>,
    /// The state that the main file has now, if it is pinned.
    present: Arc<Mutex<Weak<Mutex<State>>>>,
    node: Arc<AllGenerations>,
}

#[derive(Default)]
struct AllGenerations {
    /// Number of files with old pages so far; it is a part of their names.
    files: AtomicU64,
    is_stopping: AtomicBool,
    /// Number of backups that still run.
    backups: AtomicUsize,
}

/// A guard that counts as one running backup until it is dropped.
pub struct RunningBackup(Arc<AllGenerations>);

impl RunningBackup {
    /// Fails if the node is stopping, so that the backup has to end.
    pub fn check_not_stopping(&self) -> io::Result<()> {
        if self.0.is_stopping.load(Ordering::Acquire) { Err(io::Error::other(STOPPING)) } else { Ok(()) }
    }
}

impl Drop for RunningBackup {
    fn drop(&mut self) {
        self.0.backups.fetch_sub(1, Ordering::AcqRel);
    }
}

/// A pin: it keeps the content of the main file readable as it was when the pin was taken.
pub struct FilePin {
    /// Size of the pinned file in bytes.
    pub size: u64,
    pub page_size: usize,
    /// The VFS of the disk.
    pub(crate) vfs: String,
    reader: Mutex<Reader>,
}

struct Reader {
    /// The pin was read up to this offset.
    offset: u64,
    /// Whether the parts that were already read must stay available, because they will be read again.
    keeps_all: bool,
    last_read: Instant,
    /// The error says why the pin was ended. Its backup or snapshot fails, but the node goes on.
    state: Result<Arc<Mutex<State>>, String>,
}

/// A pinned state. A read holds its lock, so no checkpoint can save and overwrite a page in the middle of that read.
struct State {
    /// Only used for SQLite's descriptor of the main file.
    connection: rusqlite::Connection,
    old: Option<OldPages>,
}

impl Pins {
    /// Takes a pin on the file at `path`, which must be complete without its WAL.
    pub fn take(&self, path: &Path, vfs: &str) -> Result<Arc<FilePin>, SqlError> {
        let connection = connection::open_unread(path, vfs)?;
        let file = MainFile::of_raw(&connection);
        let mut header = [0; 100];
        let size = file.read_padded(&mut header, 0).and_then(|_| file.size());
        let size = size.map_err(|error| SqlError::new(rusqlite::ffi::SQLITE_IOERR, error.to_string()))?;
        let mut present = self.present.lock();
        let state = present.upgrade().unwrap_or_else(|| Arc::new(Mutex::new(State { connection, old: None })));
        *present = Arc::downgrade(&state);
        let reader = Mutex::new(Reader { offset: 0, keeps_all: false, last_read: Instant::now(), state: Ok(state) });
        let pin = Arc::new(FilePin { size, page_size: main_file::page_size(&header), vfs: vfs.into(), reader });
        let mut open = self.open.lock();
        open.retain(|pin| pin.strong_count() > 0);
        open.push(Arc::downgrade(&pin));
        Ok(pin)
    }

    /// Begins a backup.
    pub fn begin_backup(&self) -> RunningBackup {
        self.node.backups.fetch_add(1, Ordering::AcqRel);
        RunningBackup(self.node.clone())
    }

    /// Cancels all running and future backups. To be called before [`Pins::end_all`].
    pub fn close(&self) {
        self.node.is_stopping.store(true, Ordering::Release);
    }

    /// Ends all pins.
    pub fn end_all(&self) {
        self.live().iter().for_each(|pin| pin.end(STOPPING));
    }

    /// Whether no backup runs.
    pub fn have_no_backups(&self) -> bool {
        self.node.backups.load(Ordering::Acquire) == 0
    }

    /// Whether there are no pins.
    pub fn is_empty(&self) -> bool {
        self.live().is_empty()
    }

    /// Saves in `directory` those of the `pages` that pins still need, before a checkpoint changes them. A pin whose
    /// pages can't be saved is ended.
    pub(crate) fn keep(&self, pages: &PageSet, disk: &Arc<dyn Disk>, directory: &Path) {
        if pages.is_empty() {
            return;
        }
        *self.present.lock() = Weak::new();
        for pin in self.live() {
            if let Err(error) = self.keep_for(&pin, pages, disk, directory) {
                pin.end(&format!("cannot keep the pages that have changed during the backup: {error}"));
                // The failure is the pin's, and not the checkpoint's.
                fault::clear();
            }
        }
    }

    fn keep_for(&self, pin: &FilePin, pages: &PageSet, disk: &Arc<dyn Disk>, directory: &Path) -> io::Result<()> {
        let page_size = pin.page_size as u64;
        let page_count = (pin.size / page_size) as u32;
        let needed = (pin.first_needed() / page_size) as u32 + 1..=page_count;
        let mut page = vec![0; pin.page_size];
        for (at, number) in pages.iter().filter(|number| needed.contains(number)).enumerate() {
            if (at * page.len()).is_multiple_of(PIECE) {
                self.free_disk_space(disk, directory);
                if disk.free_space(directory)? < KEEP_FREE_MIN {
                    return Err(io::ErrorKind::StorageFull.into());
                }
            }
            let state = pin.state()?;
            let State { connection, old } = &mut *state.lock();
            let old = match old {
                Some(old) => old,
                None => {
                    let name = format!("lease-{}", self.node.files.fetch_add(1, Ordering::Relaxed));
                    old.insert(OldPages::create(disk, directory.join(name), page_count)?)
                }
            };
            if !old.pages.contains(number) {
                MainFile::of_raw(connection).read_at(&mut page, u64::from(number - 1) * page_size)?;
                old.add(number, &page)?;
            }
        }
        Ok(())
    }

    /// Ends idle pins for as long as the disk has too little free space.
    pub fn free_disk_space(&self, disk: &Arc<dyn Disk>, directory: &Path) {
        while disk.free_space(directory).is_ok_and(|free| free < COPY_FREE_MIN) && self.end_longest_idle() {}
    }

    /// Ends the pin that has been idle for longest. Returns false if none is idle.
    fn end_longest_idle(&self) -> bool {
        let live = self.live();
        let unread = live.iter().filter(|pin| pin.first_needed() < pin.size && pin.end_reason().is_none());
        let idle = unread.map(|pin| (pin.reader.lock().last_read.elapsed(), pin));
        let Some((idle, pin)) = idle.max_by_key(|(idle, _)| *idle).filter(|(idle, _)| *idle >= IDLE_TIMEOUT) else {
            return false;
        };
        tracing::warn!("disk space is short: ended a backup whose client has read nothing for {idle:.0?}");
        pin.end("disk space is short, and the backup's client has stopped reading");
        true
    }

    /// Returns an empty list of pins for the next generation of the database.
    pub(crate) fn of_next_generation(&self) -> Self {
        Self { node: self.node.clone(), ..Self::default() }
    }

    fn live(&self) -> Vec<Arc<FilePin>> {
        self.open.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

impl FilePin {
    /// Reads the next bytes, at most `max`. The result is empty at the end of the file. To be called on a lane.
    pub fn read(&self, max: usize) -> io::Result<Vec<u8>> {
        let offset = self.reader.lock().offset;
        let mut buffer = vec![0; max.min((self.size - offset) as usize)];
        self.read_at(&mut buffer, offset).map(|()| buffer)
    }

    /// Fills `buffer` with the bytes from `offset` on. Everything up to their end then counts as read, unless the pin
    /// is [read in any order](FilePin::read_in_any_order).
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        assert!(self.first_needed() <= offset, "a pin is read backwards, where it keeps no pages");
        self.state()?.lock().read_at(buffer, offset, self.page_size as u64)?;
        // If the pin was ended meanwhile, a checkpoint may have changed these bytes.
        self.state()?;
        let mut reader = self.reader.lock();
        reader.offset = offset + buffer.len() as u64;
        reader.last_read = Instant::now();
        Ok(())
    }

    /// Keeps the whole file available until the pin ends or is [rewound](FilePin::rewind), and goes to its beginning.
    pub(crate) fn read_in_any_order(&self) {
        self.restart(true);
    }

    /// Restarts at the beginning for the last pass. The parts that this pass has read aren't kept.
    pub(crate) fn rewind(&self) {
        self.restart(false);
    }

    fn restart(&self, keeps_all: bool) {
        assert_eq!(self.first_needed(), 0, "a pin is read again, but hasn't kept its beginning");
        let mut reader = self.reader.lock();
        reader.offset = 0;
        reader.keeps_all = keeps_all;
    }

    /// Returns why the pin was ended, if it was.
    pub(crate) fn end_reason(&self) -> Option<io::Error> {
        self.state().err()
    }

    fn state(&self) -> io::Result<Arc<Mutex<State>>> {
        self.reader.lock().state.clone().map_err(io::Error::other)
    }

    fn end(&self, why: &str) {
        // The state's files are closed only after the lock is released.
        if let Ok(_state) = self.state() {
            self.reader.lock().state = Err(why.into());
        }
    }

    /// Returns the offset before which nothing will be read any more.
    pub fn first_needed(&self) -> u64 {
        let reader = self.reader.lock();
        if reader.keeps_all { 0 } else { reader.offset }
    }
}

impl State {
    fn read_at(&self, mut buffer: &mut [u8], mut offset: u64, page_size: u64) -> io::Result<()> {
        let file = MainFile::of_raw(&self.connection);
        let Some(old) = &self.old else { return file.read_at(buffer, offset) };
        let mut page = vec![0; page_size as usize];
        let end = offset + buffer.len() as u64;
        let last = end.div_ceil(page_size) as u32;
        while offset < end {
            let number = (offset / page_size) as u32 + 1;
            // A part is either within one old page, or is all that comes before the next one.
            let next_old = (number..=last).find(|number| old.pages.contains(*number));
            let part_end = next_old.map_or(end, |next| end.min(u64::from(number.max(next - 1)) * page_size));
            let part = buffer.split_off_mut(..(part_end - offset) as usize).expect("it ends within the buffer");
            if next_old == Some(number) {
                old.read(number, &mut page)?;
                part.copy_from_slice(&page[(offset % page_size) as usize..][..part.len()]);
            } else {
                file.read_at(part, offset)?;
            }
            offset = part_end;
        }
        Ok(())
    }
}
