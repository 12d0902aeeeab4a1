//! A file system of a few megabytes.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::wait::eventually;

/// A mounted tmpfs, unmounted when it goes out of scope.
pub struct SmallDisk {
    directory: TempDir,
}

impl SmallDisk {
    /// Mounts a disk of `megabytes`. `None` if this user may not mount: then the test is skipped.
    pub fn mount(megabytes: u64) -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        let size = format!("size={megabytes}m");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(directory.path()).status();
        if mounted.is_ok_and(|status| status.success()) {
            return Some(Self { directory });
        }
        eprintln!("skipped: only root can mount a small disk");
        None
    }

    /// The directory where it is mounted.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// How many megabytes are free.
    pub fn free(&self) -> u64 {
        let output = Command::new("df").args(["--output=avail", "-m"]).arg(self.path()).output().unwrap();
        String::from_utf8_lossy(&output.stdout).lines().nth(1).unwrap().trim().parse().unwrap()
    }

    /// Writes a file that leaves `megabytes` free; removing it gives the space back.
    pub fn fill_up_to(&self, megabytes: u64) -> PathBuf {
        let ballast = self.path().join("ballast");
        // A running node may take some of the free space after it was measured. The allocation then fails as a whole.
        eventually("the disk is filled", || {
            let size = format!("{}m", self.free().saturating_sub(megabytes));
            Command::new("fallocate").args(["-l", &size]).arg(&ballast).status().unwrap().success()
        });
        ballast
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a node that is being killed may still have files open.
        let _ = Command::new("umount").arg("--lazy").arg(self.path()).status();
    }
}

/// A directory with a quota, on a btrfs file system of its own.
pub struct Quota {
    directory: TempDir,
}

impl Quota {
    /// Makes a directory that can hold `megabytes`. Returns `None` if this user may not mount, or if there is no btrfs:
    /// then the test is skipped.
    pub fn mount(megabytes: u64) -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        let steps = "truncate -s 1G image && mkfs.btrfs -q image && mkdir disk && mount -o loop image disk && \
             btrfs quota enable disk && btrfs subvolume create disk/limited";
        let quota = Self { directory };
        let made = Command::new("sh").args(["-c", steps]).current_dir(quota.directory.path()).output();
        if made.is_ok_and(|made| made.status.success()) {
            quota.limit(&format!("{megabytes}M"));
            return Some(quota);
        }
        eprintln!("skipped: only root can mount a disk with a quota, and it needs btrfs");
        None
    }

    /// Changes the quota. The size `none` removes it.
    pub fn limit(&self, size: &str) {
        let changed = Command::new("btrfs").args(["qgroup", "limit", size]).arg(self.path()).output().unwrap();
        assert!(changed.status.success(), "{}", String::from_utf8_lossy(&changed.stderr));
    }

    /// The directory with the quota.
    pub fn path(&self) -> PathBuf {
        self.directory.path().join("disk/limited")
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.directory.path().join("disk")).output();
    }
}
