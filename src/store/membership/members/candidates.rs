//! Gathers what a leader knows about the voters that could follow it.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::Members;
use crate::leadership::succession::{Candidate, Database, Disk, Shortfall, successor};
use rqlite_raft::state::Follower;
use rqlite_raft::types::NodeId;

/// A successor needs this much space beyond its reserve. With less, its disk would be full after a few writes.
const FREE_BYTES_MIN: u64 = 4 << 20;

impl Members {
    /// Returns the other voters that answer this leader.
    pub(crate) fn candidates(&self) -> Vec<Candidate> {
        let timeout = self.core.options.timing.heartbeat_timeout;
        let answers = |it: &Follower<'_>| it.answered.is_some_and(|ago| ago < timeout);
        self.candidates_where(answers)
    }

    /// Returns the other voters for which `is_wanted` is true.
    pub(super) fn candidates_where(&self, is_wanted: impl Fn(&Follower<'_>) -> bool) -> Vec<Candidate> {
        let (ids, own_applied) = {
            let state = self.core.raft.state();
            let wanted = state.followers().filter(|it| it.is_voter && it.node.wants_vote && is_wanted(it));
            (wanted.map(|it| it.id.clone()).collect::<Vec<_>>(), state.applied().map_or(0, |id| id.index))
        };
        let due = self.due_index.load(Ordering::Relaxed);
        let candidate = |id: NodeId| {
            let report = self.core.raft.network.reports.of(id.as_str())?;
            let applied = report.applied;
            Some(Candidate {
                database: self.database(id.as_str(), report.is_damaged, report.is_waiting),
                is_connected: self.most_voters(|voter| {
                    !self.has_hung_disk(voter) && self.can_call(id.as_str(), voter) && self.can_call(voter, id.as_str())
                }),
                has_space: report.free_bytes == 0 || report.free_bytes >= FREE_BYTES_MIN,
                keeps_up: applied >= due,
                is_ahead: applied > own_applied,
                disk: Disk::of(report.sync_time, self.core.options.timing.heartbeat_timeout),
                sync_time: report.sync_time,
                quorum_call: report.quorum_call,
                applied,
                id,
            })
        };
        ids.into_iter().filter_map(candidate).collect()
    }

    /// Returns the voter to which this leader gives way if its database is damaged.
    pub(crate) fn successor_of_damaged(&self) -> Option<Candidate> {
        successor(&self.candidates(), Some(Shortfall::Database(Database::Damaged))).cloned()
    }

    /// Returns what the database of the node `id`, which may be this one, is good for.
    pub(crate) fn database(&self, id: &str, is_damaged: bool, is_waiting: bool) -> Database {
        let required = self.core.observed.get().required_fingerprint.clone();
        match self.introduction(id) {
            _ if is_damaged => Database::Damaged,
            _ if is_waiting => Database::Waiting,
            Some(hello) if !required.is_empty() && hello.fingerprint != required => Database::OtherSqlite,
            _ => Database::Current,
        }
    }

    /// False if most voters report that they can't open a connection to this leader.
    pub(crate) fn is_reachable(&self) -> bool {
        !self.most_voters(|voter| !self.can_call(voter, self.id()))
    }

    /// False if `caller` reports that it can't open a connection to `callee`.
    fn can_call(&self, caller: &str, callee: &str) -> bool {
        self.core.raft.network.reports.of(caller).is_none_or(|report| !report.unreachable.iter().any(|id| id == callee))
    }

    fn has_hung_disk(&self, id: &str) -> bool {
        let reported = || self.core.raft.network.reports.of(id).map(|report| report.sync_time).unwrap_or_default();
        let sync_time = if id == self.id() { self.disk_speed().busy_for } else { reported() };
        Disk::of(sync_time, self.core.options.timing.heartbeat_timeout) == Disk::Hung
    }

    fn most_voters(&self, is_so: impl Fn(&str) -> bool) -> bool {
        let state = self.core.raft.state();
        let voters: BTreeSet<&NodeId> = state.voters().collect();
        voters.iter().filter(|id| is_so(id.as_str())).count() * 2 > voters.len()
    }
}
