//! A cluster of machines that differ in every way that is allowed: processors, stack sizes, time zones, locales, flags,
//! and builds. The nodes are restarted at random while clients send random statements. All nodes must have the same
//! data.
//!
//! To run it for a long time, with another build on one of the machines: `OTHER_RQLITED=$PWD/target/release/rqlited
//! cargo xtask test --test it unequal_machines -- --ignored`.

use std::cell::Cell;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{env, fs, thread};

use generator::random_sql::{Random, SCHEMA};
use harness::cluster::{Cluster, wait_until_formed};
use harness::length::rounds;
use harness::node::{Node, get, try_post};
use harness::wait::eventually;
use rqlite::db::database::Paths;
use rqlite::db::digest::digest;
use rusqlite::Connection;
use serde_json::{Value, json};
use ureq::Agent;

struct Machine {
    environment: &'static [(&'static str, &'static str)],
    /// Arguments of `ulimit`.
    limits: &'static [&'static str],
    flags: &'static [&'static str],
}

const MACHINES: [Machine; 3] = [
    Machine {
        // Makes the C library treat the processor as an older one, without AVX2 and FMA.
        environment: &[("GLIBC_TUNABLES", "glibc.cpu.hwcaps=-AVX2,-FMA,-FMA4"), ("TZ", "Asia/Tokyo")],
        limits: &["-s 2048"],
        flags: &["-raft-snap", "64", "-raft-snap-int", "50ms"],
    },
    Machine {
        environment: &[("RUST_MIN_STACK", "16777216"), ("LC_ALL", "de_DE.UTF-8"), ("TZ", "America/New_York")],
        limits: &[],
        flags: &["-raft-snap-wal-size", "65536", "-raft-snap-int", "200ms", "-db-max-ro-conns", "2"],
    },
    Machine { environment: &[], limits: &["-s 16384"], flags: &["-raft-snap-wal-size", "0"] },
];

const CLIENTS: u64 = 3;

/// Tables that already have the largest possible rowid, so that SQLite chooses the rowid of each further row at random.
const WITH_LARGEST_ROWID: &str =
    "CREATE TABLE drawn(id INTEGER PRIMARY KEY, v); CREATE TABLE drawn_too(v); CREATE TABLE renamed(a);
    INSERT INTO drawn VALUES (9223372036854775807, 0); INSERT INTO drawn_too(rowid) VALUES (9223372036854775807)";

/// Statements for which a process does extra preparation the first time it runs them. The random rowids that are drawn
/// afterwards must not depend on that.
const FIRST_USES: [&str; 5] = [
    "PRAGMA cache_size=2000",
    "ALTER TABLE renamed RENAME COLUMN a TO b; ALTER TABLE renamed RENAME COLUMN b TO a",
    "INSERT INTO renamed SELECT count(*) FROM pragma_table_info('drawn')",
    "CREATE TEMP TABLE scratch AS SELECT 1; DROP TABLE scratch",
    "ANALYZE renamed",
];

#[test]
fn unequal_machines_have_the_same_data() {
    let mut cluster = form(None);
    write_and_compare(&mut cluster, 1, 300);
}

#[test]
fn what_an_entry_draws_does_not_depend_on_what_the_process_has_done_before() {
    let mut node = Node::started(&["-raft-snap-int", "1h"]);
    node.execute(WITH_LARGEST_ROWID);
    for first_use in FIRST_USES {
        // This process runs the statement once before the entry that draws a rowid. The restarted process replays only
        // that entry, so there the statement runs for the first time.
        node.execute(first_use);
        assert_eq!(node.post("/snapshot", "").status, 200);
        let answer = node.post("/db/execute", json!([first_use, "INSERT INTO drawn(v) VALUES (1)"]).to_string());
        assert!(answer.is_success(), "{}", answer.text());
        let drawn = node.query("SELECT id FROM drawn");
        node.kill();
        node.start();
        assert_eq!(node.query("SELECT id FROM drawn"), drawn, "{first_use}");
    }
}

/// The content grows with each statement, and so does the time that a statement takes. The test therefore runs many
/// short rounds.
#[test]
#[ignore = "takes TEST_SECONDS, or half an hour: `cargo xtask ci unequal-machines` runs it"]
fn unequal_machines_have_the_same_data_for_long() {
    let other_build = env::var_os("OTHER_RQLITED");
    let mut cluster = form(other_build.as_deref().map(Path::new));
    for seed in rounds(100, 2, Duration::from_secs(1800)) {
        write_and_compare(&mut cluster, seed, 500);
    }
}

/// Forms a cluster, and restarts each node with the settings of one of the `MACHINES`. The second node gets
/// `other_build`, if there is one.
fn form(other_build: Option<&Path>) -> Cluster {
    let mut cluster = Cluster::form_with(3, &["-fk"]);
    if let Some(program) = other_build {
        cluster.nodes[1].program = program.into();
    }
    for (node, machine) in cluster.nodes.iter_mut().zip(&MACHINES) {
        machine.environment.iter().for_each(|(name, value)| node.set_env(name, value));
        node.set_limits(machine.limits);
        node.add_flags(machine.flags);
        restart(node, libc::SIGTERM);
    }
    cluster
}

fn restart(node: &mut Node, signal: libc::c_int) {
    node.signal(signal);
    node.wait();
    node.spawn();
    wait_until_formed(node);
}

/// Loads a new database, and restarts nodes until clients have sent `count` random statements. Then compares the nodes.
fn write_and_compare(cluster: &mut Cluster, seed: u64, count: usize) {
    let mut random = Random::new(seed);
    let file = new_database(&mut random);
    eventually("the new database is loaded", || cluster.nodes[0].post("/db/load", &file).is_success());

    let targets: Vec<_> = cluster.nodes.iter().map(|node| (node.agent(), node.url(""))).collect();
    let sent = AtomicUsize::new(0);
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            let targets = &targets;
            let sent = &sent;
            scope.spawn(move || {
                let mut random = Random::new(seed * 1_000 + client);
                while sent.load(Ordering::Relaxed) < count {
                    sent.fetch_add(send(targets, &mut random), Ordering::Relaxed);
                }
            });
        }
        while sent.load(Ordering::Relaxed) < count {
            let until = sent.load(Ordering::Relaxed) + random.below(count as u32 / 2) as usize;
            eventually("writes go on", || sent.load(Ordering::Relaxed) >= until.min(count));
            let signal = if random.percent(50) { libc::SIGKILL } else { libc::SIGTERM };
            restart(&mut cluster.nodes[random.below(3) as usize], signal);
        }
    });
    compare(cluster, seed);
}

/// Makes a database file with everything that the random statements need.
fn new_database(random: &mut Random) -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("new");
    let connection = Connection::open(&path).unwrap();
    for sql in SCHEMA.iter().copied().chain(random.views().iter().map(String::as_str)) {
        connection.execute_batch(sql).unwrap();
    }
    connection.execute_batch(WITH_LARGEST_ROWID).unwrap();
    drop(connection);
    fs::read(path).unwrap()
}

/// Sends a random request to one node after the other, until one answers. Returns the number of its statements.
fn send(targets: &[(Agent, String)], random: &mut Random) -> usize {
    let (path, body, count) = if random.percent(3) {
        let number = random.below(1_000) as usize;
        ("/db/load", random.text(number), 1)
    } else if random.percent(15) {
        let sqls =
            [random.one(&FIRST_USES), "INSERT INTO drawn(v) VALUES (1)", "INSERT INTO drawn_too VALUES (1), (2)"];
        ("/db/execute", json!(sqls).to_string(), 1)
    } else {
        let count = if random.percent(60) { 1 } else { 1 + random.below(6) as usize };
        let sqls: Vec<_> = (0..count).map(|_| random.statement()).collect();
        let paths = ["/db/execute", "/db/execute", "/db/execute?transaction", "/db/request", "/db/request?transaction"];
        (random.one(&paths), json!(sqls).to_string(), count)
    };
    let next = Cell::new(random.below(targets.len() as u32) as usize);
    eventually("a node answers", || {
        let (agent, url) = &targets[next.replace((next.get() + 1) % targets.len())];
        try_post(agent, &format!("{url}{path}"), body.as_bytes()).is_ok_and(|answer| answer.status != 503)
    });
    count
}

/// Checks that all nodes have computed the same, and have the same content.
#[track_caller]
fn compare(cluster: &Cluster, seed: u64) {
    // A node that was just restarted shows its digest after the next entry.
    eventually("a write succeeds", || {
        cluster.nodes[0].post("/db/execute", r#"["DELETE FROM log WHERE what = 'again'"]"#).is_success()
    });
    let attestation = |node: &Node| node.status("store.attestation");
    eventually("all nodes have applied the same entries", || {
        let found: Vec<Value> = cluster.nodes.iter().map(attestation).collect();
        let is_same = |key: &str| found.iter().all(|one| one[key] == found[0][key]);
        let is_complete = found[0]["index"] != 0 && is_same("index");
        assert!(!is_complete || is_same("digest"), "seed {seed}: {found:#?}");
        assert!(found.iter().all(|one| one["different"] == json!([])), "seed {seed}: {found:#?}");
        is_complete
    });

    // Equal digests aren't enough: a node that differed would have been repaired by now. But it would have kept a copy
    // of its old database, so check for that.
    for node in &cluster.nodes {
        let [kept, _] = Paths::new(&node.data_dir).different();
        assert!(!kept.exists(), "seed {seed}: a node had other data than the others\n{}", node.log());
    }

    let directory = tempfile::tempdir().unwrap();
    let content = |(number, node): (usize, &Node)| {
        let backup = get(node, "/db/backup?noleader&fmt=delete");
        assert_eq!(backup.status, 200, "{}", backup.text());
        let path = directory.path().join(format!("{}.sqlite", number + 1));
        fs::write(&path, backup.body).unwrap();
        digest(&Connection::open(path).unwrap()).unwrap()
    };
    let contents: Vec<_> = cluster.nodes.iter().enumerate().map(content).collect();
    if contents.iter().any(|content| *content != contents[0]) {
        panic!("seed {seed}: the nodes have different databases: see {}", directory.keep().display());
    }
}
