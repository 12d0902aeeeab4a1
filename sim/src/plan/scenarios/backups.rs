//! Scenarios about manual backups and loads.

use rqlite::world::Event;

use super::{BASE, LOADS, Scenario};
use crate::plan::steps::Step::{self, *};
use crate::plan::steps::Who::*;
use crate::plan::workload::{WRITES, Workload};

const BACKUPS: Workload = Workload { backups: 30, ..WRITES };
const LOADING: Step = Until(Event::LoadBegun);
const COMMITTING: Step = Until(Event::LoadCommitProposed);

#[rustfmt::skip] // Otherwise each step would take a line.
pub const ALL: &[Scenario] = &[
    // Checkpoints and purges are due all the time while the chunks of loads are being sent, and nodes are restarted.
    Scenario {
        name: "s10_restarts_in_the_middle_of_loads",
        workload: LOADS,
        steps: &[
            LOADING, Power(Follower), Wait(500), Start(Same), Until(Event::Load), LOADING, Kill(Follower), Wait(500),
            Start(Same), Until(Event::Load), LOADING, Power(Leader), Wait(500), Start(Same), Until(Event::Load),
            LOADING,
            Power(Everyone), Start(Everyone), Until(Event::Load),
        ],
        reaches: &[Event::LoadAborted],
        ..BASE
    },
    // Backups in every format, loads and SQL texts give the same results through every node as through the leader.
    Scenario {
        name: "s15_backups_and_loads_through_followers",
        workload: Workload { backups: 30, loads: 8, bad_loads: 4, texts: 8, ..WRITES },
        steps: &[Wait(10_000), StepDown, Wait(10_000)],
        reaches: &[
            Event::BinaryBackup,
            Event::DeleteModeBackup,
            Event::VacuumBackup,
            Event::SqlBackup,
            Event::CompressedBackup,
            Event::Load,
        ],
        ..BASE
    },
    // A leader that is cut off from its followers is asked for backups. No backup may lack a write that a newer leader
    // has acknowledged.
    Scenario {
        name: "s36_a_deposed_leader_serves_no_backup",
        workload: BACKUPS,
        steps: &[
            Wait(2_000), Isolate(Leader), Wait(4_000), Heal, Wait(2_000), Mute(Leader), Wait(4_000), Heal,
            Wait(2_000), Isolate(Leader), Wait(4_000), Heal, Wait(1_000),
        ],
        reaches: &[Event::Backup, Event::LeaderChanged],
        ..BASE
    },
    // The leader is cut off or killed before it can answer a load. Whatever the client is told about the load must be
    // true, and all nodes must agree on its outcome.
    Scenario {
        name: "s40_loads_whose_leader_is_gone",
        workload: LOADS,
        steps: &[
            LOADING, Isolate(Leader), Wait(4_000), Heal, Until(Event::Load), LOADING, Mute(Leader), Wait(4_000),
            Heal, Until(Event::Load), LOADING, Slow(200), Wait(4_000), Heal, Until(Event::Load), LOADING, Kill(Leader),
            Wait(3_000), Start(Same), Until(Event::Load),
        ],
        reaches: &[Event::LoadUnknown],
        ..BASE
    },
    // The leader is killed while it sends the commit of a load. A node that has received the commit is elected, and
    // finishes the load.
    Scenario {
        name: "s40_loads_that_the_next_leader_commits",
        workload: LOADS,
        steps: [[
            Slow(200), COMMITTING, Wait(50), Kill(Leader), Heal, Wait(3_000), Start(Same), Until(Event::Load),
        ]; 14].as_flattened(),
        reaches: &[Event::LoadCommittedUnderNewLeader],
        ..BASE
    },
    // Leaders fail while followers are relaying large backups from them. No client may mistake a truncated backup for a
    // complete one.
    Scenario {
        name: "f76_leaders_end_during_forwarded_backups",
        workload: Workload { backups: 120, reads: 0, filler_bytes: 2 << 20, ..WRITES },
        steps: &[
            SlowLane(Everyone, "backup", 200), Wait(1_500), Kill(Leader), Wait(300), Start(Same), Until(Event::Backup),
            Wait(1_000),
            Kill(Leader), Wait(300), Start(Same), Until(Event::Backup), Wait(1_000), Stop(Leader), Down(Same),
        ],
        reaches: &[Event::Backup],
        ..BASE
    },
];
