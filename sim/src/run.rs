//! One run of one seed, from the first line of the trace to the verdict.

mod cluster;
mod exercises;
mod final_checks;
mod phases;
mod standby;
mod takeover;

use std::backtrace::Backtrace;
use std::collections::BTreeSet;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;

use crate::cluster::shared::Phase;
use crate::driver::{self, Network};
use crate::plan::options::{Options, Origin};
use crate::reached::Reached;
use crate::world::clock;
use crate::world::log::NodeLogs;
use crate::world::trace::{Digest, Trace};
use cluster::Clusters;

/// How to run a seed.
#[derive(Clone, Debug)]
pub struct Manner<'a> {
    /// File for the trace. Without it, there is no trace.
    pub trace: Option<&'a Path>,
    /// If false, randomness comes from the system, and the run can't be repeated.
    pub is_seeded: bool,
}

/// The results of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// Digest of the trace, if there is one.
    pub digest: Option<Digest>,
    pub simulated: Duration,
    /// Names of all parts that can be left out of the run ([`crate::plan::parts`]), including the faults that it has
    /// already left out.
    pub parts: Vec<String>,
    /// Number of operations that changed the first node's disk.
    pub changes: u64,
    pub reached: Reached,
    /// Why the seed failed. `None`: it passed.
    pub failure: Option<String>,
}

/// Runs the seed of `options`. Call this only once in a process, because SQLite's list of VFSs and tokio's task numbers
/// belong to the process.
pub fn run(options: &Options, manner: &Manner<'_>) -> anyhow::Result<Report> {
    let trace = manner.trace.map_or(Ok(Trace::silent()), Trace::start).context("cannot create the file of --trace")?;
    driver::enter(manner.is_seeded.then_some(options.seed));
    let log = NodeLogs::new(trace.clone());
    tracing::subscriber::set_global_default(log.clone())?;
    let clusters = Clusters::new(options, manner.is_seeded, trace.clone(), log);
    let network =
        Network { tick_ms: options.tick_ms, latency_ms: options.latency_ms, window: 65_536, is_shuffled: true };
    let failure = caught(|| {
        let played = driver::drive(options.seed, network, |driver| play(driver, options.clone(), clusters.clone()));
        played.and_then(|()| clusters.judge()).err()
    });
    let (reached, faults, changes) = clusters.totals();
    let failure = failure.or_else(|| options.scenario?.verdict(|event| reached.count(event)));
    failure.iter().for_each(|why| trace.line(format_args!("FAILED: {why}")));
    let mut known = BTreeSet::new();
    let parts = options.parts().into_iter().map(String::from).chain(faults).filter(|part| known.insert(part.clone()));
    let report = Report {
        digest: trace.digest(),
        simulated: clock::elapsed(),
        parts: parts.collect(),
        changes,
        reached,
        failure,
    };
    // Skip the destructors. The process ends soon, and they would only get in the way.
    std::mem::forget(clusters);
    Ok(report)
}

/// The script of a run. It runs a cluster, and then its successor if the cluster is lost in a disaster. A neighbour may
/// share the object store with the last of these clusters.
async fn play(driver: driver::Driver, mut options: Options, clusters: Clusters) {
    let predecessor = (options.origin == Origin::Rqlite).then(|| takeover::Rqlite::new(&options, clusters.outsider()));
    let mut main = clusters.start(&driver, &options, predecessor.as_ref().map(takeover::Rqlite::initial_data));
    predecessor.iter().for_each(|rqlite| rqlite.leave_files(&main.machines));
    clusters.serve(&driver, &main);
    let standby = clusters.start_standby(&driver, &options);
    main.standby.clone_from(&standby);
    if options.disaster.is_some() {
        main.work(&driver).await;
        if let Some(standby) = standby.as_ref().filter(|standby| standby.is_to_be_promoted()) {
            let result = standby.take_over(&main.shared).await;
            standby.shared.history().record_check(result);
            return;
        }
        options = options.successor();
        let initial_data = main.initial_data_after_disaster(&mut options);
        main = clusters.start(&driver, &options, Some(initial_data));
        main.standby = standby;
        clusters.serve(&driver, &main);
    }
    let neighbour = async {
        let options = options.neighbour()?;
        while main.shared.phase() <= Phase::Chaos && !main.has_backup() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        if main.shared.phase() <= Phase::Chaos {
            let initial_data = (options.origin == Origin::Store).then(|| main.initial_data_of_a_copy());
            clusters.start(&driver, &options, initial_data).beside(&main).work(&driver).await;
        }
        Some(())
    };
    futures::join!(main.work(&driver), neighbour);
}

/// Runs `run`, and returns a panic of the harness or of a node's task as the reason why the seed failed.
fn caught(run: impl FnOnce() -> Option<String>) -> Option<String> {
    let first: Arc<OnceLock<String>> = Arc::default();
    let hook = first.clone();
    panic::set_hook(Box::new(move |panicked| {
        // Only the first panic counts. Later panics are its consequences: turmoil panics too when a task panics.
        if hook.set(panicked.to_string().replace('\n', " ")).is_ok() {
            eprintln!("{panicked}\n{}", Backtrace::capture());
        }
    }));
    let result = panic::catch_unwind(AssertUnwindSafe(run));
    drop(panic::take_hook());
    // Some panics don't end the node (`rqlite::world::panics`). They are bugs too, so the run fails.
    result.unwrap_or_default().or_else(|| first.get().cloned())
}
