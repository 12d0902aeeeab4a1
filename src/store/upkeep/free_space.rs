//! Measures how much disk space is free, here and on the other voters, and decides how much of it a log entry may use.
//! The entry carries this limit, so that a statement that exceeds it fails at the same page on all nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Error;
use rqlite_base::world::disk::{FREE_MIN, shortage};
use rqlite_base::world::{Event, World};
use rqlite_db::database::Paths;
use rqlite_db::past::RecentPast;
use rqlite_raft::observed::Published;

/// How long a measurement is used, unless [`STEP_BYTES`] bytes are written meanwhile.
const MAX_AGE: Duration = Duration::from_secs(1);

/// The limits of entries are rounded to multiples of this many bytes. Entries can share a transaction only if they have
/// the same limit on the database's size, and without rounding, each measurement would change that limit. A new
/// measurement is also made after this many bytes were written.
const STEP_BYTES: u64 = 4 << 20;

/// Number of bytes that an entry may always take. The reserved free space has room for them.
const GROWTH_MIN: u64 = 24 << 20;

/// Measures the free disk space, and caches the result for a short time.
pub struct FreeSpace {
    world: World,
    paths: Paths,
    observed: Published,
    past: Arc<RecentPast>,
    last: Mutex<Option<Cached>>,
    /// Whether a write has failed for lack of space, so that nothing can be written before the next start.
    is_full: AtomicBool,
}

/// The last measurement.
#[derive(Clone, Copy)]
struct Cached {
    at: Instant,
    /// Total number of bytes that had been written at the time of the measurement.
    written: u64,
    /// `None` if the measurement failed.
    measurement: Option<Measurement>,
}

/// Result of a measurement, in bytes.
#[derive(Clone, Copy, Debug)]
struct Measurement {
    /// Space that will be free after the next checkpoint.
    free: u64,
    /// Size of the database.
    used: u64,
}

/// How much disk space an entry may take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Allowance {
    /// Maximum size of the database in bytes; 0 means no limit.
    pub max_bytes: u64,
    /// Number of bytes that the request may take until the next checkpoint; 0 means no limit.
    pub growth_bytes: u64,
}

/// The size of the WAL, and of all files of the database, in bytes.
struct FileSizes {
    wal: u64,
    all: u64,
}

impl FreeSpace {
    /// Measures the disk of the data directory behind `paths`.
    pub(crate) fn new(world: &World, paths: &Paths, observed: Published, past: Arc<RecentPast>) -> Self {
        Self {
            world: world.clone(),
            paths: paths.clone(),
            observed,
            past,
            last: Mutex::new(None),
            is_full: AtomicBool::default(),
        }
    }

    /// Records that the disk is full. All later writes are refused.
    pub(crate) fn mark_full(&self) {
        self.is_full.store(true, Ordering::Relaxed);
    }

    /// Whether [`FreeSpace::mark_full`] was called.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Returns how many bytes are free now.
    pub fn bytes(&self) -> std::io::Result<u64> {
        self.world.disk.free_space(&self.paths.directory())
    }

    /// Returns how many bytes are free. First discards the recent past (the pages kept for time-travel queries), if
    /// that is both necessary and enough to free `need` bytes.
    fn bytes_for(&self, need: u64) -> std::io::Result<u64> {
        let free = self.bytes()?;
        if free >= need || free + self.past.bytes() < need {
            return Ok(free);
        }
        self.past.give_up();
        self.bytes()
    }

    /// Fails if there is no space for the few files that opening a past state of the database needs.
    pub fn ensure_space_for_layer(&self) -> Result<(), Error> {
        self.ensure_free(FREE_MIN)
    }

    /// Fails if writing `more` bytes now would nearly fill the disk.
    pub(crate) fn ensure_free(&self, more: u64) -> Result<(), Error> {
        let need = more.saturating_add(FREE_MIN);
        // If the free space can't be measured, go ahead: a full disk will make the write itself fail.
        let free = self.bytes_for(need).unwrap_or(u64::MAX);
        if free < need { Err(Error::DiskSpace { need, free }) } else { Ok(()) }
    }

    /// Returns the size of the database's files in bytes.
    pub(crate) fn used(&self) -> std::io::Result<u64> {
        Ok(self.files()?.all)
    }

    /// Returns how many bytes this node can write without using its reserved space; 0 if that can't be measured.
    pub(crate) fn writable_bytes(&self) -> u64 {
        self.measurement().map_or(0, |space| space.free.saturating_sub(FREE_MIN).max(1))
    }

    /// Whether [`FreeSpace::allowance`] refuses every write.
    pub(crate) fn refuses_writes(&self) -> bool {
        self.is_full() || self.measurement().is_some_and(|space| space.free < FREE_MIN)
    }

    /// Returns how much disk space an entry may use. `others` is the smallest number of writable bytes that any other
    /// voter has reported.
    ///
    /// Errors: [`Error::DiskLow`]: the disk has too little space for any write.
    pub(crate) fn allowance(&self, others: Option<u64>) -> Result<Allowance, Error> {
        if self.is_full() {
            return Err(Error::DiskLow);
        }
        let Some(space) = self.measurement() else { return Ok(Allowance::default()) };
        if space.free < FREE_MIN {
            self.world.chaos.note(Event::DiskTooFullForWrites);
            return Err(Error::DiskLow);
        }
        Ok(allowance(space.used, (space.free - FREE_MIN).min(others.unwrap_or(u64::MAX))))
    }

    /// Returns the last measurement, or a new one if the last is too old. Returns `None` if the measurement fails.
    fn measurement(&self) -> Option<Measurement> {
        let mut last = self.last.lock();
        let (database, written) = {
            let observed = self.observed.get();
            (observed.database_bytes, observed.written)
        };
        if let Some(cached) = *last
            && cached.at.elapsed() < MAX_AGE
            && written.saturating_sub(cached.written) < STEP_BYTES
        {
            return cached.measurement;
        }
        let measure = || -> std::io::Result<Measurement> {
            let FileSizes { wal, all } = self.files()?;
            // A checkpoint empties the WAL, and the main file grows by the new pages in it.
            let main = all - wal;
            let free = self.bytes_for(FREE_MIN)?;
            Ok(Measurement {
                free: (free + wal).saturating_sub(database.saturating_sub(main)),
                used: database.max(main),
            })
        };
        let measurement = measure().ok();
        *last = Some(Cached { at: Instant::now(), written, measurement });
        measurement
    }

    fn files(&self) -> std::io::Result<FileSizes> {
        let disk = &self.world.disk;
        let directory = self.paths.directory();
        let mut wal = 0;
        let mut used = 0;
        for name in disk.list(&directory)? {
            // A file may have been removed since it was listed, if a load has just replaced it.
            let size = disk.stat(&directory.join(&name)).map_or(0, |stat| stat.size);
            used += size;
            wal += if name.ends_with("-wal") { size } else { 0 };
        }
        Ok(FileSizes { wal, all: used })
    }

    /// Returns the error with which the disk refuses more data; `None` if it accepts data.
    pub fn disk_shortage(&self) -> Option<std::io::Error> {
        shortage(&*self.world.disk, &self.paths.directory(), &self.paths.temporary())
    }

    /// Fails if the disk has no room for a copy of the database, and for the work to make it.
    pub fn ensure_space_for_copy(&self) -> Result<(), Error> {
        self.ensure_free(2 * self.used().unwrap_or(0))
    }

    /// Returns the bytes of the database.
    pub fn database_bytes(&self) -> u64 {
        self.observed.get().database_bytes
    }

    /// Whether the disk is so full that copies of the database should be removed from it.
    pub fn is_short_of_space(&self) -> bool {
        self.ensure_free(0).is_err()
    }
}

/// `used` is the size of the database, and `writable` is how much every voter can still write, both in bytes.
fn allowance(used: u64, writable: u64) -> Allowance {
    let steps = |bytes: u64| bytes / STEP_BYTES * STEP_BYTES;
    Allowance {
        // Each page takes space twice: first in the WAL, then in the main file.
        max_bytes: steps(used + (writable + FREE_MIN) / 2).max(STEP_BYTES),
        // The rest is left for the log, for backups that are read slowly, and for what was written since the
        // measurement.
        growth_bytes: steps(writable / 4 * 3).max(GROWTH_MIN),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_may_take_most_of_what_is_free() {
        check(0, 0, (16, 24));
        check(100, 8, (120, 24));
        check(130, 200, (244, 148));
        check(10_000, 100_000, (60_016, 75_000));

        #[track_caller]
        fn check(used: u64, writable: u64, (max, growth): (u64, u64)) {
            let want = Allowance { max_bytes: max << 20, growth_bytes: growth << 20 };
            assert_eq!(allowance(used << 20, writable << 20), want);
        }
    }
}
