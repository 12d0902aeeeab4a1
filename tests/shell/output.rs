//! What people who know sqlite3 and psql type, and what they expect to see.

use crate::process::{Node, run_exact};
use crate::stub::{Reply, Stub};
use std::fs;

#[test]
fn values_are_shown_as_they_are_stored() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let commands = [
        "CREATE TABLE film(title TEXT, released DATE, seen BOOLEAN)",
        "INSERT INTO film VALUES('Metropolis', 1927, 5), ('Solaris', '20.03.1972', 0)",
        "CREATE VIEW old AS SELECT * FROM film WHERE released < 1950",
        ".tables",
        ".header off",
        ".mode list",
        "SELECT * FROM film",
        ".mode insert film",
        "SELECT * FROM film",
        ".mode quote",
        "SELECT 2.0, 2, 1e999, x'00ff'",
    ];
    let ran = run_exact(directory.path(), node.address, &commands, "");
    assert_eq!((ran.code, ran.stderr.as_str()), (0, ""));
    insta::assert_snapshot!(ran.stdout, @r#"
    0 row affected
    2 rows affected
    0 row affected
    +------+
    | name |
    +------+
    | film |
    +------+
    | old  |
    +------+
    Metropolis|1927|5
    Solaris|20.03.1972|0
    INSERT INTO "film"("title","released","seen") VALUES('Metropolis',1927,5);
    INSERT INTO "film"("title","released","seen") VALUES('Solaris','20.03.1972',0);
    2.0,2,9.0e+999,X'00FF'
    "#);
}

/// Older nodes, and rqlite, ignore the parameter `stored` and send converted values. The shell then warns about that.
#[test]
fn converted_values_are_named() {
    let stub = Stub::start(|_| {
        Reply::ok(r#"{"results":[{"columns":["d"],"types":["date"],"values":[["1970-01-01T00:32:07Z"]]}]}"#)
    });
    let directory = tempfile::tempdir().unwrap();
    let ran = run_exact(directory.path(), stub.address, &["SELECT d FROM film", "SELECT d FROM film"], "");
    let why = "Dates and booleans may differ from what is stored: this node can only send them converted.\n";
    assert_eq!((ran.code, ran.stderr.as_str()), (0, why));
}

#[test]
fn results_go_where_people_send_them() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let commands = [
        ".print 'a text'",
        ".once once.csv",
        ".mode csv",
        "SELECT 1 AS a",
        "SELECT 2 AS a",
        ".output |sed s/^/piped:/",
        "SELECT 3 AS a",
        ".output",
        ".backup main copy.db",
        ".dump",
    ];
    let ran = run_exact(path, node.address, &commands, "");
    assert_eq!((ran.code, ran.stderr.as_str()), (0, ""));
    insta::assert_snapshot!(ran.stdout, @r"
    a text
    a
    2
    piped:a
    piped:3
    backup file written successfully
    PRAGMA foreign_keys=OFF;
    BEGIN TRANSACTION;
    COMMIT;
    ");
    assert_eq!(fs::read_to_string(path.join("once.csv")).unwrap(), "a\n1\n");
    assert!(path.join("copy.db").exists());

    let ran = run_exact(path, node.address, &[], ".once |touch started\nSELECT 1;\n");
    assert!(ran.stderr.contains("a script can't start programs"), "{}", ran.stderr);
    assert!(!path.join("started").exists());
}

#[test]
fn only_files_get_escaped_formulas() {
    let stub = Stub::start(|_| Reply::ok(r#"{"results":[{"columns":["a","b"],"values":[["=1",-5]]}]}"#));
    let directory = tempfile::tempdir().unwrap();
    let run = |commands: &[&str]| {
        run_exact(directory.path(), stub.address, &[&[".mode csv", ".headers off"], commands].concat(), "")
    };
    let file = || fs::read_to_string(directory.path().join("a.csv")).unwrap();

    let ran = run(&[".output a.csv", "SELECT 1", "SELECT 1", ".output", "SELECT 1"]);
    let said = "a.csv: 2 cells escaped with an apostrophe, so that a spreadsheet runs no formula; --raw writes cells exactly\n";
    assert_eq!((ran.stdout.as_str(), ran.stderr.as_str()), ("=1,-5\n", said));
    assert_eq!(file(), "\"'=1\",-5\n".repeat(2));

    let ran = run(&[".once --raw a.csv", "SELECT 1", ".once |cat", "SELECT 1", ".once /dev/stdout", "SELECT 1"]);
    assert_eq!((ran.stdout.as_str(), ran.stderr.as_str()), ("=1,-5\n=1,-5\n", ""));
    assert_eq!(file(), "=1,-5\n");

    assert_eq!(run(&[".once --rwa a.csv"]).stderr, "ERR! unknown option --rwa; there is only --raw\n");
    assert_eq!(run(&[".output --raw"]).stderr, "ERR! please specify an output file after --raw\n");
    for late in [".once a.csv --raw", ".output a.csv --raw", ".export a.csv SELECT 1 --raw"] {
        assert_eq!(run(&[late]).stderr, "ERR! --raw goes before the name of the file\n", "{late}");
    }
}

#[test]
fn status_follows_a_path() {
    let stub = Stub::start(|_| Reply::ok(r#"{"store":{"raft":{"term":2},"dir":"/x"}}"#));
    let directory = tempfile::tempdir().unwrap();
    let run = |command: &str| {
        let ran = run_exact(directory.path(), stub.address, &[command], "");
        (ran.code, ran.stdout)
    };
    assert_eq!(run(".status store.raft"), (0, "store.raft:\n  term: 2\n".into()));
    assert_eq!(run(".status store.typo"), (1, String::new()));
    assert_eq!(run(".expvar typo"), (1, String::new()));
}
