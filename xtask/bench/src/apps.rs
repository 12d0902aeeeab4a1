//! `cargo xtask bench apps`: runs typical application workloads on rqlited, PostgreSQL and stock SQLite, and compares
//! them.
//!
//! All three databases get the same statements ([`workloads`]) from the same threads, through clients that do as little
//! as possible. Each commit is durable. The databases take turns in short rounds, because the speed of a machine
//! changes from minute to minute. Each line of the result shows the round with the median ratio. A run of all workloads
//! also draws the ratios as a chart for the README ([`plot`]).

mod ours;
mod plot;
mod postgres;
mod stock;
pub mod workloads;

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::measure::ROUND_TIME;
use crate::{Options, ROOT};
use ours::Ours;
pub use ours::Stream;
use plot::{Bar, Group};
use postgres::PostgresCluster;
use stock::Stock;
use workloads::{Form, Random, Statement, Work, Workload};

/// The round trip between two nodes of a cluster.
const ROUND_TRIP: Duration = Duration::from_millis(5);

/// How long each workload runs in the training for profile-guided optimisation.
const TRAINING_TIME: Duration = Duration::from_millis(350);

/// A database that is measured.
pub trait Database: Sync {
    fn connect(&self) -> Box<dyn Client + Send>;

    /// Returns the CPU time that the database has used so far. In a cluster, only the leader counts.
    fn processor_time(&self) -> Duration;
}

/// A connection to a [`Database`]. Its methods panic on any error except a [`Conflict`].
pub trait Client {
    fn run(&mut self, form: Form, statements: &[Statement]) -> Result<(), Conflict>;
}

/// The transaction was rolled back because it conflicted with another transaction, and has to be retried.
#[derive(Debug)]
pub struct Conflict;

/// What a database has done in one round.
#[derive(Clone, Copy)]
pub struct Measured {
    committed: usize,
    per_second: f64,
    p99: Duration,
    /// CPU time per commit. `conflicts` is also per commit.
    processor_time: Duration,
    conflicts: f64,
}

pub fn run(options: &Options) -> anyhow::Result<()> {
    println!(
        "Each database has three figures: transactions a second, p99 latency, and the server's CPU time for a transaction.\n"
    );
    let against = if options.against.is_some() { " the other server |" } else { "" };
    println!("| work | clients | nodes | rqlited | conflicts | PostgreSQL | ratio | stock SQLite |{against}");
    println!("|---|---|---|---|---|---|---|---|{}", if against.is_empty() { "" } else { "---|" });
    let mut groups = Vec::new();
    for (nodes, other) in [(1, "PostgreSQL, one node"), (3, "PostgreSQL, three nodes 5 ms apart")] {
        groups.push(Group { other, bars: compare(&options.directory.join(nodes.to_string()), nodes, options)? });
    }
    if options.only.is_empty() && options.against.is_none() {
        fs::write(Path::new(ROOT).join("docs/speed.svg"), plot::draw(&groups))?;
    }
    Ok(())
}

/// Measures the chosen workloads on this many nodes, and prints a line for each.
fn compare(directory: &Path, nodes: usize, options: &Options) -> anyhow::Result<Vec<Bar>> {
    let chosen: Vec<(Workload, usize)> = workloads::ALL
        .iter()
        .flat_map(|workload| workload.clients.map(|clients| (*workload, clients)))
        .filter(|(workload, clients)| options.is_chosen(&format!("{} | {clients} | {nodes} |", workload.name)))
        .collect();
    if chosen.is_empty() {
        return Ok(Vec::new());
    }
    let ours = Ours::start(&directory.join("ours"), nodes, None)?;
    let postgres = PostgresCluster::start(&directory.join("postgres"), nodes)?;
    let stock = (nodes == 1).then(|| Stock::create(&directory.join("stock.sqlite"))).transpose()?;
    let start_other = |program| Ours::start(&directory.join("other"), nodes, Some(program));
    let other = options.against.as_deref().map(start_other).transpose()?;
    let databases: [Option<&dyn Database>; 4] =
        [Some(&ours), Some(&postgres), stock.as_ref().map(|stock| stock as _), other.as_ref().map(|other| other as _)];

    let mut bars = Vec::new();
    let mut transfers = 0;
    for (Workload { name, work, form, is_drawn, .. }, clients) in chosen {
        let round = |_| databases.map(|database| Some(measure(database?, work, form, clients, ROUND_TIME)));
        let mut rounds: Vec<[Option<Measured>; 4]> = (0..options.rounds).map(round).collect();
        if work == Work::Transfer {
            transfers += rounds.iter().filter_map(|round| round[0]).map(|ours| ours.committed).sum::<usize>();
        }
        let rate = |measured: Option<Measured>| measured.map_or(0.0, |measured| measured.per_second);
        let ratio = |round: &[Option<Measured>; 4]| rate(round[0]) / rate(round[1]);
        rounds.sort_by(|one, other| ratio(one).total_cmp(&ratio(other)));
        let median = rounds[rounds.len() / 2];
        let [our_cell, postgres_cell, stock_cell, other_cell] = median.map(cell);
        println!(
            "| {name} | {clients} | {nodes} | {our_cell} | {:.2} | {postgres_cell} | {:.2} ({:.2}..{:.2}) | {stock_cell} |{}",
            median[0].map_or(0.0, |ours| ours.conflicts),
            ratio(&median),
            ratio(&rounds[0]),
            ratio(&rounds[rounds.len() - 1]),
            if other.is_some() { format!(" {other_cell} |") } else { String::new() },
        );
        if is_drawn {
            let name = format!("{name}, {clients} client{}", if clients == 1 { "" } else { "s" });
            bars.push(Bar { name, rate: rate(median[0]), ratio: ratio(&median) });
        }
    }
    ours.check_transfers(transfers);
    Ok(bars)
}

fn cell(measured: Option<Measured>) -> String {
    measured.map_or_else(String::new, |Measured { per_second, p99, processor_time, .. }| {
        format!("{per_second:.0}/s, {:.1} ms, {} µs", p99.as_secs_f64() * 1e3, processor_time.as_micros())
    })
}

/// Lets `clients` clients do `work` again and again for the given `time`. A latency includes the attempts that had a
/// conflict.
pub fn measure(database: &dyn Database, work: Work, form: Form, clients: usize, time: Duration) -> Measured {
    let mut connections: Vec<_> = (0..clients).map(|_| database.connect()).collect();
    let before = database.processor_time();
    let began = Instant::now();
    let run_client = |client: &mut dyn Client| {
        let mut random = Random::default();
        let mut latencies = Vec::new();
        let mut conflicts = 0;
        while began.elapsed() < time {
            let statements = work.statements(&mut random);
            let asked = Instant::now();
            while client.run(form, &statements).is_err() {
                conflicts += 1;
            }
            latencies.push(asked.elapsed());
        }
        (latencies, conflicts)
    };
    let (latencies, conflicts): (Vec<Vec<Duration>>, Vec<u32>) = thread::scope(|scope| {
        let threads: Vec<_> = connections.iter_mut().map(|client| scope.spawn(|| run_client(&mut **client))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).unzip()
    });
    let elapsed = began.elapsed();
    let used = database.processor_time() - before;
    let mut latencies = latencies.concat();
    latencies.sort_unstable();
    let committed = latencies.len();
    Measured {
        committed,
        per_second: committed as f64 / elapsed.as_secs_f64(),
        p99: latencies[committed * 99 / 100],
        processor_time: used / committed as u32,
        conflicts: f64::from(conflicts.iter().sum::<u32>()) / committed as f64,
    }
}

/// Runs each workload briefly, as training for profile-guided optimisation. The server is shut down cleanly, because
/// only then does it write its profile.
pub fn train(directory: &Path) -> anyhow::Result<()> {
    let ours = Ours::start(directory, 1, None)?;
    for workload in workloads::ALL {
        for clients in workload.clients {
            measure(&ours, workload.work, workload.form, clients, TRAINING_TIME);
        }
    }
    ours.stop();
    Ok(())
}
