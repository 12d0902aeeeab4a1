//! Silent corruption of files: bits that flip, and writes that land in the wrong place.
//!
//! The corrupt bytes are kept in a separate layer on top of the correct bytes, instead of replacing them. The node
//! reads the corrupt bytes. The harness, which inspects the database after each entry, reads the correct bytes. It can
//! therefore still tell what data the node should have, and its reads never detect the corruption on the node's behalf.

use std::path::Path;

use super::SimDisk;
use super::state::DiskState;
use super::wrong_bytes::Rot;

impl DiskState {
    /// Decides whether the write of `length` bytes at `offset` is misdirected. If it is, returns the bytes that the
    /// node sees at that place before the write.
    pub fn take_misdirection(&mut self, inode: u64, path: &str, offset: u64, length: usize) -> Option<Vec<u8>> {
        if self.is_harness_reading() {
            return None;
        }
        let (_, writes) = self.misdirection.as_mut().filter(|(prefix, _)| path.starts_with(prefix.as_str()))?;
        if *writes > 0 {
            *writes -= 1;
            return None;
        }
        self.misdirection = None;
        let mut old = vec![0; length];
        self.file(inode).ok()?.now.read(&mut old, offset);
        self.inode(inode).rot.corrupt(&mut old, offset);
        Some(old)
    }

    /// Makes a write look misdirected: the node keeps seeing the `old` bytes at `offset`, and sees the `written` bytes
    /// somewhere else in the file.
    pub fn misdirect(&mut self, inode: u64, old: &[u8], written: &[u8], offset: u64) {
        let length = written.len() as u64;
        let size = self.file(inode).map_or(0, |file| file.now.len());
        // Keep the alignment, so that a page lands exactly on another page. SQLite could then use it without noticing
        // anything.
        let elsewhere = self.random.below((size - offset % length) / length) * length + offset % length;
        let rot = &mut self.inode(inode).rot;
        rot.put(written, elsewhere);
        rot.put(old, offset);
        self.corruptions += 1;
    }
}

impl SimDisk {
    /// Flips a bit of a file, as the node sees it. `millionths` is the position of the bit, in millionths of the file's
    /// length. Returns false if the file is missing or empty.
    pub fn rot(&self, path: &Path, millionths: u64) -> bool {
        let mut state = self.state();
        let Some(inode) = state.find(path) else { return false };
        let Ok(file) = state.file(inode) else { return false };
        let bit = file.now.len() * 8 * millionths / 1_000_000;
        let mut byte = [0];
        if file.now.read(&mut byte, bit / 8) == 0 {
            return false;
        }
        state.inode(inode).rot.put(&[byte[0] ^ 1 << (bit % 8)], bit / 8);
        state.corruptions += 1;
        true
    }

    /// Misdirects one write to a file whose path begins with `prefix`. The first `after` such writes still succeed.
    pub fn misdirect(&self, prefix: &Path, after: u64) {
        self.state().misdirection = Some((prefix.to_string_lossy().into(), after));
    }

    /// Cancels [`SimDisk::misdirect`]. Returns whether the misdirected write had already happened.
    pub fn end_misdirection(&self) -> bool {
        self.state().misdirection.take().is_none()
    }

    /// Whether a node may ever have seen wrong bytes on this disk.
    pub fn has_rotted(&self) -> bool {
        self.corruptions() > 0
    }

    /// Number of flipped bits and misdirected writes so far.
    pub fn corruptions(&self) -> u64 {
        self.state().corruptions
    }

    /// Whether any file may have wrong bytes now.
    pub fn has_wrong_bytes(&self) -> bool {
        self.state().inodes.values().any(|inode| !inode.rot.is_empty())
    }

    /// Whether the node sees a wrong byte in the file at `path` now.
    pub fn is_rotten(&self, path: &Path) -> bool {
        let Some(right) = self.content(path) else { return false };
        let mut seen = right.clone();
        let mut state = self.state();
        let inode = state.find(path).expect("the file was just read");
        state.inode(inode).rot.corrupt(&mut seen, 0);
        seen != right
    }

    /// Lets the node see the right bytes again.
    pub fn end_rot(&self) {
        self.state().inodes.values_mut().for_each(|inode| inode.rot = Rot::default());
    }
}

#[cfg(test)]
mod tests {
    use rqlite::world::{Disk, Open};

    use super::*;

    #[test]
    fn only_the_node_sees_the_damage_until_it_is_overwritten() {
        let disk = SimDisk::new(1);
        let path = Path::new("/file");
        let file = disk.open(path, Open::Create).unwrap();
        let read = || {
            let mut bytes = [0; 8];
            file.read_at(&mut bytes, 0).unwrap();
            bytes
        };
        file.write_at(b"aabbccdd", 0).unwrap();
        assert!(disk.rot(path, 500_000));
        assert_eq!((&read(), &disk.undisturbed(read)), (b"aabbbcdd", b"aabbccdd"));
        file.write_at(b"cc", 4).unwrap();
        assert_eq!(&read(), b"aabbccdd");

        disk.misdirect(path, 0);
        file.write_at(b"xx", 2).unwrap();
        assert!(disk.end_misdirection() && disk.has_rotted());
        assert_eq!((&read()[2..4], &disk.undisturbed(read)), (&b"bb"[..], b"aaxxccdd"));
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "jobs that wait run on threads of their own")]
    fn the_node_is_not_taken_for_the_harness_while_that_waits() {
        let disk = SimDisk::new(1);
        let path = Path::new("/file");
        let file = disk.open(path, Open::Create).unwrap();
        let read = || {
            let mut bytes = [0; 8];
            file.read_at(&mut bytes, 0).unwrap();
            bytes
        };
        file.write_at(b"aabbccdd", 0).unwrap();
        assert!(disk.rot(path, 500_000));
        let of_node = disk.undisturbed(|| std::thread::scope(|scope| scope.spawn(read).join().unwrap()));
        assert_eq!(&of_node, b"aabbbcdd");
    }
}
