//! The features of the server, and which of them have met in a run. Each is tried alone by its own tests; bugs hide where two meet.
//!
//! `xtask sim` makes a table of all pairs. A sweep that is long enough to check its coverage fails if a pair that can occur never has.

use crate::plan::options::{Options, Origin};
use crate::reached::Reached;

/// The name of a feature, and whether a run has used it.
type Feature = (&'static str, fn(&Options, &Reached) -> bool);

const ALL: &[Feature] = &[
    ("transactions", |_, reached| reached.count("transactions: committed") > 0),
    ("generated schemas", |_, reached| reached.count("generated: writes") > 0),
    ("shared entries", |_, reached| reached.count("writes: queued, and shared an entry") > 0),
    ("manual backups", |options, _| options.workload.backups > 0),
    ("loads", |_, reached| reached.count("loads") + reached.count("boots") > 0),
    ("time travel", |_, reached| reached.count("past: queried") > 0),
    ("undo", |_, reached| reached.count("undo: writes") > 0),
    ("CDC", |_, reached| reached.count("changes: compared") > 0),
    ("log archive", |_, reached| reached.count("history: moments restored") > 0),
    ("timestamped backups", |options, _| options.storage.is_some_and(|storage| storage.is_timestamped)),
    ("encrypted backups", |options, _| options.storage.is_some_and(|storage| storage.is_encrypted)),
    ("shared store", |_, reached| reached.count("clusters: neighbours") > 0),
    ("disaster", |_, reached| reached.count("disasters") > 0),
    ("takeover", |options, _| options.origin == Origin::Rqlite),
    ("upgrade", |_, reached| reached.count("versions: all nodes upgraded") > 0),
    ("Raft snapshots", |_, reached| reached.count("snapshots: installed") > 0),
    ("foreign keys", |options, _| options.has_flag("-fk")),
    ("users", |options, _| options.has_flag("-auth")),
    ("TLS", |options, _| options.cluster.is_encrypted),
    ("full disks", |options, _| options.disk_bytes.is_some()),
    ("distance", |options, _| options.conditions.round_trip_ms > 0),
    ("slow fsyncs", |options, _| options.conditions.sync_ms > 0),
];

/// The pairs that can't occur.
const APART: &[(&str, &str)] = &[
    // Undelivered changes are dropped when the disk is nearly full, so nothing could be compared.
    ("CDC", "full disks"),
    // The older version takes over nothing.
    ("takeover", "upgrade"),
];

/// Returns each pair of features that can occur, and whether this run has used both.
pub fn pairs(options: &Options, reached: &Reached) -> Vec<(&'static str, &'static str, bool)> {
    let used: Vec<_> = ALL.iter().map(|(name, is_used)| (*name, is_used(options, reached))).collect();
    let pairs = used.iter().enumerate().flat_map(|(at, one)| used[at + 1..].iter().map(move |other| (one, other)));
    let pairs = pairs.filter(|(one, other)| !APART.contains(&(one.0, other.0)));
    pairs.map(|(one, other)| (one.0, other.0, one.1 && other.1)).collect()
}
