//! Scenarios about reads and writes, including those that a node forwards.

use rqlite::world::Event;

use super::{BASE, CUT, INSTALLED, LED, LOADS, MANY, NODE, PURGED, Scenario, WRITTEN};
use crate::plan::cluster::Node;
use crate::plan::steps::Step::{self, *};
use crate::plan::steps::Who::*;
use crate::plan::workload::{FRESH, WRITES, Workload};

const READS: Workload = Workload { reads: 60, backups: 0, pause_ms: 20, ..WRITES };
const VACUUMED: Step = Until(Event::VacuumDoneInParts);

#[rustfmt::skip] // Otherwise each step would take a line.
pub const ALL: &[Scenario] = &[
    // Reads wait for a quorum that isn't there, while a checkpoint is due after each write. Nothing hangs, and
    // everything goes on afterwards.
    Scenario {
        name: "s05_reads_that_wait_for_a_quorum_hold_up_nothing",
        workload: READS,
        node: Node { snapshot_entries: 1, ..NODE },
        steps: &[
            Isolate(Leader), Wait(4_000), Heal, Wait(3_000), Isolate(Everyone), Wait(5_000), Heal, Wait(3_000),
            Until(Event::Write), Until(Event::Read),
        ],
        reaches: &[Event::WritePendingAtLeaseExpiry],
        ..BASE
    },
    // Answers to forwarded writes are lost, and no write is done twice (`docs/design/hazards.md#h14`).
    Scenario {
        name: "s20_lost_replies_of_forwarded_writes",
        workload: MANY,
        steps: &[
            Loss(20), Wait(5_000), Heal, Wait(1_000), Mute(Leader), Wait(3_000), Heal, Wait(2_000),
            Hold(Follower), Wait(4_000), Heal, Until(Event::Write), Slow(100), StepDown, Wait(2_000), Kill(Leader),
            Wait(2_000), Start(Same), Wait(1_000), Kill(Leader), Wait(2_000), Start(Same), Wait(1_000),
            Kill(Leader), Wait(2_000), Start(Same), Wait(1_000), Kill(Leader), Wait(2_000), Start(Same),
            Wait(1_000),
        ],
        reaches: &[Event::WriteForwardedThenUnknown],
        ..BASE
    },
    // A follower, a read replica and the leader are cut off in turn. Each must know how old its data is, and refuse
    // reads that require fresher data.
    Scenario {
        name: "s21_fresh_reads_of_nodes_that_hear_nobody",
        non_voters: 1,
        workload: Workload { probes: 5, ..READS },
        steps: &[
            Isolate(Follower), Wait(6_000), Heal, Isolate(Leader), Wait(6_000), Heal, Isolate(Named("r1")),
            Wait(6_000),
        ],
        reaches: &[Event::FreshRead, Event::StaleRead],
        ..BASE
    },
    // The leader transfers leadership, and is the last node to hear of its successor. Its lease has not expired, but
    // its data may be outdated, so it must answer neither weak reads nor reads that require fresh data.
    Scenario {
        name: "s21_a_leader_that_hands_over_is_not_fresh",
        workload: Workload { probes: 5, probe_levels: &[FRESH, "weak"], ..MANY },
        steps: [[
            Delay(Leader), Wait(100), StepDown, Wait(700), Heal, Wait(100),
        ]; 8].as_flattened(),
        reaches: &[Event::LeaderChanged],
        ..BASE
    },
    // A leader's process is paused while another node is elected and accepts writes. When the old leader resumes, it
    // must not answer with data from before those writes.
    Scenario {
        name: "f12_a_leader_that_stood_still_shows_nothing_old",
        workload: Workload { probes: 6, ..MANY },
        steps: &[
            Wait(1_000), Freeze(Leader), Wait(2_600), Thaw(Same), Wait(700), Freeze(Leader), Wait(2_600), Thaw(Same),
            Wait(700), Freeze(Leader), Wait(2_600), Thaw(Same), Wait(700), Freeze(Leader), Wait(2_600), Thaw(Same),
            Wait(700), Freeze(Leader), Wait(2_600), Thaw(Same), Wait(700), Freeze(Leader), Wait(2_600), Thaw(Same),
            Wait(700),
        ],
        reaches: &[Event::LeaderChanged],
        ..BASE
    },
    // A leader with a slow disk checks its lease before a read. By the time that it has read the data, another node may
    // have been elected and have accepted writes, so the old leader must not return this data. A read waits for the
    // disk twice, so the disk's delay is chosen to fit twice into the client's timeout of five seconds.
    Scenario {
        name: "f28_a_lease_that_runs_out_during_a_read",
        workload: Workload { probes: 5, probe_levels: &["weak"], ..READS },
        steps: &[
            Wait(1_000), SlowDisk(Leader, 1_800), Wait(100), Isolate(Same), Wait(5_000), Heal, SlowDisk(Same, 0), Wait(1_000),
            SlowDisk(Leader, 1_800), Wait(100), Isolate(Same), Wait(5_000), Heal, SlowDisk(Same, 0), Wait(1_000),
            SlowDisk(Leader, 1_800), Wait(100), Isolate(Same), Wait(5_000), Heal, SlowDisk(Same, 0), Wait(1_000),
        ],
        reaches: &[Event::ReadAfterLeaseExpiry, Event::LeaderChanged],
        ..BASE
    },
    // A leader loses its quorum while it replicates a queued write that a follower has forwarded. The leader can't tell
    // that follower whether the write will be committed, so the follower must not send it again. The leader reports the
    // unknown outcome after its lease and one heartbeat timeout, which is 1.5 s.
    Scenario {
        name: "f33_queued_writes_with_an_unknown_outcome",
        workload: Workload { are_queued: true, has_stream: true, ..MANY },
        steps: [[Slow(60), Wait(1_000), Hold(Leader), Wait(1_800), Heal, Wait(1_500)]; 10].as_flattened(),
        reaches: &[Event::WriteQueued, Event::WritePendingAtLeaseExpiry],
        ..BASE
    },
    // A node that was restarted, or lost its power, shows nothing older than what clients have seen.
    Scenario {
        name: "h22_reads_right_after_a_restart",
        workload: READS,
        steps: &[
            Wait(2_000), Power(Everyone), Start(Everyone), Wait(3_000), Kill(Everyone), Start(Everyone),
            Wait(3_000), Power(Leader), Start(Same), Wait(3_000), Power(Follower), Start(Same), Wait(3_000),
        ],
        ..BASE
    },
    // Nodes are asked to stop while they apply a statement that takes two minutes. They stop without waiting for the
    // statement, and apply it again after the restart.
    Scenario {
        name: "f70_a_stop_doesnt_wait_for_a_long_statement",
        steps: &[
            Wait(2_000), Busy(Follower, 120_000), Wait(1_000), Stop(Same), Down(Same), Wait(3_000), WRITTEN,
            Busy(Leader, 120_000), Wait(1_000), Stop(Same), Down(Same), Wait(3_000), WRITTEN, Wait(2_000),
        ],
        ..BASE
    },
    // The database is vacuumed in parts all the time. Loads replace it in between, leaders fail, and nodes apply some
    // of the parts again or get a snapshot instead. All of them still have the same file.
    Scenario {
        name: "f71_vacuums_in_parts_beside_everything_else",
        workload: Workload { backups: 10, ..LOADS },
        node: Node { flags: &["-auto-vacuum-int=200ms"], ..NODE },
        steps: &[
            VACUUMED, VACUUMED, Kill(Leader), Wait(500), Start(Same), VACUUMED, Power(Everyone), Start(Everyone), VACUUMED,
            Isolate(Follower), Away, PURGED, CUT, Heal, INSTALLED, VACUUMED, StepDown, VACUUMED, Wait(5_000),
        ],
        ..BASE
    },
    // A node becomes the leader for the second time, while it is still applying the writes of the leader in between. It
    // must not answer a read before it has applied them.
    Scenario {
        name: "f74_a_leader_of_before_catches_up_first",
        workload: Workload { probes: 3, probe_levels: &["weak", FRESH], ..LED },
        steps: [[
            Lead(Named("n1")), Wait(1_000), Lead(Named("n2")), WRITTEN, Busy(Named("n1"), 2_500), Wait(500), Lead(Same),
            Wait(3_000),
        ]; 2].as_flattened(),
        reaches: &[Event::ReadProbe],
        ..BASE
    },
];
