//! The links of a base backup on the local disk, with a file for each level. They take 7 MiB for each GiB of the
//! database.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use super::root::Root;
use super::tree::{LINK_BYTES, Link, hash};
use rqlite_base::world::{Disk, File, Open};
use rqlite_db::temporary::TemporaryFile;

/// Returns a new path for a file of a map.
pub(crate) type NewPath = Arc<dyn Fn() -> io::Result<PathBuf> + Send + Sync>;

/// A local copy of the links of a base backup. Its files are removed when it is dropped.
pub(crate) struct Map {
    disk: Arc<dyn Disk>,
    new_path: NewPath,
    levels: Vec<(Box<dyn File>, TemporaryFile)>,
}

pub(super) fn damaged() -> io::Error {
    io::Error::other("this node's list of the pages in the base backup is damaged")
}

impl Map {
    pub(super) fn new(disk: Arc<dyn Disk>, new_path: NewPath) -> Self {
        Self { disk, new_path, levels: Vec::new() }
    }

    /// Creates the files for the levels up to `top`.
    pub(super) fn grow(&mut self, top: usize) -> io::Result<()> {
        while self.levels.len() <= top {
            let temporary = TemporaryFile::new(self.disk.clone(), (self.new_path)()?);
            self.levels.push((self.disk.open(temporary.path(), Open::CreateNew)?, temporary));
        }
        Ok(())
    }

    pub(super) fn move_to(&mut self, new_path: NewPath) -> io::Result<()> {
        for (_, temporary) in &mut self.levels {
            let moved = TemporaryFile::new(self.disk.clone(), new_path()?);
            self.disk.rename(temporary.path(), moved.path())?;
            *temporary = moved;
        }
        self.new_path = new_path;
        Ok(())
    }

    /// Returns the encoded links to some items.
    pub(super) fn read(&self, level: usize, items: Range<u32>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; items.len() * LINK_BYTES];
        let count = self.levels[level].0.read_at(&mut bytes, u64::from(items.start) * LINK_BYTES as u64)?;
        if count < bytes.len() { Err(damaged()) } else { Ok(bytes) }
    }

    pub(super) fn write(&self, level: usize, first: u32, links: &[u8]) -> io::Result<()> {
        self.levels[level].0.write_at(links, u64::from(first) * LINK_BYTES as u64)
    }

    /// Returns the links of a group of `root`, checked against the level above.
    pub(super) fn group(&self, root: &Root, level: usize, group: u32) -> io::Result<Vec<Link>> {
        let items = root.shape.group(level, group);
        if items.is_empty() {
            return Ok(Vec::new());
        }
        if level == root.shape.top() {
            return Ok(root.top[items.start as usize..items.end as usize].to_vec());
        }
        let node = self.read(level, items)?;
        let above = Link::decode(&self.read(level + 1, group..group + 1)?);
        if hash(&node) == above.hash { Ok(Link::decode_all(&node)) } else { Err(damaged()) }
    }
}
