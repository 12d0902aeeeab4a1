//! The options of a cluster as a whole: which nodes it has, and which faults and changes affect several of them.

use std::time::Duration;

use super::faults::NetworkFault;
use super::steps::MISTAKES;
use crate::random::Random;

/// Command-line options of all nodes.
#[derive(Clone, Copy, Debug)]
pub struct Node {
    pub snapshot_entries: u64,
    pub snapshot_wal_bytes: u64,
    pub snapshot_interval_ms: u64,
    /// Further arguments.
    pub flags: &'static [&'static str],
}

impl Node {
    /// The server's defaults.
    pub const DEFAULT: Self =
        Self { snapshot_entries: 8192, snapshot_wal_bytes: 4 << 20, snapshot_interval_ms: 10_000, flags: &[] };
}

/// The nodes, the faults in the network between them, and what the operator does.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// Number of nodes that form the cluster together. With 0 or 1, a single node starts it alone.
    pub voters: u64,
    /// Number of voters that join later.
    pub late: u64,
    /// Number of read replicas. They also join later.
    pub non_voters: u64,
    /// When the nodes that join are started, in milliseconds.
    pub late_ms: u64,
    /// The faults that the network can have, with their weights.
    pub faults: Vec<(NetworkFault, u64)>,
    /// Shortest and longest time between two of these faults.
    pub fault_gap_ms: (u64, u64),
    /// Shortest and longest time between two calls of the operator.
    pub operator_gap_ms: (u64, u64),
    /// Time from the start of the chaos phase until the whole cluster goes down and is recovered with a `peers.json`.
    pub recovery: Option<Duration>,
    /// Whether the nodes find each other by DNS, and not by a list of addresses.
    pub discovers: bool,
    /// Whether the nodes talk to each other with TLS.
    pub is_encrypted: bool,
    /// Whether the nodes begin with an older version. In a random run, all of them are upgraded during the chaos phase.
    pub begins_old: bool,
    /// Whether this cluster is a *neighbour*: the single node `o1`, which runs beside the main cluster and has the same
    /// backup settings.
    pub is_neighbour: bool,
    /// Time from the start of the chaos phase until an operator makes a mistake, and the position of that mistake in
    /// [`MISTAKES`].
    pub mistake: Option<(Duration, usize)>,
}

impl Cluster {
    pub fn draw(mut random: Random) -> Self {
        // `voters` below is often 1, because runs with a single node are the fastest, and find the bugs that need no
        // second node.
        let begins_old = random.fork("versions").chance(1, 5);
        let voters = random.one_of([1, 1, 1, 2, 3, 3, 3, 3, 4, 5]);
        if voters == 1 && random.chance(1, 2) {
            return Self { voters, begins_old, ..Self::default() };
        }
        let gap = random.between(500, 4_000);
        let operator_gap = random.between(1_000, 8_000);
        // A single node may grow into three, of which two can go on without the first.
        let late = if voters == 1 { random.one_of([0, 1, 2, 2, 2]) } else { random.below(2) };
        let non_voters = random.below(4) / 2;
        let late_ms = random.between(1_000, 30_000);
        let mut mistakes = random.fork("mistakes");
        Self {
            voters,
            late,
            non_voters,
            late_ms,
            faults: NetworkFault::ALL.iter().copied().filter(|_| random.chance(2, 3)).collect(),
            fault_gap_ms: (gap, gap + random.between(500, 4_000)),
            operator_gap_ms: (operator_gap, operator_gap + random.between(1_000, 8_000)),
            recovery: random.chance(1, 4).then(|| Duration::from_millis(random.between(2_000, 25_000))),
            discovers: random.chance(1, 4),
            is_encrypted: random.fork("tls").chance(1, 4),
            begins_old,
            is_neighbour: false,
            mistake: (voters >= 3 && mistakes.chance(1, 2)).then(|| {
                // The last mistake needs a read replica, and read replicas start late.
                let number = mistakes.below(MISTAKES.len() as u64 - u64::from(non_voters == 0)) as usize;
                let begins_ms = if number + 1 == MISTAKES.len() { late_ms } else { 0 };
                (Duration::from_millis(begins_ms + mistakes.between(2_000, 10_000)), number)
            }),
        }
    }

    pub fn names(&self) -> Vec<String> {
        if self.is_neighbour {
            return vec!["o1".into()];
        }
        let voters = (1..=self.voters.max(1) + self.late).map(|number| format!("n{number}"));
        voters.chain((1..=self.non_voters).map(|number| format!("r{number}"))).collect()
    }

    /// Whether there is more than one node.
    pub fn is_cluster(&self) -> bool {
        self.names().len() > 1
    }

    /// Whether the disk of the node `name` may silently corrupt its database. An intact copy has to remain, whichever
    /// nodes the operator removes. Corruption is therefore limited to clusters with at least three voters, and there to
    /// the read replica and one voter. That voter is not `n1`, which the operator never removes.
    pub fn may_rot(&self, name: &str) -> bool {
        self.voters >= 3 && ["n3", "r1"].contains(&name)
    }

    pub fn has_joiners(&self) -> bool {
        self.late + self.non_voters > 0
    }

    /// When the node `name` is started for the first time.
    pub fn begins(&self, name: &str) -> Duration {
        if self.is_first(name) { Duration::ZERO } else { Duration::from_millis(self.late_ms) }
    }

    /// Addresses of the nodes that form the cluster, separated by commas. `address` returns the address of a node.
    pub fn hosts(&self, address: impl Fn(&str) -> String) -> String {
        (1..=self.voters.max(1)).map(|number| address(&format!("n{number}"))).collect::<Vec<_>>().join(",")
    }

    /// Arguments by which the node `name` finds the others. `address` returns the address of a node.
    pub fn arguments(&self, name: &str, address: impl Fn(&str) -> String) -> Vec<String> {
        let join = format!("-join={}", self.hosts(address));
        match () {
            // A single node has no cluster to join. If the plan has only one node, machines with other names start
            // clusters of their own.
            () if self.voters <= 1 && (self.is_first(name) || !self.is_cluster()) => Vec::new(),
            () if self.is_first(name) => {
                let find = if self.discovers { "-disco-mode=dns".into() } else { join };
                vec![format!("-bootstrap-expect={}", self.voters), find]
            }
            () => {
                let is_non_voter = !name.starts_with('n');
                let tries = ["-join-attempts=100000".into(), "-join-interval=1s".into()];
                [join, format!("-raft-non-voter={is_non_voter}")].into_iter().chain(tries).collect()
            }
        }
    }

    /// Whether the node `name` is one of those that form the cluster.
    pub fn is_first(&self, name: &str) -> bool {
        (1..=self.voters.max(1)).any(|number| name == format!("n{number}"))
    }
}
