//! Corrupts the database of a node, and tells whether it is still corrupt.

use std::path::{Path, PathBuf};

use rqlite::db::database::{Paths, generation_of};
use rqlite::db::state;
use rqlite::world::Disk;

use super::{DATA, Machine};

impl Machine {
    /// Runs `sql` on this node alone, so that its data differs from that of the others.
    pub fn corrupt(&self, sql: &'static str) {
        self.state().corrupting_sql = Some(sql);
    }

    /// Flips a bit in the database file whose name ends in `suffix`. `millionths` is the position of the bit, in
    /// millionths of the file's length. Returns false if the file is missing or empty.
    pub fn flip_bit(&self, suffix: &str, millionths: u64) -> bool {
        let directory = Path::new(DATA).join("db");
        let names = self.disk.undisturbed(|| self.disk.list(&directory)).unwrap_or_default();
        let Some(name) = names.iter().find(|name| name.ends_with(suffix) && generation_of(name).is_some()) else {
            return false;
        };
        self.shared.trace.line(format_args!("{} fault a bit flips in {name}, at {millionths} millionths", self.name));
        let has_flipped = self.disk.rot(&directory.join(name), millionths);
        self.record_troubles();
        has_flipped
    }

    /// Makes one write to the database files land in the wrong place. The first `after` writes from now on still
    /// succeed.
    pub fn misdirect(&self, after: u64) {
        self.disk.misdirect(&Path::new(DATA).join("db/"), after);
    }

    /// Whether the change of [`Machine::corrupt`] is still to come, or is still in the node's data.
    pub fn is_or_will_be_corrupt(&self) -> bool {
        let state = self.state();
        state.corrupting_sql.is_some() || state.is_corrupted
    }

    /// Flips a bit in the middle of the main file.
    pub fn damage_a_page(&self) {
        self.disk.rot(&self.main_file().expect("the node has a database"), 500_000);
    }

    /// Whether the node sees a wrong byte in its main file.
    pub fn has_damaged_page(&self) -> bool {
        self.main_file().is_some_and(|path| self.disk.is_rotten(&path))
    }

    /// Whether the node sees a wrong byte in the empty database of its first start, which `db.state` doesn't name yet.
    pub(super) fn has_damaged_first_database(&self) -> bool {
        self.main_file().is_none() && self.disk.is_rotten(&Paths::new(Path::new(DATA)).main(1))
    }

    /// Whether the node sees a wrong byte in the checksums of a main file. Its process caches those bytes, and then
    /// refuses the correct pages to the harness too.
    pub(super) fn has_damaged_checksums(&self) -> bool {
        let directory = Path::new(DATA).join("db");
        let names = self.disk.undisturbed(|| self.disk.list(&directory)).unwrap_or_default();
        names.iter().any(|name| name.ends_with("-sums") && self.disk.is_rotten(&directory.join(name)))
    }

    fn main_file(&self) -> Option<PathBuf> {
        let paths = Paths::new(Path::new(DATA));
        let stored = self.disk.undisturbed(|| state::read(&self.disk, &paths.state())).ok()??;
        Some(paths.main(stored.generation))
    }
}
