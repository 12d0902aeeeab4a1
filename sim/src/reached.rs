//! Counts what happens in a run. Runs in which nothing happened prove nothing, even if all of them pass.
//!
//! `xtask sim` adds up the counts of all runs. A sweep of two hundred seeds or more fails if one of [`ALL`] is still
//! zero.
//!
//! Bugs often need a fault at a certain time. So a run also reports which events followed soon after which faults.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::world::clock;

/// An event and a fault are a pair if the event comes within this time after the fault.
const SOON: Duration = Duration::from_secs(1);

/// Every kind of event that is counted, and that a sweep must reach.
pub const ALL: &[&str] = &[
    "clusters",
    "clusters: encrypted",
    "disks: nearly full throughout",
    "disks: full, and reads go on",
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
    "reads: kept for a slow client",
    "registers: calls",
    "registers: judged",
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
    "loads: refused",
    "loads: aborted",
    "loads: committed under a new leader",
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
    "history: line begun",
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
    "progress: with a minority down",
    "readiness: refused with a reason",
    "changes: delivered",
    "changes: answer lost",
    "changes: refused",
    "restarts",
    "restarts: on a full disk",
    "stops",
    "stops: disk full, and applied again",
];

/// Events that a sweep needn't reach, because they follow from an operator's mistakes. Scenarios reach them.
const SCENARIOS: &[&str] = &[
    "attestation: wrong data found",
    "engines: entries recomputed",
    "history: entries missing after a change of SQLite",
    "history: entries missing before a change of SQLite",
    "history: unclear times",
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
    /// The kinds of all faults that the nodes could notice, and when they happened.
    faults: Vec<(Duration, String)>,
    /// For each event, the kinds of faults that it has followed soon.
    pairs: BTreeMap<&'static str, BTreeSet<String>>,
}

impl Reached {
    /// Counts one more event.
    pub fn note(&mut self, what: &'static str) {
        self.add(what, 1);
    }

    /// Counts this many more events.
    pub fn add(&mut self, what: &'static str, times: u64) {
        assert!(ALL.contains(&what) || SCENARIOS.contains(&what), "{what} is missing in `reached::ALL`");
        *self.counts.entry(what).or_default() += times;
        let now = clock::elapsed();
        for (at, fault) in self.faults.iter().rev() {
            if *at + SOON < now {
                break;
            }
            let faults = self.pairs.entry(what).or_default();
            if !faults.contains(fault) {
                faults.insert(fault.clone());
            }
        }
    }

    /// Records a fault that the nodes could notice.
    pub fn fault(&mut self, kind: String) {
        self.faults.push((clock::elapsed(), kind));
    }

    /// The kinds of all faults that the nodes could notice.
    pub fn faults(&self) -> impl ExactSizeIterator<Item = &str> {
        self.faults.iter().map(|(_, kind)| kind.as_str())
    }

    /// All pairs of a fault and an event that has followed it soon.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &'static str)> {
        self.pairs.iter().flat_map(|(what, faults)| faults.iter().map(|fault| (fault.as_str(), *what)))
    }

    pub fn count(&self, what: &'static str) -> u64 {
        self.counts.get(what).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_and_the_faults_just_before_it_are_pairs() {
        let mut reached = Reached::default();
        reached.fault("Kill".into());
        clock::publish(Duration::from_millis(1_500));
        reached.fault("Stop".into());
        clock::publish(Duration::from_millis(2_000));
        reached.note("loads");
        assert_eq!(reached.pairs().collect::<Vec<_>>(), [("Stop", "loads")]);
        assert_eq!(reached.faults().collect::<Vec<_>>(), ["Kill", "Stop"]);
    }
}
