//! Runs the steps of a checkpoint in wrong orders, and checks that the assertions catch each of them.
#![allow(clippy::disallowed_methods)]

use std::ffi::{c_int, c_void};

use tempfile::TempDir;

use super::*;
use crate::files::database::Paths;
use crate::testing;

/// Runs `steps` on a database with some frames in its WAL.
fn with_frames(steps: impl FnOnce(&mut Database)) {
    testing::initialize();
    let directory = TempDir::new().unwrap();
    let paths = Paths::new(directory.path());
    std::fs::create_dir(paths.directory()).unwrap();
    let mut database = Database::open(&rqlite_os::world(), &paths).unwrap();
    database.writer.internal("CREATE TABLE t(a)").unwrap();
    steps(&mut database);
}

fn begin(database: &mut Database) {
    database.write_checkpointing(Vec::new(), database.frames().unwrap().log).unwrap();
}

fn open_reader(database: &Database) -> Connection {
    let reader = Connection::open(&database.main_path(), database.vfs(), Role::Reader).unwrap();
    reader.run("BEGIN; SELECT count(*) FROM t").unwrap();
    reader
}

#[test]
fn an_interrupted_checkpoint_can_be_continued() {
    with_frames(|database| {
        let reader = open_reader(database);
        database.writer.internal("INSERT INTO t VALUES (1)").unwrap();
        assert_eq!(database.checkpoint(b"1"), Ok(Outcome::Busy));
        drop(reader);
        database.begin_background(b"1").unwrap().unwrap().copy().unwrap();
        assert_eq!(database.truncate_wal(u64::MAX), Ok(false));
        assert_eq!(database.checkpoint_keeping_wal(b"1"), Ok(Outcome::Clean));
        assert_eq!(database.checkpoint(b"1"), Ok(Outcome::Clean));
        assert_eq!(database.wal_length(), Ok(0));
    });
}

#[test]
#[should_panic = "before all frames were copied"]
fn a_checkpoint_cannot_end_early() {
    with_frames(|database| {
        begin(database);
        database.write_clean(Vec::new()).unwrap();
    });
}

#[test]
#[should_panic = "would be reset before db.state is clean"]
fn the_wal_cannot_be_reset_early() {
    with_frames(|database| {
        begin(database);
        checkpoint(&database.writer.connection, ffi::SQLITE_CHECKPOINT_RESTART).unwrap();
        database.draw_wal_salt().unwrap();
    });
}

#[test]
#[should_panic = "still needs its frames"]
fn the_recorded_end_of_the_wal_never_goes_back() {
    with_frames(|database| {
        begin(database);
        checkpoint(&database.writer.connection, ffi::SQLITE_CHECKPOINT_TRUNCATE).unwrap();
        database.checkpoint(b"").unwrap();
    });
}

#[test]
#[should_panic = "hasn't kept its beginning"]
fn a_released_pin_cannot_be_read() {
    with_frames(|database| {
        let pin = database.pin().unwrap();
        pin.read(usize::MAX).unwrap();
        pin.rewind();
    });
}

#[test]
#[should_panic = "copied frames that db.state lacks"]
fn a_background_copy_cannot_pass_the_recorded_end() {
    with_frames(|database| {
        let background = database.begin_background(b"").unwrap().unwrap();
        background._reader.run("COMMIT").unwrap();
        background.copy().unwrap();
    });
}

/// If SQLite can't get the checkpoint lock, it reports no frames. That must not be mistaken for an empty WAL.
#[test]
fn a_checkpoint_that_cannot_get_its_lock_is_a_fault() {
    type Attempt<'a> = (&'a Connection, Option<Result<Frames, Fault>>);
    unsafe extern "C" fn while_locked(attempt: *mut c_void, _: c_int) -> c_int {
        // SAFETY: the test passes an `Attempt` that outlives the call.
        let (writer, result) = unsafe { &mut *attempt.cast::<Attempt<'_>>() };
        *result = Some(checkpoint(writer, ffi::SQLITE_CHECKPOINT_TRUNCATE));
        0
    }
    with_frames(|database| {
        let _reader = open_reader(database);
        let other = Connection::open(&database.main_path(), database.vfs(), Role::Internal).unwrap();
        let mut attempt: Attempt<'_> = (&database.writer.connection, None);
        // SAFETY: the connection is open. SQLite calls the handler while the next checkpoint waits for the reader.
        unsafe { ffi::sqlite3_busy_handler(other.handle(), Some(while_locked), (&raw mut attempt).cast()) };
        checkpoint(&other, ffi::SQLITE_CHECKPOINT_RESTART).unwrap();
        assert_eq!(attempt.1, Some(Err(Fault("a checkpoint could not start: database is locked".into()))));
    });
}
