//! Produces the bytes of a backup, piece by piece, from a [pinned](crate::files::pin) main file.
//! `src/store/transfers/backup.rs` uses this module for `/db/backup` and for automatic backups.
//!
//! A binary backup is read directly from the pin. For a SQL dump, SQLite opens the pin as a database
//! (`src/db/files/image/still_file.rs`). For a vacuumed backup, SQLite works on a copy in `tmp/`, which is made as fast as
//! the disk allows. In none of these cases does a slow dump or a slow client block a checkpoint
//! (`docs/design/hazards.md#h15`).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::dump::Dump;
use crate::SqlError;
use crate::binding::connection::Connection;
use crate::files::free_pages::FreePages;
use crate::files::image::still_file::StillFile;
use crate::files::main_file::FORMAT_VERSIONS;
use crate::files::pin::FilePin;
use crate::files::temporary::{COPY_FREE_MIN, TemporaryFile};
use crate::reads::query::Progress;
use crate::semantics::authorizer::Role;
use rqlite_base::world::lanes::check_cancelled;
use rqlite_base::world::{Disk, File, Open};

/// Size of a piece in bytes.
const PIECE: usize = 256 << 10;

/// Format of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Format {
    /// The database file in WAL mode, with zeros in its free pages.
    Binary,
    /// The database file, but with a header for a rollback journal, for programs that can't read WAL mode.
    Delete,
    /// The database file after a VACUUM.
    Vacuumed,
    /// SQL text. If `tables` isn't empty, it contains only these tables, with their indexes and triggers.
    Sql { tables: Vec<String> },
}

/// A backup in progress, before compression. Each producer runs on a lane of its own.
pub struct Producer(Input);

enum Input {
    Pinned { pin: Arc<FilePin>, free: FreePages, sent: u64, is_delete: bool },
    File { spool: Spool, sent: u64 },
    Dump { dump: Box<Dump>, pin: Arc<FilePin>, tables: Vec<String> },
}

/// A backup in a temporary file, which is removed on drop.
pub struct Spool {
    file: Box<dyn File>,
    size: u64,
    disk: Arc<dyn Disk>,
    temporary: TemporaryFile,
}

/// Checksum and size of a backup before compression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupDigest {
    /// In hexadecimal digits.
    pub sha256: String,
    pub size: u64,
}

/// The next bytes of a backup.
pub struct Piece {
    pub bytes: Vec<u8>,
    /// Whether this is the last piece.
    pub is_last: bool,
}

impl Producer {
    /// Starts a backup of the pinned file. If the format needs a copy of the file, it is created at the path `copy`.
    ///
    /// Errors: [`io::ErrorKind::InvalidInput`] if the format names a table that doesn't exist.
    pub fn start(pin: Arc<FilePin>, format: &Format, disk: &Arc<dyn Disk>, copy: PathBuf) -> io::Result<Self> {
        Ok(Self(match format {
            Format::Binary | Format::Delete => {
                Input::Pinned { free: FreePages::of(&pin)?, pin, sent: 0, is_delete: *format == Format::Delete }
            }
            Format::Vacuumed => Input::File { spool: vacuumed(&pin, disk, copy)?, sent: 0 },
            Format::Sql { tables } => Input::Dump { dump: dump(&pin, tables)?, pin, tables: tables.clone() },
        }))
    }

    /// Returns the size of the backup in bytes, if it is known without reading the backup.
    pub fn size(&self) -> Option<u64> {
        match &self.0 {
            Input::Pinned { pin, .. } => Some(pin.size),
            Input::File { spool, .. } => Some(spool.size),
            Input::Dump { .. } => None,
        }
    }

    /// Reads the entire backup once, before the first piece is sent, and returns its checksum and size.
    pub fn digest(&mut self) -> io::Result<BackupDigest> {
        let mut sha256 = Sha256::new();
        let mut size = 0;
        self.read_twice();
        loop {
            let piece = self.next_piece()?;
            sha256.update(&piece.bytes);
            size += piece.bytes.len() as u64;
            if piece.is_last {
                break;
            }
        }
        self.rewind()?;
        Ok(BackupDigest { sha256: format!("{:x}", sha256.finalize()), size })
    }

    /// Declares that the backup will be read again after a [`Producer::rewind`], so that the pin keeps the parts that
    /// were already read. Must be called before the first piece is read.
    pub fn read_twice(&self) {
        if let Input::Pinned { pin, .. } = &self.0 {
            pin.read_in_any_order();
        }
    }

    /// Restarts the backup from the beginning. The second pass returns the same pieces as the first.
    pub fn rewind(&mut self) -> io::Result<()> {
        match &mut self.0 {
            Input::Pinned { pin, sent, .. } => {
                pin.rewind();
                *sent = 0;
            }
            Input::File { sent, .. } => *sent = 0,
            Input::Dump { dump: finished, pin, tables } => *finished = dump(pin, tables)?,
        }
        Ok(())
    }

    /// Returns the next bytes. After an error, what was already sent is not a valid backup.
    pub fn next_piece(&mut self) -> io::Result<Piece> {
        match &mut self.0 {
            Input::Pinned { pin, free, sent, is_delete } => {
                let mut bytes = pin.read(PIECE)?;
                free.erase(&mut bytes, *sent);
                if *is_delete && *sent == 0 {
                    bytes[FORMAT_VERSIONS].fill(1);
                }
                *sent += bytes.len() as u64;
                Ok(Piece { bytes, is_last: *sent == pin.size })
            }
            Input::File { spool: Spool { file, size, .. }, sent } => {
                let mut bytes = vec![0; PIECE.min((*size - *sent) as usize)];
                if file.read_at(&mut bytes, *sent)? < bytes.len() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                *sent += bytes.len() as u64;
                Ok(Piece { bytes, is_last: sent == size })
            }
            Input::Dump { dump, pin, .. } => {
                let mut bytes = Vec::with_capacity(PIECE);
                let advanced = dump.advance(&mut bytes, PIECE);
                // If the pin was ended, SQLite only reports that a page can't be read. The pin knows the real reason.
                let progress = advanced.map_err(|error| pin.end_reason().unwrap_or_else(|| io::Error::other(error)))?;
                Ok(Piece { bytes, is_last: progress == Progress::Finished })
            }
        }
    }
}

impl From<Spool> for Producer {
    fn from(spool: Spool) -> Self {
        Self(Input::File { spool, sent: 0 })
    }
}

impl Spool {
    /// Creates an empty file at `path`.
    pub fn create(disk: &Arc<dyn Disk>, path: PathBuf) -> io::Result<Self> {
        let temporary = TemporaryFile::new(disk.clone(), path);
        let file = disk.open(temporary.path(), Open::CreateNew)?;
        Ok(Self { file, size: 0, disk: disk.clone(), temporary })
    }

    /// Appends `bytes`. Fails early if the disk is nearly full, so that the remaining space is left for writes to the
    /// database.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.disk.free_space(self.temporary.path())? < COPY_FREE_MIN {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file.write_at(bytes, self.size)?;
        self.file.begin_write(self.size, bytes.len() as u64);
        self.size += bytes.len() as u64;
        Ok(())
    }
}

fn dump(pin: &Arc<FilePin>, tables: &[String]) -> io::Result<Box<Dump>> {
    let connection = StillFile::pinned(pin).open().map_err(io::Error::other)?;
    let kind = |error: &SqlError| match error.code {
        rusqlite::ffi::SQLITE_NOTFOUND => io::ErrorKind::InvalidInput,
        _ => io::ErrorKind::Other,
    };
    Ok(Box::new(Dump::new(connection, tables).map_err(|error| io::Error::new(kind(&error), error))?))
}

/// Copies the pinned file to `path`, and vacuums the copy.
fn vacuumed(pin: &FilePin, disk: &Arc<dyn Disk>, path: PathBuf) -> io::Result<Spool> {
    // A check may have read the pin before.
    pin.rewind();
    let mut copy = Spool::create(disk, path)?;
    while copy.size < pin.size {
        check_cancelled()?;
        copy.append(&pin.read(PIECE)?)?;
    }
    let Spool { file, disk, temporary, .. } = copy;
    drop(file);
    vacuum(&*disk, temporary.path())?;
    let file = disk.open(temporary.path(), Open::Read)?;
    Ok(Spool { size: file.len()?, file, disk, temporary })
}

/// Vacuums a database that isn't in use. Afterwards it isn't in WAL mode any more.
fn vacuum(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let connection = Connection::open(path, disk.sqlite_vfs(), Role::Internal).map_err(io::Error::other)?;
    leave_wal_mode(&connection)?;
    connection.raw.execute_batch("VACUUM").map_err(|error| io::Error::other(SqlError::from(error)))
}

/// Switches the copy to a rollback journal. Otherwise VACUUM would write to a WAL, which isn't part of the backup.
///
/// The pragma can fail in two ways. If SQLite can't leave WAL mode, the returned row names the old mode. If the change
/// can't be committed, the error comes only after that row, which is why all rows are read.
fn leave_wal_mode(connection: &Connection) -> io::Result<()> {
    let left = || -> rusqlite::Result<String> {
        let mut statement = connection.raw.prepare("PRAGMA journal_mode=delete")?;
        let modes = statement.query_map([], |row| row.get::<_, String>(0))?;
        modes.collect()
    };
    match left().map_err(|error| io::Error::other(SqlError::from(error)))?.as_str() {
        "delete" => Ok(()),
        mode => Err(io::Error::other(format!("the copy can't leave WAL mode: its journal mode is {mode}"))),
    }
}
