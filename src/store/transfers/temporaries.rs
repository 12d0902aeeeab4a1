//! Names temporary files and directories in `tmp/`. Each `kind` is one of the names in `src/db/files/temporary.rs`.

use std::path::PathBuf;

use rqlite_base::world::World;
use rqlite_db::database::Paths;
use rqlite_db::temporary::{TemporaryDirectory, TemporaryFile};

/// Hands out paths in `tmp/`.
pub(crate) struct Temporaries {
    pub(crate) world: World,
    pub(crate) paths: Paths,
}

impl Temporaries {
    /// Returns a new path.
    pub(crate) fn path(&self, kind: &str) -> PathBuf {
        self.paths.temporary().join(format!("{kind}-{:016x}", self.world.entropy.next_u64()))
    }

    /// Returns a new path whose file is removed when the result is dropped.
    pub(crate) fn file(&self, kind: &str) -> TemporaryFile {
        TemporaryFile::new(self.world.disk.clone(), self.path(kind))
    }

    /// Returns a new directory for restoring a copy of the database. It is removed when the result is dropped.
    pub(crate) fn directory(&self) -> TemporaryDirectory {
        TemporaryDirectory::new(self.world.disk.clone(), self.path("restore"))
    }
}
