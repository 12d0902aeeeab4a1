//! Measures how much memory an automatic backup of a large database takes, and how much it delays writes.

use std::time::{Duration, Instant};

use bucket::server::S3;
use harness::node::{Node, try_get, write_config};
use serde_json::{Value, json};
use tempfile::tempdir;

const ROWS: u64 = 1 << 20;

fn uploader(node: &Node, name: &str) -> i64 {
    let vars: Value = try_get(&node.agent(), &node.url("/debug/vars?key=uploader")).unwrap().json();
    vars["uploader"][name].as_i64().unwrap()
}

/// Returns the time within which 99 of 100 writes are done. Writes go on at least until `goes_on` returns false.
fn latency(node: &Node, mut goes_on: impl FnMut() -> bool) -> Duration {
    let mut times = Vec::new();
    while goes_on() || times.len() < 200 {
        let started = Instant::now();
        node.execute("UPDATE counter SET n = n + 1");
        times.push(started.elapsed());
    }
    times.sort_unstable();
    times[times.len() * 99 / 100]
}

#[test]
#[ignore = "slow: `cargo xtask ci limits` runs it"]
fn a_gigabyte_is_uploaded_in_little_memory() {
    let (directory, store) = (tempdir().unwrap(), S3::start());
    let mut node = Node::new(directory.path(), &[]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.execute("CREATE TABLE counter(n)");
    node.execute("INSERT INTO counter VALUES(0)");
    for _ in 0..16 {
        let rows = ROWS / 16;
        node.execute(&format!(
            "INSERT INTO t SELECT randomblob(1000) FROM (WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n \
             WHERE i < {rows}) SELECT i FROM n)"
        ));
    }
    node.signal(libc::SIGTERM);
    node.wait();

    let config = write_config(directory.path(), "backup.json", &store.config("db.gz", json!({"interval": "15s"})));
    node.add_flags(&["-auto-backup", &config]);
    node.start();
    let idle = latency(&node, || false);
    node.forget_peak_memory();
    let before = node.peak_memory();
    node.wait_until(|_| store.objects.unfinished() > 0);
    let busy = latency(&node, || uploader(&node, "num_uploads_ok") == 0);
    let more = node.peak_memory().saturating_sub(before) >> 20;
    println!("{more} MiB more than before; 99 of 100 writes within {busy:?}, without a backup within {idle:?}");
    assert!(store.objects.get("backups", "db.gz").unwrap().body.len() > 1_000_000_000);
    assert!(more <= 64, "{more} MiB");
}
