//! Scenarios: runs that play a fixed series of faults instead of drawing faults from the seed. Most of them show that a
//! known bug of a similar system can't happen here.
//!
//! Clients, invariants and final checks are the same as in every run. A scenario adds its steps, and the events that
//! must have happened in it. To add a scenario, add a row in [`ALL`] and its name in `sim/tests/it/scenarios.rs`.
//!
//! A name that begins with `s` and a number refers to `docs/design/known-bugs.md`, one with `h` to
//! `docs/design/hazards.md`. The others, with `f`, play faults that are on neither page; their numbers mean nothing.

use super::cluster::{Cluster, Node};
use super::steps::Step::{self, *};
use super::steps::Who::*;
use super::steps::{NOT_RECOVERED, REFUSED};
use super::storage::Storage;
use super::workload::{FRESH, IN_SYNC, WRITES, Workload};
use crate::world::disk::Error;

/// A scenario: see the module's documentation.
#[derive(Debug)]
pub struct Scenario {
    pub name: &'static str,
    /// Number of voters, of voters that join later, and of nodes without a vote.
    pub nodes: (u64, u64, u64),
    pub workload: Workload,
    pub node: Node,
    /// The object store for automatic backups.
    pub storage: Option<Storage>,
    pub steps: &'static [Step],
    /// Events that must have happened at the end.
    pub reaches: &'static [&'static str],
    /// Events that may have happened at most this often.
    pub at_most: &'static [(&'static str, u64)],
}

/// Keeps some writes in flight all the time.
const MANY: Workload = Workload { pause_ms: 5, reads: 5, backups: 0, ..WRITES };
const READS: Workload = Workload { reads: 60, backups: 0, pause_ms: 20, ..WRITES };
const BACKUPS: Workload = Workload { backups: 30, ..WRITES };
const LOADS: Workload = Workload { loads: 12, texts: 4, filler_bytes: 2 << 20, ..WRITES };
/// Only the steps change the leader.
const LED: Workload = Workload { keeps_leader: true, backups: 0, ..WRITES };
/// Enough to compare nodes of which one has wrong data. Clients don't look at what is wrong.
const COMPARED: Workload = Workload { backups: 0, ..WRITES };
const NODE: Node = Node { snapshot_entries: 16, snapshot_wal_bytes: 0, snapshot_interval_ms: 200, flags: &[] };

const BASE: Scenario = Scenario {
    name: "",
    nodes: (3, 0, 0),
    workload: WRITES,
    node: NODE,
    storage: None,
    steps: &[],
    reaches: &[],
    at_most: &[],
};
/// An object store without faults.
const STORAGE: Storage = Storage {
    interval_ms: 300,
    is_compressed: true,
    is_vacuumed: false,
    is_conditional: true,
    archive_ms: None,
    keep_ms: None,
    refused: 0,
    lost: 0,
    stale: 0,
    cut: 0,
    unanswered: 0,
};

/// Keeps a follower away for so long that it needs a snapshot: `store/purge` keeps the log for 30 s.
const AWAY: Step = Wait(31_000);
const PURGED: Step = Until("log purged past a follower");
/// openraft keeps the log entries that it is sending, so it purges them only after sending to the follower has failed
/// once more.
const CUT: Step = Wait(3_000);
const BEGUN: Step = Until("snapshots: begun");
const INSTALLED: Step = Until("snapshots: installed");
const TAKEN_OVER: Step = Until("engines: database taken over");
const WRITTEN: Step = Until("writes");
/// A disk is full, and its node can't write any more.
const ONLY_READS: Step = Until("disks: full, and reads go on");
/// A node has found out that its data differs from that of the others.
const DIFFERENT: Step = Until("attestation: wrong data found");
const HAS_OTHER_HEADER: &str = "PRAGMA user_version=7";
const COMPUTES_MORE: &str =
    "CREATE TRIGGER IF NOT EXISTS more AFTER INSERT ON ops BEGIN INSERT INTO noise(op) VALUES (0); END";
const VACUUMED: Step = Until("vacuums: done in parts");
const LOADING: Step = Until("loads: begun");
const COMMITTING: Step = Until("loads: commit proposed");

/// All scenarios.
#[rustfmt::skip] // Otherwise each step would take a line.
pub const ALL: &[Scenario] = &[
    // A follower has received a snapshot, and the power fails before the snapshot replaces its database. This happens
    // at each of the file replacements that are needed for that.
    Scenario {
        name: "s01_a_snapshot_that_is_received_and_not_applied",
        steps: &[
            Isolate(Follower), AWAY, PURGED, CUT, Arm(Same, "/db/", Error::PowerCut), Heal, Down(Same),
            BEGUN, Arm(Same, "db.state", Error::PowerCut), Down(Same), INSTALLED,
        ],
        reaches: &["snapshots: installed after an attempt that was interrupted"],
        ..BASE
    },
    // A snapshot has replaced the database, and the step after that fails. The node stops, and never applies again what
    // the snapshot already contains.
    Scenario {
        name: "s02_what_follows_the_swap_of_a_snapshot_fails",
        steps: &[
            Isolate(Follower), AWAY, PURGED, CUT, Heal, BEGUN, Arm(Same, "/db/1.sqlite", Error::Io), Down(Same),
            Until("writes"), Wait(3_000),
        ],
        reaches: &["stops"],
        ..BASE
    },
    // One after the other, both ends of a snapshot transfer are killed in the middle of it. Each starts again, whatever
    // is left of its log and the snapshot.
    Scenario {
        name: "s04_kills_during_a_snapshot",
        workload: LOADS,
        steps: &[
            Isolate(Follower), AWAY, PURGED, CUT, Heal, Slow(50), BEGUN, Kill(Same), Wait(300), Start(Same),
            BEGUN, Kill(Leader), Wait(300), Start(Same), INSTALLED, Wait(2_000), Kill(Everyone), Start(Everyone),
            Wait(2_000),
        ],
        reaches: &["snapshots: installed after an attempt that was interrupted"],
        ..BASE
    },
    // Reads wait for a quorum that isn't there, while a checkpoint is due after each write. Nothing hangs, and
    // everything goes on afterwards.
    Scenario {
        name: "s05_reads_that_wait_for_a_quorum_hold_up_nothing",
        workload: READS,
        node: Node { snapshot_entries: 1, ..NODE },
        steps: &[
            Isolate(Leader), Wait(4_000), Heal, Wait(3_000), Isolate(Everyone), Wait(5_000), Heal, Wait(3_000),
            Until("writes"), Until("reads"),
        ],
        reaches: &["writes: pending when the lease expired"],
        ..BASE
    },
    // The sender of a snapshot is killed, and the log entries that the follower needs are purged. The next leader sends
    // its own snapshot.
    Scenario {
        name: "s08_another_leader_sends_another_snapshot",
        steps: &[
            Isolate(Follower), AWAY, PURGED, CUT, Heal, Slow(50), BEGUN, Kill(Leader), INSTALLED, Start(Same),
            Wait(2_000),
        ],
        reaches: &["snapshots: installed after an attempt that was interrupted", "terms: another node leads"],
        ..BASE
    },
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
    // Answers to forwarded writes are lost, and no write is done twice (`docs/design/hazards.md#h14`).
    Scenario {
        name: "s20_lost_replies_of_forwarded_writes",
        workload: MANY,
        steps: &[
            Loss(20), Wait(5_000), Heal, Wait(1_000), Mute(Leader), Wait(3_000), Heal, Wait(2_000),
            Hold(Follower), Wait(4_000), Heal, Until("writes"), Slow(100), StepDown, Wait(2_000), Kill(Leader),
            Wait(2_000), Start(Same), Wait(1_000), Kill(Leader), Wait(2_000), Start(Same), Wait(1_000),
            Kill(Leader), Wait(2_000), Start(Same), Wait(1_000), Kill(Leader), Wait(2_000), Start(Same),
            Wait(1_000),
        ],
        reaches: &["writes: forwarded, then unknown"],
        ..BASE
    },
    // Followers, a node without a vote and a deposed leader know how old their data is.
    Scenario {
        name: "s21_fresh_reads_of_nodes_that_hear_nobody",
        nodes: (3, 0, 1),
        workload: Workload { probes: 5, ..READS },
        steps: &[
            Isolate(Follower), Wait(6_000), Heal, Isolate(Leader), Wait(6_000), Heal, Isolate(Named("r1")),
            Wait(6_000),
        ],
        reaches: &["reads: fresh", "reads: stale"],
        ..BASE
    },
    // The leader hands over, and is the last to hear of its successor. Its lease has not run out, but its data may be
    // outdated, so it must answer neither weak reads nor reads that require fresh data.
    Scenario {
        name: "s21_a_leader_that_hands_over_is_not_fresh",
        workload: Workload { probes: 5, probe_levels: &[FRESH, "weak"], ..MANY },
        steps: [[
            Delay(Leader), Wait(100), StepDown, Wait(700), Heal, Wait(100),
        ]; 8].as_flattened(),
        reaches: &["terms: another node leads"],
        ..BASE
    },
    // A node without a vote starts several times although its log was purged. It answers /status meanwhile.
    Scenario {
        name: "s23_a_read_replica_starts_with_a_purged_log",
        nodes: (3, 0, 1),
        steps: &[
            Wait(3_000), Power(Named("r1")), Wait(500), Start(Same), Wait(3_000), Isolate(Named("r1")), AWAY,
            PURGED, CUT, Heal, INSTALLED, Kill(Named("r1")), Start(Same), Wait(3_000), Power(Everyone),
            Start(Everyone), Wait(3_000),
        ],
        reaches: &["snapshots: installed"],
        ..BASE
    },
    // A snapshot transfer stands still, and both its ends can still stop.
    Scenario {
        name: "s25_a_snapshot_that_stalls_holds_up_no_stop",
        workload: LOADS,
        steps: &[
            Isolate(Follower), AWAY, PURGED, CUT, Heal, Slow(50), BEGUN, Hold(Same), Stop(Same), Down(Same),
            Heal, BEGUN, Hold(Same), Stop(Leader), Down(Same), Heal, INSTALLED,
        ],
        reaches: &["snapshots: installed after an attempt that was interrupted"],
        ..BASE
    },
    // All nodes are restarted with new addresses.
    Scenario {
        name: "s28_all_addresses_change_at_once",
        steps: &[
            Wait(3_000), Move(Everyone), Down(Everyone), Until("writes"), Wait(3_000), Move(Leader), Wait(5_000),
        ],
        reaches: &["members: joined again with a new address"],
        ..BASE
    },
    // One of two voters moves. The new address can't be committed without this very node.
    Scenario {
        name: "s28_one_of_two_voters_moves",
        nodes: (2, 0, 0),
        steps: &[
            Wait(3_000), Move(Follower), Down(Same), Until("writes"), Move(Leader), Down(Same), Until("writes"),
        ],
        ..BASE
    },
    // The disk of a follower is full while it applies a load. It applies nothing more, starts again once there is space, and
    // skips nothing.
    Scenario {
        name: "s30_a_follower_whose_disk_is_full_during_a_load",
        workload: LOADS,
        steps: &[
            Wait(2_000), Fill(Follower, 20_000), ONLY_READS, Wait(5_000), Empty(Same), Down(Same), Until("loads"),
            Wait(3_000),
        ],
        reaches: &["stops: disk full, and applied again"],
        ..BASE
    },
    // A node starts on a disk that others have filled, and has much to apply and to catch up with. At first it uses its
    // reserve. Once that is used up, the node applies nothing more, and starts again when there is space.
    Scenario {
        name: "s30_a_node_that_starts_on_a_full_disk",
        workload: Workload { value_bytes: 400_000, ..WRITES },
        node: Node { snapshot_entries: 8192, ..NODE },
        steps: &[
            Wait(5_000), Kill(Follower), Wait(2_000), Fill(Same, 20_000), Start(Same), ONLY_READS, Wait(5_000),
            Empty(Same), Down(Same), Until("writes"), Wait(3_000),
        ],
        reaches: &["restarts: on a full disk", "stops: disk full, and applied again"],
        ..BASE
    },
    // The disk of a follower is full while it installs a snapshot. It asks for the snapshot again when there is space.
    // Until then, loads don't wait for this follower.
    Scenario {
        name: "s30_a_follower_whose_disk_is_full_during_an_installation",
        workload: LOADS,
        steps: &[
            Isolate(Follower), AWAY, PURGED, CUT, Fill(Same, 40_000), Heal, Until("loads"), Until("loads"), Empty(Same),
            INSTALLED, Wait(1_000),
        ],
        ..BASE
    },
    // The disk of a follower fails while it applies entries or installs a snapshot. The node stops, and recovers with
    // the data that it has or with a new snapshot.
    Scenario {
        name: "s30_a_follower_whose_disk_fails",
        steps: &[
            Wait(2_000), Arm(Follower, "/db/", Error::Io), Down(Same), Wait(2_000), Isolate(Follower), AWAY,
            PURGED, CUT, Arm(Same, "/tmp/", Error::Io), Heal, INSTALLED, Wait(1_000),
        ],
        reaches: &["stops"],
        ..BASE
    },
    // Leaders come and go, and each purges its log. The next one still goes on with the same line of the history.
    Scenario {
        name: "f32_the_history_outlives_its_leaders",
        workload: MANY,
        storage: Some(Storage { archive_ms: Some(300), ..STORAGE }),
        steps: &[
            Wait(3_000), Kill(Leader), Wait(2_000), Start(Same), Wait(2_000), StepDown, Wait(2_000), Isolate(Leader),
            Wait(3_000), Heal, Wait(2_000), Power(Everyone), Start(Everyone), Wait(3_000),
        ],
        reaches: &["terms: another node leads", "history: line begun"],
        at_most: &[("history: lines", 1)],
        ..BASE
    },
    // A node that was cut off gets a snapshot, and may lead before the next upload. Then it archives what another node has in its log.
    Scenario {
        name: "f32_the_history_outlives_snapshots",
        workload: MANY,
        storage: Some(Storage { archive_ms: Some(10_000), ..STORAGE }),
        steps: [[
            Wait(1_000), Isolate(Leader), Wait(4_000), Heal, Wait(1_500), Kill(Leader), Wait(2_000), Start(Same), Wait(1_000),
        ]; 5].as_flattened(),
        reaches: &["snapshots: installed", "history: log of another node"],
        at_most: &[("history: lines", 1)],
        ..BASE
    },
    // The same, but the voter that it asks first is down.
    Scenario {
        name: "f32_the_history_outlives_a_snapshot_and_a_voter",
        workload: Workload { pause_ms: 200, ..LED },
        storage: Some(Storage { archive_ms: Some(30_000), ..STORAGE }),
        steps: &[
            Lead(Named("n2")), Isolate(Named("n3")), AWAY, PURGED, CUT, Rejoin(Same), INSTALLED, Kill(Named("n1")),
            Lead(Named("n3")), Wait(8_000), Start(Named("n1")), Wait(2_000),
        ],
        reaches: &["history: log of another node"],
        at_most: &[("history: lines", 1)],
        ..BASE
    },
    // The node is killed while it uploads the first base for its new SQLite. The line that it then begins still follows on the old one.
    Scenario {
        name: "f32_a_line_that_begins_twice_follows_the_old_one",
        nodes: (1, 0, 0),
        workload: Workload { pause_ms: 200, ..LED },
        storage: Some(Storage { archive_ms: Some(500), ..STORAGE }),
        steps: &[
            Wait(4_000), SlowLane(Everyone, "backup", 5_000), Upgrade(Everyone), Down(Everyone), Wait(5_000), Kill(Everyone),
            SlowLane(Everyone, "backup", 0), Start(Everyone), WRITTEN, Wait(3_000),
        ],
        at_most: &[("history: ends", 1)],
        ..BASE
    },
    // The store never answers. Writes don't notice it, and afterwards the history has them all. The timeouts are long, because
    // a write may also go wrong when another node leads.
    Scenario {
        name: "f32_a_dead_store_holds_up_nothing",
        workload: MANY,
        node: Node { flags: &["-raft-heartbeat-timeout=10s", "-raft-election-timeout=10s"], ..NODE },
        storage: Some(Storage { archive_ms: Some(300), unanswered: 1_000, ..STORAGE }),
        steps: &[Wait(30_000)],
        reaches: &["uploads: no answer", "history: line begun"],
        at_most: &[("writes: unknown to a patient client", 0), ("history: lines", 1)],
        ..BASE
    },
    // The nodes change their SQLite while clients write. The line of the old one has everything up to the change, and the
    // next one begins right behind it.
    Scenario {
        name: "f32_the_history_knows_both_engines",
        workload: MANY,
        storage: Some(Storage { archive_ms: Some(5_000), ..STORAGE }),
        steps: &[
            Wait(3_000), Upgrade(Named("n1")), Wait(4_000), WRITTEN, Upgrade(Named("n2")), TAKEN_OVER, WRITTEN, Wait(2_000),
            Upgrade(Named("n3")), Wait(4_000), WRITTEN, Wait(2_000),
        ],
        reaches: &["engines: changed", "history: line begun"],
        at_most: &[("history: lines", 2), ("history: entries missing before a change of SQLite", 0)],
        ..BASE
    },
    // The clock is behind for a while, and then ahead. A time from before is restored as if nothing had happened. If it isn't clear
    // what a time means, it is refused.
    Scenario {
        name: "f32_the_history_survives_a_wrong_clock",
        workload: Workload { pause_ms: 200, ..WRITES },
        nodes: (1, 0, 0),
        storage: Some(Storage { archive_ms: Some(300), ..STORAGE }),
        steps: &[
            Wait(50_000), Jump(Everyone, -30), Wait(35_000), Jump(Everyone, 30), Wait(5_000), Jump(Everyone, 30), Wait(2_000),
            Jump(Everyone, -30), Wait(10_000),
        ],
        reaches: &["history: times restored"],
        ..BASE
    },
    // Leaders change while they upload a backup. An old leader doesn't replace the backup of the new one, and nobody
    // uploads a state again that is already there (`docs/design/known-bugs.md#s12`).
    Scenario {
        name: "s34_a_deposed_leader_uploads_nothing",
        workload: MANY,
        storage: Some(STORAGE),
        steps: &[
            Wait(2_000), Isolate(Leader), Wait(4_000), Heal, Wait(2_000), Hold(Leader), Wait(4_000), Heal, Wait(2_000),
            StepDown, Wait(2_000), Kill(Leader), Wait(2_000), Start(Same), Wait(2_000), Power(Everyone), Start(Everyone),
            Wait(3_000),
        ],
        reaches: &["terms: another node leads"],
        ..BASE
    },
    // The store saves a backup, but its answer is lost. The node finds the backup there, and doesn't upload it again.
    Scenario {
        name: "f32_lost_answers_of_uploads",
        nodes: (1, 0, 0),
        storage: Some(Storage { lost: 300, ..STORAGE }),
        steps: &[Wait(20_000), Kill(Everyone), Start(Everyone), Wait(10_000)],
        reaches: &["uploads: answer lost"],
        ..BASE
    },
    // A leader's process stands still while others are elected and write. When it goes on, its answers are no older
    // than those writes.
    Scenario {
        name: "f12_a_leader_that_stood_still_shows_nothing_old",
        workload: Workload { probes: 6, ..MANY },
        steps: &[
            Wait(1_000), Freeze(Leader), Wait(2_600), Thaw(Same), Wait(700), Freeze(Leader), Wait(2_600), Thaw(Same),
            Wait(700), Freeze(Leader), Wait(2_600), Thaw(Same), Wait(700), Freeze(Leader), Wait(2_600), Thaw(Same),
            Wait(700), Freeze(Leader), Wait(2_600), Thaw(Same), Wait(700), Freeze(Leader), Wait(2_600), Thaw(Same),
            Wait(700),
        ],
        reaches: &["terms: another node leads"],
        ..BASE
    },
    // A leader with a slow disk checks its lease before a read. When the data is there, others may lead and have
    // written, so the leader must not answer with this data. A read waits for the disk twice, and its client for five seconds.
    Scenario {
        name: "f28_a_lease_that_runs_out_during_a_read",
        workload: Workload { probes: 5, probe_levels: &["weak"], ..READS },
        steps: &[
            Wait(1_000), SlowDisk(Leader, 1_800), Wait(100), Isolate(Same), Wait(5_000), Heal, SlowDisk(Same, 0), Wait(1_000),
            SlowDisk(Leader, 1_800), Wait(100), Isolate(Same), Wait(5_000), Heal, SlowDisk(Same, 0), Wait(1_000),
            SlowDisk(Leader, 1_800), Wait(100), Isolate(Same), Wait(5_000), Heal, SlowDisk(Same, 0), Wait(1_000),
        ],
        reaches: &["reads: the lease had run out", "terms: another node leads"],
        ..BASE
    },
    // A follower with a slow disk is always behind. When it says that it is in sync with its leader, it must have what
    // was written before it was asked.
    Scenario {
        name: "f31_a_node_in_sync_has_everything",
        workload: Workload { probes: 5, probe_levels: &[IN_SYNC], ..MANY },
        steps: &[Wait(1_000), SlowDisk(Follower, 300), Wait(15_000), SlowDisk(Same, 0), Wait(1_000)],
        reaches: &["reads: probes"],
        ..BASE
    },
    // A leader loses its quorum while a queued write is on its way to the others. It can't tell the follower that has
    // sent the write whether it will be committed, so the follower must not send it again. The leader says so after its
    // lease and a heartbeat timeout: 1.5 s.
    Scenario {
        name: "f33_queued_writes_with_an_unknown_outcome",
        workload: Workload { are_queued: true, has_stream: true, ..MANY },
        steps: [[Slow(60), Wait(1_000), Hold(Leader), Wait(1_800), Heal, Wait(1_500)]; 10].as_flattened(),
        reaches: &["writes: queued", "writes: pending when the lease expired"],
        ..BASE
    },
    // After a recovery, log indexes are used again for other writes. The new state is uploaded although its index is
    // the same.
    Scenario {
        name: "s35_a_recovered_cluster_is_backed_up",
        storage: Some(STORAGE),
        steps: &[
            Wait(3_000), Power(Everyone), GivePeers, Start(Everyone), Wait(3_000), Power(Everyone), Wipe(Named("n3")),
            GivePeers, Start(Everyone), Wait(5_000),
        ],
        ..BASE
    },
    // A leader without followers is asked for backups. None of them lacks a write that another leader has acknowledged.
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
    // The leader is cut off or killed before it can answer a load. What the client was told is true, and all nodes
    // agree.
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
        ]; 8].as_flattened(),
        reaches: &["loads: committed under a new leader"],
        ..BASE
    },
    // Members change while a follower is away, and it learns of this from a snapshot. Afterwards all nodes agree on
    // what a quorum is.
    Scenario {
        name: "s53_members_that_changed_before_a_snapshot",
        nodes: (3, 1, 0),
        steps: &[
            Isolate(Named("n2")), Wait(20_000), Remove(Named("n4")), Wipe(Named("n4")), Wait(12_000), PURGED,
            CUT, Heal, INSTALLED, Isolate(Leader), Wait(3_000), Heal, Power(Everyone), Start(Everyone),
            Wait(3_000),
        ],
        reaches: &["operations: done"],
        ..BASE
    },
    // Checkpoints and purges follow nearly every entry, and applying entries is slow.
    Scenario {
        name: "s54_purges_race_with_applying",
        node: Node { snapshot_entries: 2, snapshot_interval_ms: 20, ..NODE },
        steps: &[
            SlowDisk(Everyone, 30), Wait(10_000), Kill(Follower), Wait(2_000), Start(Same), Wait(2_000),
            StepDown, Wait(5_000), SlowDisk(Follower, 300), Wait(10_000), SlowDisk(Everyone, 0), Until("writes"),
        ],
        ..BASE
    },
    // A deposed leader comes back with entries that no other node has, and gets a snapshot that replaces them.
    Scenario {
        name: "s55_a_conflicting_tail_under_a_snapshot",
        workload: MANY,
        steps: &[
            Wait(2_000), Isolate(Leader), AWAY, PURGED, CUT, Heal, INSTALLED, Wait(1_000), Power(Named("n1")),
            Start(Same), Wait(2_000), StepDown, Wait(2_000), StepDown, Wait(2_000),
        ],
        reaches: &["writes: pending when the lease expired"],
        ..BASE
    },
    // A follower on a slow network was away for long. One snapshot is enough to bring it back, however much is written
    // meanwhile.
    Scenario {
        name: "s56_one_snapshot_is_enough",
        workload: Workload { filler_bytes: 2 << 20, ..WRITES },
        steps: &[Isolate(Follower), AWAY, PURGED, CUT, Heal, Slow(100), INSTALLED, Wait(10_000)],
        at_most: &[("snapshots: begun", 2)],
        ..BASE
    },
    // Leaders change quickly, and each has entries that its predecessors had not committed.
    Scenario {
        name: "s58_entries_of_earlier_terms",
        nodes: (5, 0, 0),
        workload: MANY,
        node: Node { snapshot_entries: 8192, ..NODE },
        steps: &[
            Isolate(Leader), Wait(2_500), Heal, Kill(Leader), Wait(2_500), Start(Same), Isolate(Leader),
            Wait(2_500), Power(Leader), Wait(2_500), Heal, Start(Same), Wait(1_000), Isolate(Leader),
            Wait(2_500), Heal, Wait(2_000),
        ],
        reaches: &["log suffix truncated", "terms: another node leads"],
        ..BASE
    },
    // Nodes that join after a boot get the booted database, never what was there before.
    Scenario {
        name: "h12_nodes_join_after_a_boot",
        nodes: (1, 1, 1),
        workload: Workload { loads: 20, ..WRITES },
        steps: &[Until("boots"), Until("boots"), Wait(25_000)],
        reaches: &["boots"],
        ..BASE
    },
    // A node that would compute other results from the same log can't join.
    Scenario {
        name: "h16_another_engine_is_refused",
        steps: &[Wait(2_000), JoinWithOtherEngine, Until("members: refused"), Wait(1_000)],
        ..BASE
    },
    // The nodes are restarted one by one with another SQLite, while clients write.
    Scenario {
        name: "h16_the_engine_changes_node_by_node",
        steps: &[
            Wait(2_000), Upgrade(Named("n1")), Wait(4_000), WRITTEN, Upgrade(Named("n2")), TAKEN_OVER, WRITTEN, Wait(2_000),
            Upgrade(Named("n3")), Wait(4_000), WRITTEN, Wait(2_000),
        ],
        reaches: &["engines: entries passed over", "engines: changed"],
        ..BASE
    },
    // A node has another SQLite, so it forwards all reads. The other two lead in turn, each before it has applied its log.
    Scenario {
        name: "h16_forwarded_reads_never_go_back",
        workload: Workload { probes: 5, probe_levels: &["none"], ..LED },
        steps: &[
            Lead(Named("n2")), Upgrade(Named("n1")), Until("engines: entries passed over"), Wait(2_000),
            Busy(Named("n3"), 2_500), Wait(500), Lead(Same), Wait(3_000),
            Busy(Named("n2"), 2_500), Wait(500), Lead(Same), Wait(3_000),
            Busy(Named("n3"), 2_500), Wait(500), Lead(Same), Wait(3_000),
            Upgrade(Named("n2")), TAKEN_OVER, WRITTEN, Upgrade(Named("n3")), Wait(4_000), WRITTEN,
        ],
        ..BASE
    },
    // During an upgrade, the power of the last node with the old SQLite fails as soon as the cluster requires the new one.
    // Until it is back, nobody can apply the log.
    Scenario {
        name: "h16_the_old_engine_fails_right_after_the_change",
        steps: &[
            Wait(2_000), Upgrade(Named("n1")), Wait(4_000), Upgrade(Named("n2")), Until("engines: changed"),
            Power(Named("n3")), Wait(5_000), Start(Same), TAKEN_OVER, WRITTEN, Wait(2_000), Upgrade(Same), Wait(4_000),
            WRITTEN, Kill(Everyone), Start(Everyone), Wait(2_000),
        ],
        reaches: &["engines: entries passed over"],
        ..BASE
    },
    // All nodes are killed with entries that they have to apply again, and come back with another SQLite. No old one is left
    // that could apply them.
    Scenario {
        name: "h16_no_crash_needs_the_old_engine",
        node: Node { snapshot_entries: 8192, ..NODE },
        steps: &[
            Wait(4_000), WRITTEN, Upgrade(Everyone), Kill(Everyone), Start(Everyone), TAKEN_OVER, WRITTEN, Wait(2_000),
            Kill(Everyone), Start(Everyone), WRITTEN, Wait(2_000),
        ],
        reaches: &["engines: entries recomputed", "levels: raised"],
        ..BASE
    },
    // The same with a single node.
    Scenario {
        name: "h16_a_single_node_needs_no_old_engine",
        nodes: (1, 0, 0),
        node: Node { snapshot_entries: 8192, ..NODE },
        steps: &[
            Wait(4_000), WRITTEN, Upgrade(Everyone), Kill(Everyone), Start(Everyone), WRITTEN, Wait(2_000), Kill(Everyone),
            Start(Everyone), WRITTEN, Wait(2_000),
        ],
        reaches: &["engines: entries recomputed", "levels: raised"],
        ..BASE
    },
    // One of three nodes is lost, and the others recover without it. It comes back empty, together with a new node.
    // Both are sent the log, which doesn't mention the recovery, but they must stay members when all connections end.
    Scenario {
        name: "h19_nodes_join_after_a_recovery",
        nodes: (3, 1, 0),
        node: Node { snapshot_entries: 8192, ..NODE },
        steps: &[
            Wait(2_000), Power(Everyone), Wipe(Named("n3")), GivePeers, Start(Named("n1")), Start(Named("n2")),
            Wait(3_000), Start(Named("n3")), Start(Named("n4")), Wait(500), StepDown, Wait(3_000),
            Kill(Everyone), Start(Everyone), Wait(2_000),
        ],
        reaches: &["members: incarnation adopted"],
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
    // Something differs on one node that no statement of a client meets. Only the comparison of the files can find it.
    Scenario {
        name: "f29_a_database_that_differs_is_found",
        workload: COMPARED,
        steps: &[
            Wait(3_000), WRITTEN, Spoil(Follower, HAS_OTHER_HEADER), DIFFERENT, TAKEN_OVER, WRITTEN, Wait(3_000),
            Spoil(Leader, HAS_OTHER_HEADER), DIFFERENT, TAKEN_OVER, WRITTEN, Wait(3_000), Kill(Everyone), Start(Everyone), WRITTEN,
            Wait(2_000),
        ],
        ..BASE
    },
    // A node computes something else than the others. The next write shows it. The node is killed before it has another
    // database, but not for so long that it gets a snapshot for another reason.
    Scenario {
        name: "f29_another_result_is_found",
        workload: COMPARED,
        steps: &[
            Wait(3_000), WRITTEN, Spoil(Follower, COMPUTES_MORE), DIFFERENT, Kill(Same), Wait(300), Start(Same), TAKEN_OVER,
            WRITTEN, Wait(3_000),
        ],
        ..BASE
    },
    // A disk has lost a bit while the node was down.
    Scenario {
        name: "f29_a_lost_bit_is_found",
        workload: Workload { filler_bytes: 2 << 20, ..COMPARED },
        steps: &[
            Wait(4_000), WRITTEN, Kill(Follower), Damage(Same), Start(Same), DIFFERENT, TAKEN_OVER, WRITTEN, Wait(3_000),
        ],
        ..BASE
    },
    // A node is restarted with an older copy of its disk, and so has lost entries that it had acknowledged. It is kept
    // out until its data is deleted.
    Scenario {
        name: "f30_an_older_disk_is_kept_out",
        steps: &[
            Wait(1_000), Keep(Everyone), Wait(3_000), Power(Follower), Restore(Same), Start(Same),
            Until("members: kept out"), Wipe(Same), Wait(5_000),
        ],
        reaches: &["members: kept out"],
        ..BASE
    },
    // Somebody copies a unit file, so that two nodes have the same id. The running node keeps it, and the new one
    // stops.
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
            Start(Same), NOT_RECOVERED, Until("writes"), Wait(2_000),
        ],
        ..BASE
    },
    // A node was removed, and joins again. It only reaches the last leader, which has been replaced, and for which the node is
    // still a member. That leader had its lease when it was asked, but its slow disk held the answer up.
    Scenario {
        name: "f30_a_replaced_leader_lets_nobody_join",
        nodes: (3, 0, 1),
        workload: Workload { keeps_leader: true, ..WRITES },
        node: Node { snapshot_entries: 8192, flags: &["-cluster-connect-timeout=2s"], ..NODE },
        steps: &[
            Wait(14_000), Kill(Named("r1")), Start(Same), SlowDisk(Leader, 12_000), Wait(2_000), Strand(Leader, "r1"),
            Wait(3_000), Remove(Named("r1")), Until("operations: done"), SlowDisk(Everyone, 0), Wait(13_000), Heal,
            Wait(8_000),
        ],
        reaches: &["members: a replaced leader was asked"],
        ..BASE
    },
    // Somebody copies a data directory, so that two nodes have the same votes and the same history. The second one
    // stops before it can use them.
    Scenario {
        name: "f30_a_copied_directory_is_refused",
        steps: &[
            Wait(2_000), CopyDirectory(Follower), REFUSED, CopyDirectory(Leader), REFUSED, StepDown, Wait(2_000),
            CopyDirectory(Follower), REFUSED, Wait(2_000), Kill(Everyone), Start(Everyone), Wait(3_000),
        ],
        ..BASE
    },
    // A node's disk is replaced by an empty one. The node is then a new one with an old id, at the same address or
    // another. Its former votes and acknowledgements don't count for it.
    Scenario {
        name: "f30_an_empty_disk_is_another_node",
        steps: &[
            Wait(2_000), Wipe(Follower), Down(Same), Wait(5_000), Wipe(Same), Move(Same), Down(Same), Wait(5_000),
            Wipe(Leader), Down(Same), Wait(5_000), Kill(Leader), Wait(3_000), Start(Same), Wait(2_000),
        ],
        ..BASE
    },
    // Nodes are asked to stop while they apply a statement of two minutes. They don't wait for its end, and apply it after the
    // start.
    Scenario {
        name: "f70_a_stop_doesnt_wait_for_a_long_statement",
        steps: &[
            Wait(2_000), Busy(Follower, 120_000), Wait(1_000), Stop(Same), Down(Same), Wait(3_000), WRITTEN,
            Busy(Leader, 120_000), Wait(1_000), Stop(Same), Down(Same), Wait(3_000), WRITTEN, Wait(2_000),
        ],
        ..BASE
    },
    // The database is vacuumed in parts all the time. Loads replace it in between, leaders fall, and nodes apply some of the parts
    // again or get a snapshot instead. All of them still have the same file.
    Scenario {
        name: "f71_vacuums_in_parts_beside_everything_else",
        workload: Workload { backups: 10, ..LOADS },
        node: Node { flags: &["-auto-vacuum-int=200ms"], ..NODE },
        steps: &[
            VACUUMED, VACUUMED, Kill(Leader), Wait(500), Start(Same), VACUUMED, Power(Everyone), Start(Everyone), VACUUMED,
            Isolate(Follower), AWAY, PURGED, CUT, Heal, INSTALLED, VACUUMED, StepDown, VACUUMED, Wait(5_000),
        ],
        ..BASE
    },
    // No name server answers, and then the leader dies. The others know each other's last addresses, so one of them leads, and writes go
    // on.
    Scenario {
        name: "f72_names_fail_and_then_the_leader",
        steps: &[
            Wait(2_000), Nameless, Wait(1_000), Kill(Leader), Until("terms: another node leads"), WRITTEN, Heal,
            Start(Same), Wait(3_000),
        ],
        ..BASE
    },
    // A follower is away while changes are delivered, and then the endpoint is away too. The follower gets a snapshot and leads. It
    // delivers everything that the endpoint lacks, although it has applied none of that.
    Scenario {
        name: "f73_changes_outlive_a_snapshot",
        workload: Workload { pause_ms: 600, reads: 0, ..LED },
        steps: &[
            Lead(Named("n1")), Wait(1_000), Isolate(Named("n3")), AWAY, PURGED, Unreachable, CUT, Rejoin(Same), INSTALLED,
            Lead(Same), WRITTEN, Heal, Until("changes: delivered"), Wait(3_000),
        ],
        ..BASE
    },
    // The endpoint is away first, so a follower has changes of its own that aren't delivered. It gets a snapshot, loses its power,
    // and leads. It still has these changes.
    Scenario {
        name: "f78_changes_before_a_snapshot_outlive_the_power",
        workload: Workload { pause_ms: 600, reads: 0, ..LED },
        // A checkpoint would sync the changes.
        node: Node { snapshot_entries: 200, ..NODE },
        steps: &[
            Lead(Named("n1")), Unreachable, Wait(2_000), Isolate(Named("n3")), AWAY, PURGED, CUT, Rejoin(Same), INSTALLED,
            Unplug(Same), Start(Same), Wait(2_000), Lead(Same), WRITTEN, Heal, Until("changes: delivered"), Wait(3_000),
        ],
        ..BASE
    },
    // The store saves parts of the history, but its answers are lost. The leader stays, and finds out where the history ends.
    Scenario {
        name: "f79_the_history_outlives_lost_answers",
        nodes: (1, 0, 0),
        workload: LED,
        storage: Some(Storage { lost: 400, refused: 200, archive_ms: Some(300), ..STORAGE }),
        steps: &[Until("history: line begun"), Wait(15_000)],
        reaches: &["uploads: answer lost"],
        ..BASE
    },
    // A node leads for the second time, but is still busy with the writes of the leader in between. It answers no read without them.
    Scenario {
        name: "f74_a_leader_of_before_catches_up_first",
        workload: Workload { probes: 3, probe_levels: &["weak", FRESH], ..LED },
        steps: [[
            Lead(Named("n1")), Wait(1_000), Lead(Named("n2")), WRITTEN, Busy(Named("n1"), 2_500), Wait(500), Lead(Same),
            Wait(3_000),
        ]; 2].as_flattened(),
        reaches: &["reads: probes"],
        ..BASE
    },
    // Two of three voters are lost. The third one was cut off, so only a node without a vote has the last writes. The two are
    // recovered, and the voter is there first.
    Scenario {
        name: "f75_a_recovery_keeps_what_only_a_replica_has",
        nodes: (3, 0, 1),
        workload: LED,
        steps: &[
            Wait(13_000), Lead(Named("n1")), Wait(1_000), Isolate(Named("n3")), Wait(2_000), Power(Named("n2")), Wait(1_000),
            Power(Everyone), Heal, Wipe(Named("n1")), Wipe(Named("n2")), GivePeers, Start(Named("n3")), Wait(4_000),
            Start(Named("r1")), WRITTEN, Start(Everyone), Wait(3_000),
        ],
        reaches: &["members: incarnation adopted"],
        ..BASE
    },
    // Leaders end while followers pass their large backups on. No client takes a part for the whole.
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
    // A backup is read twice, for its checksum and for its upload, and checkpoints are due in between. It holds one state all the same.
    Scenario {
        name: "f77_checkpoints_overtake_automatic_backups",
        workload: Workload { pause_ms: 200, ..LED },
        node: Node { snapshot_interval_ms: 1_300, ..NODE },
        storage: Some(STORAGE),
        steps: &[SlowLane(Everyone, "backup", 500), Wait(20_000), SlowLane(Everyone, "backup", 0)],
        reaches: &["uploads"],
        ..BASE
    },
];

/// The scenario `name`.
pub fn find(name: &str) -> Option<&'static Scenario> {
    ALL.iter().find(|scenario| scenario.name == name)
}

impl Scenario {
    /// The nodes of this scenario.
    pub fn cluster(&self) -> Cluster {
        let (voters, late, non_voters) = self.nodes;
        let begins_old = self.steps.iter().any(|step| matches!(step, Upgrade(_)));
        Cluster { voters, late, non_voters, late_ms: 12_000, begins_old, ..Cluster::default() }
    }

    /// Returns which event didn't happen, or happened too often.
    pub fn verdict(&self, count: impl Fn(&'static str) -> u64) -> Option<String> {
        if let Some(what) = self.reaches.iter().find(|what| count(what) == 0) {
            return Some(format!("the scenario never reached: {what}"));
        }
        let (what, most) = self.at_most.iter().find(|(what, most)| count(what) > *most)?;
        Some(format!("the scenario reached {} times, {most} are allowed: {what}", count(what)))
    }
}
