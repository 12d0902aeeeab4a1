//! Measures how much memory an automatic backup of a large database takes, and how much it delays writes.

use std::path::Path;
use std::time::{Duration, Instant};

use bucket::server::S3;
use harness::node::{Node, try_get, write_config};
use harness::wait::eventually;
use serde_json::{Value, json};
use tempfile::tempdir;

const ROWS: u64 = 1 << 20;

fn uploader(node: &Node, name: &str) -> i64 {
    let vars: Value = try_get(&node.agent(), &node.url("/debug/vars?key=uploader")).unwrap().json();
    vars["uploader"][name].as_i64().unwrap()
}

/// Returns the p99 latency of writes. Writes until `goes_on` returns false, and at least 200 times.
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

/// Returns the bytes in the files below `path`.
fn stored_bytes(path: &Path) -> u64 {
    match path.read_dir() {
        Ok(entries) => entries.flatten().map(|entry| stored_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

/// Returns a stopped node with a gigabyte in its table `t`.
fn gigabyte(directory: &Path) -> Node {
    let mut node = Node::new(directory, &[]);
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
    node
}

#[test]
#[ignore = "slow: `cargo xtask ci limits` runs it"]
fn a_gigabyte_is_uploaded_in_little_memory() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let mut node = gigabyte(directory.path());
    let config = write_config(directory.path(), "backup.json", &store.config("db.gz", json!({"interval": "15s"})));
    node.add_flags(&["-auto-backup", &config]);
    node.start();
    let idle = latency(&node, || false);
    node.forget_peak_memory();
    let before = node.peak_memory();
    // The node first checks the whole file. On a busy machine that takes longer than the timeout of a single wait, so
    // each wait only requires the node to have used two more seconds of CPU time.
    while store.objects.unfinished() == 0 {
        let later = node.processor_time() + Duration::from_secs(2);
        node.wait_until(|node| store.objects.unfinished() > 0 || node.processor_time() > later);
    }
    let busy = latency(&node, || uploader(&node, "num_uploads_ok") == 0);
    let more = node.peak_memory().saturating_sub(before) >> 20;
    println!("{more} MiB more than before; 99 of 100 writes within {busy:?}, without a backup within {idle:?}");
    assert!(store.objects.get("backups", "db.gz").unwrap().body.len() > 1_000_000_000);
    assert!(more <= 64, "{more} MiB");
}

#[test]
#[ignore = "slow: `cargo xtask ci limits` runs it"]
fn a_gigabyte_of_pages_is_stored_and_read_in_little_memory() {
    let directory = tempdir().unwrap();
    let mut node = gigabyte(directory.path());
    let history = json!({"every": "100ms", "base_every": "1ms"});
    let sub = json!({"dir": directory.path().join("store"), "name": "db.gz"});
    let config =
        write_config(directory.path(), "backup.json", &json!({"type": "file", "sub": sub, "history": history}));
    node.add_flags(&["-auto-backup", &config, "-recent-past", "0s"]);
    node.start();
    let before = node.memory("VmRSS:");
    let check = |what: &str| {
        let more = node.peak_memory().saturating_sub(before) >> 20;
        println!("{what}: {more} MiB more than before");
        assert!(more <= 96, "{what}: {more} MiB");
    };
    let base_index = || node.status("auto_backups.history.base_index").as_u64().unwrap_or(0);
    // Compressing a gigabyte takes minutes on a busy machine, so each wait only requires that more bytes have been
    // stored.
    let wait_for_base = |index: u64| {
        while base_index() < index {
            let stored = stored_bytes(&directory.path().join("store"));
            eventually("more is stored", || {
                base_index() >= index || stored_bytes(&directory.path().join("store")) > stored
            });
        }
    };
    wait_for_base(1);
    check("the first base backup");

    // After these updates, only the object store has the pages of the recovery point `at`.
    let at = format!("{}/{}", node.status("auto_backups.history.line").as_str().unwrap(), base_index());
    for part in 0..16 {
        node.execute(&format!("UPDATE t SET a = substr(a, 2) WHERE (rowid - 1) >> 16 = {part}"));
    }
    let changed = node.status("store.db_applied_index").as_u64().unwrap();
    wait_for_base(changed);
    let scan = json!(["SELECT count(*) FROM t WHERE length(a) = 1000"]).to_string();
    let answer = node.post(&format!("/db/query?at={at}"), scan).json();
    assert_eq!(answer["results"][0]["values"][0][0], ROWS, "{answer}");
    check("a scan of the past");
}
