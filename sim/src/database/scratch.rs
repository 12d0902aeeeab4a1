//! A disk outside every node, on which the harness opens databases with plain SQLite: backups, files to load, the
//! model.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rqlite::world::disk::{Disk, Open, read_small};
use rusqlite::{Connection, OpenFlags};

use crate::random::Random;
use crate::world::clock::SimClock;
use crate::world::disk::SimDisk;
use crate::world::entropy::SimEntropy;
use crate::world::vfs::{self, Registered};

/// A disk that never fails, with SQLite on it.
pub struct Scratch {
    disk: SimDisk,
    next: AtomicU64,
    _vfs: Registered,
}

/// A database on the scratch disk. Dropping it removes its files.
pub struct Database {
    pub connection: Connection,
    disk: SimDisk,
    path: String,
}

impl Scratch {
    pub fn new() -> Self {
        let disk = SimDisk::new(0);
        let entropy = Arc::new(SimEntropy::new(Random::new(0)));
        let vfs = vfs::register(&disk, Arc::new(SimClock::new(0, 0)), entropy, Path::new("/"));
        Self { disk, next: AtomicU64::new(1), _vfs: vfs }
    }

    /// Opens the database in `bytes`, or a new one if `bytes` is empty.
    pub fn open(&self, bytes: &[u8]) -> rusqlite::Result<Database> {
        let path = format!("/{}.sqlite", self.next.fetch_add(1, Ordering::Relaxed));
        let file = self.disk.open(Path::new(&path), Open::CreateNew).expect("the scratch disk never fails");
        file.write_at(bytes, 0).expect("the scratch disk never fails");
        let connection =
            Connection::open_with_flags_and_vfs(&path, OpenFlags::SQLITE_OPEN_READ_WRITE, self.disk.sqlite_vfs())?;
        rqlite::db::added_functions::install(&connection)?;
        connection.execute_batch("PRAGMA synchronous = OFF; PRAGMA foreign_keys = OFF")?;
        Ok(Database { connection, disk: self.disk.clone(), path })
    }
}

impl Default for Scratch {
    fn default() -> Self {
        Self::new()
    }
}

impl Database {
    pub fn enforce_foreign_keys(&self, is_on: bool) -> rusqlite::Result<()> {
        self.connection.pragma_update(None, "foreign_keys", is_on)
    }

    /// Returns the database file, after a checkpoint has copied the WAL into it.
    pub fn into_bytes(self) -> Vec<u8> {
        let _: rusqlite::Result<()> = self.connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(()));
        read_small(&self.disk, Path::new(&self.path)).expect("the scratch disk never fails").expect("the file exists")
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        for name in [self.path.clone(), format!("{}-wal", self.path), format!("{}-journal", self.path)] {
            // Some of these files don't exist.
            let _ = self.disk.remove(Path::new(&name));
        }
    }
}
