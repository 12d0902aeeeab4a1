//! Counts the events that happen in a run, to measure coverage. Runs in which nothing interesting happened prove
//! nothing, even if all of them pass.
//!
//! `xtask sim` adds up the counts of all runs of a *sweep*, which is a series of seeds. A sweep that is long enough to
//! check its coverage fails if one of the events in [`ALL`] has never happened.

use std::collections::BTreeMap;

/// Every kind of event that is counted, and that a sweep must reach.
pub const ALL: &[&str] = &[
    "clusters",
    "clusters: encrypted",
    "clusters: neighbours",
    "clusters: began with inherited data",
    "disasters",
    "promises: backups are isolated",
    "promises: followers forward or redirect",
    "promises: a restore overwrites",
    "promises: an unchanged database isn't uploaded again",
    "model: claims",
    "generated: writes",
    "generated: reads",
    "undo: writes",
    "undo: tables",
    "undo: databases",
    "undo: rows stayed",
    "undo: refused",
    "writes: queued, and shared an entry",
    "transactions: not committed",
    "past: queried",
    "past: queried by time",
    "uploads: removed",
    "changes: compared",
    "disks: nearly full throughout",
    "disks: full, and reads go on",
    "disks: power lost midway",
    "disks: too little space for writes",
    "calls",
    "operations: done",
    "operations: given up early",
    "peers.json recovery",
    "terms with a leader",
    "terms: another node leads",
    "pre-vote refused",
    "members: leader removed",
    "members: joined again with a new address",
    "members: got the address of another node",
    "members: incarnation adopted",
    "members: a copy refused",
    "members: recovery refused",
    "members: an old copy put back",
    "log suffix truncated",
    "log purged past a follower",
    "torn tail cut",
    "checkpoint resumed",
    "checksums: damage found",
    "checksums: database given up",
    "snapshots: begun",
    "snapshots: installed",
    "snapshots: installed after an attempt that was interrupted",
    "writes",
    "writes: queued",
    "writes: queued, and not waited for",
    "writes: queued before a stop",
    "writes: with a read",
    "writes: a statement ran out of time",
    "writes: refused",
    "writes: refused without a leader",
    "writes: refused for lack of space",
    "writes: client vanished",
    "writes: unknown",
    "writes: unknown to a patient client",
    "writes: redirected",
    "writes: forwarded again",
    "writes: forwarded, then unknown",
    "writes: pending when the lease expired",
    "writes: waited for the log",
    "transactions: committed",
    "transactions: whole",
    "transactions: only read",
    "transactions: commit refused",
    "transactions: sent again",
    "transactions: lost the write lock",
    "reads",
    "reads: of a slow client",
    "reads: client vanished",
    "reads: probes",
    "reads: the lease had run out",
    "reads: fresh",
    "reads: the body came later",
    "reads: stale",
    "reads: old pages kept",
    "registers: calls",
    "backups",
    "backups: binary",
    "backups: delete",
    "backups: vacuum",
    "backups: sql",
    "backups: compressed",
    "backups: noleader",
    "backups: of a slow client",
    "backups: client vanished",
    "backups: kept for a slow client",
    "loads",
    "boots",
    "loads: unknown",
    "loads: begun",
    "loads: commit proposed",
    "undo: settled",
    "loads: refused",
    "loads: aborted",
    "loads: garbage refused",
    "loads: client vanished",
    "loads: another was in progress",
    "loads: the nodes paused",
    "texts",
    "texts: refused",
    "uploads",
    "uploads: reported",
    "uploads: store refuses",
    "uploads: answer lost",
    "uploads: old answer",
    "uploads: no answer",
    "uploads: burst of refusals",
    "uploads: listings lag",
    "uploads: store full",
    "history: objects cold",
    "history: line begun",
    "history: end of the timeline found",
    "leases: given up",
    "members: taken for dead",
    "power failures: foreseen",
    "history: lines",
    "history: ends",
    "history: log of another node",
    "history: moments restored",
    "history: entries applied again",
    "history: times restored",
    "history: proved",
    "history: pages shared",
    "history: pages collected",
    "history: pages lost",
    "history: pages healed",
    "history: moments read on demand",
    "past: asked for",
    "past: read from a node",
    "history: objects not kept",
    "engines: changed",
    "engines: database taken over",
    "engines: entries passed over",
    "levels: raised",
    "versions: all nodes upgraded",
    "progress: with lasting faults",
    "progress: after an overload",
    "leaders: gave way",
    "leaders: gave up without a quorum",
    "pre-vote yielded",
    "requests: waited for a leader",
    "readiness: refused with a reason",
    "changes: delivered",
    "changes: answer lost",
    "changes: refused",
    "restarts",
    "restarts: on a full disk",
    "stops",
    "stops: disk full, and applied again",
];

/// Events that a sweep needn't reach, because they follow from an operator's mistakes, or need a situation that is
/// unlikely in a random run. Scenarios reach them instead.
const SCENARIOS: &[&str] = &[
    "attestation: wrong data found",
    "engines: entries recomputed",
    "history: entries missing after a change of SQLite",
    "history: entries missing before a change of SQLite",
    "history: given up on a full disk",
    "history: unclear times",
    "loads: committed under a new leader",
    "log purged past the archive",
    "members: clock set wrong",
    "members: kept out",
    "members: a replaced leader was asked",
    "members: refused",
    "vacuums: done in parts",
];

/// What has happened in a run.
#[derive(Clone, Debug, Default)]
pub struct Reached {
    counts: BTreeMap<&'static str, u64>,
    /// The kind of each fault that has really hit a node or the network.
    faults: Vec<String>,
}

impl Reached {
    /// Counts one more event.
    pub fn note(&mut self, what: &'static str) {
        self.add(what, 1);
    }

    /// Counts this many more events.
    pub fn add(&mut self, what: &'static str, times: u64) {
        self.counts.insert(what, self.count(what) + times);
    }

    /// Adds what has happened to another cluster.
    pub fn merge(&mut self, other: &Self) {
        other.counts.iter().for_each(|(what, times)| self.add(what, *times));
        self.faults.extend_from_slice(&other.faults);
    }

    /// Records a fault that has really hit a node or the network.
    pub fn fault(&mut self, kind: String) {
        self.faults.push(kind);
    }

    /// Returns the kind of each fault that has really hit a node or the network.
    pub fn faults(&self) -> impl ExactSizeIterator<Item = &str> {
        self.faults.iter().map(String::as_str)
    }

    pub fn count(&self, what: &'static str) -> u64 {
        let count = self.counts.get(what).copied();
        let is_known = count.is_some() || ALL.contains(&what) || SCENARIOS.contains(&what);
        assert!(is_known, "{what} is missing in `reached::ALL`");
        count.unwrap_or_default()
    }
}
