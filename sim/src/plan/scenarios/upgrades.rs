//! Scenarios about nodes with different versions of SQLite.

use rqlite::world::Event;

use super::{BASE, LED, NODE, Scenario, TAKEN_OVER, WRITTEN};
use crate::plan::cluster::Node;
use crate::plan::steps::Step::*;
use crate::plan::steps::Who::*;
use crate::plan::workload::Workload;

#[rustfmt::skip] // Otherwise each step would take a line.
pub const ALL: &[Scenario] = &[
    // A node that would compute other results from the same log can't join.
    Scenario {
        name: "h16_another_engine_is_refused",
        steps: &[Wait(2_000), JoinWithOtherEngine, Until(Event::MemberRefused), Wait(1_000)],
        ..BASE
    },
    // The nodes are restarted one by one with another SQLite, while clients write.
    Scenario {
        name: "h16_the_engine_changes_node_by_node",
        steps: &[
            Wait(2_000), Upgrade(Named("n1")), Wait(4_000), WRITTEN, Upgrade(Named("n2")), TAKEN_OVER, WRITTEN, Wait(2_000),
            Upgrade(Named("n3")), Wait(4_000), WRITTEN, Wait(2_000),
        ],
        reaches: &[Event::SqliteUpgradeEntriesPassedOver, Event::SqliteFingerprintChanged],
        ..BASE
    },
    // A node has another SQLite, so it forwards all reads. The other two nodes become the leader in turn, each while it
    // is still behind in applying its log. The forwarded reads must never go back in time.
    Scenario {
        name: "h16_forwarded_reads_never_go_back",
        workload: Workload { probes: 5, probe_levels: &["none"], ..LED },
        steps: &[
            Lead(Named("n2")), Upgrade(Named("n1")), Until(Event::SqliteUpgradeEntriesPassedOver), Wait(2_000),
            Busy(Named("n3"), 2_500), Wait(500), Lead(Same), Wait(3_000),
            Busy(Named("n2"), 2_500), Wait(500), Lead(Same), Wait(3_000),
            Busy(Named("n3"), 2_500), Wait(500), Lead(Same), Wait(3_000),
            Upgrade(Named("n2")), TAKEN_OVER, WRITTEN, Upgrade(Named("n3")), Wait(4_000), WRITTEN,
        ],
        ..BASE
    },
    // During an upgrade, the last node with the old SQLite loses its power as soon as the cluster requires the new
    // SQLite. Until that node is back, no node can apply the log.
    Scenario {
        name: "h16_the_old_engine_fails_right_after_the_change",
        steps: &[
            Wait(2_000), Upgrade(Named("n1")), Until(Event::SqliteUpgradeEntriesPassedOver), Wait(4_000),
            Upgrade(Named("n2")), Until(Event::SqliteFingerprintChanged),
            Power(Named("n3")), Wait(5_000), Start(Same), TAKEN_OVER, WRITTEN, Wait(2_000), Upgrade(Same), Wait(4_000),
            WRITTEN, Kill(Everyone), Start(Everyone), Wait(2_000),
        ],
        reaches: &[Event::SqliteUpgradeEntriesPassedOver],
        ..BASE
    },
    // All nodes are killed with entries that they will have to replay, and restart with another SQLite. No node with
    // the old SQLite is left to apply these entries.
    Scenario {
        name: "h16_no_crash_needs_the_old_engine",
        node: Node { snapshot_entries: 8192, ..NODE },
        steps: &[
            Wait(4_000), WRITTEN, Upgrade(Everyone), Kill(Everyone), Start(Everyone), TAKEN_OVER, WRITTEN, Wait(2_000),
            Kill(Everyone), Start(Everyone), WRITTEN, Wait(2_000),
        ],
        reaches: &[Event::SqliteUpgradeEntriesRecomputed, Event::FormatVersionRaised],
        ..BASE
    },
    // As in the previous scenario, but the read replica comes back without its data. It can't join yet, and the leader
    // must not wait forever for the member that it used to be.
    Scenario {
        name: "h16_a_lost_member_only_delays_an_upgrade",
        non_voters: 1,
        node: Node { snapshot_entries: 8192, ..NODE },
        steps: &[Wait(14_000), WRITTEN, Wipe(Named("r1")), Upgrade(Everyone), Kill(Everyone), Start(Everyone)],
        reaches: &[Event::SqliteUpgradeEntriesRecomputed],
        ..BASE
    },
    // As in `h16_no_crash_needs_the_old_engine`, but the cluster has only one node.
    Scenario {
        name: "h16_a_single_node_needs_no_old_engine",
        voters: 1,
        node: Node { snapshot_entries: 8192, ..NODE },
        steps: &[
            Wait(4_000), WRITTEN, Upgrade(Everyone), Kill(Everyone), Start(Everyone), WRITTEN, Wait(2_000), Kill(Everyone),
            Start(Everyone), WRITTEN, Wait(2_000),
        ],
        reaches: &[Event::SqliteUpgradeEntriesRecomputed, Event::FormatVersionRaised],
        ..BASE
    },
];
