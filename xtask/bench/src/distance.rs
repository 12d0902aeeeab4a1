//! Measures failover and latency in a cluster whose nodes are far apart, for the table in `docs/reference/clusters.md`.
//!
//! Three nodes run on this machine, with default flags and TLS between them. They reach each other through relays that
//! delay each byte by half a round trip, and each new connection by a whole round trip. The result depends on these
//! delays rather than on the machine's speed, so this benchmark shows absolute times instead of ratios.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::ensure;
use harness::cluster::Cluster;
use harness::node::{Node, free_address, get};
use harness::wait::eventually;
use tempfile::TempDir;

use crate::measure::{median, timed};
use crate::{Options, ROOT};

const ROUND_TRIPS_MS: [u64; 4] = [1, 50, 150, 400];

/// Number of requests for each measurement. The median of their latencies is shown.
const REQUESTS: usize = 9;

const WRITE: &str = r#"["INSERT INTO t VALUES(1)"]"#;
const READ: &str = r#"["SELECT count(*) FROM t"]"#;

pub fn run(options: &Options) -> anyhow::Result<()> {
    println!(
        "| round trip | failover | slowest failover | write at the leader | write at a follower | weak read at the leader |"
    );
    println!("|---|---|---|---|---|---|");
    for round_trip_ms in ROUND_TRIPS_MS {
        let mut cluster = form(tempfile::tempdir()?, 3, Duration::from_millis(round_trip_ms), use_tls)?;
        cluster.nodes[0].execute("CREATE TABLE t(v)");
        let leader = &cluster.nodes[cluster.leader(0)];
        let follower = cluster.follower();
        let [write, forwarded, read] =
            [(leader, "/db/execute", WRITE), (follower, "/db/execute", WRITE), (leader, "/db/query", READ)]
                .map(latency_ms);
        let failovers: Vec<f64> = (0..options.rounds).map(|_| fail_over(&mut cluster).as_secs_f64()).collect();
        let slowest = failovers.iter().copied().fold(0.0, f64::max);
        println!(
            "| {round_trip_ms} ms | {:.1} s | {slowest:.1} s | {:.0} ms | {:.0} ms | {:.0} ms |",
            median(failovers),
            write?,
            forwarded?,
            read?
        );
    }
    Ok(())
}

/// Starts `count` nodes with default timeouts, and with this round trip between each two of them. `prepare` can change
/// each node before it starts.
pub fn form(
    directory: TempDir,
    count: usize,
    round_trip: Duration,
    prepare: impl Fn(&mut Node),
) -> anyhow::Result<Cluster> {
    let advertised: Vec<String> = (0..count).map(|_| free_address()).collect();
    let mut listeners =
        advertised.iter().map(TcpListener::bind).collect::<Result<Vec<_>, _>>()?.into_iter().zip(&advertised);
    Ok(Cluster::form_in(directory, count, |node| {
        let (listener, address) = listeners.next().expect("each node has a relay");
        let target = node.raft();
        thread::spawn(move || relay(&listener, &target, round_trip));
        node.use_default_timeouts();
        node.add_flags(&["-raft-adv-addr", address, "-join", &advertised.join(",")]);
        prepare(node);
    }))
}

fn use_tls(node: &mut Node) {
    let [certificate, key] = ["crt", "key"].map(|kind| format!("{ROOT}/fixtures/tls/node.{kind}"));
    node.add_flags(&["-node-cert", &certificate, "-node-key", &key, "-node-ca-cert", &certificate]);
    node.add_flags(&["-node-verify-server-name", "node"]);
}

/// Starts a relay to `target` that adds `round_trip` of delay, and returns the relay's address.
pub fn relay_to(target: String, round_trip: Duration) -> anyhow::Result<String> {
    let address = free_address();
    let listener = TcpListener::bind(&address)?;
    thread::spawn(move || relay(&listener, &target, round_trip));
    Ok(address)
}

fn latency_ms((node, path, body): (&Node, &str, &str)) -> anyhow::Result<f64> {
    let request = || {
        let answer = node.post(path, body);
        ensure!(answer.is_success(), "{path}: {}", answer.text());
        Ok(())
    };
    let times = (0..REQUESTS).map(|_| Ok(timed(request)?.as_secs_f64() * 1e3));
    Ok(median(times.collect::<anyhow::Result<Vec<f64>>>()?))
}

/// Kills the leader. Returns the time until another node has acknowledged a write, and starts the old leader again.
fn fail_over(cluster: &mut Cluster) -> Duration {
    let leader = cluster.leader(0);
    cluster.nodes[leader].kill();
    let began = Instant::now();
    eventually("a write succeeds", || cluster.nodes[(leader + 1) % 3].post("/db/execute", WRITE).is_success());
    let failover = began.elapsed();
    cluster.nodes[leader].start();
    for node in &cluster.nodes {
        eventually("the node has everything", || get(node, "/readyz?sync").status == 200);
    }
    failover
}

/// Forwards all connections of `listener` to `target`.
fn relay(listener: &TcpListener, target: &str, round_trip: Duration) {
    for caller in listener.incoming().flatten() {
        let target = target.to_string();
        thread::spawn(move || {
            sleep(round_trip);
            let Ok(callee) = TcpStream::connect(target) else { return };
            thread::scope(|scope| {
                scope.spawn(|| pass_on(&caller, &callee, round_trip / 2));
                pass_on(&callee, &caller, round_trip / 2);
            });
        });
    }
}

/// Copies one direction of a connection, with each piece delayed by `delay`.
fn pass_on(mut from: &TcpStream, mut to: &TcpStream, delay: Duration) {
    let (sender, pieces) = mpsc::sync_channel::<(Instant, Vec<u8>)>(256);
    let _ = to.set_nodelay(true);
    thread::scope(|scope| {
        scope.spawn(move || {
            let mut buffer = vec![0; 64 << 10];
            while let Ok(length @ 1..) = from.read(&mut buffer)
                && sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_ok()
            {}
        });
        for (due, piece) in pieces {
            sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&piece).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}
