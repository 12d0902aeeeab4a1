//! Temporary files and directories in `tmp/`, which are removed when their owner is dropped.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rqlite_base::world::Disk;
use rqlite_base::world::disk::{FREE_MIN, remove_all};

/// Free disk space in bytes that copies of the database, and idle pins, must leave.
pub(crate) const COPY_FREE_MIN: u64 = 2 * FREE_MIN;

/// First parts of the names that end with 16 random hexadecimal digits.
const RANDOM: &[&str] = &["backup", "boot", "build", "changes", "restore", "snapshot", "upload"];

/// First parts of the names that end with a decimal number. Only releases up to 0.3.0 create `result`.
const NUMBERED: &[&str] = &["kept", "lease", "load", "overlay", "result", "space", "sqlite"];

/// Whether a node creates files with this name in `tmp/`. If so, the file may be removed. The simulated disk accepts no
/// other names there.
pub fn is_temporary(name: &str) -> bool {
    let name =
        ["-wal", "-shm", "-journal", "-sums"].iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name);
    let Some((kind, number)) = name.split_once('-') else { return false };
    let is_hexadecimal = number.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let is_decimal = number.bytes().all(|byte| byte.is_ascii_digit());
    RANDOM.contains(&kind) && number.len() == 16 && is_hexadecimal
        || NUMBERED.contains(&kind) && !number.is_empty() && is_decimal
}

/// A temporary file, with the WAL, journal or checksums that may lie next to it. They are removed on drop, unless the
/// file was renamed.
pub struct TemporaryFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl TemporaryFile {
    /// Takes ownership of the file at `path`, which needn't exist yet.
    pub fn new(disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        Self { disk, path }
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // A file that can't be removed now is removed at the next start.
        let _ = self.disk.remove(&self.path);
        for suffix in ["-wal", "-journal", "-sums"] {
            let mut sibling = self.path.clone().into_os_string();
            sibling.push(suffix);
            let _ = self.disk.remove(Path::new(&sibling));
        }
    }
}

/// A temporary directory.
pub struct TemporaryDirectory {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl TemporaryDirectory {
    /// Takes ownership of the directory at `path`, which needn't exist yet.
    pub fn new(disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        Self { disk, path }
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        // What can't be removed now is removed at the next start.
        let _ = remove_all(&*self.disk, &self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_a_node_gives_are_its_own() {
        for name in ["upload-0123456789abcdef", "backup-0123456789abcdef-journal", "load-7", "sqlite-0", "lease-12-wal"]
        {
            assert!(is_temporary(name), "{name}");
        }
        for name in [
            "upload",
            "backup-20261217",
            "backup-0123456789ABCDEF",
            "load-",
            "load-7.txt",
            "load-7-old",
            "notes-1",
            "-1",
        ] {
            assert!(!is_temporary(name), "{name}");
        }
    }
}
