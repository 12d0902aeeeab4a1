//! Scenarios about disks that are full or fail, and about corrupt data.

use rqlite::world::Event;

use super::{BASE, CUT, INSTALLED, LOADS, NODE, PURGED, Scenario, TAKEN_OVER, WRITTEN};
use crate::plan::cluster::Node;
use crate::plan::steps::Step::{self, *};
use crate::plan::steps::Who::*;
use crate::plan::workload::{WRITES, Workload};
use crate::world::disk::Error;

/// A workload for runs with a corrupted node: it has no backups, so no client sees the corruption.
const COMPARED: Workload = Workload { backups: 0, ..WRITES };
/// Waits until a disk is so full that its node serves only reads.
const ONLY_READS: Step = Until(Event::DiskFullReadsContinue);
/// Waits until a node has found out that its data differs from that of the others.
const DIFFERENT: Step = Until(Event::AttestationFoundWrongData);
/// Waits until a node has read a page with a wrong checksum.
const DAMAGED: Step = Until(Event::DamageFound);
const HAS_OTHER_HEADER: &str = "PRAGMA user_version=7";
const COMPUTES_MORE: &str =
    "CREATE TRIGGER IF NOT EXISTS more AFTER INSERT ON ops BEGIN INSERT INTO noise(op) VALUES (0); END";

#[rustfmt::skip] // Otherwise each step would take a line.
pub const ALL: &[Scenario] = &[
    // The disk of a follower is full while it applies a load. It applies nothing more, starts again once there is
    // space, and skips nothing.
    Scenario {
        name: "s30_a_follower_whose_disk_is_full_during_a_load",
        workload: LOADS,
        steps: &[
            Wait(2_000), Fill(Follower, 20_000), ONLY_READS, Wait(5_000), Empty(Same), Down(Same), Until(Event::Load),
            Wait(3_000),
        ],
        reaches: &[Event::AppliedAgainAfterFullDisk],
        ..BASE
    },
    // A node starts on a disk that other programs have filled, and has many entries to replay and to catch up on. At
    // first it uses its reserved space. Once that is used up, the node stops applying entries, and restarts when there
    // is space again.
    Scenario {
        name: "s30_a_node_that_starts_on_a_full_disk",
        workload: Workload { value_bytes: 400_000, ..WRITES },
        node: Node { snapshot_entries: 8192, ..NODE },
        steps: &[
            Wait(5_000), Kill(Follower), Wait(2_000), Fill(Same, 20_000), Start(Same), ONLY_READS, Wait(5_000),
            Empty(Same), Down(Same), Until(Event::Write), Wait(3_000),
        ],
        reaches: &[Event::RestartOnFullDisk, Event::AppliedAgainAfterFullDisk],
        ..BASE
    },
    // The disk of a follower is full while it installs a snapshot. It asks for the snapshot again when there is space.
    // Until then, loads don't wait for this follower.
    Scenario {
        name: "s30_a_follower_whose_disk_is_full_during_an_installation",
        workload: LOADS,
        steps: &[
            Isolate(Follower), Away, PURGED, CUT, Fill(Same, 40_000), Heal, Until(Event::Load), Until(Event::Load),
            Empty(Same),
            INSTALLED, Wait(1_000),
        ],
        ..BASE
    },
    // The disk of a follower fails while it applies entries or installs a snapshot. The node stops, and recovers with
    // the data that it has or with a new snapshot.
    Scenario {
        name: "s30_a_follower_whose_disk_fails",
        steps: &[
            Wait(2_000), Arm(Follower, "/db/", Error::Io), Down(Same), Wait(2_000), Isolate(Follower), Away,
            PURGED, CUT, Arm(Same, "/tmp/", Error::Io), Heal, INSTALLED, Wait(1_000),
        ],
        reaches: &[Event::Stop],
        ..BASE
    },
    // The power fails during a write, and the process ends before the nemesis has noticed the power failure. The
    // failure must still be counted as a fault.
    Scenario {
        name: "f81_a_power_failure_that_ends_the_process_is_counted",
        steps: &[Wait(2_000), Arm(Follower, "/db/", Error::PowerCut), Down(Same), Wait(2_000)],
        reaches: &[Event::PowerLostMidway],
        ..BASE
    },
    // One node is corrupt in a way that no client's statement reveals. Only the comparison of the files can find it.
    Scenario {
        name: "f29_a_database_that_differs_is_found",
        workload: COMPARED,
        steps: &[
            Wait(3_000), WRITTEN, Corrupt(Follower, HAS_OTHER_HEADER), DIFFERENT, TAKEN_OVER, WRITTEN, Wait(3_000),
            Corrupt(Leader, HAS_OTHER_HEADER), DIFFERENT, TAKEN_OVER, WRITTEN, Wait(3_000), Kill(Everyone), Start(Everyone), WRITTEN,
            Wait(2_000),
        ],
        ..BASE
    },
    // One node computes different results, which the next write reveals. The node is killed before it is repaired. It
    // stays down only briefly, so that it doesn't get a snapshot merely for being behind.
    Scenario {
        name: "f29_another_result_is_found",
        workload: COMPARED,
        steps: &[
            Wait(3_000), WRITTEN, Corrupt(Follower, COMPUTES_MORE), DIFFERENT, Kill(Same), Wait(300), Start(Same), TAKEN_OVER,
            WRITTEN, Wait(3_000),
        ],
        ..BASE
    },
    // While a node is down, a bit flips on its disk, in a page that no client reads.
    Scenario {
        name: "f29_a_lost_bit_is_found",
        workload: Workload { filler_bytes: 2 << 20, ..WRITES },
        steps: &[
            Wait(4_000), WRITTEN, Kill(Follower), Damage(Same, ".sqlite", 500_000), Start(Same), DAMAGED, TAKEN_OVER, WRITTEN,
            Wait(3_000),
        ],
        ..BASE
    },
    // The leader's database file is corrupted while clients use it. Later the first page of a leader's file is
    // corrupted, without which SQLite can't even open the file.
    Scenario {
        name: "f93_a_damaged_leader_gives_way",
        workload: Workload { filler_bytes: 2 << 20, ..WRITES },
        steps: &[
            Wait(4_000), WRITTEN, Damage(Leader, ".sqlite", 500_000), DAMAGED, TAKEN_OVER, WRITTEN, Wait(3_000), Stop(Leader),
            Down(Same), Kill(Same), Damage(Same, ".sqlite", 50), Start(Same), DAMAGED, TAKEN_OVER, WRITTEN, Wait(3_000),
        ],
        ..BASE
    },
];
