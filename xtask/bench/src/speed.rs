//! `cargo xtask bench speed`: compares rqlited with a minimal server ([`baseline`]), or with another build of rqlited.
//!
//! The two servers are measured alternately, in the same run. The result is the ratio of their rates, because absolute
//! rates vary too much with the state of the machine. The server's CPU time and context switches for each response are
//! also shown, because they are less noisy. For both servers, the client shares the machine's cores with the server.

pub mod baseline;

use std::env;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use harness::node::Node;
use tokio::runtime::Runtime;

use crate::client::{self, Request};
use crate::measure::{ROUND_TIME, Ratio, median};
use crate::requests::{CREATE, MANY, batch, queued_write, read, write};
use crate::{Options, node};

/// The ratio that a server should reach if another build of it is the baseline (`--against`).
const REGRESSION_RATIO_MIN: f64 = 0.95;

/// A comparison of rqlited with the baseline.
struct Comparison {
    name: &'static str,
    /// The request to rqlited.
    ours: Request,
    /// The request to the baseline.
    theirs: Request,
    connections: usize,
    /// The ratio that rqlited should reach.
    target: f64,
}

/// What a server has done in one round.
struct Round {
    per_second: f64,
    /// CPU time per response. `switches` is also per response.
    processor_us: f64,
    switches: f64,
}

pub fn run(options: &Options) -> anyhow::Result<()> {
    let mut chosen = comparisons();
    chosen.retain(|comparison| options.is_chosen(comparison.name));
    ensure!(!chosen.is_empty(), "--only chooses no line");
    println!("a bare write and fsync take {:.1?}", fsync_time(&options.directory.join("fsync"))?);

    let mut other = node::prepare(&options.directory.join("other"), &[]);
    if let Some(program) = &options.against {
        other.program.clone_from(program);
        other.start();
        other.execute(CREATE);
        for comparison in &mut chosen {
            comparison.theirs = comparison.ours.clone();
            comparison.target = REGRESSION_RATIO_MIN;
        }
    } else {
        other.program = env::current_exe()?;
        other.set_flags(&[baseline::FLAG]);
        other.start();
    }
    let ours = node::start(&options.directory.join("ours"), &[]);
    ours.execute(CREATE);
    Runtime::new()?.block_on(async {
        for server in [&other, &ours] {
            client::try_once(None, server.http(), &batch()).await.expect("the first rows were inserted");
        }
        for comparison in chosen {
            comparison.run(&ours, &other, options.rounds).await;
        }
    });
    Ok(())
}

fn comparisons() -> Vec<Comparison> {
    let compare = |name, ours, theirs, connections, target| Comparison { name, ours, theirs, connections, target };
    vec![
        compare("write, 1 connection", write(), write(), 1, 0.60),
        compare("write, 64 connections", write(), write(), MANY, 0.55),
        compare("batches of 100", batch(), batch(), MANY, 0.60),
        compare("read none", read("none"), read("none"), MANY, 0.70),
        compare("read weak", read("weak"), read("none"), MANY, 0.70),
        compare("read linearizable", read("linearizable"), read("none"), MANY, 0.50),
        compare("read strong / write", read("strong"), write(), MANY, 0.60),
        compare("queued write / empty", queued_write(), Request::get("/hello"), MANY, 0.80),
    ]
}

/// Returns how long a small write and its fsync take, in a new file at `path` whose blocks were written before.
fn fsync_time(path: &Path) -> anyhow::Result<Duration> {
    const WRITES: u32 = 2000;
    let record = [2; 200];
    let file = File::create(path)?;
    file.write_all_at(&record.repeat(WRITES as usize), 0)?;
    file.sync_all()?;
    let began = Instant::now();
    for number in 0..WRITES {
        file.write_all_at(&record, u64::from(number) * record.len() as u64)?;
        file.sync_data()?;
    }
    Ok(began.elapsed() / WRITES)
}

impl Comparison {
    async fn run(&self, ours: &Node, baseline: &Node, count: usize) {
        let mut our_rounds = Vec::new();
        let mut their_rounds = Vec::new();
        for _ in 0..count {
            their_rounds.push(Round::measure(baseline, self.connections, &self.theirs).await);
            our_rounds.push(Round::measure(ours, self.connections, &self.ours).await);
        }
        let rates = our_rounds.iter().zip(&their_rounds).map(|(ours, theirs)| (ours.per_second, theirs.per_second));
        let Ratio { ratio, ours, theirs, min, max } = Ratio::of(rates.collect());
        println!(
            "{:<24} {ours:>8.0}/s {}   baseline {theirs:>8.0}/s {}   ratio {ratio:.2} ({min:.2}..{max:.2}), at least {:.2}  {}",
            self.name,
            median_costs(&our_rounds),
            median_costs(&their_rounds),
            self.target,
            if ratio >= self.target { "ok" } else { "MISSED" },
        );
    }
}

impl Round {
    async fn measure(server: &Node, connections: usize, request: &Request) -> Self {
        let processor_time = server.processor_time();
        let switches = server.switches();
        let began = Instant::now();
        let responses = client::repeat(None, server.http(), connections, request, ROUND_TIME).await as f64;
        Self {
            per_second: responses / began.elapsed().as_secs_f64(),
            processor_us: (server.processor_time() - processor_time).as_secs_f64() * 1e6 / responses,
            // The switches of a thread that has ended no longer count.
            switches: server.switches().saturating_sub(switches) as f64 / responses,
        }
    }
}

fn median_costs(rounds: &[Round]) -> String {
    let processor_us = median(rounds.iter().map(|round| round.processor_us));
    let switches = median(rounds.iter().map(|round| round.switches));
    format!("{processor_us:>5.0} µs {switches:>4.1} switches")
}
