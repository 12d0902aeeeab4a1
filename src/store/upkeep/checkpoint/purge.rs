//! Decides how much of the log is kept after a checkpoint.
//!
//! A window of recent entries is kept, unless the log is too long. The leader also keeps the entries that reachable
//! followers still need, and the entries after a snapshot that is being sent. Without those, the receiver would need
//! another snapshot right after this one, again and again (`docs/design/hazards.md#s56`).
//!
//! The log that is kept for other nodes is limited in bytes, so a follower that was away for long gets a snapshot
//! instead. If there is a log archive, every node also keeps each entry until it is archived.

use super::Checkpointer;
use rqlite_raft::log::{GROWTH, SEGMENT_BYTES};
use rqlite_raft::state::Follower;

/// Maximum size of the log that is kept for other nodes. If the database is larger than this, its size is the limit,
/// because sending a snapshot would take longer than sending the log.
const KEPT_BYTES_MAX: u64 = 64 << 20;

// The size of the log is counted in whole segments. With a limit below two segments, the log would always count as too
// long.
const _: () = assert!(KEPT_BYTES_MAX >= 2 * GROWTH * SEGMENT_BYTES);

/// Maximum size of the log that is kept for the archive. The size of the database is added to this limit, because right
/// after a load, the log contains the whole database.
const UNARCHIVED_BYTES_MAX: u64 = 1 << 30;

/// The size of the log, and the nodes that still need it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Retention {
    /// Index of the last checkpoint.
    pub checkpoint: u64,
    /// Number of entries before the checkpoint that are kept even if no follower needs them. Ignored if the log is
    /// longer than [`KEPT_BYTES_MAX`].
    pub window: u64,
    pub log_bytes: u64,
    pub database_bytes: u64,
    /// Index of the last entry that each reachable follower has.
    pub followers: Vec<u64>,
    /// Like `followers`, for followers that haven't answered for a while. The log is not kept for them; they get a
    /// snapshot.
    pub away: Vec<u64>,
    /// Index of the oldest snapshot that is being sent.
    pub outgoing: Option<u64>,
    /// Index of the last archived entry; `None` if there is no archive. That entry is kept too, because a leader uses
    /// it to verify that the archive belongs to the same log. While the base backup of a load is missing, this is at most
    /// the first entry of that load.
    pub archived: Option<u64>,
    /// Free disk space in bytes.
    pub free: u64,
}

impl Retention {
    /// Returns the index up to which the log may be purged; 0 if nothing may be purged.
    pub(crate) fn purge(&self) -> u64 {
        match self.archived {
            Some(archived) if !self.is_too_long() => self.purge_for_nodes().min(archived.saturating_sub(1)),
            _ => self.purge_for_nodes(),
        }
    }

    /// Whether the log takes so much space that it isn't kept for the archive.
    fn is_too_long(&self) -> bool {
        self.log_bytes > (UNARCHIVED_BYTES_MAX + self.database_bytes).min(self.free)
    }

    fn purge_for_nodes(&self) -> u64 {
        let is_long = self.log_bytes > KEPT_BYTES_MAX;
        let upto = if is_long { self.checkpoint } else { self.checkpoint.saturating_sub(self.window) };
        if self.log_bytes > KEPT_BYTES_MAX.max(self.database_bytes) {
            return upto;
        }
        self.followers.iter().copied().chain(self.outgoing).fold(upto, u64::min)
    }

    /// Whether purging the log up to `index` removes entries that a follower doesn't have yet.
    pub(crate) fn is_past_a_follower(&self, index: u64) -> bool {
        self.followers.iter().chain(&self.away).any(|matched| *matched < index)
    }
}

impl Checkpointer {
    /// Whether the log that is kept for the archive has to be purged even without new writes. On a full disk, no write
    /// can trigger a checkpoint until the log has been purged.
    pub(super) fn keeps_too_much(&self) -> bool {
        let retention = self.retention(0, 0);
        retention.archived.is_some() && retention.log_bytes > KEPT_BYTES_MAX && retention.is_too_long()
    }

    /// Collects who still needs the log before the checkpoint at index `checkpoint`. `window` is the number of entries
    /// before the checkpoint to keep.
    pub(super) fn retention(&self, checkpoint: u64, window: u64) -> Retention {
        let mut followers = Vec::new();
        let mut away = Vec::new();
        for Follower { answered, matched, .. } in self.core.raft.state().followers() {
            let is_away = answered.is_none_or(|ago| ago > self.core.options.checkpoint.away_after);
            let nodes = if is_away { &mut away } else { &mut followers };
            nodes.push(matched.unwrap_or(0));
        }
        let archived = {
            let observed = self.core.observed.get();
            let oldest_load = observed.applied.unarchived_loads.first().map_or(u64::MAX, |load| load.load_id);
            let needed = observed.applied.archived.min(oldest_load);
            (!observed.applied.timeline.is_empty()).then_some(needed)
        };
        Retention {
            checkpoint,
            window,
            log_bytes: self.core.raft.log.stats().bytes,
            // If the size can't be read, as little of the log as possible is kept.
            database_bytes: self.core.free_space.used().unwrap_or(0),
            followers,
            away,
            outgoing: self.core.raft.network.snapshots.outgoing.oldest(),
            archived,
            free: self.core.free_space.bytes().unwrap_or(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_log_is_kept_for_those_who_need_it() {
        let retention = Retention { checkpoint: 100, window: 20, ..Retention::default() };
        check(retention.clone(), 80);
        check(Retention { window: 200, ..retention.clone() }, 0);
        check(Retention { window: 0, ..retention.clone() }, 100);
        // The log is too long for the window.
        check(Retention { log_bytes: 65 * MIB, ..retention.clone() }, 100);
        check(Retention { followers: vec![95, 60], ..retention.clone() }, 60);
        check(Retention { followers: vec![95, 85], ..retention.clone() }, 80);
        check(Retention { outgoing: Some(50), ..retention.clone() }, 50);
        check(Retention { outgoing: Some(50), followers: vec![0], ..retention.clone() }, 0);
        // The log is too long to be kept for others.
        check(Retention { outgoing: Some(50), log_bytes: 65 * MIB, ..retention.clone() }, 100);
        // Sending a large database takes longer than sending this log.
        check(Retention { outgoing: Some(50), log_bytes: 65 * MIB, database_bytes: 70 * MIB, ..retention.clone() }, 50);
        // The archive needs its last entry, unless the log becomes too long or the disk too full.
        let archive = Retention { archived: Some(40), free: 2000 * MIB, ..retention };
        check(Retention { log_bytes: 1024 * MIB, ..archive.clone() }, 39);
        check(Retention { log_bytes: 1025 * MIB, ..archive.clone() }, 100);
        check(Retention { log_bytes: 1025 * MIB, database_bytes: 1100 * MIB, ..archive.clone() }, 39);
        check(Retention { log_bytes: 1150 * MIB, database_bytes: 1100 * MIB, ..archive.clone() }, 39);
        check(Retention { log_bytes: 500 * MIB, free: 400 * MIB, ..archive.clone() }, 100);
        check(Retention { archived: Some(90), ..archive }, 80);

        #[track_caller]
        fn check(retention: Retention, want: u64) {
            assert_eq!(retention.purge(), want, "{retention:?}");
        }
    }
}
