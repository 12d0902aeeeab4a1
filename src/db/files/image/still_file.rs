//! A database file that doesn't change, as an image: a [pin](crate::files::pin), or a file that is being checked.
//! Checks and dumps read all of it, so it [reads ahead](super::read_ahead).

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::ffi;

use super::private_file::PrivateFile;
use super::read_ahead::ReadAhead;
use super::{Image, vfs};
use crate::SqlError;
use crate::binding::connection::Connection;
use crate::binding::fault;
use crate::files::main_file;
use crate::files::pin::FilePin;
use crate::semantics::authorizer::Role;
use rqlite_base::world::{Disk, File, Open};

/// A database that is complete without a WAL. Clones are the same file.
#[derive(Clone)]
pub(crate) struct StillFile {
    pub size: u64,
    /// The VFS of the disk.
    vfs: String,
    source: Source,
}

#[derive(Clone)]
enum Source {
    Pin(Arc<FilePin>),
    File(Arc<dyn File>),
}

struct StillImage {
    file: StillFile,
    page_size: usize,
    page_count: u32,
    ahead: Mutex<ReadAhead>,
}

impl StillFile {
    /// From now on, the pin keeps all its pages available, in any order.
    pub(crate) fn pinned(pin: &Arc<FilePin>) -> Self {
        pin.read_in_any_order();
        Self { size: pin.size, vfs: pin.vfs.clone(), source: Source::Pin(pin.clone()) }
    }

    pub(crate) fn at(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let file = disk.open(path, Open::Read)?;
        Ok(Self { size: file.len()?, vfs: disk.sqlite_vfs().into(), source: Source::File(file.into()) })
    }

    /// Fills `out`, with zeros beyond the end of the file. A damaged file may end in the middle of a page.
    pub(crate) fn read_at(&self, out: &mut [u8], offset: u64) -> io::Result<()> {
        let within_file = self.size.saturating_sub(offset).min(out.len() as u64) as usize;
        let (found, missing) = out.split_at_mut(within_file);
        missing.fill(0);
        let read = match &self.source {
            Source::Pin(pin) => pin.read_at(found, offset),
            Source::File(file) => file.read_at(found, offset).map(drop),
        };
        read.inspect_err(|error| fault::record(|| format!("cannot read a database file: {error}")))
    }

    pub(crate) fn open(&self) -> Result<Connection, SqlError> {
        self.open_with(|path, vfs| Connection::open(path, vfs, Role::Reader))
    }

    /// Calls `open` with a path and the name of a VFS, under which one connection finds this file.
    pub(crate) fn open_with<T>(&self, open: impl FnOnce(&Path, &str) -> Result<T, SqlError>) -> Result<T, SqlError> {
        let mut header = [0; 100];
        self.read_at(&mut header, 0).map_err(|error| SqlError::new(ffi::SQLITE_IOERR_READ, error.to_string()))?;
        let page_size = main_file::page_size(&header);
        let in_file = self.size.div_ceil(page_size as u64) as u32;
        let page_count = main_file::page_count(&header).map_or(in_file, |in_header| in_header.min(in_file));
        let image = StillImage { file: self.clone(), page_size, page_count, ahead: Mutex::default() };
        let file = Arc::new(Mutex::new(PrivateFile::of(Arc::new(image))));
        vfs::with_private(file, &self.vfs, |vfs| open(Path::new("still"), vfs))
    }
}

impl Image for StillImage {
    fn page_size(&self) -> usize {
        self.page_size
    }

    fn page_count(&self) -> u32 {
        self.page_count
    }

    fn read(&self, first: u32, out: &mut [u8]) -> io::Result<()> {
        let offset = u64::from(first - 1) * self.page_size as u64;
        self.ahead.lock().read(out, offset, |out, offset| self.file.read_at(out, offset))
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;
    use crate::copies::dump::Dump;
    use crate::files::pin::Pins;
    use crate::reads::query::Progress;
    use crate::testing::{self, VFS};
    use rqlite_os as os;

    fn dump(connection: Connection, in_the_middle: impl FnOnce()) -> String {
        let mut dump = Dump::new(connection, &[]).unwrap();
        let mut out = Vec::new();
        let mut then = Some(in_the_middle);
        loop {
            let enough = out.len() + 1000;
            if dump.advance(&mut out, enough).unwrap() == Progress::Finished {
                return String::from_utf8(out).unwrap();
            }
            then.take().into_iter().for_each(|then| then());
        }
    }

    #[test]
    fn a_dump_outlasts_a_checkpoint() {
        let directory = tempfile::tempdir().unwrap();
        testing::initialize();
        let path = directory.path().join("a.sqlite");
        let connection = Connection::open(&path, VFS, Role::Writer).unwrap();
        connection
            .run(
                "CREATE TABLE t(id INTEGER PRIMARY KEY, x); CREATE INDEX i ON t(x); \
                 INSERT INTO t(x) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000) \
                 SELECT hex(randomblob(50)) FROM n; PRAGMA wal_checkpoint(TRUNCATE)",
            )
            .unwrap();
        let want = dump(Connection::open(&path, VFS, Role::Reader).unwrap(), || {});

        let pins = Pins::default();
        let disk = os::world().disk;
        let pin = pins.take(&path, VFS).unwrap();
        let pinned = StillFile::pinned(&pin).open().unwrap();
        let found = dump(pinned, || {
            pins.keep(&(1..1000).collect(), &disk, directory.path());
            connection.run("DELETE FROM t; PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
        });
        assert_eq!(found, want);
        assert!(directory.path().join("lease-0").exists());
        drop(pin);
        assert!(!directory.path().join("lease-0").exists(), "the copy stays");
    }
}
