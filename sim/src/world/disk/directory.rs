//! The names in a simulated directory: the present ones, the durable ones, and the changes between the two.

use std::collections::BTreeMap;

/// A change of names that no sync of the directory has covered yet.
#[derive(Clone)]
enum Change {
    Link(String, u64),
    Unlink(String),
    Rename(String, String),
}

/// When there are more unsynced changes than this, the older half becomes durable, as a kernel writes back now and
/// then.
const UNSYNCED_MAX: usize = 64;

/// A directory's names with their inodes.
#[derive(Clone, Default)]
pub struct Directory {
    pub now: BTreeMap<String, u64>,
    durable: BTreeMap<String, u64>,
    unsynced: Vec<Change>,
}

impl Directory {
    pub fn link(&mut self, name: &str, inode: u64) {
        self.change(Change::Link(name.into(), inode));
    }

    pub fn unlink(&mut self, name: &str) {
        self.change(Change::Unlink(name.into()));
    }

    /// Renames within this directory, in one step. For a rename to another directory, call [`Directory::link`] there
    /// and [`Directory::unlink`] here: each becomes durable with its own directory.
    pub fn rename(&mut self, from: &str, to: &str) {
        self.change(Change::Rename(from.into(), to.into()));
    }

    pub fn sync(&mut self) {
        self.durable.clone_from(&self.now);
        self.unsynced.clear();
    }

    pub fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    /// Applies a power failure: only the first `kept` unsynced changes survive.
    pub fn power_fail(&mut self, kept: usize) {
        for change in self.unsynced.drain(..).take(kept) {
            apply(&mut self.durable, change);
        }
        self.now.clone_from(&self.durable);
    }

    /// All inodes that a name refers to, or may refer to after a power failure.
    pub fn inodes(&self) -> impl Iterator<Item = u64> {
        let unsynced = self.unsynced.iter().filter_map(|change| match change {
            Change::Link(_, inode) => Some(*inode),
            Change::Unlink(_) | Change::Rename(..) => None,
        });
        self.now.values().chain(self.durable.values()).copied().chain(unsynced)
    }

    fn change(&mut self, change: Change) {
        if let Change::Rename(from, _) = &change {
            assert!(self.now.contains_key(from), "the caller looked the name up");
        }
        apply(&mut self.now, change.clone());
        self.unsynced.push(change);
        if self.unsynced.len() > UNSYNCED_MAX {
            for change in self.unsynced.drain(..UNSYNCED_MAX / 2) {
                apply(&mut self.durable, change);
            }
        }
    }
}

fn apply(names: &mut BTreeMap<String, u64>, change: Change) {
    match change {
        Change::Link(name, inode) => {
            names.insert(name, inode);
        }
        Change::Unlink(name) => {
            names.remove(&name);
        }
        Change::Rename(from, to) => {
            if let Some(inode) = names.remove(&from) {
                names.insert(to, inode);
            }
        }
    }
}
