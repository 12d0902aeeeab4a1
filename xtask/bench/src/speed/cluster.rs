//! Benchmarks of a cluster of three nodes on this machine: writes compared with those of one node, the cost of
//! forwarding, the duration of a failover, and a snapshot compared with `cp`. Also measures the start of a large node,
//! and how long a checkpoint holds up the writer.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use harness::node::{Node, free_address};

use super::client::{self, Request};
use super::server::{self, TIME, create, leader_first, mebibytes, three};
use super::{MANY, distance, inserts, verdict};
use crate::Options;
use crate::table::{Ratio, median};

/// The default of `-raft-election-timeout`.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

const KILLS: usize = 20;

/// Delay between the follower and the leader, in one direction.
const ONE_WAY_DELAY: Duration = Duration::from_millis(20);

const CHECKPOINTS: usize = 50;

/// Rows of the database for checkpoints, which has 100 MB.
const ITEMS: u64 = 100_000;

/// Approximate size of the large database, and of one of its rows, in bytes.
const LARGE: u64 = 1 << 30;
const ROW: u64 = 1000;

/// Runs the benchmarks that are chosen.
pub async fn run(directory: &Path, options: &Options) {
    if options.is_chosen("cluster writes") {
        writes(&directory.join("writes"), options).await;
    }
    if options.is_chosen("cluster forwarded") {
        forwarded(&directory.join("forwarded"), options).await;
    }
    if options.is_chosen("checkpoint pause") {
        checkpoints(&directory.join("checkpoints")).await;
    }
    if options.is_chosen("cluster failover") {
        failover(&directory.join("failover")).await;
    }
    if options.is_chosen("cluster snapshot") {
        snapshot(&directory.join("snapshot"), options).await;
    }
}

/// Compares the writes of three nodes with those of one, and shows how much CPU time each thread uses.
async fn writes(directory: &Path, options: &Options) {
    let cluster = three(directory);
    let cluster = leader_first(&cluster);
    let single = server::start(&directory.join("single"), &[]);
    create(&single);
    let write = Request::post("/db/execute", inserts(1));
    let mut rounds = Vec::new();
    let mut threads = [BTreeMap::new(), BTreeMap::new(), BTreeMap::new()];
    for _ in 0..options.rounds {
        let one = client::rate(single.http(), MANY, &write, TIME).await;
        let before: Vec<_> = cluster.iter().map(|node| node.thread_times()).collect();
        let three = client::rate(cluster[0].http(), MANY, &write, TIME).await;
        for ((node, before), sum) in cluster.iter().zip(before).zip(&mut threads) {
            for (name, time) in node.thread_times() {
                let before = before.get(&name).copied().unwrap_or_default();
                *sum.entry(name).or_insert(0.0) += time.as_secs_f64() - before.as_secs_f64();
            }
        }
        rounds.push((three, one));
    }
    let Ratio { ratio, ours: three, theirs: one, min, max } = Ratio::of(rounds);
    println!(
        "cluster writes           {three:>8.0}/s   one node {one:>8.0}/s   ratio {ratio:.2} ({min:.2}..{max:.2}), at least 0.35  {}",
        verdict(ratio >= 0.35)
    );
    let seconds = options.rounds as f64 * TIME.as_secs_f64();
    println!("  cores used by            leader  follower  follower");
    let names: std::collections::BTreeSet<_> = threads.iter().flat_map(|node| node.keys()).collect();
    for name in names {
        let of = |node: &BTreeMap<String, f64>| node.get(name).unwrap_or(&0.0) / seconds;
        let [leader, one, other] = [of(&threads[0]), of(&threads[1]), of(&threads[2])];
        println!("  {name:<22} {leader:>8.2}  {one:>8.2}  {other:>8.2}");
    }
}

/// Compares reads through a follower with reads at the leader, in two cases.
///
/// In the first case there is no delay between the nodes, so a round trip consists only of their own work. In the
/// second case they are [`ONE_WAY_DELAY`] apart, and the proxy's timers make the third digit of the result inexact.
/// `sim/tests/it/round_trips.rs` counts round trips exactly.
async fn forwarded(directory: &Path, options: &Options) {
    for (n, delay) in [None, Some(ONE_WAY_DELAY)].into_iter().enumerate() {
        let far = async |address: &str| match delay {
            None => address.to_owned(),
            Some(delay) => distance::to(address, delay).await,
        };
        let raft = free_address();
        let advertised = far(&raft).await;
        let node = |id: &str, flags: &[&str]| server::start(&directory.join(format!("{n}-{id}")), flags);
        let leader = node("1", &["-raft-addr", &raft, "-raft-adv-addr", &advertised]);
        create(&leader);
        let follower = node("2", &["-node-id", "2", "-join", &advertised, "-raft-non-voter"]);
        let http = far(leader.http()).await;
        let what = delay.map_or("no delay".into(), |delay| format!("{delay:?} away"));
        through(&leader, &follower, &http, &what, options).await;
    }
}

/// Measures one of the two cases of [`forwarded`]. `http` is an address of the leader's API with the same delay as
/// between the follower and the leader.
async fn through(leader: &Node, follower: &Node, http: &str, what: &str, options: &Options) {
    let read = Request::get("/db/query?level=weak&q=SELECT%20*%20FROM%20foo%20WHERE%20id=1");
    let took = async |address: &str, request: &Request| client::latency_us(address, request, TIME).await;
    let mut rounds = Vec::new();
    for _ in 0..options.rounds {
        let direct = took(leader.http(), &read).await;
        // Warm up the connection between the nodes: after it has been idle for a while, the follower sends a ping
        // before the request.
        client::try_once(follower.http(), &read).await.expect("the follower answers");
        let forwarded = took(follower.http(), &read).await;
        let trip = took(http, &Request::get("/readyz?noleader")).await;
        rounds.push(((forwarded - direct) / trip, direct, forwarded, trip));
    }
    rounds.sort_by(|one, other| one.0.total_cmp(&other.0));
    let (trips, direct, forwarded, trip) = rounds[options.rounds / 2];
    println!(
        "cluster forwarded read   {forwarded:.0} us, {direct:.0} us at the leader, {what}: {trips:.3} of a round trip ({trip:.0} us) more, at most 1  {}",
        // The result is rounded to a hundredth of a round trip. With a delay of 20 ms, the nodes' own work takes less
        // than that.
        verdict(trips < 1.005)
    );
}

/// Measures how long a checkpoint holds up the writer, while clients change rows all over the database. The amount of
/// changes that triggers a checkpoint is the default.
async fn checkpoints(directory: &Path) {
    let node = server::start(&directory.join("1"), &["-raft-snap-int", "100ms"]);
    let fill = format!(
        "[\"CREATE TABLE item(id INTEGER PRIMARY KEY, body BLOB)\", \"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL \
         SELECT i + 1 FROM n WHERE i < {ITEMS}) INSERT INTO item SELECT i, zeroblob({}) FROM n\"]",
        ROW - 20
    );
    client::try_once(node.http(), &Request::post("/db/execute", fill)).await.expect("the table was created");
    let change = format!("[\"UPDATE item SET body = randomblob({}) WHERE id = abs(random() % {ITEMS})\"]", ROW - 20);
    let change = Request::post("/db/execute", change);
    let mut pauses = Vec::new();
    let mut last = 0;
    while pauses.len() < CHECKPOINTS {
        let status = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let request = Request::get("/status?key=store.checkpoints");
            let answer = client::try_once(node.http(), &request).await.unwrap_or_default();
            serde_json::from_slice::<serde_json::Value>(&answer).unwrap_or_default()
        };
        let (_, seen) = tokio::join!(client::rate(node.http(), MANY, &change, Duration::from_millis(20)), status);
        let done = seen["done"].as_u64().unwrap_or(last);
        if done > last {
            // The first checkpoint doesn't count, because it copies the whole table.
            if last > 0 {
                pauses.push(seen["last_pause_us"].as_f64().unwrap() / 1000.0);
            }
            last = done;
        }
    }
    pauses.sort_by(f64::total_cmp);
    let median = pauses[CHECKPOINTS / 2];
    let worst = pauses[CHECKPOINTS - 1];
    println!(
        "checkpoint pause         {median:.1} ms, worst of {CHECKPOINTS} {worst:.1} ms; at most 50  {}",
        verdict(worst <= 50.0)
    );
}

/// Kills the leader again and again, and measures how long it takes until the next write is acknowledged.
async fn failover(directory: &Path) {
    let mut cluster = three(directory);
    let write = Request::post("/db/execute", inserts(1));
    let mut took = Vec::new();
    for _ in 0..KILLS {
        let leader = cluster.leader(0);
        cluster.nodes[leader].kill();
        let killed = Instant::now();
        while !acknowledged(&cluster.nodes, leader, &write).await {}
        took.push(killed.elapsed());
        cluster.nodes[leader].start();
    }
    took.sort();
    let median = took[KILLS / 2];
    let worst = took[KILLS - 1];
    let [median, worst] = [median, worst].map(|took| took.as_secs_f64() / ELECTION_TIMEOUT.as_secs_f64());
    println!(
        "cluster failover         {median:.2} of the election timeout until the next write, at most 2; worst of {KILLS} {worst:.2}, at most 4  {}",
        verdict(median <= 2.0 && worst <= 4.0)
    );
}

/// Tries the write on all nodes except the killed one. Returns whether one of them acknowledged it.
async fn acknowledged(cluster: &[Node], killed: usize, write: &Request) -> bool {
    for (n, node) in cluster.iter().enumerate() {
        let timeout = Duration::from_millis(200);
        let answer = async { tokio::time::timeout(timeout, client::try_once(node.http(), write)).await };
        if n != killed && answer.await.is_ok_and(|answer| answer.is_some()) {
            return true;
        }
    }
    tokio::time::sleep(Duration::from_millis(2)).await;
    false
}

/// Prepares for a timed copy: reads the file `main`, and makes temporary copies of it, to touch as much memory as the
/// next step will need.
///
/// The host of a virtual machine reclaims the guest's free memory, and gives it back only page by page. Without this
/// warm-up, the next step would run at a third of the speed of `cp`.
fn warm(main: &Path, copy: &Path) {
    let copies = [1, 2, 3].map(|n| copy.with_extension(n.to_string()));
    for copy in &copies {
        fs::copy(main, copy).unwrap();
        fs::File::open(copy).unwrap().sync_all().unwrap();
    }
    for copy in &copies {
        fs::remove_file(copy).unwrap();
    }
}

/// Compares the start of a node that has 1 GB with that of an almost empty one, and the transfer of a snapshot to a new
/// node with `cp`.
async fn snapshot(directory: &Path, options: &Options) {
    fs::create_dir_all(directory).unwrap();
    let file = directory.join("large.sqlite");
    make(&file);
    let mut first = server::start(&directory.join("1"), &[]);
    let mut small = server::start(&directory.join("small"), &[]);
    create(&small);
    load(&first, &file);
    let mut starts = [Vec::new(), Vec::new()];
    for _ in 0..options.rounds {
        for (node, took) in [&mut first, &mut small].into_iter().zip(&mut starts) {
            node.kill();
            let began = Instant::now();
            node.start();
            took.push(began.elapsed().as_secs_f64() * 1000.0);
        }
    }
    let [large, small_ms] = starts.map(median);
    drop(small);
    println!(
        "start of a 1 GB node     {large:.0} ms after kill -9, an empty one {small_ms:.0} ms; at most 1000  {}",
        verdict(large <= 1000.0)
    );

    let mut rounds = Vec::new();
    let mut memory = [0.0f64; 2];
    for round in 0..options.rounds {
        // The same file that the snapshot is made of.
        let main = first.data_dir.join("db/2.sqlite");
        let copy = directory.join("copy");
        warm(&main, &copy);
        let began = Instant::now();
        assert!(Command::new("cp").args([&main, &copy]).status().unwrap().success());
        let cp = began.elapsed();
        // A follower syncs the snapshot before it acknowledges it, so the time of a copy with a sync is also shown.
        fs::File::open(&copy).unwrap().sync_all().unwrap();
        let durable = began.elapsed();
        fs::remove_file(&copy).unwrap();

        first.kill();
        first.start();
        // The log still holds the chunks of the load. Without this purge, the new node would get those entries instead
        // of a snapshot.
        client::try_once(first.http(), &Request::post("/snapshot?trailing_logs=0", String::new()))
            .await
            .expect("the log was purged");
        let idle = mebibytes(&first, "VmRSS:");
        let id = format!("late-{round}");
        warm(&main, &copy);
        let started = Instant::now();
        // The node is a non-voter, so that the cluster keeps its quorum when the node is killed.
        let mut late =
            server::prepare(&directory.join(&id), &["-node-id", &id, "-join", &first.raft(), "-raft-non-voter"]);
        late.spawn();
        // Wait until the node has joined, and begins to receive the snapshot.
        while fs::read_dir(late.data_dir.join("tmp")).map_or(0, Iterator::count) == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let began = Instant::now();
        let count = Request::get("/db/query?level=none&q=SELECT%20max(id)%20FROM%20item");
        let expected = format!("[[{}]]", LARGE / ROW);
        let is_there = |body: &[u8]| String::from_utf8_lossy(body).contains(&expected);
        while !client::try_once(late.http(), &count).await.is_some_and(|body| is_there(&body)) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let took = began.elapsed();
        rounds.push((cp.as_secs_f64() / took.as_secs_f64(), took, started.elapsed(), durable, cp));
        memory[0] = memory[0].max(mebibytes(&first, "VmHWM:") - idle);
        memory[1] = memory[1].max(mebibytes(&late, "VmHWM:") - idle);
        drop(late);
        fs::remove_dir_all(directory.join(&id)).unwrap();
        let remove =
            Request { method: hyper::Method::DELETE, ..Request::post("/remove", format!(r#"{{"id":"{id}"}}"#)) };
        client::try_once(first.http(), &remove).await.expect("the node was removed");
    }
    rounds.sort_by(|one, other| one.0.total_cmp(&other.0));
    let (ratio, ours, from_start, durable, cp) = rounds[options.rounds / 2];
    println!(
        "cluster snapshot         {ours:.2?}, {from_start:.2?} from the start of the new node; cp {cp:.2?} (with a sync {durable:.2?})   ratio {ratio:.2} ({:.2}..{:.2}), at least 0.50  {}",
        rounds[0].0,
        rounds[options.rounds - 1].0,
        verdict(ratio >= 0.5)
    );
    let [leader, follower] = memory;
    println!(
        "  peak memory over idle  leader {leader:.1} MiB, follower {follower:.1} MiB, at most 64  {}",
        verdict(leader.max(follower) <= 64.0)
    );
}

fn make(path: &Path) {
    let database = rusqlite::Connection::open(path).unwrap();
    let rows = LARGE / ROW;
    let sql = format!(
        "PRAGMA synchronous=OFF; PRAGMA journal_mode=MEMORY; CREATE TABLE item(id INTEGER PRIMARY KEY, body BLOB); \
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) \
         INSERT INTO item SELECT i, randomblob({}) FROM n;",
        ROW - 20
    );
    database.execute_batch(&sql).unwrap();
}

fn load(node: &Node, file: &Path) {
    let url = node.url("/db/load");
    let answer = ureq::post(url).send(fs::File::open(file).unwrap()).unwrap().into_body().read_to_string().unwrap();
    assert_eq!(answer, r#"{"results":[]}"#);
}
