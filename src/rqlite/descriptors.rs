//! Divides the process's file descriptors, so that clients can't use up those that the log, the vote, a checkpoint or
//! other nodes need.

/// Descriptors for the node itself: log, vote, database, checkpoints, connections to other nodes, the runtime.
const RESERVED: usize = 128;

/// Minimum number of descriptors that are divided, even if the limit on open files leaves fewer.
const LEFT_MIN: usize = 256;

/// The maximum number of concurrent uses of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    /// Connections from clients. Each may need a second connection, which forwards its requests to the leader.
    pub connections: usize,
    /// Reads. Each needs four descriptors: the database, its WAL, a temporary file for sorting, and a file for the rows
    /// that its client hasn't read yet.
    pub reads: usize,
    /// Backups and loads. Each needs up to eight files while a copy of the database is checked or rewritten.
    pub transfers: usize,
    /// Connections from other nodes.
    pub peers: usize,
}

impl Shares {
    /// Divides `descriptors`: half for clients' connections, a quarter for reads, an eighth each for transfers and for
    /// other nodes.
    pub fn of(descriptors: usize) -> Self {
        let left = descriptors.saturating_sub(RESERVED).max(LEFT_MIN);
        Self { connections: left / 2 / 2, reads: left / 4 / 4, transfers: left / 8 / 8, peers: left / 8 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_what_the_node_needs() {
        check(64, [64, 16, 4, 32]);
        check(1024, [224, 56, 14, 112]);
        check(65_536, [16_352, 4_088, 1_022, 8_176]);

        #[track_caller]
        fn check(descriptors: usize, [connections, reads, transfers, peers]: [usize; 4]) {
            assert_eq!(Shares::of(descriptors), Shares { connections, reads, transfers, peers });
            let used = 2 * connections + 4 * reads + 8 * transfers + peers;
            assert!(used <= descriptors.saturating_sub(RESERVED).max(LEFT_MIN));
        }
    }
}
