//! Tables from files, and files from tables.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;

use crate::process::{self, Node, Ran, finish, run_exact, shell};
use crate::stub::{Reply, Stub, held};

/// Runs commands, and continues after errors.
fn run_all(node: &Node, directory: &Path, commands: &[&str], input: &str) -> Ran {
    run_exact(directory, node.address, &[&["--keep-going"], commands].concat(), input)
}

/// Runs commands, and returns them with what they print.
fn shown(node: &Node, directory: &Path, commands: &[&str]) -> String {
    let ran = run_all(node, directory, commands, "");
    format!("── {}\n── {}\n{}{}\n", commands.join("\n── "), ran.code, ran.stdout, ran.stderr)
}

/// Imports files in each format, and exports the rows again.
#[test]
fn imports_and_exports() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &[u8]| fs::write(directory.path().join(name), text).unwrap();
    write("crew.csv", b"\xef\xbb\xbfid,name,note\n1,Ada,\"two\nlines, \"\"quoted\"\"\"\n2,Bo,\n5,Ed,05\n");
    write("bare.tsv", b"6\tFay\t1.5\n7\tGus\t\n");
    write("crew.json", b"\n[{\"id\": 8, \"name\": \"Hal\", \"note\": {\"a\": [1, 2]}}]");
    write("crew.jsonl", b"{\"id\":9,\"note\":true}\n\n{\"note\":9007199254740993,\"id\":10}\n{\"id\":11}\n");
    write("twice.json", b"[{\"id\": 12},\n {\"id\": 8},\n {\"id\": 13}]");
    write("other.json", b"[{\"id\": 12},\n {\"rank\": 1}]");
    write("broken.json", b"[{\"id\": 11},\n {\"id\": 12]");
    write("empty.csv", b"");
    write("open.csv", b"id,name\n1,a\n2,\"b\n3,c\n");
    write("kinds.csv", b"n,price,zip,day\n1,1.50,01067,\n2,2,12e999,2026-01-31\n");
    write("texts.json", b"[{\"zip\": \"01067\", \"n\": 7}]");
    write("more.jsonl", b"{\"a\":1}\n{\"a\":2,\"b\":3}\n");
    write("codes.csv", b"code,n\nx'4142',1\nabc,2\n");
    let mut transcript = String::new();
    let mut run = |commands: &[&str]| transcript += &shown(&node, directory.path(), commands);
    run(&[".import crew.csv crew"]);
    run(&["CREATE TABLE typed(id INTEGER PRIMARY KEY, name TEXT, note TEXT)", ".import --csv crew.csv typed"]);
    run(&[".headers off", ".import bare.tsv typed"]);
    run(&[".import crew.json typed"]);
    run(&[".import crew.jsonl typed"]);
    run(&[".import twice.json typed"]);
    run(&[".import other.json typed"]);
    run(&[".import broken.json typed"]);
    run(&[".import empty.csv typed"]);
    run(&[".import open.csv opened", "SELECT * FROM opened"]);
    run(&[".import texts.json texts", ".mode quote", "SELECT * FROM texts"]);
    run(&[".import more.jsonl more", ".mode quote", "SELECT * FROM more"]);
    run(&[".import codes.csv codes", ".mode quote", "SELECT * FROM codes"]);
    run(&[".import kinds.csv kinds", ".schema kinds", ".mode quote", "SELECT * FROM kinds"]);
    run(&["BEGIN", ".import open.csv opened", ".restore empty.csv", "ROLLBACK"]);
    run(&[
        "CREATE TABLE dates(day DATE, at DATETIME, ok BOOLEAN)",
        "INSERT INTO dates VALUES('2026-01-31', 'soon', 1)",
        ".export dates.sql dates",
        ".export dates.csv SELECT day AS \"a day\", ok FROM dates;",
        ".mode quote",
        ".read dates.sql",
        "SELECT quote(day), quote(at), quote(ok) FROM dates",
    ]);
    run(&[
        ".import nosuch.csv typed",
        ".import typed",
        ".export typed.csv",
        ".export typed.xls typed",
        ".export x.csv nosuch",
    ]);
    run(&[".mode quote", "SELECT * FROM typed"]);
    run(&[
        ".export typed.csv typed",
        ".export typed.jsonl SELECT id, note FROM typed WHERE id > 8",
        ".export typed.sql typed",
    ]);
    run(&["CREATE TABLE blobs(b BLOB, n)", "INSERT INTO blobs VALUES(x'00ff41', 2.0)", ".export blobs.json blobs"]);
    run(&[
        ".import typed.csv again",
        "SELECT count(*) FROM (SELECT * FROM typed EXCEPT SELECT id, name, note FROM again)",
    ]);
    for name in ["typed.csv", "typed.jsonl", "typed.sql", "dates.csv", "blobs.json"] {
        let text = fs::read_to_string(directory.path().join(name)).unwrap();
        transcript += &format!("── {name}\n{text}\n");
    }
    insta::assert_snapshot!(transcript);
}

/// `SEEDS=0..500` tries more tables.
#[test]
#[ignore = "needs pandas, openpyxl and PostgreSQL: `cargo xtask ci clients` runs it"]
fn random_tables_of_other_programs_keep_their_meaning() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let root = env!("CARGO_MANIFEST_DIR");
    let ran = Command::new(format!("{root}/target/python/bin/python"))
        .arg(format!("{root}/fixtures/tables/random_tables.py"))
        .arg(harness::programs::rqlite())
        .args([node.address.port().to_string(), std::env::var("SEEDS").unwrap_or("0..12".into())])
        .current_dir(&directory)
        .output()
        .expect("`cargo xtask clients` installs Python's packages");
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
    println!("{}", String::from_utf8_lossy(&ran.stdout));
}

/// All rows are imported or none, also if there are too many for one request.
#[test]
fn long_imports() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let run = |commands: &[&str]| run_exact(directory.path(), node.address, commands, "");
    for (table, rows, length) in [("short", 5000, 10), ("long", 1000, 20_000)] {
        let lines: String = (1..=rows).map(|row| format!("{row},{}'\n", "x".repeat(length))).collect();
        fs::write(directory.path().join("rows.csv"), format!("id,text\n{lines}")).unwrap();
        let count = format!("SELECT count(*), sum(id), sum(length(text)) FROM {table}");
        let import = format!(".import rows.csv {table}");
        let ran = run(&[&import, ".mode csv", ".headers off", &count]);
        let sums = format!("{rows},{},{}\n", rows * (rows + 1) / 2, rows * (length + 1));
        assert_eq!(ran.stdout, format!("{rows} rows imported\n{sums}"));
        let report =
            format!("  {} lines read: names in line 1, {rows} rows\n  columns: id INTEGER, text TEXT\n", rows + 1);
        assert_eq!(ran.stderr, format!("rows.csv: a text in UTF-8 with commas between the values\n{report}"));

        let unique = format!("DELETE FROM {table} WHERE id < {rows}; CREATE UNIQUE INDEX {table}_id ON {table}(id)");
        let ran = run(&[&unique, &import]);
        let why = format!("Error: rows.csv:{}: UNIQUE constraint failed: {table}.id; nothing was imported\n", rows + 1);
        assert!(ran.stderr.ends_with(&why) && ran.code == 1, "{}", ran.stderr);
        assert_eq!(run(&[".mode csv", ".headers off", &count]).stdout, format!("1,{rows},{}\n", length + 1));
    }
}

/// The error names the line of the user's file, even though a load skips some statements and joins others.
#[test]
fn a_failed_restore_names_its_line() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let rows = "INSERT INTO t VALUES(1, 'two\nlines'),\n(2, ''),\n(1, ''),\n(3, '');";
    for (constraint, statement, want) in [
        ("", "-- a comment\nINSERT INTO nosuch VALUES(1);", "a.sql:5: no such table: nosuch"),
        ("", rows, "a.sql:7: UNIQUE constraint failed: t.id"),
        // With these conflict clauses, the rows can't be retried one by one to find the failing one, so the error names
        // a range of lines.
        ("ON CONFLICT ROLLBACK", rows, "a.sql:4-8: UNIQUE constraint failed: t.id"),
        ("ON CONFLICT FAIL", rows, "a.sql:4-8: UNIQUE constraint failed: t.id"),
    ] {
        let text =
            format!(".bail on\nPRAGMA synchronous=OFF;\nCREATE TABLE t(id UNIQUE {constraint}, note);\n{statement}\n");
        fs::write(directory.path().join("a.sql"), text).unwrap();
        let commands = [".restore a.sql", ".mode csv", ".headers off", "SELECT count(*) FROM sqlite_schema"];
        let ran = run_all(&node, directory.path(), &commands, "");
        assert!(ran.stderr.starts_with(&format!("Error: {want}")), "{}", ran.stderr);
        assert_eq!(ran.stdout, "0\n");
    }
}

/// The export is tested inside and outside of a transaction, because a transaction fetches the values by another
/// protocol.
#[test]
fn an_export_has_the_stored_values() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let schema = "PRAGMA encoding='UTF-16be'; CREATE TABLE t(name TEXT, n REAL, twice AS (2 * n), b BLOB);
        INSERT INTO t VALUES('Müller 山田', -1e999, x'00ff');
        CREATE TABLE n AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 200) SELECT i FROM n;";
    fs::write(directory.path().join("a.sql"), schema).unwrap();
    assert_eq!(run_exact(directory.path(), node.address, &[".restore a.sql"], "").code, 0);
    for begin in [".timer off", "BEGIN"] {
        let commands = [
            begin,
            ".export t.sql t",
            ".export --bom --blobs hex t.csv SELECT name, b FROM t",
            ".export n.csv SELECT iif(random() % 2, 'odd', NULL) AS a, 1 AS b FROM n",
            if begin == "BEGIN" { "ROLLBACK" } else { begin },
        ];
        let ran = run_exact(directory.path(), node.address, &commands, "");
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        let read = |name: &str| fs::read_to_string(directory.path().join(name)).unwrap();
        assert_eq!(read("t.sql"), "INSERT INTO \"t\"(\"name\",\"n\",\"b\") VALUES('Müller 山田',-9.0e+999,X'00FF');\n");
        assert_eq!(read("t.csv"), "\u{feff}name,b\nMüller 山田,00FF\n");
        assert!(read("n.csv").lines().all(|line| ["a,b", "odd,1", ",1"].contains(&line)), "{}", read("n.csv"));
    }
}

#[test]
fn escaped_formulas_come_back_as_they_were() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let run = |commands: &[&str]| run_exact(directory.path(), node.address, commands, "");
    run(&[
        "CREATE TABLE t(id INTEGER, \"@text\" TEXT, mixed)",
        "INSERT INTO t VALUES(1, '=1+1', -5), (2, '-5', '-5'), (3, '+49 171', -1.5), (4, '''=1', '-1,5'),
            (5, ' @a, \"b\"', 'x'), (6, char(9), NULL), (7, '''s', 7)",
    ]);
    let ways: [&[&str]; 3] = [
        &[".export t.csv t"],
        &[".mode csv", ".once t.csv", "SELECT id, \"@text\" FROM t"],
        &[".mode tabs", ".output t.csv", "SELECT id, \"@text\" FROM t"],
    ];
    for (at, (commands, (count, columns))) in
        ways.into_iter().zip([(9, "*"), (7, "id, \"@text\""), (7, "id, \"@text\"")]).enumerate()
    {
        let said = run(commands).stderr;
        assert!(said.starts_with(&format!("t.csv: {count} cells escaped")) && said.contains("--raw"), "{said}");
        let same = format!("SELECT count(*) FROM (SELECT {columns} FROM t INTERSECT SELECT * FROM back{at})");
        let ran = run(&[&format!(".import t.csv back{at}"), ".mode list", &same]);
        assert_eq!(ran.stdout, "7 rows imported\ncount(*)\n7\n", "{commands:?}: {}", ran.stderr);
        assert!(ran.stderr.contains(&format!("unescaped: {count} cells")), "{}", ran.stderr);
    }
}

#[test]
fn a_raw_export_has_the_exact_texts() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let export = |arguments: &str, name: &str, rows: &str| {
        let command = format!(".export {arguments} {name} SELECT column1 AS a FROM (VALUES {rows})");
        let said = run_exact(directory.path(), node.address, &[&command], "").stderr;
        (fs::read_to_string(directory.path().join(name)).unwrap(), said)
    };
    assert_eq!(
        export("--raw", "a.csv", "('=1'), ('-5'), ('''=1')"),
        ("a\n\"=1\"\n\"-5\"\n'=1\n".into(), String::new())
    );
    let (text, said) = export("--raw", "a.csv", "('''=1,2')");
    assert!(text == "a\n\"'=1,2\"\n" && said.contains("lose an apostrophe"), "{text}{said}");
    assert_eq!(export("--raw", "a.md", "('<b>')").0, "| a   |\n|-----|\n| <b> |\n");
    assert_eq!(export("", "a.md", "('<b>')").0, "| a         |\n|-----------|\n| &lt;b&gt; |\n");
    assert_eq!(export("", "a.jsonl", "('=1')"), ("{\"a\":\"=1\"}\n".into(), String::new()));
}

#[test]
fn exported_json_keeps_columns_with_the_same_name() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let export = ".export a.jsonl SELECT 1 a, 2 a, 3 a, 4 a, 5 a, 6 a, 7 a, 8 A;";
    for commands in [&[export][..], &["BEGIN", export, "ROLLBACK"]] {
        let ran = run_exact(directory.path(), node.address, commands, "");
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        let text = fs::read_to_string(directory.path().join("a.jsonl")).unwrap();
        assert_eq!(text.trim_end(), r#"{"a:1":1,"a:2":2,"a:3":3,"a:4":4,"a:5":5,"a:6":6,"a":7,"A":8}"#);
    }
}

#[test]
fn a_backup_is_verified_before_it_replaces_another() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let commands =
        ["CREATE TABLE t(a)", ".backup --verify good.sqlite", ".backup --verify", ".backup --verify /dev/null"];
    let ran = run_all(&node, directory.path(), &commands, "");
    insta::assert_snapshot!(format!("{}{}", ran.stdout, ran.stderr), @r"
    0 row affected
    backup file written successfully
    ERR! please specify an output file for the backup
    ERR! only a regular file can be verified
    ");
    let names: Vec<_> = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["good.sqlite"]);

    let damaged = Stub::start(|_| Reply::ok(format!("SQLite format 3\0{}", "x".repeat(5000))));
    fs::write(directory.path().join("old"), "old").unwrap();
    let ran = run_exact(directory.path(), damaged.address, &[".backup --verify old"], "");
    insta::assert_snapshot!(ran.stderr, @"ERR! the backup is damaged: page size 30840 is not a power of two");
    assert_eq!(fs::read_to_string(directory.path().join("old")).unwrap(), "old");
}

/// A dump never leaves out a table that it was asked for, and names may have spaces.
#[test]
fn tables_with_any_name() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("old.sql"), "an older dump\n").unwrap();
    let mut transcript = String::new();
    let mut run = |commands: &[&str]| transcript += &shown(&node, directory.path(), commands);
    run(&["CREATE TABLE users(id)", "CREATE TABLE \"my table\"(id)", "INSERT INTO \"my table\" VALUES(7)"]);
    run(&[".dump old.sql nosuch", ".dump old.sql users, nosuch", ".dump old.sql users my table"]);
    run(&[".dump 'a dump.sql' Users, \"my table\"", ".schema \"My Table\"", ".mode insert 'a table'", "SELECT 1"]);
    run(&[".export \"a b.csv\" 'my table'", ".import 'a b.csv' \"new table\"", "SELECT * FROM \"new table\""]);
    run(&[".backup \"a b.sqlite\"", ".restore 'a b.sqlite'", ".tables", ".output 'a b.txt'", "SELECT 'in a file'"]);
    for name in ["old.sql", "a dump.sql", "a b.txt"] {
        let text = fs::read_to_string(directory.path().join(name)).unwrap();
        transcript += &format!("── {name}\n{text}\n");
    }
    insta::assert_snapshot!(transcript);
}

/// Values that JSON can't hold, or would change, come back from exported SQL.
#[test]
fn exported_sql_restores_every_value() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let commands = [
        "CREATE TABLE v(x)",
        "INSERT INTO v VALUES(2.0), (1e999), (0.1), (9007199254740993), (NULL), (x'00ff'), (''), ('it''s é'), (char(13, 10)),
            ('a' || char(0) || 'b'), (CAST(x'ff41' AS TEXT)), ('[1,2]')",
        "CREATE TABLE copy AS SELECT * FROM v",
        ".export v.sql v",
        "DELETE FROM v",
        ".read v.sql",
        ".mode csv",
        "SELECT count(*) FROM v",
        "SELECT count(*) FROM v JOIN copy ON v.rowid = copy.rowid WHERE typeof(v.x) = typeof(copy.x) AND v.x IS copy.x",
    ];
    let ran = run_exact(directory.path(), node.address, &commands, "");
    assert_eq!((ran.code, ran.stderr.as_str()), (0, ""));
    assert!(ran.stdout.ends_with("count(*)\n12\ncount(*)\n12\n"), "{}", ran.stdout);
}

#[test]
fn an_interrupted_import_says_what_is_known() {
    let (reply, release) = held(Reply { missing: 1, ..Reply::ok("{}") });
    let (asked, was_asked) = mpsc::channel();
    let mut reply = Some(reply);
    let stub = Stub::start(move |request| {
        if !request.target.starts_with("/db/execute") {
            return Reply::ok(r#"{"results":[{"columns":["name"],"types":["text"]}]}"#);
        }
        asked.send(()).unwrap();
        reply.take().unwrap()
    });
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("t.csv"), "id\n1\n").unwrap();
    let port = stub.address.port().to_string();
    let child = shell(directory.path(), &["-p", &port, ".import t.csv t"]).spawn().unwrap();
    was_asked.recv().unwrap();
    assert!(Command::new("kill").arg(child.id().to_string()).status().unwrap().success());
    let ran = finish(child, "");
    let said = "t.csv: a text in UTF-8 with a single column\n  2 lines read: names in line 1, 1 row\n  columns: id INTEGER\n\
                interrupted; either all rows were imported, or none\n";
    assert_eq!(ran.stderr, said);
    assert_eq!(ran.code, 128 + 15);
    drop(release);
}

/// A restore has to include the changes in a database's WAL. A backup must not be written beside such a WAL, which
/// would corrupt it.
#[test]
fn databases_with_unfinished_changes() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let database = rusqlite::Connection::open(path.join("used.db")).unwrap();
    database.execute_batch("PRAGMA journal_mode=WAL; CREATE TABLE used(a); INSERT INTO used VALUES(1)").unwrap();
    let run = |commands: &[&str]| {
        let ran = run_all(&node, path, commands, "");
        format!("{}{}", ran.stdout, ran.stderr).replace(&format!("{}/", path.canonicalize().unwrap().display()), "")
    };
    insta::assert_snapshot!(run(&[
        "CREATE TABLE t(a)",
        ".restore used.db",
        ".boot used.db",
        ".backup used.db",
        ".tables"
    ]));
    // Closing the last connection checkpoints the WAL into the database file.
    drop(database);
    insta::assert_snapshot!(run(&[".restore used.db", ".backup used.db", ".tables"]));
}

#[test]
fn no_spelling_in_a_script_leaves_foreign_keys_off() {
    let node = Node::start_with(&["-fk"]);
    let directory = tempfile::tempdir().unwrap();
    for script in [
        "PRAGMA main.foreign_keys='off';",
        "/* tool */ pragma \"foreign_keys\"(-1);",
        "BEGIN; PRAGMA foreign_keys=OFF; COMMIT;",
        "EXPLAIN PRAGMA foreign_keys=OFF;",
    ] {
        fs::write(directory.path().join("script.sql"), script).unwrap();
        let ran = process::run(directory.path(), node.address, &[], ".read script.sql\n.mode csv\nPRAGMA foreign_keys");
        assert_eq!(ran.stdout.lines().last(), Some("1"), "{script}\n{}", ran.stdout);
    }
}

/// Scripts that rely on a connection of their own.
#[test]
fn scripts_for_sqlite3() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &[u8]| fs::write(directory.path().join(name), text).unwrap();
    write("dump.sql", b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE dumped(a);\nCOMMIT;\n");
    write("latin.sql", b"SELECT 1;\nINSERT INTO dumped VALUES('caf\xe9');\nSELECT 2;\n");
    write("virtual.sql", b"PRAGMA writable_schema=ON;\n");
    write("versions.csv", b"version,empty\n1.9,\n1.10,\n1.1,\n");
    write("large.json", b"[{\"n\": 12345678901234567890}]");
    let mut transcript = String::new();
    let mut run = |commands: &[&str], input: &str| {
        let ran = run_all(&node, directory.path(), commands, input);
        let shown = [&[input], commands].concat().join("\n── ");
        transcript += &format!("── {shown}\n── {}\n{}{}\n", ran.code, ran.stdout, ran.stderr);
    };
    run(&["PRAGMA foreign_keys=ON", ".read dump.sql", ".mode csv", "PRAGMA foreign_keys"], "");
    run(&[], "PRAGMA foreign_keys=0;");
    run(&[".mode csv", "PRAGMA foreign_keys", "PRAGMA foreign_keys=OFF", "PRAGMA foreign_keys"], "");
    run(&[".read latin.sql", ".read virtual.sql"], "");
    run(&["INSERT INTO dumped VALUES(1)", "INSERT INTO dumped VALUES(last_insert_rowid())"], "");
    run(&[".import versions.csv versions", ".import large.json large", ".schema versions", ".tables v%"], "");
    run(&[".mode quote", "SELECT version FROM versions", "SELECT n FROM large", ".dump - large"], "");
    insta::assert_snapshot!(transcript);
}

/// No statement of another database's dump may run, because such a dump begins with DROP TABLE. Scripts for `sqlite3`
/// contain commands of that shell.
#[test]
fn scripts_of_other_programs() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &[u8]| fs::write(directory.path().join(name), text).unwrap();
    write(
        "mysql.sql",
        b"-- MySQL dump 10.13\n\nDROP TABLE IF EXISTS posts;\nCREATE TABLE posts(a int) ENGINE=InnoDB;\n",
    );
    write("page.sql", "SELECT 1;\nDELETE\u{a0}FROM posts;\n".as_bytes());
    write(
        "recovered.sql",
        b".dbconfig defensive off\n.bail on\nBEGIN;\nCREATE TABLE found(a);\0\nINSERT INTO found VALUES(1);\0\nEND;\n",
    );
    let run = |commands: &[&str]| {
        let ran = run_all(&node, directory.path(), &[&[".mode csv", ".headers off"], commands].concat(), "");
        ran.stdout + &ran.stderr
    };
    run(&["CREATE TABLE posts(a)", "INSERT INTO posts VALUES(7)"]);
    assert_eq!(run(&[".read mysql.sql", "SELECT a FROM posts"]), {
        "7\nERR! mysql.sql: line 4: this is SQL of MySQL or MariaDB, which the program mysql2sqlite converts\n"
    });
    let page = run(&[".read page.sql", "SELECT a FROM posts"]);
    assert!(page.starts_with("1\n7\nERR! page.sql:2: there is a no-break space"), "{page}");
    assert_eq!(run(&[".read recovered.sql", "SELECT a FROM found"]), "0 row affected\n1 row affected\n1\n");
    let imported = run(&[".headers on", ".import '|printf \"a\\n5\\n\"' piped", ".headers off", "SELECT a FROM piped"]);
    assert!(imported.starts_with("1 row imported\n5\n"), "{imported}");
    let refused = run(&["PRAGMA journal_mode=DELETE"]);
    assert_eq!(refused, "Error: disallowed pragma: PRAGMA journal_mode=DELETE (a cluster decides this itself)\n");
}
