//! Kills at bad moments, after which a healthy node must start.

use std::fs;
use std::thread;
use std::time::SystemTime;

use harness::node::{Node, try_post};

/// When the node last wrote to its database file.
fn written(node: &Node) -> Option<SystemTime> {
    let files = fs::read_dir(node.data_dir.join("db")).unwrap().map(|file| file.unwrap());
    let databases = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "sqlite"));
    databases.filter_map(|file| file.metadata().ok()?.modified().ok()).max()
}

/// An interrupted checkpoint makes the next start check the database. That check must not treat a full-text index that
/// lacks rows as corruption.
#[test]
fn a_full_text_index_without_all_rows_survives_kills_during_checkpoints() {
    let mut node = Node::started(&[]);
    for sql in
        ["CREATE TABLE t(a)", "CREATE VIRTUAL TABLE f USING fts4(a, content='t')", "INSERT INTO t VALUES('hello')"]
    {
        node.execute(sql);
    }
    for _ in 0..10 {
        node.execute("INSERT INTO t VALUES(zeroblob(3000000))");
        let before = written(&node);
        let agent = node.agent();
        let url = node.url("/snapshot");
        let snapshot = thread::spawn(move || try_post(&agent, &url, b"").is_ok());
        while written(&node) == before && !snapshot.is_finished() {
            thread::yield_now();
        }
        node.kill();
        snapshot.join().unwrap();
        node.start();
    }
    assert_eq!(node.query("SELECT count(*) FROM t")[0][0], 11);
}
