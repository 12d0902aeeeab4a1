//! Corrupts the files of a database in the ways that disks do, and tests that this is detected.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::{Scrubbed, forget_met_damage};
use crate::binding::connection::Connection;
use crate::files::checkpoint::Outcome;
use crate::files::database::{Condition, Database, Paths, Replacement};
use crate::files::state;
use crate::integrity::check;
use crate::semantics::authorizer::Role;
use crate::testing;

const ROWS: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, v); \
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000) \
    INSERT INTO t SELECT i, printf('value=%06d%500s', i, '') FROM n";
const READ: &str = "SELECT substr(v, 1, 12) FROM t WHERE id = 2500";
const VALUE: &str = "value=002500";

struct Node {
    database: Database,
    paths: Paths,
    _directory: TempDir,
}

impl Node {
    /// Returns a node whose rows are in the WAL. Its data directory is reached through a symbolic link, which SQLite
    /// resolves.
    fn new() -> Self {
        testing::initialize();
        let directory = TempDir::new().unwrap();
        fs::create_dir_all(directory.path().join("real/db")).unwrap();
        std::os::unix::fs::symlink("real", directory.path().join("link")).unwrap();
        let paths = Paths::new(&directory.path().join("link"));
        let database = Database::open(&rqlite_os::world(), &paths).unwrap();
        database.writer.internal(ROWS).unwrap();
        Self { database, paths, _directory: directory }
    }

    fn checkpointed() -> Self {
        let mut node = Self::new();
        assert_eq!(node.database.checkpoint(b""), Ok(Outcome::Clean));
        node
    }

    /// Returns a node with statistics for the query planner, and an offset in the main file that belongs to them.
    fn analysed() -> (Self, usize) {
        let mut node = Self::new();
        node.database.writer.internal("ANALYZE").unwrap();
        assert_eq!(node.database.checkpoint(b""), Ok(Outcome::Clean));
        let root = "SELECT rootpage FROM sqlite_schema WHERE name = 'sqlite_stat1'";
        let page: u32 = node.database.writer.connection.value(root).unwrap();
        (node, page as usize * 4096 - 1)
    }

    /// Stops the node, lets `change` work on its files, and starts it again.
    fn restart(self, change: impl FnOnce(&Paths)) -> Self {
        let Self { database, paths, _directory } = self;
        drop(database);
        change(&paths);
        Self { database: Database::open(&rqlite_os::world(), &paths).unwrap(), paths, _directory }
    }

    fn read(&self) -> Result<String, String> {
        let reader = Connection::open(&self.database.main_path(), testing::VFS, Role::Reader);
        reader.and_then(|reader| reader.value(READ)).map_err(|error| error.message)
    }

    fn scrub(&self) -> Scrubbed {
        let mut scrub = self.database.scrub().unwrap();
        std::iter::repeat_with(|| scrub.step().unwrap()).find(|step| *step != Scrubbed::More).unwrap()
    }

    fn finding(&self) -> Option<String> {
        self.database.damage().get().map(|damage| damage.text)
    }
}

/// Writes to a file without changing its modification time.
fn overwrite(path: &Path, offset: usize, bytes: &[u8]) {
    let file = fs::File::options().write(true).open(path).unwrap();
    let time = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(bytes, offset as u64).unwrap();
    file.set_modified(time).unwrap();
}

/// Flips a bit of the last [`VALUE`] in a file. Returns its offset.
fn flip(path: &Path) -> usize {
    let offset = memchr::memmem::rfind(&fs::read(path).unwrap(), VALUE.as_bytes()).unwrap() + 6;
    overwrite(path, offset, b"8");
    offset
}

#[test]
fn a_flipped_bit_fails_the_reads_of_its_page_only() {
    let mut node = Node::checkpointed();
    let page = flip(&node.paths.main(1)) / 4096 + 1;
    let finding = format!("page {page} of db/1.sqlite fails its checksum");
    assert_eq!(node.finding(), None);
    assert_eq!(node.read(), Err(format!("database disk image is malformed: {finding}")));
    assert_eq!(node.finding(), Some(finding.clone()));

    // A backup reads pieces that begin and end anywhere.
    let pin = node.database.pin().unwrap();
    assert!(pin.read((page - 1) * 4096 - 7).is_ok() && pin.read(7).is_ok());
    assert!(pin.read(1).unwrap_err().to_string().contains(&finding));
    drop(pin);

    node.database.store_checksums().unwrap();
    let node = node.restart(|_| ());
    assert_eq!((node.finding(), node.database.condition()), (Some(finding), Condition::Usable));
}

/// The old content of the page is a valid page, so a checksum inside the page wouldn't detect this.
#[test]
fn a_lost_write_is_found() {
    let mut node = Node::checkpointed();
    let before = fs::read(node.paths.main(1)).unwrap();
    node.database.writer.internal("UPDATE t SET v = replace(v, 'value', 'later') WHERE id = 2500").unwrap();
    assert_eq!(node.database.checkpoint(b""), Ok(Outcome::Clean));
    let node = node.restart(|paths| overwrite(&paths.main(1), 4096, &before[4096..]));
    assert_eq!(node.scrub(), Scrubbed::Damaged);
    assert!(node.read().is_err());
}

#[test]
fn a_damaged_wal_never_reaches_the_main_file() {
    for is_read in [true, false] {
        let mut node = Node::new();
        let before = fs::read(node.paths.main(1)).unwrap();
        flip(&node.paths.wal(1));
        if is_read {
            assert!(node.read().unwrap_err().contains("db/1.sqlite-wal is damaged: page"));
        }
        forget_met_damage();
        assert!(node.database.checkpoint(b"").is_err() && node.database.has_met_damage());
        assert!(node.database.is_clean() && fs::read(node.paths.main(1)).unwrap() == before);
        assert_eq!(node.restart(|_| ()).finding(), None);
    }
}

#[test]
fn a_file_that_sqlite_cannot_open_leaves_a_database_that_can_be_replaced() {
    type Harm = fn(&Path);
    let truncate: Harm = |path| {
        let file = fs::File::options().write(true).open(path).unwrap();
        let time = fs::metadata(path).unwrap().modified();
        file.set_len(8192).and_then(|()| file.set_modified(time?)).unwrap();
    };
    for (harm, finding) in
        [((|path| overwrite(path, 0, &[0; 4096])) as Harm, "page 1 of"), (truncate, "it has 8192 bytes")]
    {
        let node = Node::checkpointed();
        let copy = node.paths.directory().join("copy");
        fs::copy(node.paths.main(1), &copy).unwrap();
        let mut node = node.restart(|paths| harm(&paths.main(1)));
        assert_eq!(node.database.condition(), Condition::Unopened);
        assert!(node.finding().unwrap().contains(finding), "{:?}", node.finding());
        node.database.adopt(&copy, b"", Replacement::Repair).unwrap();
        assert_eq!((node.finding(), node.read()), (None, Ok(VALUE.into())));
    }
}

/// SQLite ignores a failure to read the statistics, and this writer would plan its statements unlike the other nodes.
#[test]
fn a_writer_that_starts_without_its_statistics_is_not_used() {
    let (node, offset) = Node::analysed();
    let node = node.restart(|paths| overwrite(&paths.main(1), offset, b"x"));
    assert_eq!(node.database.condition(), Condition::Abandoned);
    assert_eq!(node.read(), Ok(VALUE.into()));
}

#[test]
fn a_request_after_which_the_statistics_cannot_be_read_is_a_fault() {
    let (mut node, offset) = Node::analysed();
    overwrite(&node.paths.main(1), offset, b"x");
    node.database.writer.internal("PRAGMA shrink_memory").unwrap();
    // SQLite doesn't use the statistics for these statements, but the writer reads the schema again after them.
    let sqls = ["CREATE TABLE u(a)", "CREATE TEMP TABLE v(a)"];
    let Err(fault) = testing::try_execute(&mut node.database.writer, &sqls, false) else { panic!("no fault") };
    assert!(fault.0.ends_with("fails its checksum"), "{fault}");
    assert!(node.database.writer.is_partly_applied());
}

#[test]
fn a_flipped_bit_in_a_checksum_costs_no_page() {
    let node = Node::checkpointed().restart(|paths| {
        let sums = fs::read(paths.checksums(1)).unwrap();
        overwrite(&paths.checksums(1), 9, &[sums[9] ^ 4]);
    });
    assert_eq!(node.scrub(), Scrubbed::All);
}

/// An earlier release drops the field `checksums` from `db.state`, and doesn't update the checksum file.
#[test]
fn data_without_checksums_gets_them_from_the_first_scrub() {
    let as_earlier_release = |paths: &Paths| {
        let disk = rqlite_os::world().disk;
        let stored = state::read(&*disk, &paths.state()).unwrap().unwrap();
        state::write(&*disk, &paths.state(), &state::DbState { checksums: None, ..stored }).unwrap();
        fs::write(paths.checksums(1), [7; 8192]).unwrap();
    };
    let removed = |paths: &Paths| fs::remove_file(paths.checksums(1)).unwrap();
    for change in [as_earlier_release as fn(&Paths), removed] {
        let mut node = Node::checkpointed().restart(change);
        assert_eq!(node.read(), Ok(VALUE.into()));

        // A checkpoint changes pages both before and after the position of the scrub, and a restart interrupts the
        // scrub.
        let mut scrub = node.database.scrub().unwrap();
        assert_eq!((scrub.step().unwrap(), scrub.has_all_checksums()), (Scrubbed::More, false));
        drop(scrub);
        node.database.writer.internal("UPDATE t SET v = v || 'x' WHERE id % 100 = 1").unwrap();
        assert_eq!(node.database.checkpoint(b""), Ok(Outcome::Clean));
        let mut node = node.restart(|_| ());
        assert_eq!(node.scrub(), Scrubbed::All);
        node.database.store_checksums().unwrap();

        let node = node.restart(|paths| _ = flip(&paths.main(1)));
        assert!(node.database.scrub().unwrap().has_all_checksums() && node.read().is_err());
    }
}

#[test]
fn checksums_follow_a_file_of_any_page_size_as_it_shrinks_and_grows() {
    for page_size in [512, 4096, 65_536] {
        let mut node = Node::new();
        let staged: PathBuf = node.paths.directory().join("staged");
        let sql = format!("PRAGMA page_size={page_size}; PRAGMA auto_vacuum=FULL; {ROWS}");
        rusqlite::Connection::open(&staged).unwrap().execute_batch(&sql).unwrap();
        check::prepare(node.database.disk(), &staged).unwrap();
        node.database.adopt(&staged, b"", Replacement::Entry).unwrap();
        node.database.remove_replaced(Replacement::Entry).unwrap();
        for sql in ["DROP TABLE t", ROWS] {
            node.database.writer.internal(sql).unwrap();
            assert_eq!(node.database.checkpoint(b""), Ok(Outcome::Clean));
            node = node.restart(|_| ());
            assert_eq!(node.scrub(), Scrubbed::All, "{page_size}: {sql}");
        }
        flip(&node.paths.main(2));
        assert_eq!(node.scrub(), Scrubbed::Damaged, "{page_size}");
    }
}

#[test]
fn a_scrub_never_takes_the_work_of_a_checkpoint_for_damage() {
    let mut node = Node::checkpointed();
    for round in 0..20 {
        node.database.writer.internal(&format!("UPDATE t SET v = printf('%500d', {round})")).unwrap();
        let mut scrubs: Vec<_> = (0..8).map(|_| node.database.scrub().unwrap()).collect();
        std::thread::scope(|scope| {
            scope.spawn(|| scrubs.iter_mut().for_each(|scrub| while scrub.step().unwrap() == Scrubbed::More {}));
            assert_eq!(node.database.checkpoint(b""), Ok(Outcome::Clean));
        });
    }
    assert_eq!(node.finding(), None);
}

#[test]
fn a_page_that_a_full_disk_has_left_half_written_is_no_damage() {
    let node = Node::checkpointed();
    let checksums = node.database.checksums.as_ref().unwrap();
    let (page, offset) = ([7; 4096], 9 * 4096);
    let write = |bytes: usize, code| {
        checksums.write_main(&page, offset as u64, || {
            overwrite(&node.paths.main(1), offset, &page[..bytes]);
            code
        })
    };
    write(512, rusqlite::ffi::SQLITE_FULL);
    assert_eq!((node.scrub(), node.finding()), (Scrubbed::All, None));

    write(4096, rusqlite::ffi::SQLITE_OK);
    overwrite(&node.paths.main(1), offset, b"rot");
    assert_eq!(node.scrub(), Scrubbed::Damaged);
}
