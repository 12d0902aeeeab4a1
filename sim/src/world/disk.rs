//! A simulated disk in memory that fails as real disks do.
//!
//! Fault model:
//! - **Power failure** ([`SimDisk::power_fail`]): changes that no sync has covered may be lost. For each file, a random
//!   choice decides which of them survive: none, the oldest ones with a torn last write, a random half of the 512-byte
//!   sectors, nearly all, or all. For each directory, a random number of its oldest unsynced name changes survives. A
//!   rename between two directories is two separate changes: a new name in one directory, and a removed name in the
//!   other. A new directory's name is durable only after a sync of its parent. Modification times since the last sync
//!   may be lost too.
//! - **Kill** ([`SimDisk::kill`]): the process is gone, but the machine keeps running, and unsynced data survives.
//! - After a power failure or a kill, operations on the open files and locks of the old process fail.
//! - **A chosen operation fails** ([`SimDisk::arm`]) once with EIO or ENOSPC, or the power fails at that operation. A
//!   failed write may have written a part of its bytes. A failed sync makes a random part of the changes durable and
//!   marks the others clean: they can still be read, but no later sync writes them. Linux does the same ("fsyncgate").
//! - **Full disk** ([`SimDisk::set_capacity`]): any operation that needs more space fails with ENOSPC.
//! - **Bit rot** ([`SimDisk::flip_bit`], [`SimDisk::rot`]), and **misdirected writes** ([`SimDisk::misdirect`]).
//! - **Slow disk** ([`SimDisk::set_slowness`]): the lanes add the delay to the service time of each job.
//! - **Long work** ([`SimDisk::hold_up`]): one job of a lane takes very long, as a statement that changes every row
//!   does.
//!
//! When a file has more than 16 MiB of unsynced data, the oldest changes are written back, as a kernel does. Links and
//! permissions are not simulated.

mod content;
mod directory;
mod file;
mod foresight;
mod rot;
mod state;
mod wrong_bytes;

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rqlite::db::temporary::is_temporary;
use rqlite::world::Clock;
use rqlite::world::disk::{Disk, File, Open, Stat};

use super::trace::Trace;
use crate::random::Random;
use content::{Content, Survivors};
use directory::Directory;
use file::Lock;
pub use file::SimFile;
use state::{DiskState, Inode, Kind, Operation, ROOT};

/// Size of a disk unless [`SimDisk::set_size`] changes it.
const CAPACITY: u64 = 64 << 30;

/// How much of the unsynced changes survives a power failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerFailure {
    /// Nothing.
    DropAll,
    /// A random part.
    Random,
}

/// The operations that an armed [`Failure`] counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    /// All operations that change something: create, write, set_len, allocate, sync, rename, remove, create_dir,
    /// sync_dir.
    Changes,
    Writes,
    /// Syncs of files and directories.
    Syncs,
    Reads,
}

/// How the chosen operation fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// EIO, once.
    Io,
    /// ENOSPC, once.
    NoSpace,
    /// The power fails just before the operation, so this operation and all later ones fail.
    PowerCut,
}

/// An operation that will fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub counted: Counted,
    /// Only operations on paths that contain this are counted.
    pub path: String,
    /// How many of the counted operations succeed before one fails.
    pub after: u64,
    pub error: Error,
}

/// The disk of one machine. It outlives the machine's processes. Cloning is cheap.
#[derive(Clone)]
pub struct SimDisk {
    shared: Arc<Shared>,
}

struct Shared {
    name: String,
    clock: Option<Arc<dyn Clock>>,
    trace: Trace,
    state: Mutex<DiskState>,
    watcher: OnceLock<foresight::Watcher>,
}

impl SimDisk {
    /// Creates a disk for a test. It writes no trace, and uses the number of changes so far as the modification time of
    /// files.
    pub fn new(seed: u64) -> Self {
        // The disk's VFS has the same name, which must be unique because tests share a process.
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let name = format!("disk-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        Self::build(&name, seed, None, Trace::silent())
    }

    /// The disk of a node. `name` marks its lines in the trace and names its VFS; `clock` sets the modification times
    /// of files.
    pub fn for_node(name: &str, seed: u64, clock: Arc<dyn Clock>, trace: Trace) -> Self {
        Self::build(name, seed, Some(clock), trace)
    }

    fn build(name: &str, seed: u64, clock: Option<Arc<dyn Clock>>, trace: Trace) -> Self {
        let root = Inode::new(Kind::Directory(Directory::default()), 0);
        let state = DiskState {
            inodes: BTreeMap::from([(ROOT, root)]),
            next_inode: ROOT + 1,
            process: 1,
            powered: true,
            size: CAPACITY,
            capacity: CAPACITY,
            random: Random::new(seed).fork("disk"),
            ..DiskState::default()
        };
        let state = Mutex::new(state);
        let watcher = OnceLock::new();
        Self { shared: Arc::new(Shared { name: name.into(), clock, trace, state, watcher }) }
    }

    /// Number of operations so far that changed something.
    pub fn changes(&self) -> u64 {
        self.state().changes
    }

    /// Number of syncs so far, of files and directories.
    pub fn syncs(&self) -> u64 {
        self.state().syncs
    }

    /// Number of temporary files created so far whose names begin with `kind`.
    pub fn temporaries(&self, kind: &str) -> u64 {
        self.state().temporaries.get(kind).copied().unwrap_or_default()
    }

    /// Makes one operation fail. Several failures can be armed at once; each happens once.
    pub fn arm(&self, failure: Failure) {
        self.state().armed.push(failure);
    }

    /// Disarms all failures that have not happened yet. Returns their number.
    pub fn disarm(&self) -> usize {
        std::mem::take(&mut self.state().armed).len()
    }

    /// Whether a failure is armed that has not happened yet.
    pub fn is_armed(&self) -> bool {
        !self.state().armed.is_empty()
    }

    /// Whether [`SimDisk::set_capacity`] limits the disk.
    pub fn is_limited(&self) -> bool {
        let state = self.state();
        state.capacity != state.size
    }

    /// Whether the disk has less than plenty of space, because of its size or of its capacity.
    pub fn is_small(&self) -> bool {
        self.state().capacity != CAPACITY
    }

    /// Whether an operation of the present process has met an armed failure.
    pub fn has_failed(&self) -> bool {
        self.state().has_failed
    }

    /// Whether an operation of the present process failed for lack of space.
    pub fn was_full(&self) -> bool {
        self.state().was_full
    }

    /// Runs `inspect`, in which the harness accesses the disk on its own behalf. These operations never fail, even if
    /// the power is off, and are not traced.
    ///
    /// Only the calling thread is affected. `inspect` may wait for a page from the object store, and the node uses the
    /// disk meanwhile.
    pub fn undisturbed<T>(&self, inspect: impl FnOnce() -> T) -> T {
        let thread = std::thread::current().id();
        self.state().harness_threads.push(thread);
        let result = inspect();
        let threads = &mut self.state().harness_threads;
        threads.remove(threads.iter().position(|other| *other == thread).expect("it was added above"));
        result
    }

    /// Sets the size of the disk. `None`: plenty.
    pub fn set_size(&self, bytes: Option<u64>) {
        let bytes = bytes.unwrap_or(CAPACITY);
        let mut state = self.state();
        state.size = bytes;
        state.capacity = bytes;
    }

    /// Leaves this many bytes of the disk usable, as if other programs took up the rest. `None`: all.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        let mut state = self.state();
        state.capacity = bytes.unwrap_or(state.size).min(state.size);
    }

    /// Used space in bytes.
    pub fn used(&self) -> u64 {
        self.state().used()
    }

    /// From now on, each job that uses this disk takes this much longer.
    pub fn set_slowness(&self, slowness: Duration) {
        self.state().slowness = slowness;
    }

    /// The delay that [`SimDisk::set_slowness`] set.
    pub fn slowness(&self) -> Duration {
        self.state().slowness
    }

    /// From now on, each fsync takes this long. [`super::lanes`] describes how the jobs of a node wait for that time.
    pub fn set_sync_time(&self, time: Duration) {
        self.state().sync_time = time;
    }

    pub fn sync_time(&self) -> Duration {
        self.state().sync_time
    }

    /// The next job of the lane called `lane` takes this long.
    pub fn hold_up(&self, lane: &'static str, time: Duration) {
        self.state().held_up = Some((lane, time));
    }

    /// From now on, each job of the lanes called `lane` takes this long.
    pub fn slow_down(&self, lane: &'static str, time: Duration) {
        self.state().slowed_down = Some((lane, time));
    }

    /// Ends [`SimDisk::set_slowness`] and [`SimDisk::slow_down`].
    pub fn speed_up(&self) {
        let mut state = self.state();
        state.slowness = Duration::ZERO;
        state.slowed_down = None;
    }

    /// Returns how long the next job of the lane called `lane` takes, if [`SimDisk::hold_up`] or [`SimDisk::slow_down`]
    /// was called for it.
    pub fn take_hold_up(&self, lane: &str) -> Option<Duration> {
        let mut state = self.state();
        let slowed_down = state.slowed_down.filter(|(name, _)| *name == lane);
        state.held_up.take_if(|(name, _)| *name == lane).or(slowed_down).map(|(_, time)| time)
    }

    /// Cuts the power: from now on every operation fails. Call it before the process's destructors run, so that they
    /// can't write. Then call [`SimDisk::power_fail`] or [`SimDisk::kill`].
    pub fn cut(&self) {
        self.state().powered = false;
    }

    pub fn is_powered(&self) -> bool {
        self.state().powered
    }

    /// Applies a power failure and starts the machine again, with a new process. Armed failures are forgotten.
    pub fn power_fail(&self, mode: PowerFailure) {
        let mut state = self.state();
        let state = &mut *state;
        state.begin_process();
        state.armed.clear();
        for inode in state.inodes.values_mut() {
            match &mut inode.kind {
                Kind::File(content) => {
                    let survivors = match mode {
                        PowerFailure::DropAll => Survivors::Nothing,
                        PowerFailure::Random => Survivors::draw(&mut state.random),
                    };
                    content.power_fail(survivors, &mut state.random);
                }
                Kind::Directory(directory) => {
                    let kept = match mode {
                        PowerFailure::DropAll => 0,
                        PowerFailure::Random => state.random.below(directory.unsynced() as u64 + 1),
                    };
                    directory.power_fail(kept as usize);
                }
            }
            if mode == PowerFailure::DropAll || state.random.chance(1, 2) {
                inode.mtime_ns = inode.mtime_durable_ns;
            }
        }
        state.collect();
    }

    /// Ends the process and begins a new one. Everything that was written survives, and armed failures stay armed.
    pub fn kill(&self) {
        let mut state = self.state();
        state.begin_process();
        state.collect();
    }

    /// Replaces the disk by an empty one. No process may be using it.
    pub fn wipe(&self) {
        let mut state = self.state();
        state.inodes = BTreeMap::from([(ROOT, Inode::new(Kind::Directory(Directory::default()), 0))]);
    }

    /// Saves a copy of the disk for [`SimDisk::restore`].
    pub fn keep(&self) {
        let mut state = self.state();
        state.kept = Some(state.image());
    }

    /// Replaces the disk by the saved copy. No process may be using it.
    pub fn restore(&self) {
        let image = self.state().kept.clone().expect("a copy was saved before");
        self.state().replace(image);
    }

    /// Replaces the disk by a copy of `other`. No process may be using it.
    pub fn copy(&self, other: &Self) {
        let image = other.state().image();
        self.state().replace(image);
        self.state().corruptions += other.corruptions();
    }

    /// Flips one bit of a file on the medium. Returns false if the file has no such bit.
    pub fn flip_bit(&self, path: &Path, bit: u64) -> bool {
        let mut state = self.state();
        let Some(inode) = state.find(path) else {
            return false;
        };
        match &mut state.inode(inode).kind {
            Kind::File(content) if bit / 8 < content.now.len() => {
                content.flip(bit);
                true
            }
            _ => false,
        }
    }

    /// Returns the whole file as a reader sees it, even while the power is off. `None` if it doesn't exist.
    pub fn content(&self, path: &Path) -> Option<Vec<u8>> {
        let mut state = self.state();
        let inode = state.find(path)?;
        let content = state.file(inode).ok()?;
        let mut bytes = vec![0; content.now.len() as usize];
        content.now.read(&mut bytes, 0);
        Some(bytes)
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.shared.state.lock()
    }

    fn now_ns(&self, state: &DiskState) -> i64 {
        match &self.shared.clock {
            Some(clock) => clock.unix_now().as_nanos() as i64,
            None => state.changes as i64,
        }
    }

    /// Writes the trace line of an operation. `what` is the operation's name, path and numbers.
    fn traced<T>(&self, what: fmt::Arguments<'_>, result: io::Result<T>) -> io::Result<T> {
        if self.shared.trace.is_silent() || self.state().is_harness_reading() {
            return result;
        }
        match &result {
            Ok(_) => self.shared.trace.line(format_args!("{} disk {what}", self.shared.name)),
            Err(error) => self.shared.trace.line(format_args!("{} disk {what} ! {error}", self.shared.name)),
        }
        result
    }

    /// Runs an operation that only reads metadata. It isn't traced: whatever depends on it shows in later operations.
    fn inspect<T>(&self, path: &Path, inspect: impl FnOnce(&mut DiskState) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.state();
        state.admit(Operation::Stat, &path.to_string_lossy())?;
        inspect(&mut state)
    }

    /// Runs an operation that changes names.
    fn change<T>(
        &self,
        what: &str,
        path: &Path,
        change: impl FnOnce(&mut DiskState, i64) -> io::Result<T>,
    ) -> io::Result<T> {
        let path = path.to_string_lossy();
        let mut state = self.state();
        let operation = if what == "sync-dir" { Operation::Sync } else { Operation::Name };
        let now = self.now_ns(&state);
        let result = state.admit(operation, &path).and_then(|()| change(&mut state, now));
        drop(state);
        self.traced(format_args!("{what} {path}"), result)
    }

    /// Does what [`Disk::open`] does, but returns the type that the VFS needs.
    pub(super) fn open_file(&self, path: &Path, mode: Open) -> io::Result<SimFile> {
        let create = |state: &mut DiskState, now: i64| {
            let (directory, name) = state.parent(path)?;
            if state.directory(directory)?.now.contains_key(name) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            let inode = state.add(Kind::File(Content::default()), now);
            state.directory(directory)?.link(name, inode);
            if path.parent().is_some_and(|parent| parent.ends_with("tmp"))
                && let Some((kind, _)) = name.split_once('-')
            {
                assert!(is_temporary(name), "the next start doesn't remove {name}");
                *state.temporaries.entry(kind.into()).or_default() += 1;
            }
            Ok(inode)
        };
        let existing = self.inspect(path, |state| Ok(state.find(path)))?;
        let inode = match (mode, existing) {
            (Open::Read | Open::Write, None) => return Err(io::ErrorKind::NotFound.into()),
            (Open::Read | Open::Write | Open::Create, Some(inode)) => inode,
            (Open::Create, None) | (Open::CreateNew, _) => self.change("create", path, create)?,
        };
        let mut state = self.state();
        if !state.inodes.contains_key(&inode) {
            // In a test with threads, another one has replaced the file meanwhile.
            drop(state);
            return self.open_file(path, mode);
        }
        state.file(inode)?;
        state.inode(inode).open += 1;
        let process = state.process;
        drop(state);
        let path = path.to_string_lossy().into();
        Ok(SimFile { disk: self.clone(), inode, process, writable: mode != Open::Read, path })
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: Open) -> io::Result<Box<dyn File>> {
        Ok(Box::new(self.open_file(path, mode)?))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut missing = Vec::new();
        self.inspect(path, |state| {
            missing.extend(path.ancestors().take_while(|ancestor| state.find(ancestor).is_none()));
            Ok(())
        })?;
        for ancestor in missing.into_iter().rev() {
            self.change("create-dir", ancestor, |state, now| {
                let (directory, name) = state.parent(ancestor)?;
                let inode = state.add(Kind::Directory(Directory::default()), now);
                state.directory(directory)?.link(name, inode);
                Ok(())
            })?;
        }
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>> {
        let file = self.open_file(path, Open::Create)?;
        let was_locked = std::mem::replace(&mut self.state().inode(file.inode).locked, true);
        let result = if was_locked { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) };
        self.traced(format_args!("lock {}", file.path), result)?;
        Ok(Box::new(Lock(file)))
    }

    fn stat(&self, path: &Path) -> io::Result<Stat> {
        self.inspect(path, |state| {
            let inode = state.find(path).ok_or(io::ErrorKind::NotFound)?;
            let found = state.inode(inode);
            let (size, is_dir) = match &found.kind {
                Kind::File(content) => (content.now.len(), false),
                Kind::Directory(_) => (0, true),
            };
            Ok(Stat { size, inode, mtime_ns: found.mtime_ns, is_dir })
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(&format!("rename {}", from.to_string_lossy()), to, |state, _| {
            let (old_directory, old_name) = state.parent(from)?;
            let (new_directory, new_name) = state.parent(to)?;
            let inode = *state.directory(old_directory)?.now.get(old_name).ok_or(io::ErrorKind::NotFound)?;
            if let Some(replaced) = state.find(to) {
                // A rename can replace a file, but not a directory.
                state.file(replaced)?;
            }
            if old_directory == new_directory {
                state.directory(old_directory)?.rename(old_name, new_name);
            } else {
                state.directory(new_directory)?.link(new_name, inode);
                state.directory(old_directory)?.unlink(old_name);
            }
            Ok(())
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.change("remove", path, |state, _| {
            let (directory, name) = state.parent(path)?;
            let inode = *state.directory(directory)?.now.get(name).ok_or(io::ErrorKind::NotFound)?;
            state.file(inode)?;
            state.directory(directory)?.unlink(name);
            state.collect();
            Ok(())
        })
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.change("remove-dir", path, |state, _| {
            let (directory, name) = state.parent(path)?;
            let inode = *state.directory(directory)?.now.get(name).ok_or(io::ErrorKind::NotFound)?;
            if !state.directory(inode)?.now.is_empty() {
                return Err(io::ErrorKind::DirectoryNotEmpty.into());
            }
            state.directory(directory)?.unlink(name);
            state.collect();
            Ok(())
        })
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        self.announce_sync(directory);
        self.change("sync-dir", directory, |state, _| {
            let inode = state.find(directory).ok_or(io::ErrorKind::NotFound)?;
            state.directory(inode)?.sync();
            state.collect();
            Ok(())
        })
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.inspect(directory, |state| {
            let inode = state.find(directory).ok_or(io::ErrorKind::NotFound)?;
            Ok(state.directory(inode)?.now.keys().cloned().collect())
        })
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.inspect(path, |state| Ok(state.capacity.saturating_sub(state.used())))
    }

    fn sqlite_vfs(&self) -> &str {
        // [`super::vfs::register`] registers the VFS under the machine's name.
        &self.shared.name
    }
}
