//! Reads and syncs the main database file through SQLite's own file descriptor.
//!
//! The file must not be opened a second time: closing any descriptor releases all POSIX locks that the process has on
//! the file, and another program could then write to it (`docs/design/hazards.md#h3`).

use std::ffi::{CString, c_void};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::ptr::NonNull;

use rusqlite::ffi;

use super::state::proto;
use crate::binding::connection::Connection;
use crate::binding::sql_error::take_explanation;
use rqlite_base::world::{Disk, Open};

/// SQLite's smallest page size. The first page of every database is at least this long.
const PAGE_MIN: usize = 512;

/// Offsets of the change counter and of its copy. They differ between nodes, which group their entries into
/// transactions differently.
///
/// Source: <https://sqlite.org/fileformat2.html#file_change_counter>.
pub(crate) const COUNTERS: [Range<usize>; 2] = [24..28, 92..96];

/// The two bytes of the header that hold the journal mode. 1: rollback journal, 2: WAL.
///
/// Source: <https://sqlite.org/fileformat2.html#file_format_version_numbers>.
pub(crate) const FORMAT_VERSIONS: Range<usize> = 18..20;

/// The main file of an open connection.
pub struct MainFile<'a> {
    file: NonNull<ffi::sqlite3_file>,
    _connection: &'a rusqlite::Connection,
}

impl<'a> MainFile<'a> {
    /// Returns the main file of `connection`.
    pub fn of(connection: &'a Connection) -> Self {
        Self::attached(connection, "main")
    }

    /// Returns the file of the database `name`, which `connection` must have.
    pub fn attached(connection: &'a Connection, name: &str) -> Self {
        Self::named(&connection.raw, name)
    }

    /// Like [`MainFile::of`], for a raw connection that has only opened the file, and hasn't read it.
    pub(crate) fn of_raw(connection: &'a rusqlite::Connection) -> Self {
        Self::named(connection, "main")
    }

    fn named(connection: &'a rusqlite::Connection, name: &str) -> Self {
        let name = CString::new(name).expect("it is a name of our own");
        let mut file: *mut ffi::sqlite3_file = std::ptr::null_mut();
        // SAFETY: the connection is open; SQLite writes the pointer to its file, which lives as long.
        let code = unsafe {
            let out = (&raw mut file).cast::<c_void>();
            ffi::sqlite3_file_control(connection.handle(), name.as_ptr(), ffi::SQLITE_FCNTL_FILE_POINTER, out)
        };
        assert_eq!(code, ffi::SQLITE_OK, "every connection has a main file");
        Self { file: NonNull::new(file).expect("every connection has a main file"), _connection: connection }
    }

    fn methods(&self) -> &ffi::sqlite3_io_methods {
        // SAFETY: an open file has its methods.
        unsafe { &*(*self.file.as_ptr()).pMethods }
    }

    /// Returns the size of the file in bytes.
    pub fn size(&self) -> io::Result<u64> {
        let mut size = 0;
        // SAFETY: an open file and an output pointer.
        let code = unsafe { self.methods().xFileSize.expect("every VFS has it")(self.file.as_ptr(), &mut size) };
        check(code, "get the size of")?;
        Ok(size as u64)
    }

    /// Fills `buffer` with the bytes from `offset` on. The range must lie within the file.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        check(self.read(buffer, offset)?, "read")
    }

    /// Like [`MainFile::read_at`], but the range may extend beyond the end of the file, where `buffer` is filled with
    /// zeros. Returns whether the whole range lies within the file.
    pub(crate) fn read_padded(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        match self.read(buffer, offset)? {
            ffi::SQLITE_IOERR_SHORT_READ => Ok(false),
            code => check(code, "read").map(|()| true),
        }
    }

    /// Calls the VFS's `xRead`, and returns its result code.
    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<i32> {
        let length = i32::try_from(buffer.len()).map_err(io::Error::other)?;
        let read = self.methods().xRead.expect("every VFS has it");
        // SAFETY: an open file and a buffer of that length.
        Ok(unsafe { read(self.file.as_ptr(), buffer.as_mut_ptr().cast(), length, offset as i64) })
    }

    /// Makes the file durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        // SAFETY: an open file.
        let code =
            unsafe { self.methods().xSync.expect("every VFS has it")(self.file.as_ptr(), ffi::SQLITE_SYNC_NORMAL) };
        check(code, "sync")
    }

    /// Returns the size, inode, time and checksum of the file. They show whether another program has written to it.
    /// `path` is the path of this file.
    pub(crate) fn identity(&self, disk: &dyn Disk, path: &Path) -> io::Result<proto::MainFile> {
        identity(disk, path, |buffer| self.read_at(buffer, 0))
    }
}

/// Does the same as [`MainFile::identity`] for a file that SQLite hasn't opened.
pub fn identity_of_closed(disk: &dyn Disk, path: &Path) -> io::Result<proto::MainFile> {
    let file = disk.open(path, Open::Read)?;
    identity(disk, path, |buffer| file.read_at(buffer, 0).map(drop))
}

/// Returns the page size from a database's header, or the smallest one if the header contains none.
///
/// Source: <https://sqlite.org/fileformat2.html#the_database_header>.
pub fn page_size(start: &[u8]) -> usize {
    match u16::from_be_bytes([start[16], start[17]]) {
        1 => 65_536,
        size => (size as usize).max(PAGE_MIN),
    }
}

/// Returns the number of pages from a database's header. It is valid only if the change counter is equal to its copy,
/// which is written together with that number.
pub(crate) fn page_count(header: &[u8; 100]) -> Option<u32> {
    let [counter, copy] = COUNTERS;
    let pages = u32::from_be_bytes(header[28..32].try_into().expect("four bytes"));
    (header[counter] == header[copy] && pages > 0).then_some(pages)
}

/// Makes the header of a database of `size` bytes that of a main file: it is in WAL mode, and has a valid number of
/// pages. Returns that number.
pub fn adapt_header(header: &mut [u8; 100], size: u64) -> u32 {
    let pages = page_count(header).unwrap_or((size / page_size(header) as u64) as u32);
    let [counter, copy] = COUNTERS;
    header[18..20].fill(2);
    header[28..32].copy_from_slice(&pages.to_be_bytes());
    header.copy_within(counter, copy.start);
    pages
}

fn identity(
    disk: &dyn Disk,
    path: &Path,
    read_start: impl Fn(&mut [u8]) -> io::Result<()>,
) -> io::Result<proto::MainFile> {
    let mut start = [0; PAGE_MIN];
    read_start(&mut start)?;
    let mut page1 = vec![0; page_size(&start)];
    read_start(&mut page1)?;
    let stat = disk.stat(path)?;
    Ok(proto::MainFile {
        size: stat.size,
        inode: stat.inode,
        mtime_ns: stat.mtime_ns,
        page1_crc32c: crc32c::crc32c(&page1),
    })
}

fn check(code: i32, call: &str) -> io::Result<()> {
    match code {
        ffi::SQLITE_OK => Ok(()),
        code => Err(io::Error::other(
            take_explanation(code)
                .unwrap_or_else(|| format!("cannot {call} the database file: {}", ffi::code_to_str(code))),
        )),
    }
}
