//! Measures the write latency for a client that sends one request at a time, as most applications do. The latency is
//! compared with a bare write and fsync on the same file system. The benchmark `apps` compares it with PostgreSQL's.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use harness::node::Node;

use super::client::{self, Request};
use super::server::{self, TIME, create, leader_first, three};
use super::{inserts, verdict};
use crate::Options;
use crate::table::median;

/// How much longer a write may take than a bare sync, in microseconds, on one node and on three.
const OVER_SYNC_US: f64 = 150.0;
const OVER_SYNCS_OF_THREE_US: f64 = 300.0;

/// How many context switches a write may cause in the server.
const SWITCHES: f64 = 5.0;

/// What is measured in one round. Times are in microseconds.
struct Round {
    sync_us: f64,
    ours_us: f64,
    switches: f64,
    of_three_us: f64,
}

/// Runs the benchmark if it is chosen.
pub async fn run(directory: &Path, options: &Options) {
    if !options.is_chosen("write alone") {
        return;
    }
    let node = server::start(&directory.join("node"), &[]);
    create(&node);
    let cluster = three(&directory.join("three"));
    let [leader, ..] = leader_first(&cluster);
    let write = Request::post("/db/execute", inserts(1));
    let mut rounds = Vec::new();
    for _ in 0..options.rounds {
        let took = async |node: &Node| client::latency_us(node.http(), &write, TIME).await;
        let sync_us = sync_us(directory);
        let before = node.switches();
        let ours_us = took(&node).await;
        let switches = (node.switches() - before) as f64 * ours_us / TIME.as_micros() as f64;
        rounds.push(Round { sync_us, ours_us, switches, of_three_us: took(leader).await });
    }
    let median = |of: fn(&Round) -> f64| median(rounds.iter().map(of));
    let sync = median(|round| round.sync_us);
    let over = median(|round| round.ours_us - round.sync_us);
    let switches = median(|round| round.switches);
    println!("write alone              {:.0} us   bare sync {sync:.0} us", median(|round| round.ours_us));
    println!(
        "  over the bare sync            {over:>5.0} us, at most {OVER_SYNC_US}  {}",
        verdict(over <= OVER_SYNC_US)
    );
    println!("  context switches              {switches:>5.1}, at most {SWITCHES}  {}", verdict(switches <= SWITCHES));
    let over = median(|round| round.of_three_us - 2.0 * round.sync_us);
    let is_reached = over <= OVER_SYNCS_OF_THREE_US;
    println!(
        "  three nodes, over two syncs   {over:>5.0} us, at most {OVER_SYNCS_OF_THREE_US}  {}",
        verdict(is_reached)
    );
}

/// Returns how long a small write and its sync take, in a file whose blocks were written before.
fn sync_us(directory: &Path) -> f64 {
    let path = directory.join("sync");
    let file = File::create(&path).unwrap();
    file.write_all_at(&vec![1; 4 << 20], 0).unwrap();
    file.sync_all().unwrap();
    let started = Instant::now();
    let mut count = 0;
    while started.elapsed() < TIME {
        file.write_all_at(&[2; 200], count * 200 % (4 << 20)).unwrap();
        file.sync_data().unwrap();
        count += 1;
    }
    let took = started.elapsed().as_micros() as f64 / count as f64;
    fs::remove_file(path).unwrap();
    took
}
