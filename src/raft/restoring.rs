//! The files of a recovery, in `restoring/ATTEMPT/`. Unlike those in `tmp/`, they outlast a restart.
//!
//! A leader numbers its attempt with the index of an entry that it has committed while the database was still unwritten.
//! It proposes the entry `Restore` only in the same term. So no earlier attempt can succeed any more, and each node may
//! remove or reuse the files of all attempts with a lower number (`docs/design/recovery.md`).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rqlite_base::world::Disk;
use rqlite_base::world::disk::remove_all;
use rqlite_db::checksums::incoming;
use rqlite_db::database::Paths;

/// The name of the file into which a recovery downloads. If it exists, the pages that are right needn't be fetched.
pub const DOWNLOAD: &str = "base.sqlite";

/// The files of one attempt. All methods that use the disk belong on a lane.
#[derive(Clone)]
pub struct AttemptFiles {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    pub number: u64,
}

impl AttemptFiles {
    pub fn new(disk: &Arc<dyn Disk>, paths: &Paths, number: u64) -> Self {
        Self { disk: disk.clone(), root: paths.restoring(), number }
    }

    /// Stands for an attempt after all others.
    pub fn all(disk: &Arc<dyn Disk>, paths: &Paths) -> Self {
        Self::new(disk, paths, u64::MAX)
    }

    pub fn directory(&self) -> PathBuf {
        self.root.join(format!("{:020}", self.number))
    }

    /// Returns where the database is once it is [sealed](AttemptFiles::seal).
    pub fn database(&self) -> PathBuf {
        self.directory().join("sealed.sqlite")
    }

    /// Leaves only the largest file of this attempt and the earlier ones, as [`DOWNLOAD`].
    pub fn salvage(&self) -> io::Result<()> {
        let directory = self.directory();
        let download = directory.join(DOWNLOAD);
        self.disk.create_dir(&directory)?;
        let found = self.up_to(self.number)?.iter().map(|path| self.largest(path)).collect::<io::Result<Vec<_>>>()?;
        if let Some((_, largest)) = found.into_iter().flatten().max().filter(|(_, path)| *path != download) {
            self.disk.rename(&largest, &download)?;
        }
        for name in self.disk.list(&directory)?.iter().filter(|name| *name != DOWNLOAD) {
            remove_all(&*self.disk, &directory.join(name))?;
        }
        self.remove_earlier()
    }

    /// Makes the prepared file at `path` the database of this attempt, durably.
    pub fn seal(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir(&self.directory())?;
        if self.disk.exists(&incoming::path_of(path))? {
            self.disk.rename(&incoming::path_of(path), &incoming::path_of(&self.database()))?;
        }
        self.disk.rename(path, &self.database())?;
        self.sync_names()
    }

    pub(crate) fn sync_names(&self) -> io::Result<()> {
        self.directory().ancestors().take(3).try_for_each(|directory| self.disk.sync_dir(directory))
    }

    /// Gives the sealed database a second name. It keeps the first one until its adoption is durable. Returns whether
    /// the file still has the checksums with which it arrived.
    pub(crate) fn link(&self, to: &Path) -> io::Result<bool> {
        self.disk.link(&self.database(), to)?;
        let sums = incoming::path_of(&self.database());
        Ok(self.disk.exists(&sums)? && self.disk.link(&sums, &incoming::path_of(to)).map(|()| true)?)
    }

    pub(crate) fn remove_earlier(&self) -> io::Result<()> {
        self.up_to(self.number.saturating_sub(1))?.iter().try_for_each(|path| remove_all(&*self.disk, path))
    }

    /// Removes this attempt and the earlier ones, as far as the disk allows.
    pub fn remove(&self) {
        for path in self.up_to(self.number).unwrap_or_default() {
            let _ = remove_all(&*self.disk, &path);
        }
        let _ = self.disk.remove_dir(&self.root);
    }

    /// Returns the directories of the attempts up to `last`.
    fn up_to(&self, last: u64) -> io::Result<Vec<PathBuf>> {
        let names = if self.disk.exists(&self.root)? { self.disk.list(&self.root)? } else { Vec::new() };
        let is_meant = |name: &&String| name.len() == 20 && name.parse().is_ok_and(|number: u64| number <= last);
        Ok(names.iter().filter(is_meant).map(|name| self.root.join(name)).collect())
    }

    /// Returns the size and the path of the largest database at or below `path`.
    fn largest(&self, path: &Path) -> io::Result<Option<(u64, PathBuf)>> {
        let stat = self.disk.stat(path)?;
        if !stat.is_dir {
            return Ok(path.extension().filter(|ending| *ending == "sqlite").map(|_| (stat.size, path.into())));
        }
        self.disk.list(path)?.iter().try_fold(None, |largest, name| Ok(largest.max(self.largest(&path.join(name))?)))
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_attempt_takes_from_earlier_ones_and_spares_everything_else() {
        let data = tempfile::tempdir().unwrap();
        let (disk, paths) = (rqlite_os::world().disk, Paths::new(data.path()));
        let [early, own, late] = [3, 5, 8].map(|number| AttemptFiles::new(&disk, &paths, number));
        for (attempt, content) in [(&early, "early"), (&late, "the latest")] {
            fs::write(data.path().join("file"), content).unwrap();
            attempt.seal(&data.path().join("file")).unwrap();
        }
        fs::write(paths.restoring().join("1"), "somebody else's").unwrap();
        own.salvage().unwrap();
        assert_eq!(fs::read(own.directory().join(DOWNLOAD)).unwrap(), b"early");
        own.remove();
        assert_eq!(disk.list(&paths.restoring()).unwrap(), ["00000000000000000008", "1"]);
    }
}
