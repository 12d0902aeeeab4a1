//! Computes what a power failure would do to a disk, without causing one. Nothing here changes the course of a run.

use std::collections::BTreeMap;
use std::path::Path;

use super::content::Content;
use super::state::{Inode, Kind};
use super::{PowerFailure, SimDisk};

pub(super) type Watcher = Box<dyn Fn(&SimDisk, &Path) + Send + Sync>;

impl SimDisk {
    /// Calls `watcher` before each sync of a file or a directory. At that moment the most changes are unsynced, so a
    /// power failure would do the most harm.
    pub fn watch_syncs(&self, watcher: impl Fn(&Self, &Path) + Send + Sync + 'static) {
        assert!(self.shared.watcher.set(Box::new(watcher)).is_ok(), "a disk has only one watcher");
    }

    pub(super) fn announce_sync(&self, path: &Path) {
        if !self.state().is_harness_reading() {
            crate::world::lanes::worker::wait_for_sync(self.sync_time());
        }
        let is_by_the_node = self.is_powered() && !self.state().is_harness_reading();
        self.shared.watcher.get().filter(|_| is_by_the_node).into_iter().for_each(|watcher| watcher(self, path));
    }

    /// Returns a copy of the disk as it could be after a power failure. Only the files in `directories` are copied with
    /// their content; all other files are empty.
    pub fn after_power_failure(&self, directories: &[&Path], mode: PowerFailure) -> Self {
        let mut state = self.state();
        let mut wanted = Vec::new();
        for directory in directories.iter().filter_map(|path| state.find(path)).collect::<Vec<_>>() {
            wanted.extend(state.directory(directory).expect("the caller names directories").inodes());
        }
        let copy = |(number, inode): (&u64, &Inode)| match inode.kind {
            Kind::File(_) if !wanted.contains(number) => (*number, Inode::new(Kind::File(Content::default()), 0)),
            _ => (*number, inode.clone()),
        };
        let inodes: BTreeMap<_, _> = state.inodes.iter().map(copy).collect();
        let disk = Self::new(state.changes);
        disk.state().replace((inodes, state.next_inode));
        disk.power_fail(mode);
        disk
    }

    /// Returns the offset of the first byte of a file that a power failure may change.
    pub fn first_volatile(&self, path: &Path) -> Option<u64> {
        let mut state = self.state();
        let inode = state.find(path)?;
        state.file(inode).ok()?.first_volatile()
    }
}
