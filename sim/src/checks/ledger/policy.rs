//! Says which acknowledged writes the log archive has to have, and where a timeline may end.
//!
//! Source: `docs/reference/log-archive.md#retention`, `docs/reference/log-archive.md#base-backups-and-timelines`.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use super::Ledger;
use super::timeline::{Timeline, View};
use crate::checks::operations::Index;

/// Checks the acknowledged `writes` from the first entry of a `timeline` to its last. Each has its index, and the time
/// at which it was applied.
///
/// All of them must have been uploaded. Those from `kept_from` on must still be restorable, unless they need a lost
/// object. Retention doesn't keep an older base backup in the place of one whose pages are lost.
pub fn check_writes(timeline: &Timeline, writes: &[(Index, Duration)], kept_from: Duration) -> Result<(), String> {
    let [uploaded, spared, certain] =
        [View::Uploaded, View::WithoutRetention, View::Certain].map(|view| timeline.points(view));
    let own = timeline.first().index..=timeline.end();
    for (index, applied) in writes.iter().filter(|(index, _)| own.contains(index)) {
        if !uploaded.contains(index) {
            return Err(format!("archive: the write at {index} is left out of {timeline:?}"));
        }
        let base = timeline.roots().rfind(|root| root.index <= *index).map_or(0, |root| root.index);
        let is_promised = *applied >= kept_from && spared.contains(index) && !timeline.has_lost_base(base..=*index);
        if is_promised && !certain.contains(index) {
            return Err(format!(
                "retention: the write at {index}, of {applied:?}, is gone, although all from {kept_from:?} on are to \
                 be kept: {timeline:?}"
            ));
        }
    }
    Ok(())
}

/// What has happened to the nodes of a cluster.
pub struct Nodes<'a> {
    /// The name of each node that has installed a snapshot, and the index of that snapshot.
    pub snapshots: &'a [(String, Index)],
    /// Whether a node lacked disk space at some time in an interval. It then gives up the log that isn't archived.
    pub lacked_space: &'a dyn Fn(Range<Duration>) -> bool,
}

/// Why a timeline has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// A boot, a recovery with `peers.json`, or a change of SQLite.
    Operator,
    /// A node lacks the entries before a snapshot that it has installed. If only the leader lacks them, another voter
    /// of its quorum has them. It takes two such nodes to form a quorum without them.
    Snapshots,
    FullDisk,
    LostObject,
}

/// Returns why the manual lets the timeline `new` follow `old`, whose last entry was applied at the time `ended`.
pub fn reason_to_end(
    [old, new]: [&Timeline; 2],
    ended: Duration,
    ledger: &Ledger,
    nodes: &Nodes<'_>,
) -> Option<Reason> {
    let (before, after) = (old.first(), new.first());
    let began = *new.written.start();
    let gap = old.end()..=after.index;
    let lacking = nodes.snapshots.iter().filter(|(_, index)| gap.contains(index)).map(|(node, _)| node);
    let has_lost_object = ledger.losses().any(|loss| loss.at <= began && old.has_needed(&loss.name));
    if before.incarnation != after.incarnation || before.fingerprint_since != after.fingerprint_since {
        Some(Reason::Operator)
    } else if BTreeSet::from_iter(lacking).len() >= 2 {
        Some(Reason::Snapshots)
    } else if (nodes.lacked_space)(ended..began) {
        Some(Reason::FullDisk)
    } else {
        has_lost_object.then_some(Reason::LostObject)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::ledger;
    use super::*;

    #[test]
    fn a_write_stays_until_it_expires_or_is_lost() {
        let writes = [(15, Duration::from_secs(1)), (25, Duration::from_secs(3))];
        for (story, kept_from, violation) in [
            ("b10 s11-20 b20 s21-30", 0, None),
            ("b10 s11-14 b20 s21-30", 9, Some("archive: the write at 15 is left out")),
            ("b10 s11-20 b20 s21-30 -b10", 1, Some("retention: the write at 15")),
            ("b10 s11-20 b20 s21-30 -b10", 2, None),
            ("b10 s11-20 b20 s21-30 -s21", 2, Some("retention: the write at 25")),
            ("b10 s11-20 b20 s21-30 !s21", 0, None),
            ("b10 s11-20 b20 s21-30 !p20 -b10", 2, None),
            ("b10 s11-20 b20 s21-30 !s11 -p20", 2, Some("retention: the write at 25")),
        ] {
            let result = check_writes(&ledger(story).timelines()[0], &writes, Duration::from_secs(kept_from));
            assert_eq!(result.is_err(), violation.is_some(), "{story}: {result:?}");
            assert!(result.err().zip(violation).is_none_or(|(why, want)| why.starts_with(want)), "{story}");
        }
    }

    #[test]
    fn only_a_fault_at_its_end_lets_a_timeline_end() {
        const PLAIN: &str = "b10 s11-20 @u b30";
        for (story, snapshots, full_at, want) in [
            (PLAIN, [("n2", 20), ("n3", 30)], 99, Some(Reason::Snapshots)),
            (PLAIN, [("n2", 22), ("n2", 25)], 99, None),
            (PLAIN, [("n2", 19), ("n3", 25)], 99, None),
            (PLAIN, [("n2", 25), ("n3", 31)], 0, None),
            (PLAIN, [("n2", 0); 2], 2, Some(Reason::FullDisk)),
            ("b10 s11-20 !s11 @u b30", [("n2", 0); 2], 99, Some(Reason::LostObject)),
            ("b10 s11-20 @u b30 @t !s11", [("n2", 0); 2], 99, None),
        ] {
            let ledger = ledger(story);
            let all = ledger.timelines();
            let snapshots = snapshots.map(|(node, index)| (node.to_string(), index));
            let lacked_space = |interval: Range<Duration>| interval.contains(&Duration::from_secs(full_at));
            let nodes = Nodes { snapshots: &snapshots, lacked_space: &lacked_space };
            let found = reason_to_end([&all[0], &all[1]], Duration::from_secs(1), &ledger, &nodes);
            assert_eq!(found, want, "{story} {snapshots:?} {full_at}");
        }
    }
}
