//! Decides whether a leader gives way, and who follows it. Nothing here waits or measures.
//!
//! There are two questions. Does the leader get its clients' work done ([`Leader::shortfall`])? Would a particular
//! voter do better ([`Candidate::does_better`])? The leader gives way only if the answers are no and yes, because a
//! change that doesn't help makes things worse: it ends transactions, and reads stop until the successor has applied
//! its whole log.
//!
//! `docs/design/replication.md#when-a-leader-gives-way` explains the limits.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::time::Duration;

use rqlite_raft::types::NodeId;

/// A successor's disk must be this many times faster than the leader's. Otherwise leadership would rotate endlessly in
/// a cluster whose disks are all slow.
const DISK_ADVANTAGE_MIN: u32 = 4;

/// The longest round trip that a cluster is meant for, whatever its timeouts. Below it, a distant leader may be what
/// the operator wants, because it is close to the clients.
///
/// Source: `docs/reference/clusters.md#choosing-rafts-timeouts`.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(700);

/// The longest fsync that counts as fast, whatever the timeouts. Raised timeouts don't make clients more patient, and at
/// this speed a checkpoint holds up their writes for four seconds.
const FAST_SYNC_MAX: Duration = Duration::from_millis(500);

/// What a node's database is good for, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Database {
    Damaged,
    /// It lacks entries. As the leader, its node could still recompute them.
    Waiting,
    /// It is complete, but the next write needs another SQLite.
    OtherSqlite,
    Current,
}

/// How a disk compares with the heartbeat timeout, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Disk {
    Hung,
    /// Its node would hardly get through an election.
    VerySlow,
    /// The eight fsyncs of a checkpoint hold up all writes for two heartbeat timeouts, or for four seconds.
    Slow,
    Fast,
}

impl Disk {
    pub(crate) fn of(sync_time: Duration, heartbeat_timeout: Duration) -> Self {
        match sync_time {
            time if time >= 5 * heartbeat_timeout => Self::Hung,
            time if time >= heartbeat_timeout => Self::VerySlow,
            time if time >= FAST_SYNC_MAX.min(heartbeat_timeout / 4) => Self::Slow,
            _ => Self::Fast,
        }
    }
}

/// What a leader knows about itself.
#[derive(Clone, Debug)]
pub(crate) struct Leader {
    pub database: Database,
    pub has_space: bool,
    /// False if most voters can't open a connection to it, so that they can't forward requests.
    pub is_reachable: bool,
    /// Whether work waits for this node for longer than a heartbeat timeout. Slow fsyncs alone don't cause that, because
    /// the followers can be a quorum without the leader.
    pub is_late: bool,
    /// Whether committed entries wait, and none has been applied for a heartbeat timeout.
    pub is_stuck: bool,
    pub disk: Disk,
    pub sync_time: Duration,
    /// How long a quorum takes to answer a heartbeat.
    pub round_trip: Duration,
}

/// A voter that answers the leader.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    pub id: NodeId,
    pub database: Database,
    /// Whether it and a majority of the voters can open connections to each other. Voters whose disks hang
    /// don't count, because they can't store their votes.
    pub is_connected: bool,
    pub has_space: bool,
    /// Whether it has applied what was committed a heartbeat timeout ago.
    pub keeps_up: bool,
    /// Whether it has applied an entry that the leader hasn't.
    pub is_ahead: bool,
    pub disk: Disk,
    pub sync_time: Duration,
    /// How long it needs to call a quorum on new connections, which takes two round trips or more.
    pub quorum_call: Option<Duration>,
    /// Index of the last entry that it has applied.
    pub applied: u64,
}

/// Why a leader doesn't get its clients' work done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortfall {
    Database(Database),
    Space,
    Unreachable,
    /// Even if writes still go on, the next checkpoint ends that.
    HungDisk(Duration),
    /// Work is late, and each fsync takes this long.
    SlowDisk(Duration),
    /// Nothing is applied, although the disk is fast. Usually a long statement is running.
    Stuck,
    /// Writes go on, but each has to wait for several round trips of this length.
    SlowLinks(Duration),
}

impl Shortfall {
    /// Returns for how many heartbeat timeouts a successor has to look better before the leader gives way.
    pub(crate) fn patience(self) -> u32 {
        match self {
            Self::Database(_) => 0,
            Self::HungDisk(_) => 1,
            Self::Space | Self::Unreachable | Self::SlowDisk(_) | Self::SlowLinks(_) => 4,
            // Nodes don't finish a long statement or a large checkpoint at the same moment.
            Self::Stuck => 20,
        }
    }

    /// Describes the leader.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Database(Database::Damaged) => "has a damaged database",
            Self::Database(Database::Waiting) => "waits for the database of another node",
            Self::Database(_) => "lacks the SQLite that the cluster requires",
            Self::Space => "has a full disk",
            Self::Unreachable => "can't be called by most voters",
            Self::HungDisk(_) => "has a disk that hangs",
            Self::SlowDisk(_) => "has a disk that is slow or hangs",
            Self::Stuck => "is held up by a long statement or other long work",
            Self::SlowLinks(_) => "has slow links to most voters",
        }
    }
}

impl Leader {
    /// Returns why this leader doesn't get its work done; `None` if it does.
    pub(crate) fn shortfall(&self) -> Option<Shortfall> {
        match () {
            () if self.database != Database::Current => Some(Shortfall::Database(self.database)),
            () if !self.has_space => Some(Shortfall::Space),
            () if !self.is_reachable => Some(Shortfall::Unreachable),
            () if self.disk == Disk::Hung => Some(Shortfall::HungDisk(self.sync_time)),
            () if self.is_late && self.disk != Disk::Fast => Some(Shortfall::SlowDisk(self.sync_time)),
            () if self.is_stuck => Some(Shortfall::Stuck),
            () => (self.round_trip > ROUND_TRIP_MAX).then_some(Shortfall::SlowLinks(self.round_trip)),
        }
    }
}

impl Candidate {
    /// Whether this voter would do better than a leader with `shortfall`.
    pub(crate) fn does_better(&self, shortfall: Shortfall) -> bool {
        let could_write = self.database == Database::Current && self.has_space && self.keeps_up;
        let is_better = match shortfall {
            // Such a leader isn't repaired until another node leads, even one that takes no writes either.
            Shortfall::Database(leaders) => self.database > leaders,
            // Such a leader still serves reads, which failed elections would stop.
            Shortfall::Space | Shortfall::Unreachable => could_write && self.disk > Disk::VerySlow,
            Shortfall::HungDisk(leaders) | Shortfall::SlowDisk(leaders) => {
                could_write && self.sync_time * DISK_ADVANTAGE_MIN < leaders
            }
            Shortfall::Stuck => could_write && self.is_ahead && self.disk == Disk::Fast,
            // Its own round trip is then less than half of the leader's, so leadership doesn't come back.
            Shortfall::SlowLinks(leaders) => {
                could_write && self.disk == Disk::Fast && self.quorum_call.is_some_and(|time| time < leaders)
            }
        };
        is_better && self.is_connected && self.disk != Disk::Hung
    }

    /// Orders the candidates by what clients would notice, the most important difference first.
    pub(crate) fn class(&self) -> impl Ord + use<> {
        (self.disk != Disk::Hung, self.database, self.is_connected, self.has_space, self.keeps_up, self.disk)
    }
}

/// Returns the best successor among `candidates`. `shortfall` is why the leader gives way, or `None` if it has to go
/// anyway, because it stops or an operator says so.
pub(crate) fn successor(candidates: &[Candidate], shortfall: Option<Shortfall>) -> Option<&Candidate> {
    let suitable = candidates.iter().filter(|it| shortfall.is_none_or(|shortfall| it.does_better(shortfall)));
    suitable.max_by_key(|it| (it.class(), it.applied, Reverse(it.sync_time)))
}
