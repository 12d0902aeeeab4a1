//! The events that the simulation counts, to measure its coverage and to time the steps of its scenarios.
//!
//! A node reports its events through [`Chaos::note`](super::Chaos::note). The simulation notes the others itself. A
//! long series of seeds must reach every event, except those that `sim/src/reached.rs` leaves to scenarios.

use std::fmt;

/// Declares [`Event`] from a table of variants and their printed names.
macro_rules! events {
    ($($variant:ident => $name:literal,)*) => {
        /// Something that has happened in a node, or in a simulated run.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Event {
            $(#[doc = concat!("Printed as `", $name, "`.")] $variant,)*
        }

        impl Event {
            /// Every event, in the order in which reports list them.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the name under which traces and reports print the event.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns the event that is printed as `name`.
            pub fn from_name(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

events! {
    Cluster => "clusters",
    EncryptedCluster => "clusters: encrypted",
    NeighbourCluster => "clusters: neighbours",
    ClusterWithInheritedData => "clusters: began with inherited data",
    Disaster => "disasters",
    BackupIsolationChecked => "promises: backups are isolated",
    ForwardingChecked => "promises: followers forward or redirect",
    RestoreOverwriteChecked => "promises: a restore overwrites",
    UnchangedUploadChecked => "promises: an unchanged database isn't uploaded again",
    ModelClaim => "model: claims",
    GeneratedWrite => "generated: writes",
    GeneratedRead => "generated: reads",
    WriteUndone => "undo: writes",
    TableUndone => "undo: tables",
    DatabaseUndone => "undo: databases",
    UndoLeftRows => "undo: rows stayed",
    UndoRefused => "undo: refused",
    QueuedWriteSharedEntry => "writes: queued, and shared an entry",
    TransactionNotCommitted => "transactions: not committed",
    TimeTravelQuery => "past: queried",
    TimeTravelQueryByTime => "past: queried by time",
    UploadRemoved => "uploads: removed",
    ChangeCompared => "changes: compared",
    DiskNearlyFullThroughout => "disks: nearly full throughout",
    DiskFullReadsContinue => "disks: full, and reads go on",
    PowerLostMidway => "disks: power lost midway",
    DiskTooFullForWrites => "disks: too little space for writes",
    Call => "calls",
    OperationDone => "operations: done",
    OperationGivenUpEarly => "operations: given up early",
    PeersJsonRecovery => "peers.json recovery",
    TermWithLeader => "terms with a leader",
    LeaderChanged => "terms: another node leads",
    PreVoteRefused => "pre-vote refused",
    LeaderRemoved => "members: leader removed",
    RejoinedWithNewAddress => "members: joined again with a new address",
    AddressReused => "members: got the address of another node",
    IncarnationAdopted => "members: incarnation adopted",
    NodeCopyRefused => "members: a copy refused",
    RecoveryRefused => "members: recovery refused",
    OldCopyPutBack => "members: an old copy put back",
    LogSuffixTruncated => "log suffix truncated",
    LogPurgedPastFollower => "log purged past a follower",
    TornTailCut => "torn tail cut",
    CheckpointResumed => "checkpoint resumed",
    DamageFound => "checksums: damage found",
    DatabaseAbandoned => "checksums: database given up",
    SnapshotBegun => "snapshots: begun",
    SnapshotInstalled => "snapshots: installed",
    SnapshotInstalledAfterInterruption => "snapshots: installed after an attempt that was interrupted",
    Write => "writes",
    WriteQueued => "writes: queued",
    WriteQueuedWithoutWait => "writes: queued, and not waited for",
    WriteQueuedBeforeStop => "writes: queued before a stop",
    WriteWithRead => "writes: with a read",
    WriteTimedOut => "writes: a statement ran out of time",
    WriteRefused => "writes: refused",
    WriteRefusedWithoutLeader => "writes: refused without a leader",
    WriteRefusedForSpace => "writes: refused for lack of space",
    WriteClientVanished => "writes: client vanished",
    WriteUnknown => "writes: unknown",
    WriteUnknownToPatientClient => "writes: unknown to a patient client",
    WriteRedirected => "writes: redirected",
    WriteForwardedAgain => "writes: forwarded again",
    WriteForwardedThenUnknown => "writes: forwarded, then unknown",
    WritePendingAtLeaseExpiry => "writes: pending when the lease expired",
    WriteWaitedForLog => "writes: waited for the log",
    TransactionCommitted => "transactions: committed",
    WholeTransaction => "transactions: whole",
    TransactionOnlyRead => "transactions: only read",
    TransactionCommitRefused => "transactions: commit refused",
    TransactionSentAgain => "transactions: sent again",
    TransactionLostWriteLock => "transactions: lost the write lock",
    Read => "reads",
    ReadBySlowClient => "reads: of a slow client",
    ReadClientVanished => "reads: client vanished",
    ReadProbe => "reads: probes",
    ReadAfterLeaseExpiry => "reads: the lease had run out",
    FreshRead => "reads: fresh",
    ReadBodyCameLater => "reads: the body came later",
    StaleRead => "reads: stale",
    ReadKeptOldPages => "reads: old pages kept",
    RegisterCall => "registers: calls",
    Backup => "backups",
    BinaryBackup => "backups: binary",
    DeleteModeBackup => "backups: delete",
    VacuumBackup => "backups: vacuum",
    SqlBackup => "backups: sql",
    CompressedBackup => "backups: compressed",
    NoLeaderBackup => "backups: noleader",
    BackupBySlowClient => "backups: of a slow client",
    BackupClientVanished => "backups: client vanished",
    BackupKeptForSlowClient => "backups: kept for a slow client",
    Load => "loads",
    Boot => "boots",
    LoadUnknown => "loads: unknown",
    LoadBegun => "loads: begun",
    LoadCommitProposed => "loads: commit proposed",
    UndoSettled => "undo: settled",
    LoadRefused => "loads: refused",
    LoadAborted => "loads: aborted",
    GarbageLoadRefused => "loads: garbage refused",
    LoadClientVanished => "loads: client vanished",
    LoadAlreadyInProgress => "loads: another was in progress",
    NodesPausedDuringLoad => "loads: the nodes paused",
    SqlTextLoad => "texts",
    SqlTextLoadRefused => "texts: refused",
    Upload => "uploads",
    UploadReported => "uploads: reported",
    ObjectStoreRefused => "uploads: store refuses",
    ObjectStoreAnswerLost => "uploads: answer lost",
    ObjectStoreAnswerStale => "uploads: old answer",
    ObjectStoreSilent => "uploads: no answer",
    ObjectStoreRefusalBurst => "uploads: burst of refusals",
    ObjectStoreListingsLag => "uploads: listings lag",
    ObjectStoreFull => "uploads: store full",
    ArchiveObjectsCold => "history: objects cold",
    TimelineBegun => "history: line begun",
    TimelineEndFound => "history: end of the timeline found",
    RecordOfAnotherRead => "uploads: another leader's change of the record read",
    LeaseGivenUp => "leases: given up",
    MemberTakenForDead => "members: taken for dead",
    PowerFailureForeseen => "power failures: foreseen",
    Timeline => "history: lines",
    TimelineEnd => "history: ends",
    ArchiveLogOfAnotherNode => "history: log of another node",
    ArchiveFinishedAlone => "history: finished without a quorum",
    RecoveryPointRestored => "history: moments restored",
    ArchiveEntriesReplayed => "history: entries applied again",
    RecoveryPointRestoredByTime => "history: times restored",
    BaseBackupProved => "history: proved",
    BaseBackupPagesShared => "history: pages shared",
    BaseBackupPagesCollected => "history: pages collected",
    BaseBackupPagesLost => "history: pages lost",
    BaseBackupPagesHealed => "history: pages healed",
    RecoveryPointReadOnDemand => "history: moments read on demand",
    TimeTravelRequested => "past: asked for",
    TimeTravelReadFromNode => "past: read from a node",
    ArchiveObjectsNotKept => "history: objects not kept",
    SqliteFingerprintChanged => "engines: changed",
    SqliteUpgradeDatabaseReceived => "engines: database taken over",
    SqliteUpgradeEntriesPassedOver => "engines: entries passed over",
    FormatVersionRaised => "levels: raised",
    AllNodesUpgraded => "versions: all nodes upgraded",
    ProgressWithLastingFaults => "progress: with lasting faults",
    ProgressAfterOverload => "progress: after an overload",
    DamageRepaired => "checksums: damage repaired",
    ContestedUndo => "undo: of values that were changed again",
    NamedPointRestored => "history: named points restored",
    QuorumReadsTimed => "exercises: reads that need a quorum",
    NodeCutOff => "exercises: a node without a quorum",
    LeaderRestarted => "exercises: a restart of the leader",
    FirstNodeReplaced => "exercises: the first node is replaced",
    PanicSurvived => "exercises: panics",
    AllNodesMoved => "exercises: all nodes move",
    DifferentNodeRepaired => "exercises: a node that differs",
    OldDataRefused => "exercises: data from before a recovery",
    TimelineRemoved => "exercises: a timeline is removed",
    OnlyNodeDamaged => "exercises: the only node is damaged",
    NewestStateRecovered => "exercises: a recovery",
    LostEndRefused => "exercises: a recovery without the newest objects",
    ClusterStopped => "exercises: all nodes stop",
    ObjectStoreHung => "exercises: the store hangs",
    StandbyRead => "standbys: reads",
    StandbyReadFresh => "standbys: reads with freshness",
    StandbyChecked => "standbys: digests compared",
    StandbyReplacedDatabase => "standbys: took another base backup",
    StandbyCaughtUp => "standbys: caught up",
    StandbyPromoted => "standbys: promoted",
    LeaderGaveWay => "leaders: gave way",
    LeaderGaveUpWithoutQuorum => "leaders: gave up without a quorum",
    PreVoteYielded => "pre-vote yielded",
    RequestWaitedForLeader => "requests: waited for a leader",
    NotReadyWithReason => "readiness: refused with a reason",
    ChangeDelivered => "changes: delivered",
    ChangeAnswerLost => "changes: answer lost",
    ChangeRefused => "changes: refused",
    Restart => "restarts",
    RestartOnFullDisk => "restarts: on a full disk",
    Stop => "stops",
    AppliedAgainAfterFullDisk => "stops: disk full, and applied again",
    AttestationFoundWrongData => "attestation: wrong data found",
    SqliteUpgradeEntriesRecomputed => "engines: entries recomputed",
    ArchiveGapAfterSqliteUpgrade => "history: entries missing after a change of SQLite",
    ArchiveGapBeforeSqliteUpgrade => "history: entries missing before a change of SQLite",
    ArchiveGivenUpOnFullDisk => "history: given up on a full disk",
    RecoveryTimeUnclear => "history: unclear times",
    LoadCommittedUnderNewLeader => "loads: committed under a new leader",
    LogPurgedPastArchive => "log purged past the archive",
    ClockSetWrong => "members: clock set wrong",
    MemberKeptOut => "members: kept out",
    ReplacedLeaderAsked => "members: a replaced leader was asked",
    MemberRefused => "members: refused",
    VacuumDoneInParts => "vacuums: done in parts",
}

impl fmt::Display for Event {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

/// Prints the quoted name. The trace of a scenario contains its steps in this form, and must not change when a variant
/// is renamed.
impl fmt::Debug for Event {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.name(), formatter)
    }
}
