//! Where a node's database files are in its data directory.

use std::path::{Path, PathBuf};

/// Paths of a node's database files.
#[derive(Clone, Debug)]
pub struct Paths {
    pub(crate) data: PathBuf,
}

impl Paths {
    /// Returns the paths in the data directory `data`.
    pub fn new(data: &Path) -> Self {
        Self { data: data.to_path_buf() }
    }

    /// `cdc/`: the recorded changes for change data capture.
    pub fn changes(&self) -> PathBuf {
        self.data.join("cdc")
    }

    /// `db.state`
    pub fn state(&self) -> PathBuf {
        self.data.join("db.state")
    }

    /// `applying`: notes which log entries are being applied.
    pub fn applying(&self) -> PathBuf {
        self.data.join("applying")
    }

    /// `db/`
    pub fn directory(&self) -> PathBuf {
        self.data.join("db")
    }

    /// `db.requests`: the last requests of Hrana streams that have written.
    pub fn requests(&self) -> PathBuf {
        self.data.join("db.requests")
    }

    /// `tmp/`: staging files, spool files and SQLite's temporary files. It is emptied at start.
    pub fn temporary(&self) -> PathBuf {
        self.data.join("tmp")
    }

    /// `restoring/`: the database of a recovery, until the cluster has adopted it.
    pub fn restoring(&self) -> PathBuf {
        self.data.join("restoring")
    }

    /// `past/`: the recent past.
    pub fn past(&self) -> PathBuf {
        self.data.join("past")
    }

    /// `db/N.sqlite`
    pub fn main(&self, generation: u64) -> PathBuf {
        self.directory().join(format!("{generation}.sqlite"))
    }

    /// `db/different.sqlite` and its WAL: a database that was replaced because it differed from those of the other
    /// nodes.
    pub fn different(&self) -> [PathBuf; 2] {
        ["different.sqlite", "different.sqlite-wal"].map(|name| self.directory().join(name))
    }

    /// `db/N.sqlite-wal`
    pub fn wal(&self, generation: u64) -> PathBuf {
        self.directory().join(format!("{generation}.sqlite-wal"))
    }

    /// `db/N.sqlite-sums`
    pub fn checksums(&self, generation: u64) -> PathBuf {
        self.directory().join(format!("{generation}.sqlite-sums"))
    }
}
