//! The features of the server, and which pairs of them a run has used together. Each feature is tested alone by its own
//! tests, so the remaining bugs tend to be in the interaction of two features.
//!
//! `xtask sim` prints a table of all pairs. A sweep that is long enough to check its coverage fails if a possible pair
//! has occurred in none of its runs.

use rqlite::world::Event;

use crate::plan::options::{Options, Origin};
use crate::reached::Reached;

/// The name of a feature, and a function that tells whether a run has used it.
type Feature = (&'static str, fn(&Options, &Reached) -> bool);

const ALL: &[Feature] = &[
    ("transactions", |_, reached| reached.count(Event::TransactionCommitted) > 0),
    ("generated schemas", |_, reached| reached.count(Event::GeneratedWrite) > 0),
    ("shared entries", |_, reached| reached.count(Event::QueuedWriteSharedEntry) > 0),
    ("manual backups", |options, _| options.workload.backups > 0),
    ("loads", |_, reached| reached.count(Event::Load) + reached.count(Event::Boot) > 0),
    ("time travel", |_, reached| reached.count(Event::TimeTravelQuery) > 0),
    ("undo", |_, reached| reached.count(Event::WriteUndone) > 0),
    ("CDC", |_, reached| reached.count(Event::ChangeCompared) > 0),
    ("log archive", |_, reached| reached.count(Event::RecoveryPointRestored) > 0),
    ("timestamped backups", |options, _| options.storage.is_some_and(|storage| storage.is_timestamped)),
    ("encrypted backups", |options, _| options.storage.is_some_and(|storage| storage.is_encrypted)),
    ("shared store", |_, reached| reached.count(Event::NeighbourCluster) > 0),
    ("standby", |_, reached| reached.count(Event::StandbyRead) > 0),
    ("disaster", |_, reached| reached.count(Event::Disaster) > 0),
    ("takeover", |options, _| options.origin == Origin::Rqlite),
    ("upgrade", |_, reached| reached.count(Event::AllNodesUpgraded) > 0),
    ("Raft snapshots", |_, reached| reached.count(Event::SnapshotInstalled) > 0),
    ("foreign keys", |options, _| options.has_flag("-fk")),
    ("users", |options, _| options.has_flag("-auth")),
    ("TLS", |options, _| options.cluster.is_encrypted),
    ("full disks", |options, _| options.disk_bytes.is_some()),
    ("distance", |options, _| options.conditions.round_trip_ms > 0),
    ("slow fsyncs", |options, _| options.conditions.sync_ms > 0),
];

/// The pairs of features that can't occur in the same run.
const APART: &[(&str, &str)] = &[
    // A node drops undelivered changes when its disk is nearly full, so the delivered changes couldn't be compared with
    // the database.
    ("CDC", "full disks"),
    // A run that begins with the older version doesn't begin with a takeover.
    ("takeover", "upgrade"),
    // A standby stands still while two clusters write. `sim/tests/it/standby.rs` has that case.
    ("shared store", "standby"),
];

/// Returns each pair of features that can occur, and whether this run has used both.
pub fn pairs(options: &Options, reached: &Reached) -> Vec<(&'static str, &'static str, bool)> {
    let used: Vec<_> = ALL.iter().map(|(name, is_used)| (*name, is_used(options, reached))).collect();
    let pairs = used.iter().enumerate().flat_map(|(at, one)| used[at + 1..].iter().map(move |other| (one, other)));
    let pairs = pairs.filter(|(one, other)| !APART.contains(&(one.0, other.0)));
    pairs.map(|(one, other)| (one.0, other.0, one.1 && other.1)).collect()
}
