//! A [pin](crate::files::pin) as an image.
//!
//! A dump reads the database with SQL, and lasts as long as its client takes to receive it. A checkpoint during that
//! time switches the pin from the main file to a copy. The dump reads each page through the pin, so it isn't affected
//! by that switch.

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::ffi;

use super::private_file::PrivateFile;
use super::{Image, vfs};
use crate::SqlError;
use crate::binding::connection::Connection;
use crate::files::main_file;
use crate::files::pin::FilePin;
use crate::semantics::authorizer::Role;

struct PinnedImage {
    pin: Arc<FilePin>,
    page_size: usize,
}

/// Opens the database that `pin` holds, for reading. All its pages stay available, in any order, until the connection
/// is closed.
pub(crate) fn open(pin: &Arc<FilePin>) -> Result<Connection, SqlError> {
    pin.read_in_any_order();
    let mut header = [0; 100];
    read_padded(pin, &mut header, 0).map_err(|error| SqlError::new(ffi::SQLITE_IOERR_READ, error.to_string()))?;
    let image = PinnedImage { pin: pin.clone(), page_size: main_file::page_size(&header) };
    let file = Arc::new(Mutex::new(PrivateFile::of(Arc::new(image))));
    vfs::open_private(file, Path::new("pin"), &pin.vfs, Role::Reader)
}

impl Image for PinnedImage {
    fn page_size(&self) -> usize {
        self.page_size
    }

    fn page_count(&self) -> u32 {
        self.pin.size.div_ceil(self.page_size as u64) as u32
    }

    fn read(&self, first: u32, out: &mut [u8]) -> io::Result<()> {
        read_padded(&self.pin, out, u64::from(first - 1) * self.page_size as u64)
    }
}

/// Reads from the pin, and fills the rest of `out` with zeros, because a damaged file may end in the middle of a page.
fn read_padded(pin: &FilePin, out: &mut [u8], offset: u64) -> io::Result<()> {
    let within_file = pin.size.saturating_sub(offset).min(out.len() as u64) as usize;
    let (found, missing) = out.split_at_mut(within_file);
    missing.fill(0);
    pin.read_at(found, offset)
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
    fn a_dump_goes_on_from_a_copy() {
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
        let pinned = open(&pin).unwrap();
        let found = dump(pinned, || {
            assert!(pins.any_reads_main_file());
            pins.spool(&disk, directory.path());
            assert!(!pins.any_reads_main_file());
            connection.run("DELETE FROM t; PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
        });
        assert_eq!(found, want);
        assert!(directory.path().join("lease-0").exists());
        drop(pin);
        assert!(!directory.path().join("lease-0").exists(), "the copy stays");
    }
}
