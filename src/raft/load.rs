//! A load in progress. The loaded file travels through the log in chunks. Each node *stages* the file, which means that
//! it assembles the chunks in `tmp/` until the load is committed.
//!
//! The number of received bytes and their checksum must be equal on all nodes, so they are computed from the log
//! entries alone. An error of this node's disk is stored separately, and has no effect before the commit.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::response::Refusal;
use rqlite_base::world::{Disk, File, Open};
use rqlite_db::SqlError;
use rqlite_db::check;
use rqlite_db::command::{LoadBegin, LoadContent};
use rqlite_db::temporary::TemporaryFile;

/// A file that this node has received from a client and checked. This node uses the file itself as the staged file,
/// instead of writing the chunks again.
pub struct Spool {
    /// Random id by which the entry `LoadBegin` or `Boot` names the file.
    pub id: u64,
    pub file: TemporaryFile,
}

/// Why this node can't commit a load.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StageError {
    #[error("{}", Refusal::NoSuchLoad)]
    NoSuchLoad,
    #[error("cannot stage the load: {0}")]
    Write(#[source] Arc<io::Error>),
    #[error("cannot stage the load: {0}")]
    Prepare(#[source] SqlError),
}

/// A load in progress.
pub(crate) struct Load {
    /// The index of the load's `LoadBegin`.
    pub id: u64,
    /// Id of the [`Spool`], if this process is the one that sends the file through the log.
    pub spool: Option<u64>,
    /// Bytes of the whole file.
    pub size: u64,
    pub content: LoadContent,
    received: u64,
    crc32c: u32,
    file: TemporaryFile,
    staging: Staging,
}

enum Staging {
    /// Chunks are written to the file.
    Writing(Box<dyn File>),
    /// The file is complete: this node received it from the client.
    Received,
    /// The file is ready to become the database.
    Prepared,
    Failed(StageError),
}

impl Load {
    /// Begins a load. If this node hasn't received the file from the client, the chunks are staged at `path`.
    pub(crate) fn begin(
        disk: &Arc<dyn Disk>,
        id: u64,
        begin: &LoadBegin,
        received: Option<Spool>,
        path: PathBuf,
    ) -> Self {
        let spool = received.as_ref().map(|spool| spool.id);
        let (file, staging) = match received {
            Some(spool) => (spool.file, Staging::Received),
            None => {
                let staging = match disk.open(&path, Open::Create).and_then(|file| file.set_len(0).map(|()| file)) {
                    Ok(file) => Staging::Writing(file),
                    Err(error) => Staging::Failed(StageError::Write(error.into())),
                };
                (TemporaryFile::new(disk.clone(), path), staging)
            }
        };
        let size = begin.size;
        let content = begin.content();
        Self { id, spool, size, content, received: 0, crc32c: 0, file, staging }
    }

    /// Adds a chunk. Returns false if the chunk is out of order or would make the file too long.
    pub(crate) fn append(&mut self, offset: u64, data: &[u8]) -> bool {
        if offset != self.received || offset + data.len() as u64 > self.size {
            return false;
        }
        self.received += data.len() as u64;
        self.crc32c = crc32c::crc32c_append(self.crc32c, data);
        if let Staging::Writing(file) = &self.staging {
            match file.write_at(data, offset) {
                // Start writing the chunk to disk now. Otherwise the whole file would be flushed at once when it is
                // prepared, and the fsyncs of the Raft log would have to wait for that flush.
                Ok(()) => file.begin_write(offset, data.len() as u64),
                Err(error) => self.staging = Staging::Failed(StageError::Write(error.into())),
            }
        }
        true
    }

    /// Whether the whole file has arrived, with the size and checksum that its sender states.
    pub(crate) fn is_complete(&self, size: u64, crc32c: u32) -> bool {
        self.received == size && self.size == size && self.crc32c == crc32c
    }

    /// Makes the staged file ready to become the database.
    pub(crate) fn prepare(&mut self, disk: &dyn Disk) -> Result<(), StageError> {
        self.check_staged()?;
        if self.content != LoadContent::Database || matches!(self.staging, Staging::Prepared) {
            return Ok(());
        }
        self.staging = match check::prepare(disk, self.path()) {
            Ok(()) => Staging::Prepared,
            Err(error) => Staging::Failed(StageError::Prepare(error)),
        };
        self.check_staged()
    }

    /// Fails if this node could not stage the file.
    pub(crate) fn check_staged(&self) -> Result<(), StageError> {
        match &self.staging {
            Staging::Failed(error) => Err(error.clone()),
            Staging::Writing(_) | Staging::Received | Staging::Prepared => Ok(()),
        }
    }

    /// The staged file.
    pub(crate) fn path(&self) -> &Path {
        self.file.path()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_error_is_kept_until_the_commit() {
        let disk = rqlite_os::world().disk;
        let directory = tempfile::tempdir().unwrap();
        let begin = LoadBegin { size: 1, ..LoadBegin::default() };
        let mut load = Load::begin(&disk, 1, &begin, None, directory.path().join("missing/load"));
        assert!(load.append(0, b"x"));
        assert!(
            matches!(load.prepare(&*disk), Err(StageError::Write(error)) if error.kind() == io::ErrorKind::NotFound)
        );
    }
}
