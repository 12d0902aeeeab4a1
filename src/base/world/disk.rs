//! The disk: files and directories that are as durable as POSIX promises, and no more.
//!
//! A write is durable after [`File::sync`]. A name that was created, renamed or removed is durable after
//! [`Disk::sync_dir`] of its directory. Before that, a power failure may undo any part of the change. SQLite uses the
//! same disk through the VFS that [`Disk::sqlite_vfs`] names.

use std::any::Any;
use std::io;
use std::path::{Path, PathBuf};

/// Disk space that is kept free, in bytes. With less free space, the node refuses all work that it may refuse. The
/// amount is enough for two segments of the log, and as much again for writes in progress.
pub const FREE_MIN: u64 = 32 << 20;

/// How [`Disk::open`] opens a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Open {
    /// Opens an existing file for reading.
    Read,
    /// Opens an existing file for reading and writing.
    Write,
    /// Opens a file for reading and writing, and creates it if it doesn't exist.
    Create,
    /// Creates a file for reading and writing. Fails if it exists.
    CreateNew,
}

/// Properties of a file or directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    /// In bytes.
    pub size: u64,
    pub inode: u64,
    /// Last change of the content, nanoseconds since 1970.
    pub mtime_ns: i64,
    pub is_dir: bool,
}

/// An open file. Dropping it closes it, without a sync.
pub trait File: Send + Sync {
    /// Reads at `offset` until `buffer` is full or the file ends. Returns the number of bytes read.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes content and size durable. After an error, writes since the last sync may be lost even if a second sync
    /// succeeds, so the node must stop.
    fn sync(&self) -> io::Result<()>;
    /// Starts writing this range to the disk, without waiting for it. This doesn't make the bytes durable. But a later
    /// [`File::sync`] has less to do, and doesn't delay the syncs of other files.
    fn begin_write(&self, _offset: u64, _length: u64) {}
    /// Cuts or extends (with zeros) to `length` bytes.
    fn set_len(&self, length: u64) -> io::Result<()>;
    /// Reserves space for `length` bytes from the start, extending the file with zeros if it is shorter.
    fn allocate(&self, length: u64) -> io::Result<()>;
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// A file system. Paths are absolute.
pub trait Disk: Send + Sync {
    /// Opens a file.
    fn open(&self, path: &Path, mode: Open) -> io::Result<Box<dyn File>>;
    /// Creates a directory and its parents. Succeeds if it exists.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// Locks the file at `path` until the returned value is dropped. Fails with `WouldBlock` if another process holds
    /// the lock.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>>;
    /// Returns the properties of what is at `path`. Fails with `NotFound` if there is nothing.
    fn stat(&self, path: &Path) -> io::Result<Stat>;
    /// Returns when the file or directory at `path` was created, in nanoseconds since 1970. A copy has a different
    /// time. `None` if the path doesn't exist, or if the file system doesn't record that time.
    fn created(&self, _path: &Path) -> Option<u64> {
        None
    }
    /// Renames a file. Replaces `to` if it exists.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Creates the hard link `to`, which must not exist, to the file at `from`. Where hard links aren't possible, `to`
    /// is a durable copy.
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        link_by_copy(self, from, to)
    }
    /// Gives the directory `to` the owner and the permissions of `from`, as far as this process may.
    fn copy_access(&self, _from: &Path, _to: &Path) {}
    /// If the directory above `path` is shared between users, gives `path` its group and its permissions, as far as this
    /// process may. Otherwise `path` stays private.
    fn share(&self, _path: &Path) {}
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Removes an empty directory.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in `directory` durable.
    fn sync_dir(&self, directory: &Path) -> io::Result<()>;
    /// Returns the names in `directory`, sorted.
    fn list(&self, directory: &Path) -> io::Result<Vec<String>>;
    /// Returns how many more bytes can be written on the file system of `path`.
    fn free_space(&self, path: &Path) -> io::Result<u64>;
    /// Returns the name of SQLite's VFS for this disk.
    fn sqlite_vfs(&self) -> &str;

    /// Whether something is at `path`.
    fn exists(&self, path: &Path) -> io::Result<bool> {
        match self.stat(path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Whether an operation failed because the disk accepts no more data: it is full or read-only, or a quota or the limit
/// on the size of files is reached.
pub fn is_full(error: &io::Error) -> bool {
    use io::ErrorKind::{FileTooLarge, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge | ReadOnlyFilesystem)
}

/// Returns why the disk accepts no more data; `None` if it does accept data. `database` is the directory with the
/// largest files. The free space alone doesn't show a quota, so this also tries to allocate a file in the directory
/// `temporary`.
pub fn shortage(disk: &dyn Disk, database: &Path, temporary: &Path) -> Option<io::Error> {
    if disk.free_space(database).is_ok_and(|free| free < FREE_MIN) {
        return Some(io::ErrorKind::StorageFull.into());
    }
    let path = temporary.join("space-0");
    let tried = disk.open(&path, Open::Create).and_then(|file| file.allocate(FREE_MIN));
    // Try twice to remove the file. It occupies scarce space, so a disk error must not leave it there until the next
    // start.
    let _ = disk.remove(&path).or_else(|_| disk.remove(&path));
    tried.err().filter(is_full)
}

/// Fails unless `bytes` more can be written to the disk of `path`, beside [`FREE_MIN`].
pub fn ensure_space(disk: &dyn Disk, path: &Path, bytes: u64) -> io::Result<()> {
    let (need, free) = (bytes.saturating_add(FREE_MIN), disk.free_space(path)?);
    if free >= need {
        return Ok(());
    }
    let (need, free) = (need.div_ceil(1 << 20), free >> 20);
    let text = format!("insufficient disk space: the database needs {need} MiB, and {free} MiB are free");
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

/// Removes what is at `path`, with everything in it if that is a directory. Links aren't followed.
pub fn remove_all(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() == io::ErrorKind::IsADirectory => {}
        removed => return removed,
    }
    for name in disk.list(path)? {
        remove_all(disk, &path.join(name))?;
    }
    disk.remove_dir(path)
}

/// Does what [`Disk::link`] does, without a hard link.
pub fn link_by_copy(disk: &(impl Disk + ?Sized), from: &Path, to: &Path) -> io::Result<()> {
    let source = disk.open(from, Open::Read)?;
    let target = disk.open(to, Open::CreateNew)?;
    let mut piece = vec![0; 1 << 20];
    let mut offset = 0;
    loop {
        match source.read_at(&mut piece, offset)? {
            0 => return target.sync(),
            length => {
                target.write_at(&piece[..length], offset)?;
                offset += length as u64;
            }
        }
    }
}

/// Reads a whole small file. Returns `None` if it doesn't exist.
pub fn read_small(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match disk.open(path, Open::Read) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = vec![0; file.len()? as usize];
    let read = file.read_at(&mut bytes, 0)?;
    bytes.truncate(read);
    Ok(Some(bytes))
}

/// Replaces a small file atomically: writes a temporary file, syncs it, renames it, and syncs the directory. Then the
/// new content is durable. A crash before that leaves the old content.
pub fn replace_small(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_small_with(disk, path, bytes, |_| {})
}

/// Like [`replace_small`], but calls `prepare` with the path of the new file before that gets its name.
pub fn replace_small_with(disk: &dyn Disk, path: &Path, bytes: &[u8], prepare: impl FnOnce(&Path)) -> io::Result<()> {
    let directory = path.parent().expect("a file has a directory");
    let mut name = path.file_name().expect("a file has a name").to_owned();
    name.push(".tmp");
    let temporary: PathBuf = directory.join(name);
    // A crash may have left this file. It is removed, not overwritten, because it could also be a link to another file.
    match disk.remove(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = disk.open(&temporary, Open::CreateNew)?;
    prepare(&temporary);
    file.write_at(bytes, 0)?;
    file.sync()?;
    drop(file);
    disk.rename(&temporary, path)?;
    disk.sync_dir(directory)
}
