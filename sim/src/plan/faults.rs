//! The faults that a run can have. To add a fault, add a variant and a row in `ALL`. The compiler then points to the
//! `match` that has to inject it ([`crate::nemesis`]).
//!
//! A run fails if a node stops by itself, unless `Machine::disturb` was called for its current process. `inject` in
//! `sim/src/nemesis/machine.rs` calls that function for the faults after which a node may stop, which are mostly disk
//! faults.

/// A fault of a single machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process is asked to stop, and shuts down gracefully.
    Stop,
    /// The process is killed between two operations, and the machine keeps running. The disk loses no writes, not even
    /// unsynced ones, so the node must not lose anything that it has acknowledged.
    Kill,
    /// The power fails between two operations. Writes that no fsync has covered are lost, torn or reordered.
    PowerLoss,
    /// The power fails in the middle of the work, at an operation on the disk. All writes and syncs must be in the
    /// right order to survive this.
    PowerLossMidway,
    /// One operation that changes the disk fails with EIO. The node may go on only if nothing depends on the operation.
    ChangeError,
    /// One read fails with EIO. The request that needed it fails, or the node stops.
    ReadError,
    /// One operation that changes the disk fails with ENOSPC.
    ChangeNoSpace,
    /// One sync fails, and its data is marked clean: it can be read until the power fails, but no later sync writes it.
    /// The node must stop, and must not acknowledge the data.
    FailedSync,
    /// The disk is nearly full for some seconds. Writes may be refused, but none may be half done. The node must also
    /// be able to start again (`docs/design/hazards.md#s57`).
    FullDisk,
    /// Work on the disk takes longer for some seconds. This affects either all lanes, or only one kind of lane, which
    /// the other lanes then overtake.
    SlowDisk,
    /// The process is paused for some time, beginning at any step of any of its tasks, and then goes on.
    Freeze,
    /// The wall clock jumps, perhaps back by years. Entries carry their own time, and nothing else may depend on the
    /// clock.
    ClockJump,
    /// A bit flips in the main file, the WAL or the checksum file. The corrupt data must not reach a client, another
    /// node or a backup.
    FlippedBit,
    /// A write to the main file, the WAL or the checksum file lands in the wrong place, and the disk reports success.
    MisdirectedWrite,
}

impl Fault {
    /// All faults with their weights.
    pub const ALL: &[(Self, u64)] = &[
        (Self::Stop, 2),
        (Self::Kill, 4),
        (Self::PowerLoss, 4),
        (Self::PowerLossMidway, 8),
        (Self::ChangeError, 4),
        (Self::ReadError, 2),
        (Self::ChangeNoSpace, 2),
        (Self::FailedSync, 3),
        (Self::FullDisk, 3),
        (Self::SlowDisk, 5),
        (Self::Freeze, 4),
        (Self::ClockJump, 2),
    ];

    /// The faults that corrupt the database silently, with their weights. Only a minority of the nodes can have them
    /// ([`Cluster::may_rot`](super::cluster::Cluster::may_rot)), so their weights are high to make up for that.
    pub const SILENT: &[(Self, u64)] = &[(Self::FlippedBit, 16), (Self::MisdirectedWrite, 16)];
}

/// A fault in the network between the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkFault {
    /// The nodes fall into two groups that can't reach each other.
    Partition,
    /// One node is cut off from all others, in both directions.
    Isolate,
    /// Everything that one node sends is lost, but it still receives.
    OneWay,
    /// Two groups can't reach each other, but one node can reach both.
    Bridge,
    /// Messages between two nodes are held back, and all delivered at once when the fault ends.
    Hold,
    /// Links between nodes fail now and then, and drop segments until they work again. The simulated TCP never
    /// retransmits, so a connection that has lost a segment stays silent.
    Loss,
    /// Messages between all nodes take much longer.
    Slow,
    /// The leader is cut off for about as long as its lease lasts, several times in a row. Others are elected while it
    /// may still believe that it leads (`docs/design/hazards.md#s36`).
    Depose,
    /// Half of what the leader receives from other nodes arrives late, and the other half overtakes it. The leader may
    /// therefore hear of its successor before or after messages that were sent earlier.
    Delay,
    /// All messages between nodes are held back for about as long as a lease lasts, then delivered at once. The leader
    /// loses its quorum for a moment, and goes on leading. Only used during loads.
    Pause,
}

impl NetworkFault {
    /// The faults that are drawn at random, with their weights.
    pub const ALL: &[(Self, u64)] = &[
        (Self::Partition, 4),
        (Self::Isolate, 4),
        (Self::OneWay, 3),
        (Self::Bridge, 3),
        (Self::Hold, 3),
        (Self::Loss, 2),
        (Self::Slow, 2),
        (Self::Depose, 4),
        (Self::Delay, 3),
    ];
}
