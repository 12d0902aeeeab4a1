//! The state of a simulated disk: its files and directories, and the failures that are armed.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::thread::{self, ThreadId};
use std::time::Duration;

use super::content::Content;
use super::directory::Directory;
use super::wrong_bytes::Rot;
use super::{CAPACITY, Counted, Error, Failure};
use crate::random::Random;

/// The inode of `/`.
pub const ROOT: u64 = 1;

#[derive(Default)]
pub struct DiskState {
    pub inodes: BTreeMap<u64, Inode>,
    pub next_inode: u64,
    /// Number of the present process. Files that earlier processes opened are dead.
    pub process: u64,
    pub powered: bool,
    pub changes: u64,
    pub syncs: u64,
    pub armed: Vec<Failure>,
    /// Size of the disk in bytes.
    pub size: u64,
    /// Bytes that may be used now. The difference to `size` is taken by other programs.
    pub capacity: u64,
    pub slowness: Duration,
    /// See [`super::SimDisk::set_sync_time`].
    pub sync_time: Duration,
    /// See [`super::SimDisk::hold_up`].
    pub held_up: Option<(&'static str, Duration)>,
    /// See [`super::SimDisk::slow_down`].
    pub slowed_down: Option<(&'static str, Duration)>,
    pub random: Random,
    /// See [`super::SimDisk::temporaries`].
    pub temporaries: BTreeMap<String, u64>,
    /// The threads that are within [`super::SimDisk::undisturbed`].
    pub harness_threads: Vec<ThreadId>,
    /// See [`super::SimDisk::was_full`].
    pub was_full: bool,
    /// See [`super::SimDisk::has_failed`].
    pub has_failed: bool,
    /// See [`super::SimDisk::keep`].
    pub kept: Option<Image>,
    /// See [`super::SimDisk::misdirect`].
    pub misdirection: Option<(String, u64)>,
    /// See [`super::SimDisk::corruptions`].
    pub corruptions: u64,
}

/// A copy of a disk: its inodes, and the number of the next one.
pub type Image = (BTreeMap<u64, Inode>, u64);

#[derive(Clone)]
pub struct Inode {
    pub kind: Kind,
    pub open: u32,
    /// Whether no directory referred to this inode when unused inodes were last removed. Such an inode exists only as
    /// long as it is open.
    pub is_orphan: bool,
    pub locked: bool,
    pub mtime_ns: i64,
    pub mtime_durable_ns: i64,
    pub rot: Rot,
}

#[derive(Clone)]
pub enum Kind {
    File(Content),
    Directory(Directory),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reads names or sizes. It isn't counted, and fails only while the power is off.
    Stat,
    Read,
    Write,
    Sync,
    /// Any other change, such as of names or lengths.
    Name,
}

impl Counted {
    pub fn counts(self, operation: Operation) -> bool {
        match self {
            Self::Changes => matches!(operation, Operation::Write | Operation::Sync | Operation::Name),
            Self::Writes => operation == Operation::Write,
            Self::Syncs => operation == Operation::Sync,
            Self::Reads => operation == Operation::Read,
        }
    }
}

impl Inode {
    pub fn new(kind: Kind, now_ns: i64) -> Self {
        Self {
            kind,
            open: 0,
            is_orphan: false,
            locked: false,
            mtime_ns: now_ns,
            mtime_durable_ns: now_ns,
            rot: Rot::default(),
        }
    }
}

impl DiskState {
    /// Whether the present operation is one of the harness, and not of the node.
    pub fn is_harness_reading(&self) -> bool {
        self.harness_threads.iter().any(|thread| *thread == thread::current().id())
    }

    /// Counts an operation. Returns an error if the operation is chosen to fail.
    pub fn admit(&mut self, operation: Operation, path: &str) -> io::Result<()> {
        if self.is_harness_reading() {
            return Ok(());
        }
        if !self.powered {
            return Err(no_power());
        }
        let mut fired = None;
        self.armed.retain_mut(|failure| {
            if !failure.counted.counts(operation) || !path.contains(&failure.path) {
                return true;
            }
            if failure.after > 0 || fired.is_some() {
                failure.after = failure.after.saturating_sub(1);
                return true;
            }
            fired = Some(failure.error);
            false
        });
        if fired != Some(Error::PowerCut) && Counted::Changes.counts(operation) {
            self.changes += 1;
            self.syncs += u64::from(operation == Operation::Sync);
        }
        self.has_failed |= fired.is_some();
        match fired {
            None => Ok(()),
            Some(Error::Io) => Err(io::Error::from_raw_os_error(libc::EIO)),
            Some(Error::NoSpace) => {
                self.was_full = true;
                Err(io::Error::from_raw_os_error(libc::ENOSPC))
            }
            Some(Error::PowerCut) => {
                self.powered = false;
                Err(no_power())
            }
        }
    }

    pub fn begin_process(&mut self) {
        self.process += 1;
        self.powered = true;
        self.was_full = false;
        self.has_failed = false;
        for inode in self.inodes.values_mut() {
            inode.open = 0;
            inode.locked = false;
        }
    }

    pub fn image(&self) -> Image {
        (self.inodes.clone(), self.next_inode)
    }

    pub fn replace(&mut self, image: Image) {
        (self.inodes, self.next_inode) = image;
        self.begin_process();
        self.collect();
    }

    pub fn find(&self, path: &Path) -> Option<u64> {
        let path = path.to_str()?.strip_prefix('/').expect("paths are absolute");
        path.split('/').filter(|name| !name.is_empty()).try_fold(ROOT, |inode, name| match &self.inodes[&inode].kind {
            Kind::Directory(directory) => directory.now.get(name).copied(),
            Kind::File(_) => None,
        })
    }

    /// Returns the directory that holds, or would hold, `path`, and the name in it.
    pub fn parent<'a>(&self, path: &'a Path) -> io::Result<(u64, &'a str)> {
        let name = path.file_name().and_then(|name| name.to_str()).ok_or(io::ErrorKind::InvalidInput)?;
        let directory = path.parent().and_then(|parent| self.find(parent)).ok_or(io::ErrorKind::NotFound)?;
        Ok((directory, name))
    }

    pub fn inode(&mut self, inode: u64) -> &mut Inode {
        self.inodes.get_mut(&inode).expect("an inode with a name or a handle exists")
    }

    pub fn file(&mut self, inode: u64) -> io::Result<&mut Content> {
        match &mut self.inode(inode).kind {
            Kind::File(content) => Ok(content),
            Kind::Directory(_) => Err(io::ErrorKind::IsADirectory.into()),
        }
    }

    pub fn directory(&mut self, inode: u64) -> io::Result<&mut Directory> {
        match &mut self.inode(inode).kind {
            Kind::Directory(directory) => Ok(directory),
            Kind::File(_) => Err(io::ErrorKind::NotADirectory.into()),
        }
    }

    pub fn add(&mut self, kind: Kind, now_ns: i64) -> u64 {
        let inode = self.next_inode;
        self.next_inode += 1;
        self.inodes.insert(inode, Inode::new(kind, now_ns));
        inode
    }

    /// Space used by files that have a name or are open. Files that only a power failure would bring back take none.
    pub fn used(&self) -> u64 {
        let named = self.reached(|directory, reached| reached.extend(directory.now.values()));
        let files = self.inodes.iter().filter_map(|(number, inode)| match &inode.kind {
            Kind::File(content) if inode.open > 0 || named.binary_search(number).is_ok() => Some(content.now.used()),
            _ => None,
        });
        files.sum()
    }

    /// Returns ENOSPC if there is no space for a file to grow to `length` bytes.
    pub fn full(&mut self, inode: u64, length: u64) -> Option<io::Error> {
        if self.capacity == CAPACITY {
            return None;
        }
        let free = self.capacity.saturating_sub(self.used());
        let content = self.file(inode).ok()?;
        let growth = length.saturating_sub(content.now.used());
        let is_full = growth > free && length > content.now.len();
        self.was_full |= is_full;
        is_full.then(|| io::Error::from_raw_os_error(libc::ENOSPC))
    }

    /// Removes inodes that nothing refers to.
    pub fn collect(&mut self) {
        let reached = self.reached(|directory, reached| reached.extend(directory.inodes()));
        self.inodes.retain(|number, inode| {
            inode.is_orphan = reached.binary_search(number).is_err();
            inode.open > 0 || !inode.is_orphan
        });
    }

    /// Returns the inodes that can be reached from the root, sorted. `names` adds the inodes of one directory.
    fn reached(&self, names: impl Fn(&Directory, &mut Vec<u64>)) -> Vec<u64> {
        let mut reached = vec![ROOT];
        let mut next = 0;
        while next < reached.len() {
            if let Kind::Directory(directory) = &self.inodes[&reached[next]].kind
                && !reached[..next].contains(&reached[next])
            {
                names(directory, &mut reached);
            }
            next += 1;
        }
        reached.sort_unstable();
        reached
    }
}

fn no_power() -> io::Error {
    io::Error::other("the power is off")
}
