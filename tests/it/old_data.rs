//! The current version opens the data that older versions have written, without losing anything. `cargo xtask old-data`
//! creates such data, and `xtask/src/old_data.rs` describes the files.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use flate2::read::GzDecoder;
use harness::node::{Node, get};
use harness::programs::{self, program};
use harness::wait::eventually;
use serde_json::json;
use tempfile::TempDir;

use crate::archive::wait_for_archive;
use crate::cdc::Endpoint;
use crate::database_content::Content;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/old-data");

/// Unpacks `case` of each older version that has it. Returns each directory, with a name for failure messages.
fn each(case: &str) -> Vec<(TempDir, String)> {
    let mut archives: Vec<PathBuf> = fs::read_dir(FIXTURES).unwrap().map(|file| file.unwrap().path()).collect();
    archives.sort();
    let unpack = |archive: &PathBuf| {
        let directory = tempfile::tempdir().unwrap();
        let mut tar = program("tar");
        tar.arg("-xJf").arg(archive).arg("-C").arg(directory.path()).arg(format!("./{case}"));
        // tar fails if the archive has no such case.
        let is_there = tar.stderr(Stdio::null()).status().unwrap().success();
        is_there.then(|| (directory, format!("{case} of {}", archive.file_name().unwrap().display())))
    };
    let found: Vec<_> = archives.iter().filter_map(unpack).collect();
    assert!(!found.is_empty(), "no older version has {case}");
    found
}

/// Fails unless the node has the content that the older version read from the same data.
#[track_caller]
fn check(node: &Node, expected: &Path, what: &str) {
    let found = tempfile::NamedTempFile::new().unwrap();
    fs::write(found.path(), get(node, "/db/backup?fmt=delete&noleader").body).unwrap();
    check_file(found.path(), expected, what);
}

/// Real numbers may differ in the last digit: a newer version may compute them in another way when it applies the end
/// of the log.
#[track_caller]
fn check_file(found: &Path, expected: &Path, what: &str) {
    Content::of(expected).assert_almost(&Content::of(found), 1, what);
}

/// Nothing in a data directory depends on its path or on the node's addresses. Here, both differ from when the data was
/// written.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn a_node_goes_on_with_the_data_of_an_older_version() {
    for case in ["stopped", "killed", "loading", "changes", "history"] {
        for (directory, what) in each(case) {
            let directory = directory.path().join(case);
            let mut node = Node::new(&directory, &[]);
            node.start();
            check(&node, &directory.join("content.sqlite"), &what);

            let wrong =
                node.post("/db/execute", r#"["INSERT INTO orders(customer, price, amount) VALUES (99, 1, 1)"]"#);
            assert!(wrong.text().contains("FOREIGN KEY constraint failed"), "{what}: {}", wrong.text());
            let loaded = node.post("/db/load", "CREATE TABLE loaded(a); INSERT INTO loaded VALUES(7);");
            assert!(loaded.is_success(), "{what}: {}", loaded.text());
            node.kill();
            node.start();
            assert_eq!(node.query("SELECT a FROM loaded"), [json!([7])], "{what}");
        }
    }
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn a_cluster_of_an_older_version_goes_on_at_other_addresses() {
    for (directory, what) in each("cluster") {
        let directory = directory.path().join("cluster");
        let mut nodes = ["1", "2", "3"].map(|id| Node::new(&directory.join(id), &["-node-id", id]));
        let addresses = nodes.each_ref().map(Node::raft);
        for node in &mut nodes {
            let others: Vec<&str> = addresses.iter().filter(|at| **at != node.raft()).map(String::as_str).collect();
            node.add_flags(&["-join", &others.join(",")]);
            node.spawn();
        }
        for node in &mut nodes {
            node.wait_until_ready();
            eventually("the node has everything", || get(node, "/readyz?sync").status == 200);
            check(node, &directory.join("content.sqlite"), &what);
        }
        nodes[2].execute("DELETE FROM orders");
    }
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn changes_that_an_older_version_has_not_delivered_arrive() {
    for (directory, what) in each("changes") {
        let endpoint = Endpoint::start();
        let mut node = Node::new(&directory.path().join("changes"), &["-cdc-config", &endpoint.url]);
        node.start();
        let customers = || {
            let transactions = endpoint.transactions();
            let events = transactions.iter().flat_map(|one| one["events"].as_array().unwrap().clone());
            let inserts = events.filter(|event| event["table"] == "customers" && event["op"] == "INSERT");
            inserts.map(|event| event["new_row_id"].as_u64().unwrap()).collect::<Vec<_>>()
        };
        eventually(&what, || customers() == [1, 2, 3, 4, 5, 6, 7]);
    }
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn the_object_store_of_an_older_version_is_read_and_continued() {
    for (directory, what) in each("history") {
        let directory = directory.path().join("history");
        let config = |name: &str, more: serde_json::Value| {
            let mut config = json!({"type": "file", "sub": {"dir": directory.join("store"), "name": "db.gz"}});
            config.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            let file = directory.join(name);
            fs::write(&file, config.to_string()).unwrap();
            file.display().to_string()
        };
        let backups = config("backup.json", json!({"interval": "1s", "timestamp": true, "history": {"every": "50ms"}}));
        let check_recovery_points = || {
            for line in fs::read_dir(directory.join("moments")).unwrap().map(|line| line.unwrap().path()) {
                for expected in fs::read_dir(&line).unwrap().map(|file| file.unwrap().path()) {
                    let at = format!("{}/{}", name(&line), name(&expected));
                    let restored = directory.join("restored.sqlite");
                    let mut restore = Command::new(programs::rqlited());
                    let output = restore.args(["-restore-from", &backups, "-at", &at]).arg(&restored).output().unwrap();
                    assert!(output.status.success(), "{what}, {at}: {}", String::from_utf8_lossy(&output.stderr));
                    check_file(&restored, &expected, &format!("{what}, {at}"));
                    fs::remove_file(restored).unwrap();
                }
            }
        };
        check_recovery_points();

        let restore = config("restore.json", json!({"latest": true}));
        let scratch = tempfile::tempdir().unwrap();
        let mut new = Node::new(scratch.path(), &["-auto-restore", &restore]);
        new.start();
        check(&new, &directory.join("content.sqlite"), &what);

        // These object stores have no manifest, so a recovery has to infer which state is the newest.
        let drill = Command::new(programs::rqlited()).args(["-drill", &backups]).output().unwrap();
        assert!(drill.status.success(), "{what}: {drill:?}");

        let mut node = Node::new(&directory, &["-auto-backup", &backups]);
        node.start();
        node.execute("INSERT INTO customers(name) VALUES ('Dara')");
        wait_for_archive(&node);
        check_recovery_points();
    }
}

/// Returns the name of a file without its extension.
fn name(path: &Path) -> String {
    path.file_stem().unwrap().display().to_string()
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn backups_of_an_older_version_load() {
    for (directory, what) in each("backups") {
        let directory = directory.path().join("backups");
        for file in fs::read_dir(&directory).unwrap().map(|file| file.unwrap().path()) {
            let mut bytes = fs::read(&file).unwrap();
            if file.extension().is_some_and(|extension| extension == "gz") {
                bytes.clear();
                GzDecoder::new(fs::File::open(&file).unwrap()).read_to_end(&mut bytes).unwrap();
            }
            let scratch = tempfile::tempdir().unwrap();
            let mut node = Node::new(scratch.path(), &[]);
            node.start();
            let loaded = node.post("/db/load", bytes);
            let what = format!("{}, {what}", file.display());
            assert!(loaded.is_success(), "{what}: {}", loaded.text());
            check(&node, &directory.join("delete.sqlite"), &what);
        }
    }
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn users_of_an_older_version_keep_their_passwords() {
    for (directory, what) in each("users.json") {
        let users = directory.path().join("users.json").display().to_string();
        let mut node = Node::new(directory.path(), &["-auth", &users]);
        node.spawn();
        let status = |authorization: &str| {
            node.request("GET", "/db/query?level=none&q=SELECT+1", &[("Authorization", authorization)], Vec::new())
                .status()
        };
        // The credentials are `fiona:correct horse`, in base64.
        eventually(&what, || {
            node.log().contains("node HTTP API available") && status("Basic ZmlvbmE6Y29ycmVjdCBob3JzZQ==") == 200
        });
        assert_eq!(status("Basic ZmlvbmE6d3Jvbmc="), 401, "{what}");
    }
}
