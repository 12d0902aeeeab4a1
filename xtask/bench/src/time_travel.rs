//! `cargo xtask bench past [--size 1g]`: the latency of time-travel queries and of undo in a large database.
//!
//! The log archive has a base backup, and an hour of writes after it. The baseline is `gzip -d` of the full backup.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::json;

use super::Options;
use super::large::{WRITE, make};
use super::node::{Node, get, has_archive};

const SIZE: u64 = 1 << 30;

/// Ten writes a second for an hour, and the number of clients that send them.
const WRITES: usize = 36_000;
const CLIENTS: usize = 8;

const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub fn run(options: &Options) -> anyhow::Result<()> {
    options.in_directory(|directory| measure(directory, options.size.unwrap_or(SIZE)))
}

fn measure(directory: &Path, size: u64) -> anyhow::Result<()> {
    let source = directory.join("source.sqlite");
    let config = directory.join("backup.json");
    make(&source, size)?;
    println!("  database of {} MiB", fs::metadata(&source)?.len() >> 20);
    Node::start(&directory.join("node"), &[])?.post_file("/db/load", &source)?;
    let sub = json!({"dir": directory.join("store"), "name": "db.gz"});
    fs::write(&config, json!({"type": "file", "interval": "24h", "sub": sub, "history": {"every": "1s"}}).to_string())?;
    let node = Node::start(&directory.join("node"), &["-auto-backup", config.to_str().context("the path is text")?])?;
    let began = Instant::now();
    // Also wait until the node has read its first backup back to verify it.
    while !has_archive(&node) || get(&node, "/debug/vars")?["uploader"]["num_verifications_ok"] == 0 {
        ensure!(began.elapsed() < ARCHIVE_TIMEOUT, "the log archive doesn't begin");
        sleep(POLL_INTERVAL);
    }
    let write = || {
        let agent = ureq::agent();
        let url = node.process.url("/db/execute");
        (0..WRITES / CLIENTS).try_for_each(|_| agent.post(&url).send(WRITE)?.into_body().read_to_string().map(drop))
    };
    thread::scope(|scope| {
        [(); CLIENTS]
            .map(|()| scope.spawn(write))
            .into_iter()
            .try_for_each(|client| client.join().expect("no client panics"))
    })?;
    node.post("/db/execute", r#"["CREATE TABLE later(n)"]"#)?;
    let earlier = get(&node, "/db/log?limit=1")?["writes"][0]["before"].as_str().unwrap_or_default().to_string();
    node.post("/snapshot", "")?;
    node.post("/db/execute", r#"["DELETE FROM purchase WHERE id <= 10"]"#)?;

    let mistake = timed("find the write", || get(&node, "/db/log?deleted=0&limit=1"))?["writes"][0].take();
    let before = mistake["before"].as_str().context("the write is in the log archive")?;
    let index = &mistake["index"];
    let query = format!("/db/query?at={before}&timeout=10m&q=SELECT+count(*)+FROM+purchase+WHERE+id%3C=10");
    let found = timed("first query at the recovery point before it", || get(&node, &query))?;
    ensure!(found["results"][0]["values"][0][0] == mistake["rows_deleted"], "{found}, but {mistake}");
    timed("second query", || get(&node, &query))?;
    let earlier = format!("/db/query?at={earlier}&timeout=10m&q=SELECT+count(*)+FROM+written");
    let found = timed("first query at a point before the last checkpoint", || get(&node, &earlier))?;
    ensure!(found["results"][0]["values"][0][0] == WRITES, "{found}");
    timed("compare one table with that point", || get(&node, &format!("/db/compare?at={before}&table=purchase")))?;
    timed("compare before and after the write", || get(&node, &format!("/db/compare?write={index}&timeout=10m")))?;
    timed("undo the write", || node.post(&format!("/db/restore?write={index}&timeout=10m"), ""))?;
    node.post("/db/execute", r#"["UPDATE purchase SET note = 'wrong' WHERE id = 7"]"#)?;
    let index = get(&node, "/db/log?limit=1")?["writes"][0]["index"].take();
    timed("undo a write of one row", || node.post(&format!("/db/restore?write={index}&complete"), ""))?;
    timed("for comparison: gzip -d of the backup", || {
        let mut gzip = Command::new("gzip");
        let status = gzip.arg("-dc").arg(directory.join("store/db.gz")).stdout(File::create(&source)?).status()?;
        ensure!(status.success(), "gzip: {status}");
        Ok(())
    })
}

fn timed<T>(what: &str, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let began = Instant::now();
    let done = work()?;
    println!("  {what:<44} {:>8.3} s", began.elapsed().as_secs_f64());
    Ok(done)
}
