//! The directory [`SHARE`] of a machine stands for a file server, on which any call may block forever. A node that makes
//! such a call from a task, and not on a lane, panics. To let the server hang, slow the lanes `folder` down.

use std::any::Any;
use std::io;
use std::path::Path;

use rqlite::world::disk::{Disk, File, Open, Stat};

use super::disk::SimDisk;
use super::lanes::is_on_lane;

pub const SHARE: &str = "/mnt";

/// A machine's disk as its node sees it.
pub struct WithShare(pub SimDisk);

/// An open file on the share. Closing it is a call too, because that sends what the kernel has buffered.
struct SharedFile(Box<dyn File>, SimDisk);

fn check_caller(what: &dyn std::fmt::Debug) {
    assert!(is_on_lane(), "a task calls the file server, and would block a worker of tokio: {what:?}");
}

impl WithShare {
    fn at(&self, path: &Path) -> &SimDisk {
        if path.starts_with(SHARE) {
            check_caller(&path);
        }
        &self.0
    }
}

impl Disk for WithShare {
    fn open(&self, path: &Path, mode: Open) -> io::Result<Box<dyn File>> {
        let file = self.at(path).open(path, mode)?;
        Ok(if path.starts_with(SHARE) { Box::new(SharedFile(file, self.0.clone())) } else { file })
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.at(path).create_dir(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>> {
        self.at(path).lock(path)
    }

    fn stat(&self, path: &Path) -> io::Result<Stat> {
        self.at(path).stat(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.at(to).rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.at(path).remove(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.at(path).remove_dir(path)
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        self.at(directory).sync_dir(directory)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.at(directory).list(directory)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.at(path).free_space(path)
    }

    fn sqlite_vfs(&self) -> &str {
        self.0.sqlite_vfs()
    }
}

impl SharedFile {
    fn file(&self) -> &dyn File {
        check_caller(&"an open file");
        &*self.0
    }
}

impl File for SharedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file().read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file().write_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.file().sync()
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.file().set_len(length)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.file().allocate(length)
    }

    fn len(&self) -> io::Result<u64> {
        self.file().len()
    }
}

impl Drop for SharedFile {
    fn drop(&mut self) {
        // The end of a process closes its files wherever they are.
        if self.1.is_powered() && !std::thread::panicking() {
            check_caller(&"closing a file");
        }
    }
}
