//! `cargo bench --bench speed`: compares rqlited with a minimal server, the baseline ([`floor`]).
//!
//! Both are measured in turn, in the same run. The result is the ratio of their rates, because machines are noisy. The
//! server's CPU time for each answer is also shown, because it is less noisy. Client and server share the machine's
//! cores, in both cases. With `--plot FILE`, the results are also drawn ([`plot`]). With `--train`, nothing is
//! measured: the server only gets a load ([`training`]).
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod alone;
mod attestation;
mod client;
mod cluster;
mod distance;
mod floor;
mod history;
mod plot;
mod postgres;
mod server;
mod tls;
mod training;
mod transactions;

use std::path::Path;
use std::time::Duration;

use client::Ask;
use plot::{Bar, Group};
use server::Server;

/// The allocator of rqlited, so that the baseline has the same.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ROUNDS: usize = 5;
const MANY: usize = 64;

/// A comparison of rqlited with the baseline.
struct Comparison {
    name: &'static str,
    /// The request to rqlited.
    ours: Ask,
    /// The request to the baseline.
    floors: Ask,
    connections: usize,
    /// The ratio that rqlited should reach.
    aim: f64,
}

fn main() {
    let mut arguments: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    if let [flag, directory] = arguments.as_slice()
        && flag == "--floor"
    {
        return floor::serve(Path::new(directory));
    }
    let picture = arguments.iter().position(|argument| argument == "--plot").map(|at| {
        let file = arguments.remove(at + 1);
        arguments.remove(at);
        file
    });
    let chosen: Vec<_> =
        comparisons().into_iter().filter(|comparison| is_chosen(comparison.name, &arguments)).collect();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    if arguments == ["--train"] {
        return runtime.block_on(training::run(directory.path()));
    }
    attestation::run(&directory.path().join("attestation"), &arguments);
    runtime.block_on(cluster::run(directory.path(), &arguments));
    let beside_postgres = runtime.block_on(alone::run(&directory.path().join("alone"), &arguments));
    runtime.block_on(transactions::run(&directory.path().join("transactions"), &arguments));
    runtime.block_on(tls::run(&directory.path().join("tls"), &arguments));
    runtime.block_on(history::run(&directory.path().join("history"), &arguments));
    if chosen.is_empty() {
        return;
    }
    runtime.block_on(async {
        let floor = Server::floor(&directory.path().join("floor"));
        let ours = Server::node(&directory.path().join("node"), "1", &[]);
        ours.ready().await;
        let create = "[\"CREATE TABLE foo(id INTEGER NOT NULL PRIMARY KEY, name TEXT)\"]";
        client::rate(&ours.address, 1, &Ask::post("/db/execute", create.into()), Duration::from_nanos(1)).await;
        for server in [&floor, &ours] {
            let insert = Ask::post("/db/execute", inserts(100));
            client::rate(&server.address, 1, &insert, Duration::from_nanos(1)).await;
        }
        let mut bars = Vec::new();
        for comparison in chosen {
            bars.push(comparison.run(&ours, &floor).await);
        }
        if let Some(file) = picture {
            let mut groups = vec![Group { other: "a minimal server without Raft", bars }];
            if !beside_postgres.is_empty() {
                groups.push(Group { other: "PostgreSQL, each write durable", bars: beside_postgres });
            }
            std::fs::write(file, plot::draw(&groups)).unwrap();
        }
    });
}

fn comparisons() -> Vec<Comparison> {
    let hello = Ask::get("/hello");
    let write = Ask::post("/db/execute", inserts(1));
    let batch = Ask::post("/db/execute", inserts(100));
    let read = |level: &str| Ask::get(&format!("/db/query?level={level}&q=SELECT%20*%20FROM%20foo%20WHERE%20id=1"));
    let compare = |name, ours: &Ask, floors: &Ask, connections, aim| Comparison {
        name,
        ours: ours.clone(),
        floors: floors.clone(),
        connections,
        aim,
    };
    vec![
        compare("write, 1 connection", &write, &write, 1, 0.60),
        compare("write, 64 connections", &write, &write, MANY, 0.55),
        compare("batches of 100", &batch, &batch, MANY, 0.60),
        compare("read none", &read("none"), &read("none"), MANY, 0.70),
        compare("read weak", &read("weak"), &read("none"), MANY, 0.70),
        compare("read linearizable", &read("linearizable"), &read("none"), MANY, 0.50),
        compare("read strong / write", &read("strong"), &write, MANY, 0.60),
        compare("queued write / empty", &Ask::post("/db/execute?queue", inserts(1)), &hello, MANY, 0.80),
    ]
}

/// Whether to run the benchmark `name`: `names` is empty, or `name` contains one of them.
fn is_chosen(name: &str, names: &[String]) -> bool {
    names.is_empty() || names.iter().any(|chosen| name.contains(chosen.as_str()))
}

fn verdict(is_reached: bool) -> &'static str {
    if is_reached { "ok" } else { "MISSED" }
}

fn inserts(count: usize) -> String {
    serde_json::to_string(&vec!["INSERT INTO foo(name) VALUES('fiona')"; count]).unwrap()
}

impl Comparison {
    async fn run(&self, ours: &Server, floor: &Server) -> Bar {
        let mut rounds = Vec::new();
        let mut cpu = [Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            let floors = floor.measure(self.connections, &self.floors, &mut cpu[1]).await;
            let ours = ours.measure(self.connections, &self.ours, &mut cpu[0]).await;
            rounds.push((ours / floors, ours, floors));
        }
        rounds.sort_by(|one, other| one.0.total_cmp(&other.0));
        let (ratio, ours, floors) = rounds[ROUNDS / 2];
        let [our_cpu, floors_cpu] = cpu.map(|mut cpu| {
            cpu.sort_by(f64::total_cmp);
            cpu[ROUNDS / 2]
        });
        println!(
            "{:<24} {ours:>8.0}/s {our_cpu:>5.0} us   baseline {floors:>8.0}/s {floors_cpu:>5.0} us   ratio {ratio:.2} ({:.2}..{:.2}), \
             at least {:.2}  {}",
            self.name,
            rounds[0].0,
            rounds[ROUNDS - 1].0,
            self.aim,
            verdict(ratio >= self.aim),
        );
        Bar { name: self.name, rate: ours, ratio }
    }
}
