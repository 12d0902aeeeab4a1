//! Scenarios about manual backups and loads.

use super::{BASE, LOADS, Scenario};
use crate::plan::steps::Step::{self, *};
use crate::plan::steps::Who::*;
use crate::plan::workload::{WRITES, Workload};

const BACKUPS: Workload = Workload { backups: 30, ..WRITES };
const LOADING: Step = Until("loads: begun");
const COMMITTING: Step = Until("loads: commit proposed");

#[rustfmt::skip] // Otherwise each step would take a line.
pub const ALL: &[Scenario] = &[
    // Checkpoints and purges are due all the time while the chunks of loads are being sent, and nodes are restarted.
    Scenario {
        name: "s10_restarts_in_the_middle_of_loads",
        workload: LOADS,
        steps: &[
            LOADING, Power(Follower), Wait(500), Start(Same), Until("loads"), LOADING, Kill(Follower), Wait(500),
            Start(Same), Until("loads"), LOADING, Power(Leader), Wait(500), Start(Same), Until("loads"), LOADING,
            Power(Everyone), Start(Everyone), Until("loads"),
        ],
        reaches: &["loads: aborted"],
        ..BASE
    },
    // Backups in every format, loads and SQL texts give the same results through every node as through the leader.
    Scenario {
        name: "s15_backups_and_loads_through_followers",
        workload: Workload { backups: 30, loads: 8, bad_loads: 4, texts: 8, ..WRITES },
        steps: &[Wait(10_000), StepDown, Wait(10_000)],
        reaches: &[
            "backups: binary",
            "backups: delete",
            "backups: vacuum",
            "backups: sql",
            "backups: compressed",
            "loads",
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
        reaches: &["backups", "terms: another node leads"],
        ..BASE
    },
    // The leader is cut off or killed before it can answer a load. Whatever the client is told about the load must be
    // true, and all nodes must agree on its outcome.
    Scenario {
        name: "s40_loads_whose_leader_is_gone",
        workload: LOADS,
        steps: &[
            LOADING, Isolate(Leader), Wait(4_000), Heal, Until("loads"), LOADING, Mute(Leader), Wait(4_000),
            Heal, Until("loads"), LOADING, Slow(200), Wait(4_000), Heal, Until("loads"), LOADING, Kill(Leader),
            Wait(3_000), Start(Same), Until("loads"),
        ],
        reaches: &["loads: unknown"],
        ..BASE
    },
    // The leader is killed while it sends the commit of a load. A node that has received the commit is elected, and
    // finishes the load.
    Scenario {
        name: "s40_loads_that_the_next_leader_commits",
        workload: LOADS,
        steps: [[
            Slow(200), COMMITTING, Wait(50), Kill(Leader), Heal, Wait(3_000), Start(Same), Until("loads"),
        ]; 14].as_flattened(),
        reaches: &["loads: committed under a new leader"],
        ..BASE
    },
    // Leaders fail while followers are relaying large backups from them. No client may mistake a truncated backup for a
    // complete one.
    Scenario {
        name: "f76_leaders_end_during_forwarded_backups",
        workload: Workload { backups: 120, reads: 0, filler_bytes: 2 << 20, ..WRITES },
        steps: &[
            SlowLane(Everyone, "backup", 200), Wait(1_500), Kill(Leader), Wait(300), Start(Same), Until("backups"), Wait(1_000),
            Kill(Leader), Wait(300), Start(Same), Until("backups"), Wait(1_000), Stop(Leader), Down(Same),
        ],
        reaches: &["backups"],
        ..BASE
    },
];
