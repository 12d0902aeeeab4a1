//! Scenarios: runs that play a fixed series of faults instead of drawing faults from the seed. Most of them show that a
//! known bug of a similar system can't happen here.
//!
//! Clients, invariants and final checks are the same as in every run. A scenario adds its steps, and the events that
//! must have happened in it. To add a scenario, add a row to the file of its topic, and its name in
//! `sim/tests/it/scenarios.rs`.
//!
//! A name that begins with `s` and a number refers to a known bug in `docs/design/hazards.md`, one with `h` to
//! a hazard there. The others, with `f`, play faults that aren't on that page; their numbers mean nothing.

mod backups;
mod disks;
mod members;
mod requests;
mod snapshots;
mod upgrades;
mod uploads;

use rqlite::world::Event;

use super::cluster::{Cluster, Node};
use super::steps::Step::{self, *};
use super::storage::Storage;
use super::workload::{WRITES, Workload};

#[derive(Debug)]
pub struct Scenario {
    pub name: &'static str,
    /// Number of nodes of each kind, as in [`Cluster`].
    pub voters: u64,
    pub late: u64,
    pub non_voters: u64,
    /// See [`Options::tick_ms`](super::options::Options::tick_ms).
    pub tick_ms: u64,
    pub workload: Workload,
    pub node: Node,
    /// The object store for automatic backups.
    pub storage: Option<Storage>,
    pub steps: &'static [Step],
    /// Events that must have happened at the end.
    pub reaches: &'static [Event],
    /// Events that may have happened at most this often.
    pub at_most: &'static [(Event, u64)],
}

/// A workload that keeps some writes in flight all the time.
const MANY: Workload = Workload { pause_ms: 5, reads: 5, backups: 0, ..WRITES };
const LOADS: Workload = Workload { loads: 12, texts: 4, filler_bytes: 2 << 20, ..WRITES };
/// A workload whose clients never ask for a leadership transfer, so that only the scenario's steps change the leader.
const LED: Workload = Workload { keeps_leader: true, backups: 0, ..WRITES };
const NODE: Node = Node { snapshot_entries: 16, snapshot_wal_bytes: 0, snapshot_interval_ms: 200, flags: &[] };

const BASE: Scenario = Scenario {
    name: "",
    voters: 3,
    late: 0,
    non_voters: 0,
    tick_ms: 10,
    workload: WRITES,
    node: NODE,
    storage: None,
    steps: &[],
    reaches: &[],
    at_most: &[],
};

const PURGED: Step = Until(Event::LogPurgedPastFollower);
/// Follows [`PURGED`], and waits until the entries are really gone. openraft keeps the log entries that it is sending,
/// so it purges them only after sending to the follower has failed once more.
const CUT: Step = Wait(3_000);
const INSTALLED: Step = Until(Event::SnapshotInstalled);
const TAKEN_OVER: Step = Until(Event::SqliteUpgradeDatabaseReceived);
const WRITTEN: Step = Until(Event::Write);

pub fn all() -> impl Iterator<Item = &'static Scenario> {
    [backups::ALL, disks::ALL, upgrades::ALL, members::ALL, requests::ALL, snapshots::ALL, uploads::ALL]
        .into_iter()
        .flatten()
}

pub fn find(name: &str) -> Option<&'static Scenario> {
    all().find(|scenario| scenario.name == name)
}

impl Scenario {
    pub fn cluster(&self) -> Cluster {
        let Self { voters, late, non_voters, .. } = *self;
        let begins_old = self.steps.iter().any(|step| matches!(step, Upgrade(_)));
        Cluster { voters, late, non_voters, late_ms: 12_000, begins_old, ..Cluster::default() }
    }

    /// Returns an error message if a required event didn't happen, or if an event happened too often.
    pub fn verdict(&self, count: impl Fn(Event) -> u64) -> Option<String> {
        if let Some(event) = self.reaches.iter().find(|event| count(**event) == 0) {
            return Some(format!("the scenario never reached: {event}"));
        }
        let (event, most) = self.at_most.iter().find(|(event, most)| count(*event) > *most)?;
        Some(format!("the scenario reached {} times, {most} are allowed: {event}", count(*event)))
    }
}
