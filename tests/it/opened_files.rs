//! `/db/open`: files and automatic backups are queried, compared and restored like recovery points.

use std::io::Write;
use std::process::Command;

use flate2::Compression;
use flate2::write::GzEncoder;
use harness::cluster::Cluster;
use harness::node::{Answer, Node, get};
use harness::wait::eventually;
use serde_json::{Value, json};

use crate::archive::{start, wait_for_archive};
use crate::chinook::shell;

const ORDERS: &str = "SELECT id FROM orders ORDER BY id";

#[track_caller]
fn done(answer: Answer) -> Value {
    assert!(answer.is_success(), "{} {}", answer.status, answer.text());
    answer.json()
}

#[track_caller]
fn open(node: &Node, parameters: &str, file: impl AsRef<[u8]>) -> String {
    done(node.post(&format!("/db/open?{parameters}"), file))["at"].as_str().unwrap().into()
}

/// Returns how many rows a restore would add to each table, and remove from it.
#[track_caller]
fn compared(node: &Node, at: &str) -> Value {
    let shown = done(get(node, &format!("/db/compare?at={at}")));
    let mut tables = shown["tables"].as_array().unwrap().clone();
    tables.sort_by_key(|table| table["name"].to_string());
    tables.iter().map(|table| json!([table["name"], table["added"], table["removed"]])).collect()
}

fn shop(node: &Node) {
    node.execute(
        "CREATE TABLE orders(id INTEGER PRIMARY KEY); CREATE TABLE \"my items\"(a); INSERT INTO orders VALUES(1), (2)",
    );
}

#[test]
fn a_file_is_restored_through_a_follower_and_undone_without_a_log_archive() {
    let cluster = Cluster::form(2);
    let node = cluster.follower();
    shop(node);
    let [file, dump] = ["", "?fmt=sql"].map(|format| get(node, &format!("/db/backup{format}")).body);
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    packed.write_all(&file).unwrap();
    node.execute("DELETE FROM orders WHERE id = 1; INSERT INTO \"my items\" VALUES('pen')");

    let mut at = String::new();
    for file in [file, dump, packed.finish().unwrap()] {
        at = open(node, "", file);
        assert_eq!(compared(node, &at), json!([["my items", 0, 1], ["orders", 1, 0]]));
        let found = done(get(node, &format!("/db/query?at={at}&q=SELECT+count(*)+FROM+orders")));
        assert_eq!(found["results"][0]["values"], json!([[2]]));
    }
    let state = || [ORDERS, "SELECT * FROM \"my items\""].map(|sql| node.query(sql).len());
    for (tables, want) in [("&table=orders", [2, 1]), ("&table=my+items", [1, 0]), ("", [2, 0])] {
        let restored = done(node.post(&format!("/db/restore?at={at}{tables}"), ""));
        assert_eq!(state(), want, "{tables}");
        done(node.post(restored["undo"].as_str().unwrap(), ""));
        assert_eq!(state(), [1, 1], "{tables}");
    }
}

#[test]
fn what_is_no_database_is_refused_and_leaves_nothing() {
    let node = Node::started(&[]);
    shop(&node);
    let file = get(&node, "/db/backup").body;
    for (path, body, why) in [
        ("/db/open", &b""[..], "the file is empty"),
        ("/db/open", &file[..file.len() / 2], "truncated"),
        ("/db/open", b"INSERT INTO orders VALUES(3);", "no such table: orders"),
        ("/db/open?backup=latest", b"", "makes no automatic backups"),
        ("/db/restore?at=file/7", b"", "isn't open any more"),
    ] {
        let answer = node.post(path, body);
        assert!(answer.status == 400 && answer.text().contains(why), "{why}: {} {}", answer.status, answer.text());
    }
    assert_eq!(node.query(ORDERS).len(), 2);
    eventually("nothing is left", || std::fs::read_dir(node.data_dir.join("tmp")).unwrap().count() == 0);
}

/// Files of other programs may have a rollback journal instead of a WAL, a different page size, or a different
/// encoding.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn files_of_all_kinds_are_compared() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), &[]);
    node.start();
    shop(&node);
    let open_with = |name: &str, pragma: &str| {
        let path = directory.path().join(name);
        let sql =
            format!("{pragma}; CREATE TABLE orders(id INTEGER PRIMARY KEY); INSERT INTO orders VALUES(2), (3), (4)");
        assert!(Command::new("sqlite3").arg(&path).arg(sql).status().unwrap().success());
        open(&node, "", std::fs::read(path).unwrap())
    };
    let at = open_with("small.db", "PRAGMA page_size=512; PRAGMA auto_vacuum=1");
    assert_eq!(compared(&node, &at).as_array().unwrap().last(), Some(&json!(["orders", 2, 1])));

    let at = open_with("wide.db", "PRAGMA encoding='UTF-16le'");
    let answer = get(&node, &format!("/db/compare?at={at}"));
    assert!(answer.status == 400 && answer.text().contains("another encoding"), "{} {}", answer.status, answer.text());
    done(node.post(&format!("/db/restore?at={at}"), ""));
    assert_eq!(node.query(ORDERS), [[2], [3], [4]].map(|row| json!(row)));
}

#[test]
fn a_table_comes_back_from_an_automatic_backup() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(&directory);
    shop(&node);
    eventually("there is a backup", || node.post("/db/open?backup=latest", "").is_success());
    wait_for_archive(&node);
    node.execute("DELETE FROM orders");
    let opened = done(node.post("/db/open?backup=db.gz", ""));
    assert!(opened["backup"].as_str().unwrap().starts_with("db.gz, "), "{opened}");
    assert!(done(get(&node, &format!("/db/compare?at={}", opened["at"].as_str().unwrap())))["time"].is_string());
    for (name, why) in [("../backup.json", "backup must be latest, or"), ("20260101000000_db.gz", "there is no backup")]
    {
        let answer = node.post(&format!("/db/open?backup={name}"), "");
        assert!(answer.status == 400 && answer.text().contains(why), "{name}: {}", answer.text());
    }

    shell(&node, ".compare --backup latest", "orders: rows 2 added\n");
    shell(&node, ".restore --backup latest orders", "To undo this: .undo ");
    assert_eq!(node.query(ORDERS).len(), 2);
}

#[test]
fn the_shell_restores_a_table_from_a_file() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), &[]);
    node.start();
    shop(&node);
    let file = directory.path().join("old shop.db");
    std::fs::write(&file, get(&node, "/db/backup").body).unwrap();
    node.execute("DELETE FROM orders; INSERT INTO \"my items\" VALUES('pen')");
    shell(&node, &format!(".compare --file '{}'", file.display()), "my items: rows 1 removed\n");
    shell(&node, &format!(".restore --file '{}' orders", file.display()), "To undo this: .undo ");
    assert_eq!([ORDERS, "SELECT * FROM \"my items\""].map(|sql| node.query(sql).len()), [2, 1]);
}
