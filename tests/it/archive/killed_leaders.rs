//! Long runs in which leaders are killed while a client writes. Backups that were taken meanwhile are the reference for
//! the recovery points of the log archive.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use bucket::server::S3;
use harness::cluster::Cluster;
use harness::length::test_time;
use harness::node::{try_post, write_config};
use serde_json::json;
use tempfile::TempDir;

use super::{config_file, configure, ends, restore, wait_for_archive};

#[test]
#[ignore = "takes TEST_SECONDS, or an hour: `cargo xtask ci history` runs it"]
fn recovery_points_are_right_after_many_kills_in_s3() {
    let directory = tempfile::tempdir().unwrap();
    let store = S3::start();
    let more = json!({"interval": "1m", "history": {"every": "1s"}});
    write_config(directory.path(), "backup.json", &store.config("db.gz", more));
    check_recovery_points_for_long(&directory);
}

#[test]
#[ignore = "takes TEST_SECONDS, or an hour: `cargo xtask ci history` runs it"]
fn recovery_points_are_right_after_many_kills_in_a_directory() {
    let directory = tempfile::tempdir().unwrap();
    configure(&directory, "1s");
    check_recovery_points_for_long(&directory);
}

/// There is a kill every 20 seconds, or more often if the time is short.
fn check_recovery_points_for_long(directory: &TempDir) {
    let time = test_time(Duration::from_secs(3600));
    let kills = (time.as_secs() as u32 / 20).max(12);
    let rows = check_recovery_points(directory, kills as usize, time / kills, Duration::from_millis(10));
    assert!(rows > 10 * kills as usize, "only {rows} rows were written beside {kills} kills");
}

/// Kills the leader repeatedly while a client writes, and takes backups in between. Each backup names the log entry
/// whose state it has, so the recovery point of that entry must have the same rows as the backup. Returns the number of
/// rows at the last of these recovery points.
fn check_recovery_points(
    directory: &TempDir,
    kills: usize,
    between_kills: Duration,
    between_writes: Duration,
) -> usize {
    let mut cluster = Cluster::form_with(3, &["-auto-backup", &config_file(directory)]);
    cluster.nodes[0].execute("CREATE TABLE t(a INTEGER PRIMARY KEY, b DEFAULT 0)");
    wait_for_archive(&cluster.nodes[cluster.leader(0)]);
    let mut taken = Vec::new();
    let is_over = AtomicBool::new(false);
    let urls: Vec<String> = cluster.nodes.iter().map(|node| node.url("/db/execute")).collect();
    let agent = cluster.nodes[0].agent();
    thread::scope(|scope| {
        let is_over = &is_over;
        let urls = &urls;
        let agent = &agent;
        scope.spawn(move || {
            for at in 0.. {
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
                let body = match at % 10 {
                    3 => r#"["UPDATE t SET b = b + 1 WHERE a % 7 = 3 AND a > (SELECT max(a) FROM t) - 100"]"#,
                    5 => r#"["DELETE FROM t WHERE a = (SELECT min(a) FROM t WHERE a % 5 = 1)"]"#,
                    7 => r#"["INSERT INTO t DEFAULT VALUES", "INSERT INTO t(b) VALUES(random())"]"#,
                    _ => r#"["INSERT INTO t DEFAULT VALUES"]"#,
                };
                // A write without an answer may have happened.
                let _ = try_post(agent, &urls[at % 3], body.as_bytes());
                thread::sleep(between_writes);
            }
        });
        for number in 0..kills {
            thread::sleep(between_kills);
            for _ in 0..if number % kills.div_ceil(20) == 0 { 3 } else { 0 } {
                let backup = cluster.nodes[0].request("GET", "/db/backup", &[], Vec::new());
                if backup.status() == 200 {
                    let index = backup.headers()["x-rqlite-raft-index"].to_str().unwrap().to_string();
                    taken.push((index, backup.into_body()));
                }
            }
            let leader = cluster.leader(0);
            cluster.nodes[leader].kill();
            cluster.nodes[leader].start();
        }
        is_over.store(true, Ordering::Relaxed);
    });
    cluster.nodes[0].execute("INSERT INTO t DEFAULT VALUES");
    wait_for_archive(&cluster.nodes[cluster.leader(0)]);
    let [end] = &ends(directory)[..] else { panic!("there are several timelines") };
    let timeline = end.split('/').next().unwrap();
    assert!(taken.len() > 6);
    for (number, (index, backup)) in taken.into_iter().enumerate() {
        let file = directory.path().join("backup.db");
        std::fs::write(&file, backup).unwrap();
        let restored = restore(directory, &format!("{timeline}/{index}"), &format!("{number}.db"));
        assert!(rows(&restored) == rows(&file), "entry {index}");
        println!("entry {index} was restored");
    }
    rows(&directory.path().join("backup.db")).len()
}

fn rows(file: &Path) -> Vec<(i64, i64)> {
    let connection = rusqlite::Connection::open(file).unwrap();
    let mut statement = connection.prepare("SELECT a, b FROM t ORDER BY a").unwrap();
    let rows = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?))).unwrap();
    rows.collect::<Result<_, _>>().unwrap()
}
