//! The faults that a run can have. To add one, add a variant and a row in `ALL`. The compiler then asks for the code
//! that injects it ([`crate::nemesis`]).
//!
//! A run fails if a node stops by itself, unless `Machine::disturb` was called for its present process. `inject` in
//! `nemesis/machine.rs` calls it for the faults after which a node may stop, mostly those of the disk.

/// A fault of a single machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process is asked to stop, and shuts down gracefully.
    Stop,
    /// The process is killed between two operations, and the machine runs on. Nothing that was written is lost, so
    /// nothing that was acknowledged may be.
    Kill,
    /// The power fails between two operations. What no sync covered is lost, torn or reordered.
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
    /// Work on the disk takes longer for some seconds: all of it, or that of one kind of lane, which the others then overtake.
    SlowDisk,
    /// The process is paused for some time, beginning at any step of any of its tasks, and then goes on.
    Freeze,
    /// The wall clock jumps, perhaps back by years. Entries carry their own time, and nothing else may depend on the
    /// clock.
    ClockJump,
    /// A bit flips in the main file, the WAL or the checksums. No client may see it, and no other node or backup may get it.
    FlippedBit,
    /// A write to one of these files lands in the wrong place, and the disk reports success.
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

    /// The faults that damage the database silently, with their weights. Only a minority of the nodes has them
    /// ([`Cluster::may_rot`](super::cluster::Cluster::may_rot)), so they are frequent there.
    pub const SILENT: &[(Self, u64)] = &[(Self::FlippedBit, 16), (Self::MisdirectedWrite, 16)];
}

/// A fault in the network between the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkFault {
    /// The nodes fall into two groups that can't reach each other.
    Partition,
    /// One node can't reach the others, nor they it.
    Isolate,
    /// Everything that one node sends is lost, but it still receives.
    OneWay,
    /// Two groups can't reach each other, but one node can reach both.
    Bridge,
    /// Messages between two nodes are held back, and all delivered at once when the fault ends.
    Hold,
    /// Links between nodes fail now and then, and lose what is sent until they work again. Nothing is sent twice, so a
    /// connection that lost something falls silent.
    Loss,
    /// Messages between all nodes take much longer.
    Slow,
    /// The leader is cut off for about as long as its lease lasts, several times in a row. Others are elected while it
    /// may still believe that it leads (`docs/design/hazards.md#s36`).
    Depose,
    /// Half of what the leader receives from other nodes arrives late, and the other half overtakes it. So the leader
    /// may hear of its successor before or after messages that were sent earlier.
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
