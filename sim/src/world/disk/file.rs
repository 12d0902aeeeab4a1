//! Open files and locks of the simulated disk.

use std::fmt;
use std::io;

use rqlite::world::disk::File;

use super::SimDisk;
use super::content::{self, Survivors};
use super::state::{DiskState, Operation};

/// An open file. It stops working when its process ends.
pub struct SimFile {
    pub(super) disk: SimDisk,
    pub(super) inode: u64,
    pub(super) process: u64,
    pub(super) writable: bool,
    pub(super) path: Box<str>,
}

/// A lock on a file. It is released when this is dropped, or when its process ends.
pub struct Lock(pub(super) SimFile);

impl SimFile {
    /// Identifies this file among the files of all processes, by the number of the process and the inode.
    pub fn identity(&self) -> (u64, u64) {
        (self.process, self.inode)
    }

    /// Runs an operation on the file. `run` gets the disk's state, and an error if the operation was chosen to fail.
    fn operate<T>(
        &self,
        operation: Operation,
        what: fmt::Arguments<'_>,
        run: impl FnOnce(&mut DiskState, Option<io::Error>) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.disk.state();
        let result = if state.process != self.process {
            Err(io::Error::other("the process that opened this file is gone"))
        } else if operation != Operation::Read && operation != Operation::Stat && !self.writable {
            Err(io::ErrorKind::PermissionDenied.into())
        } else {
            let failure = state.admit(operation, &self.path).err();
            match failure {
                // If the power is off, the operation has no effect at all, not even a partial one.
                Some(error) if !state.powered => Err(error),
                failure => {
                    if matches!(operation, Operation::Write | Operation::Name) {
                        let now = self.disk.now_ns(&state);
                        state.inode(self.inode).mtime_ns = now;
                    }
                    run(&mut state, failure)
                }
            }
        };
        drop(state);
        if operation == Operation::Stat { result } else { self.disk.traced(what, result) }
    }
}

impl File for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let path = &self.path;
        let length = buffer.len();
        self.operate(Operation::Read, format_args!("read {path} {offset} {length}"), |state, failure| {
            fail(failure)?;
            let length = state.file(self.inode)?.now.read(buffer, offset);
            if !state.is_harness_reading() {
                state.inode(self.inode).rot.corrupt(&mut buffer[..length], offset);
            }
            Ok(length)
        })
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let path = &self.path;
        let length = bytes.len();
        self.operate(Operation::Write, format_args!("write {path} {offset} {length}"), |state, failure| {
            let failure = failure.or_else(|| state.full(self.inode, offset + bytes.len() as u64));
            if let Some(error) = failure {
                let count = content::sectors(offset, bytes).count() as u64;
                let written = state.random.below(count) as usize;
                let length = content::sectors(offset, bytes).take(written).map(|(_, sector)| sector.len()).sum();
                // On a full disk, not even a part of a new page is written.
                if length > 0 && state.full(self.inode, offset + length as u64).is_none() {
                    state.file(self.inode)?.write(&bytes[..length], offset);
                }
                return Err(error);
            }
            let old = state.take_misdirection(self.inode, path, offset, length);
            state.file(self.inode)?.write(bytes, offset);
            state.inode(self.inode).rot.clear(offset, offset + length as u64);
            if let Some(old) = old {
                state.misdirect(self.inode, &old, bytes, offset);
            }
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.announce_sync(self.path.as_ref().as_ref());
        self.operate(Operation::Sync, format_args!("sync {}", self.path), |state, failure| {
            let state = &mut *state;
            if let Some(error) = failure {
                let survivors = Survivors::draw(&mut state.random);
                let mut random = state.random.fork("failed sync");
                state.file(self.inode)?.fail_sync(survivors, &mut random);
                return Err(error);
            }
            state.file(self.inode)?.sync();
            let inode = state.inode(self.inode);
            inode.mtime_durable_ns = inode.mtime_ns;
            Ok(())
        })
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.operate(Operation::Name, format_args!("set-len {} {length}", self.path), |state, failure| {
            fail(failure)?;
            state.file(self.inode)?.set_len(length);
            state.inode(self.inode).rot.clear(length, u64::MAX);
            Ok(())
        })
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.operate(Operation::Name, format_args!("allocate {} {length}", self.path), |state, failure| {
            fail(failure.or_else(|| state.full(self.inode, length)))?;
            state.file(self.inode)?.allocate(length);
            Ok(())
        })
    }

    fn len(&self) -> io::Result<u64> {
        self.operate(Operation::Stat, format_args!(""), |state, failure| {
            fail(failure)?;
            Ok(state.file(self.inode)?.now.len())
        })
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.process == self.process {
            let inode = state.inode(self.inode);
            inode.open -= 1;
            if inode.is_orphan {
                state.collect();
            }
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let mut state = self.0.disk.state();
        if state.process == self.0.process {
            state.inode(self.0.inode).locked = false;
        }
    }
}

fn fail(failure: Option<io::Error>) -> io::Result<()> {
    failure.map_or(Ok(()), Err)
}
