//! The file system of the machine.

use std::any::Any;
use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::{LazyLock, mpsc};
use std::thread;
use std::time::UNIX_EPOCH;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::resource::{Resource, getrlimit};

use rqlite_base::world::disk::{Disk, File, Open, Stat, link_by_copy};

/// Freeing the space of a file of this many bytes can be slow: on some file systems, it takes a second for each GB.
const LARGE: u64 = 64 << 20;

/// A background thread that closes large files after they were unlinked. The system frees their space only at the last
/// close, so the caller that removes a file doesn't have to wait for that.
static REMOVED: LazyLock<mpsc::Sender<fs::File>> = LazyLock::new(|| {
    let (sender, removed) = mpsc::channel::<fs::File>();
    // If the thread can't be started, sending fails, and the sender closes the file itself.
    let _ = thread::Builder::new().name("remove".into()).spawn(move || removed.into_iter().for_each(drop));
    sender
});

pub(crate) struct FileSystem;

struct OsFile(fs::File);

/// Returns the permissions of something new in a directory with the permissions `parent`, if that one is shared. Every
/// `mkdir` lets others read, so that alone shows no intent to share.
fn shared_mode(parent: u32, is_dir: bool) -> Option<u32> {
    const SET_GROUP: u32 = 0o2000;
    const STICKY: u32 = 0o1000;
    let group = if parent & (SET_GROUP | 0o020) != 0 { parent & (SET_GROUP | 0o070) } else { 0 };
    let others = if parent & 0o002 != 0 { parent & 0o007 } else { 0 };
    let mode = 0o700 | group | others;
    // In a directory such as `/tmp`, users can't replace each other's files anyway.
    (mode & 0o077 != 0 && parent & STICKY == 0).then_some(if is_dir { mode } else { mode & 0o666 })
}

impl Disk for FileSystem {
    fn open(&self, path: &Path, mode: Open) -> io::Result<Box<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(mode != Open::Read).create(mode == Open::Create).create_new(mode == Open::CreateNew);
        Ok(Box::new(OsFile(options.truncate(false).open(path)?)))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>> {
        let file = fs::OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(file)),
            Err(fs::TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        // Resolve `from` first, because a relative symbolic link would dangle in another directory. Fsync the file,
        // because its last writer may not have done so.
        let linked = fs::hard_link(fs::canonicalize(from)?, to).map(|()| fs::File::open(to)?.sync_all());
        linked.unwrap_or_else(|_| link_by_copy(self, from, to))
    }

    fn copy_access(&self, from: &Path, to: &Path) {
        let Ok(meta) = fs::metadata(from) else { return };
        let _ = fs::set_permissions(to, meta.permissions());
        let _ = std::os::unix::fs::chown(to, Some(meta.uid()), Some(meta.gid()));
    }

    fn share(&self, path: &Path) {
        let (Some(Ok(parent)), Ok(own)) = (path.parent().map(fs::metadata), fs::metadata(path)) else { return };
        let Some(mode) = shared_mode(parent.mode(), own.is_dir()) else { return };
        // The rights of the directory's group must not go to another group.
        let has_group = own.gid() == parent.gid() || std::os::unix::fs::chown(path, None, Some(parent.gid())).is_ok();
        let mode = if has_group || mode & 0o007 != 0 { mode } else { mode & 0o700 };
        let _ = fs::set_permissions(path, fs::Permissions::from_mode(mode));
    }

    fn stat(&self, path: &Path) -> io::Result<Stat> {
        let meta = fs::metadata(path)?;
        Ok(Stat {
            size: meta.size(),
            inode: meta.ino(),
            mtime_ns: meta.mtime() * 1_000_000_000 + meta.mtime_nsec(),
            is_dir: meta.is_dir(),
        })
    }

    fn created(&self, path: &Path) -> Option<u64> {
        let created = fs::metadata(path).ok()?.created().ok()?;
        u64::try_from(created.duration_since(UNIX_EPOCH).ok()?.as_nanos()).ok()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        // A file with another name frees no space. It may be the database, whose locks a second descriptor would release.
        let is_large = |meta: fs::Metadata| meta.is_file() && meta.len() >= LARGE && meta.nlink() == 1;
        let is_large = fs::symlink_metadata(path).is_ok_and(is_large);
        let file = is_large.then(|| fs::File::open(path)).and_then(Result::ok);
        fs::remove_file(path)?;
        if let Some(file) = file {
            let _ = REMOVED.send(file);
        }
        Ok(())
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        fs::File::open(directory)?.sync_all()
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(directory)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        let name = std::ffi::CString::new(path.as_os_str().as_encoded_bytes())?;
        let mut answer = std::mem::MaybeUninit::<libc::statvfs>::uninit();
        // SAFETY: `name` ends in NUL and `answer` has room for the struct, which is read only after success.
        let answer = unsafe {
            if libc::statvfs(name.as_ptr(), answer.as_mut_ptr()) != 0 {
                return Err(io::Error::last_os_error());
            }
            answer.assume_init()
        };
        if answer.f_flag & libc::ST_RDONLY != 0 {
            return Ok(0);
        }
        let free = answer.f_bavail as u64 * answer.f_frsize as u64;
        Ok(free.min(largest_growth(path)?))
    }

    fn sqlite_vfs(&self) -> &str {
        // SQLite keeps the WAL index in memory only if the VFS has exactly this name. Our own VFS
        // (`src/db/binding/vfs.rs`), which wraps SQLite's, therefore has the same name.
        "unix-excl"
    }
}

/// Returns how many bytes the largest file in `directory` can still grow by, as the limit on the size of files allows
/// (`ulimit -f`).
fn largest_growth(directory: &Path) -> io::Result<u64> {
    let limit = getrlimit(Resource::RLIMIT_FSIZE).map_or(u64::MAX, |(limit, _)| limit);
    if limit == u64::MAX || !directory.is_dir() {
        return Ok(limit);
    }
    // Skip files that were removed since they were listed.
    let sizes = fs::read_dir(directory)?.filter_map(|entry| entry.ok()?.metadata().ok()).map(|meta| meta.len());
    Ok(limit.saturating_sub(sizes.max().unwrap_or(0)))
}

impl File for OsFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut read = 0;
        while read < buffer.len() {
            match self.0.read_at(&mut buffer[read..], offset + read as u64) {
                Ok(0) => break,
                Ok(n) => read += n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(read)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn begin_write(&self, offset: u64, length: u64) {
        // This advice makes Linux start writing the dirty pages. If it has no effect, the next fsync just has more to
        // do.
        let offset = offset as libc::off_t;
        let length = length as libc::off_t;
        let _ = posix_fadvise(&self.0, offset, length, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.0.set_len(length)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        // SAFETY: a call without pointers on a descriptor that `self` keeps open.
        match unsafe { libc::posix_fallocate(self.0.as_raw_fd(), 0, length as libc::off_t) } {
            0 => Ok(()),
            code => Err(io::Error::from_raw_os_error(code)),
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_directory_that_is_meant_to_be_shared_passes_its_permissions_on() {
        for (parent, want) in [
            (0o700, None),
            (0o755, None),
            (0o1777, None),
            (0o775, Some((0o770, 0o660))),
            (0o2775, Some((0o2770, 0o660))),
            (0o2750, Some((0o2750, 0o640))),
            (0o777, Some((0o777, 0o666))),
        ] {
            assert_eq!(shared_mode(parent, true).zip(shared_mode(parent, false)), want, "{parent:o}");
        }
    }

    #[test]
    fn the_space_of_a_large_file_is_given_back_when_it_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("large");
        let file = FileSystem.open(&path, Open::CreateNew).unwrap();
        file.set_len(LARGE).unwrap();
        drop(file);
        let inode = FileSystem.stat(&path).unwrap().inode;
        FileSystem.remove(&path).unwrap();
        assert!(!FileSystem.exists(&path).unwrap());
        // The background thread closes the file soon.
        let is_open = || {
            let files = fs::read_dir("/proc/self/fd").unwrap();
            files.filter_map(|file| fs::metadata(file.ok()?.path()).ok()).any(|meta| meta.ino() == inode)
        };
        while is_open() {
            thread::yield_now();
        }
    }
}
