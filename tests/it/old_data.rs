//! The current version opens the data that older versions have written, without losing anything. `cargo xtask old-data`
//! creates such data, and `xtask/src/old_data.rs` describes the files.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use flate2::read::GzDecoder;
use harness::node::{Node, get, write_config};
use harness::programs::{self, program};
use harness::wait::eventually;
use rqlite::format_version::LATEST;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::archive::wait_for_archive;
use crate::cdc::Endpoint;
use crate::database_content::Content;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/old-data");

/// The commits of the releases from 0.1.0 on. Each has every case.
const RELEASES: [&str; 5] = ["dd4e581", "689cf8c", "4e37ddf", "9c24309", "6bf273a"];

/// The versions before 0.4.0. Streams don't enforce foreign keys by default in the clusters that these have formed.
const WITHOUT_STREAM_FOREIGN_KEYS: [&str; 4] = ["43bccee", "dd4e581", "689cf8c", "4e37ddf"];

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
    for release in RELEASES {
        assert!(found.iter().any(|(_, what)| what.contains(release)), "the fixture of {release} lacks {case}");
    }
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
            eventually(&what, || node.status("store.level") == LATEST);
            // The default of streams shows only while the cluster itself ignores foreign keys. If an upgrade changed it,
            // the statements of existing applications could delete more rows than before.
            node.execute("PRAGMA foreign_keys=OFF");
            let is_enforced = !WITHOUT_STREAM_FOREIGN_KEYS.iter().any(|commit| what.contains(commit));
            assert_eq!(node.status("store.db_conf.stream_fk_constraints"), is_enforced, "{what}");
            let loaded = node.post("/db/load", "CREATE TABLE loaded(a); INSERT INTO loaded VALUES(7);");
            assert!(loaded.is_success(), "{what}: {}", loaded.text());
            node.kill();
            node.start();
            assert_eq!(node.query("SELECT a FROM loaded"), [json!([7])], "{what}");
        }
    }
}

/// The log has writes that the new SQLite must apply first, and then the format version rises.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn a_directory_of_an_older_version_survives_kills_during_its_migration() {
    for (directory, what) in each("killed") {
        let directory = directory.path().join("killed");
        let mut node = Node::new(&directory, &[]);
        let state = node.data_dir.join("db.state");
        let recorded = fs::read(&state).unwrap();
        kill_when(&mut node, |node| node.log().contains("opened the Raft log"));
        kill_when(&mut node, |_| fs::read(&state).unwrap() != recorded);
        // The header of `db.state` has the format version.
        kill_when(&mut node, |_| fs::read(&state).unwrap()[8..12] == LATEST.to_le_bytes());
        node.start();
        check(&node, &directory.join("content.sqlite"), &what);
        node.execute("DELETE FROM orders");
    }
}

/// Starts the node, and kills it as soon as it `has_come_far_enough`.
#[track_caller]
fn kill_when(node: &mut Node, has_come_far_enough: impl Fn(&Node) -> bool) {
    node.spawn();
    node.wait_until(has_come_far_enough);
    node.kill();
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
        nodes[2].wait_until(|node| node.status("store.level") == LATEST);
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
        let backups = backup_settings(&directory);
        check_recovery_points(&directory, &what);

        let restore = settings(&directory, "restore.json", json!({"latest": true}));
        let new = Node::started(&["-auto-restore", &restore]);
        check(&new, &directory.join("content.sqlite"), &what);

        // Before 0.4.0, an object store has no manifest, so a recovery has to infer which state is the newest.
        let drill = Command::new(programs::rqlited()).args(["-drill", &backups]).output().unwrap();
        assert!(drill.status.success(), "{what}: {drill:?}");

        continue_archive(&mut Node::new(&directory, &["-auto-backup", &backups]), &directory, &what);
    }
}

/// The first leader of the current version writes the record and the manifest, and begins a timeline for its SQLite.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn the_object_store_of_an_older_version_survives_kills_during_its_migration() {
    for (directory, what) in each("history") {
        let directory = directory.path().join("history");
        let mut node = Node::new(&directory, &["-auto-backup", &backup_settings(&directory)]);
        let read = |name: &str| fs::read(directory.join("store/db.gz.owner").join(name)).ok();
        for (name, recorded) in ["lineage.json", "manifest.json"].map(|name| (name, read(name))) {
            kill_when(&mut node, |_| read(name) != recorded);
            check_restore(&directory, "latest", &directory.join("content.sqlite"), &what);
        }
        continue_archive(&mut node, &directory, &what);
    }
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn a_standby_takes_over_from_the_object_store_of_an_older_version() {
    for (directory, what) in each("history") {
        let directory = directory.path().join("history");
        let standby = Node::started(&["-follow", &backup_settings(&directory)]);
        let promoted = standby.post("/auto-backup?promote&force", "");
        assert_eq!(promoted.status, 200, "{what}: {}", promoted.text());
        check(&standby, &directory.join("content.sqlite"), &what);
        standby.execute("DELETE FROM customers");
        standby.wait_until(|node| node.status("store.level") == LATEST);
    }
}

/// Writes the file `name` with settings for the object store in `directory`, and returns its path.
fn settings(directory: &Path, name: &str, mut more: Value) -> String {
    more["type"] = json!("file");
    more["sub"] = json!({"dir": directory.join("store"), "name": "db.gz"});
    write_config(directory, name, &more)
}

/// Writes the settings with which the older version made its backups, and returns their path.
fn backup_settings(directory: &Path) -> String {
    settings(directory, "backup.json", json!({"interval": "1s", "timestamp": true, "history": {"every": "50ms"}}))
}

/// Starts the node whose backups are in `directory`, and writes. Fails unless the object store then has that write, and
/// all recovery points of the older version.
fn continue_archive(node: &mut Node, directory: &Path, what: &str) {
    node.start();
    node.execute("INSERT INTO customers(name) VALUES ('Dara')");
    wait_for_archive(node);
    let present = directory.join("present.sqlite");
    fs::write(&present, get(node, "/db/backup?fmt=delete").body).unwrap();
    check_restore(directory, "latest", &present, what);
    check_recovery_points(directory, what);
}

/// Fails unless each recovery point that the older version has restored still has the same content.
fn check_recovery_points(directory: &Path, what: &str) {
    for timeline in fs::read_dir(directory.join("moments")).unwrap().map(|timeline| timeline.unwrap().path()) {
        for expected in fs::read_dir(&timeline).unwrap().map(|file| file.unwrap().path()) {
            check_restore(directory, &format!("{}/{}", name(&timeline), name(&expected)), &expected, what);
        }
    }
}

fn check_restore(directory: &Path, at: &str, expected: &Path, what: &str) {
    let restored = directory.join("restored.sqlite");
    let mut restore = Command::new(programs::rqlited());
    restore.args(["-restore-from", &backup_settings(directory), "-at", at]).arg(&restored);
    let output = restore.output().unwrap();
    assert!(output.status.success(), "{what}, {at}: {}", String::from_utf8_lossy(&output.stderr));
    check_file(&restored, expected, &format!("{what}, {at}"));
    fs::remove_file(restored).unwrap();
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
