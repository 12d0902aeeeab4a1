//! The database from which rqlite served its clients: `db.sqlite` and its WAL.
//!
//! rqlite doesn't fsync these files, and doesn't record how much of the log they contain. But it checkpoints the WAL
//! into the main file only when it takes a snapshot. The main file therefore usually equals the snapshot, and the WAL
//! has one commit for each transaction since that snapshot.

use std::io;
use std::path::Path;

use serde::Deserialize;

use super::Error;
use super::replay::{copy, create, failed};
use super::snapshot::{Part, with_suffix};
use rqlite_base::world::disk::read_small;
use rqlite_base::world::{Disk, Open};
use rqlite_db::rqlite::{Contents, Replay, Rules};

pub(crate) const NAME: &str = "db.sqlite";

/// The header of a SQLite file has counters and a journal mode, which differ between copies with the same content.
const HEADER_BYTES: u64 = 100;

/// The bytes that follow the file header if the schema is empty: the header of a table leaf page with no free block and
/// no cell.
const EMPTY_SCHEMA: [u8; 5] = [0x0d, 0, 0, 0, 0];

/// The files as they are in rqlite's directory.
pub(crate) struct Served {
    pub main: Part,
    wal: Option<Part>,
    /// [`pages_checksum`] of the main file.
    pub pages: u32,
    /// Whether the main file is as rqlite left it at its last snapshot. `None`: rqlite has no record of that.
    pub is_as_recorded: Option<bool>,
}

/// The result of reading `db.sqlite` with its WAL.
pub(crate) struct Reading {
    pub contents: Contents,
    /// Number of transactions in the WAL.
    pub commits: u64,
}

/// The file `clean_snapshot`, which v10 writes at each snapshot.
#[derive(Deserialize)]
struct Record {
    crc32: u32,
}

impl Served {
    /// Finds the files in rqlite's data directory. Fails with [`Error::Damaged`] if the main file is missing or empty.
    pub(crate) fn find(disk: &dyn Disk, directory: &Path) -> Result<Self, Error> {
        let path = directory.join(NAME);
        let record = directory.join("clean_snapshot");
        let wal = with_suffix(&path, "-wal");
        let has_wal = disk.exists(&wal).map_err(Error::io(&wal))?;
        let wal = has_wal.then(|| Part::new(disk, wal, None)).transpose()?.filter(|wal| wal.bytes > 0);
        let main = Part::new(disk, path, None)?;
        // SQLite would take it for a database without tables, but rqlite's always has a page.
        if main.bytes == 0 {
            return Err(Error::damaged(&main.path, "it is empty"));
        }
        let (whole, pages) = checksums(disk, &main)?;
        let record = read_small(disk, &record).map_err(Error::io(&record))?;
        let record = record.and_then(|bytes| serde_json::from_slice::<Record>(&bytes).ok());
        Ok(Self { main, wal, pages, is_as_recorded: record.map(|record| record.crc32 == whole) })
    }

    /// Returns the WAL, unless that is missing or empty.
    pub(crate) fn wal_path(&self) -> Option<&Path> {
        self.wal.as_ref().map(|wal| wal.path.as_path())
    }

    /// Returns the size of both files together in rqlite's data directory.
    pub(crate) fn bytes(disk: &dyn Disk, directory: &Path) -> u64 {
        let size = |suffix: &&str| disk.stat(&with_suffix(&directory.join(NAME), suffix)).map_or(0, |stat| stat.size);
        ["", "-wal"].iter().map(size).sum()
    }

    /// Copies the database to `file`, and reads all its tables there. Fails with [`Error::Damaged`] if that is
    /// impossible.
    pub(crate) fn read(&self, disk: &dyn Disk, file: &Path) -> Result<Reading, Error> {
        let replay = self.open_copy(disk, file)?;
        let failed = failed(&self.main.path, file);
        let wal = with_suffix(file, "-wal");
        let wal = disk.open(&wal, Open::Read).map_err(Error::io(&wal))?;
        Ok(Reading {
            commits: replay.commits_in(&*wal).map_err(&failed)?,
            contents: replay.contents().map_err(&failed)?,
        })
    }

    /// Writes the database to `file`, and checkpoints it, so that the file is complete without a WAL.
    pub(crate) fn write(&self, disk: &dyn Disk, file: &Path) -> Result<(), Error> {
        self.open_copy(disk, file)?.close().map_err(failed(&self.main.path, file))
    }

    fn open_copy(&self, disk: &dyn Disk, file: &Path) -> Result<Replay, Error> {
        copy(disk, &self.main, file)?;
        match &self.wal {
            Some(wal) => copy(disk, wal, &with_suffix(file, "-wal"))?,
            None => drop(create(disk, &with_suffix(file, "-wal"))?),
        }
        Replay::open(disk, file, Rules::default()).map_err(failed(&self.main.path, file))
    }
}

/// Returns a checksum of the database at `path` that leaves out the file header, so that it is the same for all copies.
/// It is 0 for a database without tables.
pub(crate) fn pages_checksum(disk: &dyn Disk, path: &Path) -> Result<u32, Error> {
    let read = Part::new(disk, path.into(), None).and_then(|part| checksums(disk, &part));
    // This file is our own copy, so an error must not be reported as damage in rqlite's files.
    read.map(|(_, pages)| pages).map_err(|error| match error {
        Error::Damaged { why, .. } => Error::io(path)(io::Error::other(why)),
        error => error,
    })
}

/// Returns the CRC-32C of a whole file, and its [`pages_checksum`].
fn checksums(disk: &dyn Disk, part: &Part) -> Result<(u32, u32), Error> {
    let mut whole = 0;
    let mut pages = 0;
    let mut is_empty = true;
    part.read(disk, |piece, offset| {
        let after_header = piece.get(HEADER_BYTES.saturating_sub(offset) as usize..).unwrap_or_default();
        is_empty &= offset > 0 || after_header.starts_with(&EMPTY_SCHEMA);
        whole = crc32c::crc32c_append(whole, piece);
        pages = crc32c::crc32c_append(pages, after_header);
        Ok(())
    })?;
    Ok((whole, if is_empty { 0 } else { pages }))
}
