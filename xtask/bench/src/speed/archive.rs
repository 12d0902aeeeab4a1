//! The cost of point-in-time recovery: writes with and without the log archive, the uploaded bytes, and the time of a
//! replay.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use harness::node::Node;
use harness::programs;
use serde_json::{Value, json};

use super::client::{self, Request};
use super::server::{self, TIME, create, mebibytes};
use super::{MANY, inserts, verdict};
use crate::Options;

/// How many writes a day has at ten a second.
const DAY: f64 = 864_000.0;

/// Runs the benchmark if it is chosen.
pub async fn run(directory: &Path, options: &Options) {
    if !options.is_chosen("history") {
        return;
    }
    let store = directory.join("store");
    fs::create_dir_all(&store).unwrap();
    // The log is uploaded ten times as often as by default, so that each round includes some uploads.
    let sub = json!({"dir": store, "name": "db.gz"});
    let config = json!({"type": "file", "interval": "24h", "sub": sub, "history": {"every": "1s"}});
    let file = directory.join("backup.json").display().to_string();
    fs::write(&file, config.to_string()).unwrap();

    let without = server::start(&directory.join("1"), &[]);
    let with = server::start(&directory.join("2"), &["-auto-backup", &file]);
    create(&without);
    create(&with);
    let write = Request::post("/db/execute", inserts(1));
    let mut rates = Vec::new();
    let mut p99 = Vec::new();
    for _ in 0..options.rounds {
        let (rate, p99_us) = client::rate_and_p99_us(without.http(), MANY, &write, TIME).await;
        let ours = client::rate_and_p99_us(with.http(), MANY, &write, TIME).await;
        rates.push((ours.0 / rate, ours.0, rate));
        p99.push((p99_us / ours.1, ours.1, p99_us));
    }
    for (what, unit, mut rounds) in [("writes", "/s", rates), ("p99 latency", " us", p99)] {
        rounds.sort_by(|one, other| one.0.total_cmp(&other.0));
        let (ratio, with, without) = rounds[options.rounds / 2];
        println!(
            "history, {what:<22} {with:>6.0}{unit}   without it {without:>6.0}{unit}   ratio {ratio:.2}, at least 0.95  {}",
            verdict(ratio >= 0.95)
        );
    }

    let (timeline, index) = wait_until_archived(&with).await;
    let bytes = size(&store.join("db.gz.history"), "log") as f64 * 100_000.0 / index as f64;
    println!("  uploaded for 100,000 writes   {:.1} MB", bytes / 1e6);
    let more = mebibytes(&with, "VmHWM:") - mebibytes(&without, "VmHWM:");
    println!("  more memory at the peak       {more:.0} MiB, at most 64  {}", verdict(more <= 64.0));
    let at = format!("{timeline}/{index}");
    let target = directory.join("restored");
    let began = Instant::now();
    let output =
        Command::new(programs::rqlited()).args(["-restore-from", &file, "-at", &at]).arg(target).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let seconds = began.elapsed().as_secs_f64() * DAY / index as f64;
    println!("  replay of a day, 10 writes/s  {seconds:.0} s, at most 60  {}", verdict(seconds <= 60.0));
}

/// Waits until everything is archived. Returns the name of the timeline and its last entry.
pub async fn wait_until_archived(node: &Node) -> (String, u64) {
    loop {
        let status = client::try_once(node.http(), &Request::get("/status")).await.unwrap_or_default();
        let status: Value = serde_json::from_slice(&status).unwrap_or_default();
        let archive = &status["auto_backups"]["history"];
        if let (Some(timeline), Some(index)) = (archive["line"].as_str(), archive["index"].as_u64())
            && Some(index) >= status["store"]["db_applied_index"].as_u64()
        {
            return (timeline.into(), index);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the size of all files whose directory has this name.
fn size(directory: &Path, name: &str) -> u64 {
    let sizes = fs::read_dir(directory).unwrap().map(|entry| {
        let path = entry.unwrap().path();
        if path.is_dir() {
            return size(&path, name);
        }
        if directory.ends_with(name) { path.metadata().unwrap().len() } else { 0 }
    });
    sizes.sum()
}
