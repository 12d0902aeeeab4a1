//! Scenarios about automatic backups, the log archive, and change data capture.

use rqlite::world::Event;

use super::{BASE, CUT, INSTALLED, LED, MANY, NODE, PURGED, Scenario, TAKEN_OVER, WRITTEN};
use crate::plan::cluster::Node;
use crate::plan::steps::Step::*;
use crate::plan::steps::Who::*;
use crate::plan::storage::Storage;
use crate::plan::workload::{WRITES, Workload};

/// An object store without faults.
const STORAGE: Storage = Storage {
    interval_ms: 300,
    is_timestamped: false,
    is_encrypted: false,
    at: "latest",
    adopts: false,
    refuses_quotes: false,
    has_outages: false,
    hangs: false,
    is_compressed: true,
    is_vacuumed: false,
    is_conditional: true,
    archive_ms: None,
    keep_ms: None,
    base_ms: None,
    renew_ms: None,
    losses: 0,
    lag_ms: 0,
    cut_after: None,
    has_bursts: false,
    fills_up: false,
    refused: 0,
    lost: 0,
    stale: 0,
    cut: 0,
    unanswered: 0,
};

#[rustfmt::skip] // Otherwise each step would take a line.
pub const ALL: &[Scenario] = &[
    // Leaders come and go, and each purges its log. Each new leader still continues the same timeline in the log
    // archive.
    Scenario {
        name: "f32_the_history_outlives_its_leaders",
        workload: MANY,
        storage: Some(Storage { archive_ms: Some(300), ..STORAGE }),
        steps: &[
            Wait(3_000), Kill(Leader), Wait(2_000), Start(Same), Wait(2_000), StepDown, Wait(2_000), Isolate(Leader),
            Wait(3_000), Heal, Wait(2_000), Power(Everyone), Start(Everyone), Wait(3_000),
        ],
        reaches: &[Event::LeaderChanged, Event::TimelineBegun],
        at_most: &[(Event::Timeline, 1)],
        ..BASE
    },
    // Under load, one leader after the other is cut off and catches up by a snapshot, and then its successor is killed.
    // Whoever wins the elections, the timeline goes on.
    Scenario {
        name: "f32_the_history_outlives_many_snapshots",
        workload: MANY,
        storage: Some(Storage { archive_ms: Some(10_000), ..STORAGE }),
        steps: [[
            Wait(1_000), Isolate(Leader), Wait(4_000), Heal, Wait(1_500), Kill(Leader), Wait(2_000), Start(Same), Wait(1_000),
        ]; 8].as_flattened(),
        reaches: &[Event::SnapshotInstalled],
        at_most: &[(Event::Timeline, 1)],
        ..BASE
    },
    // A node that was cut off gets a snapshot, and becomes the leader before the next upload. Its own log then lacks
    // entries that aren't archived yet, so it fetches them from another node's log. The first voter that it asks is
    // down.
    Scenario {
        name: "f32_the_history_outlives_a_snapshot_and_a_voter",
        workload: Workload { pause_ms: 200, ..LED },
        storage: Some(Storage { archive_ms: Some(30_000), ..STORAGE }),
        steps: &[
            Until(Event::TimelineBegun), Lead(Named("n2")), Isolate(Named("n3")), Away, PURGED, CUT, Rejoin(Same),
            INSTALLED,
            Kill(Named("n1")),
            Lead(Named("n3")), Wait(8_000), Start(Named("n1")), Wait(2_000),
        ],
        reaches: &[Event::ArchiveLogOfAnotherNode],
        at_most: &[(Event::Timeline, 1)],
        ..BASE
    },
    // The node is killed while it uploads the first base backup for its new SQLite. After the restart it begins another
    // timeline, which must still be linked to the old timeline as its successor.
    Scenario {
        name: "f32_a_line_that_begins_twice_follows_the_old_one",
        voters: 1,
        workload: Workload { pause_ms: 200, ..LED },
        storage: Some(Storage { archive_ms: Some(500), ..STORAGE }),
        steps: &[
            Wait(4_000), SlowLane(Everyone, "backup", 5_000), Upgrade(Everyone), Down(Everyone), Wait(5_000), Kill(Everyone),
            SlowLane(Everyone, "backup", 0), Start(Everyone), WRITTEN, Wait(3_000),
        ],
        at_most: &[(Event::TimelineEnd, 1)],
        ..BASE
    },
    // The object store never answers. Writes are not affected, and afterwards the log archive has them all. Raft's
    // timeouts are long to avoid elections, because an election could make a write fail for an unrelated reason.
    Scenario {
        name: "f32_a_dead_store_holds_up_nothing",
        workload: MANY,
        node: Node { flags: &["-raft-heartbeat-timeout=10s", "-raft-election-timeout=10s"], ..NODE },
        storage: Some(Storage { archive_ms: Some(300), unanswered: 1_000, ..STORAGE }),
        steps: &[Wait(30_000)],
        reaches: &[Event::ObjectStoreSilent, Event::TimelineBegun],
        at_most: &[(Event::WriteUnknownToPatientClient, 0), (Event::Timeline, 1)],
        ..BASE
    },
    // The nodes upgrade SQLite while clients write. The old timeline has everything up to the change, and the next one
    // begins right after it.
    Scenario {
        name: "f32_the_history_knows_both_engines",
        workload: MANY,
        storage: Some(Storage { archive_ms: Some(5_000), ..STORAGE }),
        steps: &[
            Wait(3_000), Upgrade(Named("n1")), Wait(4_000), WRITTEN, Upgrade(Named("n2")), TAKEN_OVER, WRITTEN, Wait(2_000),
            Upgrade(Named("n3")), Wait(4_000), WRITTEN, Wait(2_000),
        ],
        reaches: &[Event::SqliteFingerprintChanged, Event::TimelineBegun],
        at_most: &[(Event::Timeline, 2), (Event::ArchiveGapBeforeSqliteUpgrade, 0)],
        ..BASE
    },
    // Each write is followed by a base backup, and commits are slow. With some seeds, a base backup therefore begins
    // while the entry that switches SQLite is being committed. The old timeline must still end with that entry.
    Scenario {
        name: "f32_a_base_backup_meets_the_switch_of_engines",
        workload: Workload { pause_ms: 1_000, reads: 0, ..LED },
        storage: Some(Storage { interval_ms: 60_000, archive_ms: Some(100), base_ms: Some(100), ..STORAGE }),
        steps: &[
            Until(Event::TimelineBegun), Lead(Named("n3")), Upgrade(Named("n1")), Wait(3_000), Upgrade(Named("n2")),
            SlowDisk(Named("n1"), 50), SlowDisk(Named("n2"), 50), Until(Event::SqliteFingerprintChanged), Wait(1_000),
            SlowDisk(Everyone, 0), Upgrade(Named("n3")), WRITTEN, Wait(2_000),
        ],
        ..BASE
    },
    // The clock is behind for a while, and later ahead. A restore to a time before the jumps works as usual. A restore
    // to a time that the jumps have made ambiguous is refused.
    Scenario {
        name: "f32_the_history_survives_a_wrong_clock",
        workload: Workload { pause_ms: 200, ..WRITES },
        voters: 1,
        storage: Some(Storage { archive_ms: Some(300), ..STORAGE }),
        steps: &[
            Wait(50_000), Jump(Everyone, -30), Wait(35_000), Jump(Everyone, 30), Wait(5_000), Jump(Everyone, 30), Wait(2_000),
            Jump(Everyone, -30), Wait(10_000),
        ],
        reaches: &[Event::RecoveryPointRestoredByTime],
        ..BASE
    },
    // Leaders change while they upload a backup. An old leader doesn't replace the backup of the new one, and nobody
    // uploads a state again that is already there (`docs/design/hazards.md#s12`).
    Scenario {
        name: "s34_a_deposed_leader_uploads_nothing",
        workload: MANY,
        storage: Some(STORAGE),
        steps: &[
            Wait(2_000), Isolate(Leader), Wait(4_000), Heal, Wait(2_000), Hold(Leader), Wait(4_000), Heal, Wait(2_000),
            StepDown, Wait(2_000), Kill(Leader), Wait(2_000), Start(Same), Wait(2_000), Power(Everyone), Start(Everyone),
            Wait(3_000),
        ],
        reaches: &[Event::LeaderChanged],
        ..BASE
    },
    // The object store saves a backup, but its response is lost. The node finds the backup in the bucket, and doesn't
    // upload it again.
    Scenario {
        name: "f32_lost_answers_of_uploads",
        voters: 1,
        storage: Some(Storage { lost: 300, ..STORAGE }),
        steps: &[Wait(20_000), Kill(Everyone), Start(Everyone), Wait(10_000)],
        reaches: &[Event::ObjectStoreAnswerLost],
        ..BASE
    },
    // After a recovery, log indexes are reused for other writes. The new state must be uploaded even if it has the same
    // index as the last backup.
    Scenario {
        name: "s35_a_recovered_cluster_is_backed_up",
        storage: Some(STORAGE),
        steps: &[
            Wait(3_000), Power(Everyone), GivePeers, Start(Everyone), Wait(3_000), Power(Everyone), Wipe(Named("n3")),
            GivePeers, Start(Everyone), Wait(5_000),
        ],
        ..BASE
    },
    // A follower is cut off while changes are delivered, and then the CDC endpoint becomes unreachable too. The
    // follower gets a snapshot and becomes the leader. It must deliver all changes that the endpoint lacks, although it
    // has never applied the entries that made them.
    Scenario {
        name: "f73_changes_outlive_a_snapshot",
        workload: Workload { pause_ms: 600, reads: 0, ..LED },
        steps: &[
            Lead(Named("n1")), Wait(1_000), Isolate(Named("n3")), Away, PURGED, Unreachable, CUT, Rejoin(Same), INSTALLED,
            Lead(Same), WRITTEN, Heal, Until(Event::ChangeDelivered), Wait(3_000),
        ],
        ..BASE
    },
    // The CDC endpoint becomes unreachable first, so a follower has undelivered changes that it has captured itself.
    // The follower gets a snapshot, loses its power, and becomes the leader. It must still have these changes.
    Scenario {
        name: "f78_changes_before_a_snapshot_outlive_the_power",
        workload: Workload { pause_ms: 600, reads: 0, ..LED },
        // Make checkpoints rare. A checkpoint would fsync the changes, and hide the bug.
        node: Node { snapshot_entries: 200, ..NODE },
        steps: &[
            Lead(Named("n1")), Unreachable, Wait(2_000), Isolate(Named("n3")), Away, PURGED, CUT, Rejoin(Same), INSTALLED,
            Unplug(Same), Start(Same), Wait(2_000), Lead(Same), WRITTEN, Heal, Until(Event::ChangeDelivered),
            Wait(3_000),
        ],
        ..BASE
    },
    // The object store saves log segments, but its responses are lost. The leader doesn't change, and has to find out
    // by itself where the log archive ends.
    Scenario {
        name: "f79_the_history_outlives_lost_answers",
        voters: 1,
        workload: LED,
        storage: Some(Storage { lost: 400, refused: 200, archive_ms: Some(300), ..STORAGE }),
        steps: &[Until(Event::TimelineBegun), Wait(15_000)],
        reaches: &[Event::ObjectStoreAnswerLost],
        ..BASE
    },
    // The database is read twice for a backup, once for the checksum and once for the upload, and checkpoints are due
    // in between. The backup must still hold a single state.
    Scenario {
        name: "f77_checkpoints_overtake_automatic_backups",
        workload: Workload { pause_ms: 200, ..LED },
        node: Node { snapshot_interval_ms: 1_300, ..NODE },
        storage: Some(STORAGE),
        steps: &[SlowLane(Everyone, "backup", 500), Wait(20_000), SlowLane(Everyone, "backup", 0)],
        reaches: &[Event::Upload],
        ..BASE
    },
    // The disk has too little room for the log, and the next upload is a long way off. Instead of running out of space,
    // the node purges the entries that it was keeping for the log archive. Afterwards the archive continues from a new
    // base backup.
    Scenario {
        name: "f82_a_full_disk_gives_up_the_log_for_the_archive",
        voters: 1,
        workload: Workload { pause_ms: 200, ..WRITES },
        storage: Some(Storage { archive_ms: Some(10_000), ..STORAGE }),
        steps: &[
            Until(Event::TimelineBegun), Wait(3_000), Fill(Everyone, 4_000_000), Until(Event::LogPurgedPastArchive),
            Empty(Everyone),
            WRITTEN, Wait(2_000),
        ],
        reaches: &[Event::ArchiveGivenUpOnFullDisk],
        ..BASE
    },
];
