//! Scenarios about the log and snapshots.

use rqlite::world::Event;

use super::{BASE, CUT, INSTALLED, LOADS, MANY, NODE, PURGED, Scenario};
use crate::plan::cluster::Node;
use crate::plan::steps::Step::{self, *};
use crate::plan::steps::Who::*;
use crate::plan::workload::{WRITES, Workload};
use crate::world::disk::Error;

const BEGUN: Step = Until(Event::SnapshotBegun);

#[rustfmt::skip] // Otherwise each step would take a line.
pub const ALL: &[Scenario] = &[
    // A follower has received a snapshot, and the power fails before the snapshot replaces its database. Installing a
    // snapshot replaces several files, and the power fails once at each of these steps.
    Scenario {
        name: "s01_a_snapshot_that_is_received_and_not_applied",
        steps: &[
            Isolate(Follower), Away, PURGED, CUT, Arm(Same, "/db/", Error::PowerCut), Heal, Down(Same),
            BEGUN, Arm(Same, "db.state", Error::PowerCut), Down(Same), INSTALLED,
        ],
        reaches: &[Event::SnapshotInstalledAfterInterruption],
        ..BASE
    },
    // A snapshot has replaced the database, and the step after that fails. The node stops, and never applies again what
    // the snapshot already contains.
    Scenario {
        name: "s02_what_follows_the_swap_of_a_snapshot_fails",
        steps: &[
            Isolate(Follower), Away, PURGED, CUT, Heal, BEGUN, Arm(Same, "/db/1.sqlite", Error::Io), Down(Same),
            Until(Event::Write), Wait(3_000),
        ],
        reaches: &[Event::Stop],
        ..BASE
    },
    // The receiver and then the sender of a snapshot are killed in the middle of the transfer. Each must be able to
    // restart, whatever is left of its log and of the snapshot.
    Scenario {
        name: "s04_kills_during_a_snapshot",
        workload: LOADS,
        steps: &[
            Isolate(Follower), Away, PURGED, CUT, Heal, Slow(50), BEGUN, Kill(Same), Wait(300), Start(Same),
            BEGUN, Kill(Leader), Start(Same), INSTALLED, Wait(2_000), Kill(Everyone), Start(Everyone),
            Wait(2_000),
        ],
        reaches: &[Event::SnapshotInstalledAfterInterruption],
        ..BASE
    },
    // The sender of a snapshot is killed, and the log entries that the follower needs are purged. The next leader sends
    // its own snapshot.
    Scenario {
        name: "s08_another_leader_sends_another_snapshot",
        steps: &[
            Isolate(Follower), Away, PURGED, CUT, Heal, Slow(50), BEGUN, Kill(Leader), INSTALLED, Start(Same),
            Wait(2_000),
        ],
        reaches: &[Event::SnapshotInstalledAfterInterruption, Event::LeaderChanged],
        ..BASE
    },
    // A read replica restarts several times after its log was purged. It answers /status meanwhile.
    Scenario {
        name: "s23_a_read_replica_starts_with_a_purged_log",
        non_voters: 1,
        steps: &[
            Wait(3_000), Power(Named("r1")), Wait(500), Start(Same), Wait(3_000), Isolate(Named("r1")), Away,
            PURGED, CUT, Heal, INSTALLED, Kill(Named("r1")), Start(Same), Wait(3_000), Power(Everyone),
            Start(Everyone), Wait(3_000),
        ],
        reaches: &[Event::SnapshotInstalled],
        ..BASE
    },
    // A snapshot transfer stalls. Both its receiver and its sender must still be able to shut down.
    Scenario {
        name: "s25_a_snapshot_that_stalls_holds_up_no_stop",
        workload: LOADS,
        steps: &[
            Isolate(Follower), Away, PURGED, CUT, Heal, Slow(50), BEGUN, Hold(Same), Stop(Same), Down(Same),
            Heal, BEGUN, Hold(Same), Stop(Leader), Down(Same), Heal, INSTALLED,
        ],
        reaches: &[Event::SnapshotInstalledAfterInterruption],
        ..BASE
    },
    // Checkpoints and purges follow nearly every entry, and applying entries is slow.
    Scenario {
        name: "s54_purges_race_with_applying",
        node: Node { snapshot_entries: 2, snapshot_interval_ms: 20, ..NODE },
        steps: &[
            SlowDisk(Everyone, 30), Wait(10_000), Kill(Follower), Wait(2_000), Start(Same), Wait(2_000),
            StepDown, Wait(5_000), SlowDisk(Follower, 300), Wait(10_000), SlowDisk(Everyone, 0), Until(Event::Write),
        ],
        ..BASE
    },
    // A deposed leader comes back with entries that no other node has, and gets a snapshot that replaces them.
    Scenario {
        name: "s55_a_conflicting_tail_under_a_snapshot",
        workload: MANY,
        steps: &[
            Wait(2_000), Isolate(Leader), Away, PURGED, CUT, Heal, INSTALLED, Wait(1_000), Power(Named("n1")),
            Start(Same), Wait(2_000), StepDown, Wait(2_000), StepDown, Wait(2_000),
        ],
        reaches: &[Event::WritePendingAtLeaseExpiry],
        ..BASE
    },
    // A follower on a slow network was unreachable for a long time. One snapshot must be enough for it to catch up,
    // however much is written meanwhile. The leader doesn't change, because each new leader would have to start the
    // transfer again.
    Scenario {
        name: "s56_one_snapshot_is_enough",
        workload: Workload { filler_bytes: 2 << 20, keeps_leader: true, ..WRITES },
        steps: &[Isolate(Follower), Away, PURGED, CUT, Heal, Slow(100), INSTALLED, Wait(10_000)],
        at_most: &[(Event::SnapshotBegun, 2)],
        ..BASE
    },
    // Leaders change quickly, and each has entries that its predecessors had not committed.
    Scenario {
        name: "s58_entries_of_earlier_terms",
        voters: 5,
        workload: MANY,
        node: Node { snapshot_entries: 8192, ..NODE },
        steps: &[
            Isolate(Leader), Wait(2_500), Heal, Kill(Leader), Wait(2_500), Start(Same), Isolate(Leader),
            Wait(2_500), Power(Leader), Wait(2_500), Heal, Start(Same), Wait(1_000), Isolate(Leader),
            Wait(2_500), Heal, Wait(2_000),
        ],
        reaches: &[Event::LogSuffixTruncated, Event::LeaderChanged],
        ..BASE
    },
];
