//! What a cluster knows about its duties and its backups outlasts its processes.

use std::fs;

use harness::node::{Node, get};

use crate::archive::{config_file, configure, start, wait_for_archive};

#[test]
fn the_last_upload_and_verification_are_known_to_every_node_and_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = start(&directory);
    node.execute("CREATE TABLE t(a)");
    node.wait_until(|node| node.status("store")["duties"]["verification"].is_object());
    let uploaded = node.status("auto_backups.last_upload_time");
    node.kill();
    node.start();
    let replica = Node::started(&[
        "-auto-backup",
        &config_file(&directory),
        "-node-id=2",
        "-raft-non-voter",
        "-join",
        &node.raft(),
    ]);
    for node in [&node, &replica] {
        node.wait_until(|node| node.status("auto_backups.last_verified_age") != "never");
        assert_eq!(node.status("auto_backups.last_upload_time"), uploaded);
        assert_eq!(get(node, "/debug/vars?key=uploader").json()["uploader"]["num_verifications_ok"], 0);
    }
}

#[test]
fn a_restart_does_not_make_an_unsaved_write_younger() {
    let directory = tempfile::tempdir().unwrap();
    let age = |node: &Node| -> f64 {
        let metrics = get(node, "/metrics").text();
        metrics
            .lines()
            .find_map(|line| line.strip_prefix("rqlite_unsaved_writes_age_seconds "))
            .unwrap()
            .parse()
            .unwrap()
    };
    configure(&directory, "50ms");
    // A file in the place of the record's directory makes all uploads fail.
    let obstacle = directory.path().join("backups/db.gz.owner");
    fs::create_dir(directory.path().join("backups")).unwrap();
    fs::write(&obstacle, "").unwrap();
    let mut node = Node::started(&["-auto-backup", &config_file(&directory)]);
    assert_eq!(node.status("auto_backups.age_of_unsaved_writes"), "0s");
    node.execute("CREATE TABLE t(a)");
    node.wait_until(|node| age(node) > 2.0);
    node.kill();
    node.start();
    node.execute("INSERT INTO t VALUES(1)");
    assert!(age(&node) > 2.0);
    fs::remove_file(obstacle).unwrap();
    wait_for_archive(&node);
    assert_eq!(node.status("auto_backups.age_of_unsaved_writes"), "0s");
}

#[test]
fn the_loss_of_uploaded_writes_is_known_after_a_restart_until_they_are_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = start(&directory);
    node.execute("CREATE TABLE t(a)");
    wait_for_archive(&node);
    let is_safe = |node: &Node| node.status("auto_backups.age_of_unsaved_writes") == "0s";
    // While the node is frozen, the archive is replaced by a link that leads nowhere.
    let archive = directory.path().join("backups/db.gz.history");
    node.signal(libc::SIGSTOP);
    fs::remove_dir_all(&archive).unwrap();
    std::os::unix::fs::symlink("nowhere", &archive).unwrap();
    node.signal(libc::SIGCONT);
    node.wait_until(|node| node.status("store")["duties"]["loss_report"].is_object());
    // An orderly stop would wait for the store, and then fail.
    node.kill();
    node.start();
    assert!(!is_safe(&node));
    fs::remove_file(archive).unwrap();
    node.wait_until(is_safe);
}
