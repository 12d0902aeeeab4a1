//! A *poison statement* is a statement that could stop every node. Its error must be a *result*: an answer that is the
//! same on every node, after which the node continues. Only a failed system call below SQLite is a *fault*, which stops
//! the node (`docs/design/hazards.md#h5`).

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::sync::Once;

use rqlite::db::command::{Limits, LoadContent};
use rusqlite::ffi;

use crate::node::{Node, initialize, limited, request, show, transaction, with_reads};

/// Runs a write and then `poison` in one transaction. Checks that `poison` fails, that the write is rolled back, and
/// that the node keeps working.
#[track_caller]
fn check_error_is_a_result(before: &[&str], poison: &str, limits: Limits, want: &str) {
    let mut node = Node::new();
    node.apply(request(before));
    node.run("CREATE TABLE kept(v)");
    let mut command = transaction(&["INSERT INTO kept VALUES (1)", poison]);
    command.limits = Some(limits);
    let answer = show(&node.apply(command));
    assert!(answer.contains(want), "{poison}: {answer}");
    assert_eq!(node.value("SELECT count(*) FROM kept"), "0", "{poison}");
    assert!(node.run("INSERT INTO kept VALUES (2)").ends_with("/1"), "after {poison}");
}

#[test]
fn an_entry_may_have_a_lower_limit_for_its_rows() {
    let mut node = Node::new();
    node.run("CREATE TABLE t(a)");
    let mut command =
        request(&["INSERT INTO t VALUES (1) RETURNING a", "INSERT INTO t VALUES (2) RETURNING zeroblob(1000)"]);
    command.limits = Some(Limits { rows_bytes: 1000, ..Limits::default() });
    assert_eq!(show(&node.apply(command)), "[1]; the request returns more than 1000 bytes of rows");
    assert_eq!(node.value("SELECT group_concat(a) FROM t"), "1");
}

#[test]
fn rows_of_a_request_are_bounded_by_a_result_and_its_writes_stay() {
    let mut node = Node::new();
    node.run("CREATE TABLE t(a)");
    let many = "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 3000000) SELECT n FROM n";
    let request =
        with_reads(request(&["INSERT INTO t VALUES (1)", "SELECT a FROM t", many, "INSERT INTO t VALUES (2)"]));
    let answer = show(&node.apply(request));
    assert_eq!(answer, "1/1; [1]; the request returns more than 67108864 bytes of rows; 2/1");
    assert_eq!(node.value("SELECT group_concat(a) FROM t"), "1,2");
}

#[test]
fn poison_is_a_result() {
    let none = Limits::default();
    check_error_is_a_result(
        &["CREATE TABLE a(id INTEGER PRIMARY KEY AUTOINCREMENT, v)", "INSERT INTO a VALUES (9223372036854775807, 1)"],
        "INSERT INTO a(v) VALUES (2)",
        none,
        "AUTOINCREMENT rowid exhausted",
    );
    check_error_is_a_result(
        &["CREATE VIRTUAL TABLE f USING fts5(x, content='')"],
        "INSERT INTO f(f, rowid, x) VALUES ('delete', 1, 'never inserted')",
        none,
        "database disk image is malformed",
    );
    check_error_is_a_result(
        &["CREATE TABLE t(v)"],
        "INSERT INTO t WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n) SELECT count(*) FROM n",
        Limits { statement_steps: 1_000_000, ..none },
        "execute timeout",
    );
    // SQLITE_LOCKED: this virtual table locks itself out.
    check_error_is_a_result(&[], "CREATE VIRTUAL TABLE t USING fts4(content=t)", none, "vtable constructor");
    check_error_is_a_result(
        &["CREATE TABLE t(v)"],
        "INSERT INTO t VALUES (zeroblob(1000000))",
        Limits { max_bytes: 50 * 4096, ..none },
        "database or disk is full",
    );
    check_error_is_a_result(&["CREATE TABLE t(v)"], "INSERT INTO t VALUES (zeroblob(1000000001))", none, "too big");
    check_error_is_a_result(&["CREATE TABLE t(v)"], "INSERT INTO t VALUES (randomblob(1000000001))", none, "too big");
    check_error_is_a_result(
        &["CREATE TABLE t(v)"],
        "INSERT INTO t VALUES (randomblob(40000000)), (1), (randomblob(40000000)), (2) RETURNING v",
        none,
        "the request returns more than 67108864 bytes of rows",
    );
}

/// A loaded file may hold a name that isn't UTF-8. SQLite passes it to the authorizer, also from statements of its own.
#[test]
fn a_name_that_is_not_utf_8_stops_nothing() {
    let mut node = Node::new();
    node.run("CREATE TABLE t(xyz)");
    node.run("INSERT INTO t VALUES (1)");
    node.checkpoint();
    let path = node.main_path();
    node.stop();
    let mut bytes = std::fs::read(&path).unwrap();
    let at = bytes.windows(3).position(|window| window == b"xyz").unwrap();
    bytes[at] = 0xff;
    let staged = node.paths().temporary().join("staged");
    std::fs::write(&staged, bytes).unwrap();
    node.start().unwrap();
    node.load(&staged);
    assert_eq!(node.run("INSERT INTO t VALUES (2)"), "2/1");
    assert_eq!(node.run("PRAGMA optimize"), "0/0");
    assert_eq!(node.run("VACUUM"), "0/0");
    assert_eq!(node.value("SELECT count(*) FROM t"), "2");
}

/// The row that exceeds the limit fails the statement, even if it is the last one, and also on nodes where no client
/// waits for the rows.
#[test]
fn the_row_that_crosses_the_bound_fails_the_statement() {
    let mut node = Node::new();
    node.run("CREATE TABLE t(v)");
    let answer = node.run("INSERT INTO t VALUES (1), (zeroblob(70000000)) RETURNING v");
    assert_eq!(answer, "the request returns more than 67108864 bytes of rows");
    assert_eq!(node.value("SELECT count(*) FROM t"), "0");
    assert!(node.run("INSERT INTO t VALUES (1)").ends_with("/1"));
}

/// If the limit is below the database's size, SQLite uses that size as the limit instead. The raised limit must not
/// remain when the database shrinks, because a restarted node wouldn't have it.
#[test]
fn the_page_bound_is_the_same_after_a_restart() {
    let answers = [false, true].map(|restart| {
        let mut node = Node::new();
        let bound = |sql| limited(&[sql], Limits { max_bytes: 10 * 4096, ..Limits::default() });
        node.run("CREATE TABLE t(v)");
        node.run("INSERT INTO t VALUES (zeroblob(400000))");
        node.apply(bound("DELETE FROM t"));
        node.apply(bound("VACUUM"));
        if restart {
            node.checkpoint();
            node.restart();
        }
        show(&node.apply(bound("INSERT INTO t VALUES (zeroblob(100000))")))
    });
    assert_eq!(answers, ["database or disk is full", "database or disk is full"]);
}

/// What a failed request has left in the database counts as a change. Otherwise the next automatic backup would be
/// skipped.
#[test]
fn a_failed_statement_that_changed_something_is_a_change() {
    let mut node = Node::new();
    node.run("CREATE TABLE t(v UNIQUE)");
    let before = node.machine().applied().last_change;
    assert!(node.run("INSERT OR FAIL INTO t VALUES (1), (1)").contains("UNIQUE"));
    assert_eq!(node.value("SELECT count(*) FROM t"), "1");
    assert!(node.machine().applied().last_change > before);
    let before = node.machine().applied().last_change;
    let answer = show(&node.apply(transaction(&["INSERT INTO t VALUES (2)", "COMMIT"])));
    assert_eq!(answer, "!cannot commit - no transaction is active");
    assert_eq!(node.value("SELECT count(*) FROM t"), "2");
    assert!(node.machine().applied().last_change > before);
}

thread_local! {
    static DISK_IS_FULL: Cell<bool> = const { Cell::new(false) };
    /// The offset at which reading a file fails.
    static BAD_OFFSET: Cell<Option<i64>> = const { Cell::new(None) };
}

unsafe extern "C" fn full_write(file: c_int, bytes: *const c_void, length: usize, offset: i64) -> isize {
    if DISK_IS_FULL.get() {
        // SAFETY: errno is this thread's.
        unsafe { *libc::__errno_location() = libc::ENOSPC };
        return -1;
    }
    // SAFETY: SQLite's own arguments.
    unsafe { libc::pwrite(file, bytes, length, offset) }
}

unsafe extern "C" fn bad_read(file: c_int, bytes: *mut c_void, length: usize, offset: i64) -> isize {
    if BAD_OFFSET.get() == Some(offset) {
        // SAFETY: errno is this thread's.
        unsafe { *libc::__errno_location() = libc::EIO };
        return -1;
    }
    // SAFETY: SQLite's own arguments.
    unsafe { libc::pread(file, bytes, length, offset) }
}

/// Replaces the functions by which SQLite's unix VFS reads and writes files.
fn hook_calls() {
    static ONCE: Once = Once::new();
    initialize();
    ONCE.call_once(|| {
        // SAFETY: the VFS is registered; the functions have the types of pwrite(2) and pread(2).
        unsafe {
            let vfs = ffi::sqlite3_vfs_find(c"unix-excl".as_ptr());
            for (call, ours) in [(c"pwrite", full_write as *const ()), (c"pread", bad_read as *const ())] {
                let ours = std::mem::transmute::<*const (), unsafe extern "C" fn()>(ours);
                assert!((*vfs).xGetSystemCall.unwrap()(vfs, call.as_ptr()).is_some(), "SQLite calls it");
                assert_eq!((*vfs).xSetSystemCall.unwrap()(vfs, call.as_ptr(), Some(ours)), ffi::SQLITE_OK);
            }
        }
    });
}

#[test]
fn a_failed_write_is_a_fault() {
    hook_calls();
    let mut node = Node::with_cache(5);
    node.run("CREATE TABLE t(v)");
    DISK_IS_FULL.set(true);
    let fault = node.try_apply(request(&["INSERT INTO t VALUES (zeroblob(100000))"]));
    DISK_IS_FULL.set(false);
    let fault = fault.unwrap_err().0;
    assert!(fault.starts_with("cannot apply log entry 2: cannot write a database file: "), "{fault}");
    assert_eq!(node.machine().applied().last_applied.as_ref().unwrap().index, 1);
    // When there is free space again, the entry applies.
    node.restart();
    assert_eq!(node.value("SELECT count(*) FROM t"), "1");
}

/// If `PRAGMA integrity_check` can't read a page, it reports that in its rows rather than as an error. If the node
/// mistook this for a problem of the loaded SQL text, it would roll back the load, while all other nodes keep it.
#[test]
fn a_check_that_cannot_read_is_a_fault() {
    hook_calls();
    let mut node = Node::with_cache(5);
    node.run("CREATE TABLE t(v)");
    node.run("INSERT INTO t SELECT zeroblob(3000) FROM json_each(json_array(1, 2, 3, 4, 5, 6, 7, 8, 9, 10))");
    node.checkpoint();
    node.restart();
    let text = "PRAGMA writable_schema=ON; CREATE TABLE loaded(v); PRAGMA writable_schema=OFF;";
    let load = |node: &mut Node| node.try_load(text.into(), LoadContent::Sql, None);
    BAD_OFFSET.set(Some(4 * 4096));
    let fault = load(&mut node);
    BAD_OFFSET.set(None);
    let fault = fault.unwrap_err().0;
    assert!(fault.contains("cannot read a database file: "), "{fault}");
    node.restart();
    assert_eq!(node.value("SELECT count(*) FROM sqlite_schema"), "2");
}
