//! /boot replaces the database of a single node, and its data doesn't go through the log.

use harness::node::Node;

/// A database of one table with this many rows.
fn database(rows: u32) -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file.sqlite");
    let connection = rusqlite::Connection::open(&path).unwrap();
    connection.execute_batch("CREATE TABLE booted(id INTEGER PRIMARY KEY, name TEXT)").unwrap();
    for id in 0..rows {
        connection.execute("INSERT INTO booted VALUES(?, 'n' || ?)", [id, id]).unwrap();
    }
    drop(connection);
    std::fs::read(path).unwrap()
}

#[test]
fn a_booted_database_is_there_after_a_kill_and_nothing_of_before() {
    let mut node = Node::started(&["-fk"]);
    node.execute("CREATE TABLE before(id INTEGER PRIMARY KEY)");
    node.execute("INSERT INTO before VALUES(1)");

    let answer = node.request("POST", "/boot", &[], database(1000));
    assert_eq!((answer.status().as_u16(), answer.body().as_slice()), (200, b"".as_slice()));
    assert_eq!(node.query("SELECT count(*), max(name) FROM booted")[0].to_string(), r#"[1000,"n999"]"#);
    node.kill();
    node.start();
    assert_eq!(node.query("SELECT count(*) FROM booted")[0].to_string(), "[1000]");
    assert_eq!(node.query("SELECT name FROM sqlite_schema")[0].to_string(), r#"["booted"]"#);
    assert!(node.query("SELECT 1 FROM sqlite_schema WHERE name = 'before'").is_empty());
    assert_eq!(node.query("PRAGMA foreign_keys")[0].to_string(), "[1]", "the flag -fk has no effect after the boot");

    // Writes after the boot must survive a restart, also after a second boot.
    node.execute("INSERT INTO booted(name) VALUES('later')");
    node.kill();
    node.start();
    assert_eq!(node.query("SELECT count(*) FROM booted")[0].to_string(), "[1001]");
    assert_eq!(node.request("POST", "/boot", &[], database(3)).status(), 200);
    node.execute("INSERT INTO booted(name) VALUES('later')");
    node.kill();
    node.start();
    assert_eq!(node.query("SELECT count(*) FROM booted")[0].to_string(), "[4]");
    assert!(std::fs::read_dir(node.data_dir.join("tmp")).unwrap().next().is_none(), "temporary files are left");
}

/// `tests/it/loads.rs` has the files that /boot and /db/load both refuse.
///
/// Source: `docs/reference/backup-and-restore.md`.
#[test]
fn a_boot_takes_neither_a_text_nor_a_compressed_file() {
    let node = Node::started(&[]);
    let good = database(3);
    for (body, want) in [
        (vec![b'x'; 5000], "invalid SQLite data\n"),
        ([&[0x1f, 0x8b, 8], good.as_slice()].concat(), "invalid SQLite data: gzip-compressed, decompress it first\n"),
    ] {
        let answer = node.post("/boot", body);
        assert_eq!((answer.status, &*answer.text()), (400, want));
    }
    assert_eq!(node.request("GET", "/boot", &[], vec![]).status(), 405);
    assert_eq!(node.request("POST", "/boot/x", &[], good).status(), 404);
}
