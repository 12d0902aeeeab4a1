//! Tests that the writer avoids unnecessary work. The tests count operations instead of measuring time, which would
//! depend on the machine.

use rusqlite::ffi;
use tempfile::TempDir;

use super::execute::{Executed, Options, Reads};
use super::writer::Writer;
use crate::command::{Execute, Limits, Parameter, Statement, StreamState, Value};
use crate::semantics::growth;
use crate::semantics::rules::Rules;
use crate::testing::{self, execute};

const ROWS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000)";

/// Returns the last version of the rules without these optimisations, for comparison.
fn old_rules() -> Rules {
    Rules::of(" rules 11")
}

fn writer(directory: &TempDir, rules: Rules, schema: &[&str]) -> Writer {
    let mut writer = testing::writer(&directory.path().join("db"));
    writer.follow(rules).unwrap();
    assert_eq!(execute(&mut writer, schema, false).unwrap().error, None);
    growth::end();
    writer
}

/// Runs statements that have one parameter each, as one request that may share a transaction.
fn run(writer: &mut Writer, sqls: &[(&str, i64)], transaction: bool, stream: Option<StreamState>) -> Option<Executed> {
    let statement = |&(sql, value): &(&str, i64)| Statement {
        sql: sql.into(),
        parameters: vec![Parameter { value: Some(Value::Integer(value)), name: String::new(), is_spelled: false }],
    };
    let options = Options { limits: &Limits::default(), reads: Reads::Rows, wants_rows: true, shares: true, stream };
    writer.execute(&Execute { statements: sqls.iter().map(statement).collect(), transaction }, &options).unwrap()
}

/// Returns, for each statement that the connection has, how often it has run and how often SQLite has prepared it
/// again.
fn runs_and_plans(writer: &Writer) -> Vec<[i32; 2]> {
    // SAFETY: the connection is open, and its statements don't change meanwhile.
    unsafe {
        let next = |statement| {
            Some(ffi::sqlite3_next_stmt(writer.connection.handle(), statement)).filter(|next| !next.is_null())
        };
        let counters = [ffi::SQLITE_STMTSTATUS_RUN, ffi::SQLITE_STMTSTATUS_REPREPARE];
        std::iter::successors(next(std::ptr::null_mut()), |statement| next(*statement))
            .map(|statement| counters.map(|counter| ffi::sqlite3_stmt_status(statement, counter, 0)))
            .collect()
    }
}

#[test]
fn a_join_keeps_its_plan_for_other_values() {
    const JOIN: &str = "SELECT * FROM t a JOIN t b ON b.id = a.parent JOIN t c ON c.parent = b.id WHERE a.parent = ?";
    for (statistics, under_old_rules) in [("SELECT 1", 2), ("ANALYZE", 5)] {
        // The planner only distinguishes whether the value is 0 or 1, so only the changes to 1 and away from it need a
        // new plan.
        for (rules, want) in [(Rules::CURRENT, 2), (old_rules(), under_old_rules)] {
            let directory = TempDir::new().unwrap();
            let fill = format!("{ROWS} INSERT INTO t SELECT i, i / 2 FROM n");
            let schema =
                ["CREATE TABLE t(id INTEGER PRIMARY KEY, parent)", "CREATE INDEX i ON t(parent)", &fill, statistics];
            let mut writer = writer(&directory, rules, &schema);
            writer.connection.statements.clear();
            run(&mut writer, &[7, 8, 1, 9, 10].map(|value| (JOIN, value)), false, None).unwrap();
            assert_eq!(runs_and_plans(&writer)[0][1], want, "{statistics}");
        }
    }
}

#[test]
fn under_earlier_rules_a_parameter_without_an_argument_forgets_its_last_value() {
    let directory = TempDir::new().unwrap();
    let mut writer =
        writer(&directory, Rules { requires_all_names: false, ..Rules::CURRENT }, &["CREATE TABLE t(a, b)"]);
    for names in [["a", "b"], ["a", "misspelled"]] {
        let parameters =
            names.map(|name| Parameter { value: Some(Value::Integer(7)), name: name.into(), is_spelled: false }).into();
        let statements = [Statement { sql: "INSERT INTO t VALUES (:a, :b)".into(), parameters }].into();
        let options =
            Options { limits: &Limits::default(), reads: Reads::Counts, wants_rows: true, shares: false, stream: None };
        writer.execute(&Execute { statements, transaction: false }, &options).unwrap();
    }
    assert_eq!(writer.connection.value::<String>("SELECT group_concat(quote(b)) FROM t").unwrap(), "7,NULL");
}

#[test]
fn streams_with_other_pragmas_share_the_transaction_and_the_cache() {
    let directory = TempDir::new().unwrap();
    let schema = "CREATE TABLE p(id INTEGER PRIMARY KEY); CREATE TABLE c(p REFERENCES p ON DELETE CASCADE)";
    let fill = format!("{ROWS} INSERT INTO p SELECT i FROM n WHERE i <= 9; INSERT INTO c SELECT id FROM p");
    let mut writer = writer(&directory, Rules::CURRENT, &[schema, &fill]);
    let enforcing = StreamState { foreign_keys: true, ..StreamState::default() };
    let streams = [None, Some(enforcing), Some(StreamState { recursive_triggers: true, ..enforcing })];
    for (id, stream) in (1..=9).zip(streams.into_iter().cycle()) {
        run(&mut writer, &[("DELETE FROM p WHERE id = ?", id)], false, stream).unwrap();
        assert!(writer.is_sharing());
    }
    // SQLite counts the subprogram of an `ON DELETE CASCADE` as a run, too.
    assert_eq!(runs_and_plans(&writer), [[6, 0], [6, 0], [3, 0]]);
    assert_eq!(writer.connection.value::<String>("SELECT group_concat(p) FROM c").unwrap(), "1,4,7");
}

#[test]
fn a_duplicate_does_not_give_each_other_row_a_commit() {
    let commits = |rules| {
        let directory = TempDir::new().unwrap();
        let mut writer = writer(&directory, rules, &["CREATE TABLE t(v UNIQUE)"]);
        let inserts: Vec<_> = (0..100).map(|n| format!("INSERT INTO t VALUES ({})", n % 99)).collect();
        let before = writer.connection.commits.load(std::sync::atomic::Ordering::Relaxed);
        execute(&mut writer, &inserts.iter().map(String::as_str).collect::<Vec<_>>(), false).unwrap();
        writer.connection.commits.load(std::sync::atomic::Ordering::Relaxed) - before
    };
    assert_eq!([Rules::CURRENT, old_rules()].map(commits), [1, 99]);
}

#[test]
fn a_transaction_joins_the_shared_one_unless_that_could_show() {
    let read = "SELECT ? FROM p";
    let parent = "INSERT INTO p VALUES (?)";
    let child = "INSERT INTO c VALUES (?)";
    for (request, want) in [
        (&[(read, 0), (child, 2), (parent, 2)][..], "joins"),
        (&[("INSERT INTO words VALUES (?)", 0)], "ends"),
        (&[(parent, 2), (parent, 2)], "undoes"),
        (&[(child, 2)], "undoes"),
        // Inserting the parent of an existing orphan makes SQLite's count of deferred violations negative. That would
        // hide a violation by the next request in the shared transaction.
        (&[(child, 9), (parent, 9)], "undoes"),
    ] {
        let directory = TempDir::new().unwrap();
        let schema =
            "CREATE TABLE p(id INTEGER PRIMARY KEY); CREATE TABLE c(p REFERENCES p DEFERRABLE INITIALLY DEFERRED);
            INSERT INTO c VALUES (9); CREATE VIRTUAL TABLE words USING fts5(text); PRAGMA foreign_keys=ON";
        let mut writer = writer(&directory, Rules::CURRENT, &[schema]);
        run(&mut writer, &[(parent, 1)], false, None).unwrap();
        let found = match run(&mut writer, request, true, None) {
            Some(_) if writer.is_sharing() => "joins",
            Some(_) => "ends",
            None => "undoes",
        };
        assert_eq!(found, want, "{request:?}");
    }
}

#[test]
fn freeing_pages_does_not_write_them() {
    for sql in ["DROP TABLE t", "DELETE FROM t", "UPDATE t SET v = NULL WHERE rowid = 1"] {
        let [now, before] = [Rules::CURRENT, old_rules()].map(|rules| {
            let directory = TempDir::new().unwrap();
            let mut writer =
                writer(&directory, rules, &["CREATE TABLE t(v)", "INSERT INTO t VALUES (randomblob(2000000))"]);
            execute(&mut writer, &[sql], false).unwrap();
            growth::end()
        });
        assert!(now < 30_000 && before > 2_000_000, "{sql} writes {now} bytes, and {before} under the old rules");
    }
}
