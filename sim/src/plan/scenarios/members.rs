//! Scenarios about nodes that join, move, are copied or recovered.

use rqlite::world::Event;

use super::{BASE, CUT, INSTALLED, LED, NODE, PURGED, Scenario, WRITTEN};
use crate::plan::cluster::Node;
use crate::plan::steps::Step::*;
use crate::plan::steps::Who::*;
use crate::plan::steps::{NOT_RECOVERED, REFUSED};
use crate::plan::workload::{WRITES, Workload};

#[rustfmt::skip] // Otherwise each step would take a line.
pub const ALL: &[Scenario] = &[
    // A node is removed while it is down, and receives the leader's last messages when it starts. It must join again
    // despite these messages.
    Scenario {
        name: "f80_a_node_that_is_removed_while_it_is_down_joins_again",
        workload: Workload { keeps_leader: true, ..WRITES },
        steps: [[
            Wait(2_000), Kill(Follower), Wait(50), Remove(Same), Until(Event::OperationDone), Start(Same), Wait(3_000),
        ]; 3].as_flattened(),
        ..BASE
    },
    // All nodes are restarted with new addresses.
    Scenario {
        name: "s28_all_addresses_change_at_once",
        steps: &[
            Wait(3_000), Move(Everyone), Down(Everyone), Until(Event::Write), Wait(3_000), Move(Leader), Wait(5_000),
        ],
        reaches: &[Event::RejoinedWithNewAddress],
        ..BASE
    },
    // One of two voters gets a new address. The quorum that has to commit the new address includes the node that has
    // moved.
    Scenario {
        name: "s28_one_of_two_voters_moves",
        voters: 2,
        steps: &[
            Wait(3_000), Move(Follower), Down(Same), Until(Event::Write), Move(Leader), Down(Same), Until(Event::Write),
        ],
        ..BASE
    },
    // Members change while a follower is away, and it learns of this from a snapshot. Afterwards all nodes agree on
    // what a quorum is.
    Scenario {
        name: "s53_members_that_changed_before_a_snapshot",
        late: 1,
        steps: &[
            Isolate(Named("n2")), Wait(20_000), Remove(Named("n4")), Wipe(Named("n4")), Wait(12_000), PURGED,
            CUT, Heal, INSTALLED, Isolate(Leader), Wait(3_000), Heal, Power(Everyone), Start(Everyone),
            Wait(3_000),
        ],
        reaches: &[Event::OperationDone],
        ..BASE
    },
    // Nodes that join after a boot get the booted database, never what was there before.
    Scenario {
        name: "h12_nodes_join_after_a_boot",
        voters: 1,
        late: 1,
        non_voters: 1,
        workload: Workload { loads: 20, ..WRITES },
        steps: &[Until(Event::Boot), Until(Event::Boot), Wait(25_000)],
        reaches: &[Event::Boot],
        ..BASE
    },
    // One of three nodes is lost, and the others recover without it. It comes back with an empty disk, together with a
    // new node. Both receive the log, which doesn't mention the recovery. They must still be members after all
    // connections have been closed.
    Scenario {
        name: "h19_nodes_join_after_a_recovery",
        late: 1,
        node: Node { snapshot_entries: 8192, ..NODE },
        steps: &[
            Wait(2_000), Power(Everyone), Wipe(Named("n3")), GivePeers, Start(Named("n1")), Start(Named("n2")),
            Wait(3_000), Start(Named("n3")), Start(Named("n4")), Wait(500), StepDown, Wait(3_000),
            Kill(Everyone), Start(Everyone), Wait(2_000),
        ],
        reaches: &[Event::IncarnationAdopted],
        ..BASE
    },
    // A node is restarted with an older copy of its disk, and so has lost entries that it had acknowledged. It is kept
    // out until its data is deleted.
    Scenario {
        name: "f30_an_older_disk_is_kept_out",
        steps: &[
            Wait(1_000), Keep(Everyone), Wait(3_000), Power(Follower), Restore(Same), Start(Same),
            Until(Event::MemberKeptOut), Wipe(Same), Wait(5_000),
        ],
        reaches: &[Event::MemberKeptOut],
        ..BASE
    },
    // Somebody copies a systemd unit file, so that two nodes have the same id. The running node keeps the id, and the
    // new node stops.
    Scenario {
        name: "f30_a_copied_id_is_refused",
        steps: &[
            Wait(2_000), CopyId(Follower), REFUSED, CopyId(Leader), REFUSED, StepDown, Wait(2_000), CopyId(Follower),
            REFUSED, Wait(2_000), Kill(Everyone), Start(Everyone), Wait(3_000),
        ],
        ..BASE
    },
    // A `peers.json` tells a node to recover alone, while the other nodes run. This would create a second cluster, so
    // the node refuses. It must notice this even if it has no checkpoint yet, but only its log.
    Scenario {
        name: "f50_no_recovery_beside_a_running_cluster",
        node: Node { snapshot_entries: 8192, ..NODE },
        steps: &[
            Wait(100), Kill(Follower), Mislead(Same), Start(Same), NOT_RECOVERED, Wait(2_000), Kill(Leader), Mislead(Same),
            Start(Same), NOT_RECOVERED, Until(Event::Write), Wait(2_000),
        ],
        ..BASE
    },
    // A node was removed, and joins again. It can reach only the previous leader, which has been replaced and still
    // considers the node a member. That leader had its lease when the request arrived, but its slow disk delayed the
    // answer. It must not tell the node that it is a member.
    Scenario {
        name: "f30_a_replaced_leader_lets_nobody_join",
        non_voters: 1,
        workload: Workload { keeps_leader: true, ..WRITES },
        node: Node { snapshot_entries: 8192, flags: &["-cluster-connect-timeout=2s"], ..NODE },
        steps: &[
            Wait(14_000), Kill(Named("r1")), Start(Same), SlowDisk(Leader, 12_000), Wait(2_000), Strand(Leader, "r1"),
            Wait(3_000), Remove(Named("r1")), Until(Event::OperationDone), SlowDisk(Everyone, 0), Wait(13_000), Heal,
            Wait(8_000),
        ],
        reaches: &[Event::ReplacedLeaderAsked],
        ..BASE
    },
    // Somebody copies a data directory, so that two nodes have the same votes and the same log. The copy stops before
    // it can use them.
    Scenario {
        name: "f30_a_copied_directory_is_refused",
        steps: &[
            Wait(2_000), CopyDirectory(Follower), REFUSED, CopyDirectory(Leader), REFUSED, StepDown, Wait(2_000),
            CopyDirectory(Follower), REFUSED, Wait(2_000), Kill(Everyone), Start(Everyone), Wait(3_000),
        ],
        ..BASE
    },
    // A node's disk is replaced by an empty one. The node then counts as a new node with an old id, whether it keeps
    // its address or not. The votes and acknowledgements from before the replacement must not be attributed to it.
    Scenario {
        name: "f30_an_empty_disk_is_another_node",
        steps: &[
            Wait(2_000), Wipe(Follower), Down(Same), Wait(5_000), Wipe(Same), Move(Same), Down(Same), Wait(5_000),
            Wipe(Leader), Down(Same), Wait(5_000), Kill(Leader), Wait(3_000), Start(Same), Wait(2_000),
        ],
        ..BASE
    },
    // DNS stops answering, and then the leader dies. The other nodes remember each other's last addresses, so they
    // elect a leader, and writes continue.
    Scenario {
        name: "f72_names_fail_and_then_the_leader",
        steps: &[
            Wait(2_000), Nameless, Wait(1_000), Kill(Leader), Until(Event::LeaderChanged), WRITTEN, Heal,
            Start(Same), Wait(3_000),
        ],
        ..BASE
    },
    // Two of three voters are lost. The third voter was cut off before, so only the read replica has the last writes.
    // The remaining voter and the read replica are recovered, and the voter starts first. The last writes must survive.
    Scenario {
        name: "f75_a_recovery_keeps_what_only_a_replica_has",
        non_voters: 1,
        workload: LED,
        steps: &[
            Wait(13_000), Lead(Named("n1")), Wait(1_000), Isolate(Named("n3")), Wait(2_000), Power(Named("n2")), Wait(1_000),
            Power(Everyone), Heal, Wipe(Named("n1")), Wipe(Named("n2")), GivePeers, Start(Named("n3")), Wait(4_000),
            Start(Named("r1")), WRITTEN, Start(Everyone), Wait(3_000),
        ],
        reaches: &[Event::IncarnationAdopted],
        ..BASE
    },
];
