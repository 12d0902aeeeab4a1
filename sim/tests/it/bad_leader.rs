//! One faulty node never blocks two healthy nodes, even if it is the leader. The health report names the faulty node's
//! problem.

use std::time::Duration;

use futures::future::join_all;
use sim::clients::http::Client;
use sim::nemesis::lasting::LastingFault;
use sim::plan::conditions::Conditions;
use tokio::time::{Instant, sleep};

use crate::script::{self, CALL_TIMEOUT, Node, expect_success};

const WRITE: &str = r#"["REPLACE INTO t VALUES(2)"]"#;
const READ: &str = r#"["SELECT * FROM t"]"#;

/// Gives the leader `fault`, and writes through a follower until another node leads. Then every request must succeed.
async fn replace_leader(nodes: &mut [Node; 3], fault: LastingFault, seconds_max: u64) {
    nodes[0].inject(fault, nodes);
    let began = Instant::now();
    while nodes[0].leads() {
        assert!(began.elapsed().as_secs() < seconds_max, "a leader with {fault:?} doesn't give way");
        let _ = nodes[1].client.post("/db/execute", WRITE, Duration::from_millis(500)).await;
        sleep(Duration::from_millis(100)).await;
    }
    let terms = nodes[0].terms();
    for at in [1, 2].repeat(10) {
        expect_success(&mut nodes[at].client, "/db/execute", WRITE).await;
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(nodes[0].terms(), terms, "the bad node disturbs the new leader");
}

async fn problems(node: &mut Node) -> String {
    node.client.get("/status?key=health.problems", CALL_TIMEOUT).await.unwrap().text()
}

#[test]
fn a_leader_whose_disk_hangs_gives_way() {
    script::three_nodes("0..1", Conditions::default(), async |mut nodes| {
        replace_leader(&mut nodes, LastingFault::HungDisk, 8).await;
        let problems = problems(&mut nodes[0]).await;
        assert!(problems.contains("disk_slow") && problems.contains("the disk of /data hangs"), "{problems}");
    });
}

#[test]
fn a_leader_whose_disk_is_very_slow_gives_way() {
    script::three_nodes("0..1", Conditions::default(), async |mut nodes| {
        let fault = LastingFault::SlowDisk(Duration::from_millis(1_500));
        // Until a checkpoint, writes don't wait for the leader's disk, so there is no reason to give way.
        nodes[0].inject(fault, &nodes);
        for _ in 0..20 {
            nodes[1].client.post("/db/execute", WRITE, Duration::from_millis(500)).await.unwrap();
            sleep(Duration::from_millis(500)).await;
        }
        assert!(nodes[0].leads());
        let mut client = nodes[0].another_client();
        let _ = tokio::join!(client.post("/snapshot", "", CALL_TIMEOUT), replace_leader(&mut nodes, fault, 8));
        let found = problems(&mut nodes[0]).await;
        assert!(found.contains("is slow: an fsync takes 150"), "{found}");
        nodes[0].disk.set_sync_time(Duration::ZERO);
        sleep(Duration::from_secs(5)).await;
        nodes[1].insert(3).await;
        nodes[0].wait_for_values(&[1, 2, 3]).await;
        assert!(!problems(&mut nodes[0]).await.contains("disk_slow"));
    });
}

#[test]
fn a_leader_that_a_backup_stalls_on_its_slow_disk_gives_way() {
    script::three_nodes("0..1", Conditions::default(), async |[leader, mut follower, mut other]| {
        leader.disk.set_sync_time(Duration::from_secs(3));
        let began = Instant::now();
        let write = async {
            sleep(Duration::from_millis(500)).await;
            let _ = follower.client.post("/db/execute", WRITE, CALL_TIMEOUT).await;
        };
        let replaced = async {
            while leader.leads() {
                assert!(began.elapsed().as_secs() < 9, "the leader doesn't give way");
                sleep(Duration::from_millis(100)).await;
            }
        };
        let _ = tokio::join!(other.client.get("/db/backup", CALL_TIMEOUT), write, replaced);
    });
}

#[test]
fn a_leader_whose_answers_come_too_late_gives_way() {
    script::three_nodes("0..1", Conditions::default(), async |mut nodes| {
        // The leader's heartbeats still arrive often enough to keep the followers from starting an election, so it has
        // to step down by itself.
        replace_leader(&mut nodes, LastingFault::SlowLinks(Duration::from_millis(950)), 6).await;
        let leader = nodes.iter_mut().find(|node| node.leads()).unwrap();
        let problems = problems(leader).await;
        assert!(problems.contains("link_slow") && problems.contains("a round trip takes 9"), "{problems}");
    });
}

/// Forms a cluster whose timeouts are so long that a leader with slow links keeps its quorum. The first node leads.
async fn form_patient_cluster(nodes: &mut [Node; 3]) {
    for node in &mut *nodes {
        node.flags = &["-raft-heartbeat-timeout=3s", "-raft-election-timeout=3s", "-raft-leader-lease-timeout=3s"];
    }
    script::form(nodes).await;
}

#[test]
fn a_leader_with_slow_links_gives_way_although_it_keeps_its_quorum() {
    script::machines(["n1", "n2", "n3"], |mut nodes| async move {
        form_patient_cluster(&mut nodes).await;
        replace_leader(&mut nodes, LastingFault::SlowLinks(Duration::from_millis(900)), 25).await;
        let queued = nodes[1].client.post("/db/execute?queue&wait", WRITE, Duration::from_secs(1)).await;
        assert_eq!(queued.unwrap().status, 200);
    });
}

/// Slows down the links of the first `slowed` nodes, among them the leader. The leader must stay.
fn leader_stays_with_slow_links(slowed: usize, round_trip: Duration) {
    script::machines(["n1", "n2", "n3"], move |mut nodes| async move {
        form_patient_cluster(&mut nodes).await;
        nodes[..slowed].iter().for_each(|node| node.inject(LastingFault::SlowLinks(round_trip), &nodes));
        let terms = nodes[0].terms();
        for _ in 0..30 {
            expect_success(&mut nodes[1].client, "/db/execute", WRITE).await;
        }
        assert_eq!(nodes[0].terms(), terms);
    });
}

#[test]
fn a_leader_stays_if_it_is_only_distant() {
    leader_stays_with_slow_links(1, Duration::from_millis(600));
}

#[test]
fn a_leader_stays_if_all_links_are_slow() {
    leader_stays_with_slow_links(3, Duration::from_millis(900));
}

#[test]
fn a_leader_that_nobody_can_call_gives_way() {
    script::three_nodes("0..1", Conditions::default(), async |mut nodes| {
        replace_leader(&mut nodes, LastingFault::Shielded, 16).await;
    });
}

#[test]
fn a_leader_gives_way_to_followers_that_have_met_at_another_address() {
    script::three_nodes("0..1", Conditions::default(), async |mut nodes| {
        nodes[2].client.get("/nodes", CALL_TIMEOUT).await.unwrap();
        nodes[1].move_away().await;
        script::retry_post(&mut nodes[1].client, "/db/execute", WRITE).await;
        replace_leader(&mut nodes, LastingFault::Shielded, 16).await;
    });
}

#[test]
fn a_leader_whose_disk_is_full_gives_way_to_a_node_with_space() {
    script::three_nodes("0..2", Conditions::default(), async |mut nodes| {
        nodes[1].disk.set_sync_time(Duration::from_millis(20));
        nodes[2].inject(LastingFault::FullDisk, &nodes);
        replace_leader(&mut nodes, LastingFault::FullDisk, 8).await;
        assert!(nodes[1].leads());
    });
}

/// The log has all the entries that it admits, so no write shows that the disk hangs.
#[test]
fn a_busy_leader_whose_disk_hangs_gives_way() {
    script::three_nodes("0..1", Conditions::default(), async |mut nodes| {
        nodes[0].slow_down("writer", Duration::from_millis(200));
        for value in 2..14 {
            nodes[0].insert(value).await;
        }
        nodes[0].slow_down("writer", Duration::from_secs(1_000));
        let write = async |mut client: Client| client.post("/db/execute", WRITE, Duration::from_millis(500)).await;
        join_all((0..30).map(|_| write(nodes[0].another_client()))).await;
        expect_success(&mut nodes[1].client, "/db/execute?queue", WRITE).await;
        replace_leader(&mut nodes, LastingFault::FrozenFileSystem, 8).await;
        expect_success(&mut nodes[1].client, "/db/execute?queue&wait", WRITE).await;
        assert!(problems(&mut nodes[0]).await.contains("the disk of /data hangs"));
    });
}

#[test]
fn a_leader_that_is_stuck_for_no_known_reason_gives_way() {
    script::three_nodes("0..1", Conditions::default(), async |mut nodes| {
        nodes[0].slow_down("writer", Duration::from_secs(1_000));
        let mut client = nodes[1].another_client();
        let replacing = replace_leader(&mut nodes, LastingFault::SlowDisk(Duration::ZERO), 30);
        let (pending, ()) = tokio::join!(client.post("/db/execute", WRITE, CALL_TIMEOUT), replacing);
        assert!(pending.unwrap().text().contains("leadership lost"));
    });
}

#[test]
fn a_leader_stays_if_no_node_can_open_connections() {
    script::three_nodes("0..1", Conditions::default(), async |[mut leader, ..]| {
        // Longer than an idle connection lasts by itself.
        sleep(Duration::from_secs(40)).await;
        leader.refuse_connections();
        for _ in 0..30 {
            expect_success(&mut leader.client, "/db/execute", WRITE).await;
            sleep(Duration::from_secs(1)).await;
        }
    });
}

#[test]
fn a_leader_stays_during_a_long_statement_and_all_nodes_report_the_stall() {
    script::three_nodes("0..1", Conditions::default(), async |mut nodes| {
        nodes[0].disk.set_sync_time(Duration::from_millis(400));
        nodes.iter().for_each(|node| node.disk.hold_up("writer", Duration::from_secs(40)));
        assert!(nodes[0].client.post("/db/execute", WRITE, Duration::from_secs(35)).await.is_err());
        assert!(nodes[0].leads());
        for node in &mut nodes {
            expect_success(&mut node.client, "/db/query", READ).await;
            assert!(problems(node).await.contains("writes_stalled"));
        }
        sleep(Duration::from_secs(10)).await;
        for node in &mut nodes {
            assert!(!problems(node).await.contains("writes_stalled"));
        }
    });
}

#[test]
fn a_stopping_leader_passes_over_a_follower_that_still_applies_its_log() {
    script::three_nodes("0..1", Conditions::default(), async |[mut leader, current, late]| {
        current.disk.set_sync_time(Duration::from_millis(20));
        late.slow_down("writer", Duration::from_secs(20));
        leader.insert(2).await;
        sleep(Duration::from_secs(2)).await;
        leader.stop().await;
        assert!(current.leads());
    });
}

#[test]
fn a_read_does_not_wait_for_a_frozen_leader() {
    script::three_nodes("0..1", Conditions::default(), async |mut nodes| {
        expect_success(&mut nodes[1].client, "/db/query", READ).await;
        nodes[0].inject(LastingFault::Frozen, &nodes);
        let began = Instant::now();
        expect_success(&mut nodes[1].client, "/db/query", READ).await;
        assert!(began.elapsed() < Duration::from_millis(1_500), "{:?}", began.elapsed());
    });
}

/// The write has reached the frozen leader, so it may still be committed. Sending it again could apply it twice.
#[test]
fn a_write_to_a_frozen_leader_fails_soon_and_is_not_sent_again() {
    script::three_nodes("0..1", Conditions::default(), async |mut nodes| {
        expect_success(&mut nodes[1].client, "/db/query", READ).await;
        nodes[0].inject(LastingFault::Frozen, &nodes);
        let answer = nodes[1].client.post("/db/execute", WRITE, Duration::from_millis(1_500)).await.unwrap();
        assert_eq!(answer.text(), r#"{"results":[],"error":"i/o timeout"}"#);
        nodes[1].insert(3).await;
        nodes[1].wait_for_values(&[1, 3]).await;
    });
}

/// Freezes the leader, and sends a follower a write of about `bytes`, which must be more than its connection to the
/// leader buffers. The write hasn't arrived, so it has to go to the next leader.
async fn write_while_the_leader_freezes(mut nodes: [Node; 3], path: &str, bytes: usize) {
    // This leaves an open connection to the leader.
    expect_success(&mut nodes[1].client, path, WRITE).await;
    nodes[0].inject(LastingFault::Frozen, &nodes);
    let write = format!(r#"["INSERT INTO t VALUES(3) /* {} */"]"#, "x".repeat(bytes));
    let answer = nodes[1].client.post(path, write, Duration::from_secs(15)).await.unwrap();
    assert!(answer.status == 200 && !answer.text().contains("error"), "{path}: {}", answer.text());
    nodes[1].wait_for_values(&[1, 2, 3]).await;
}

#[test]
fn a_large_write_that_is_stuck_on_its_way_to_a_frozen_leader_goes_to_the_next() {
    let script = |nodes| write_while_the_leader_freezes(nodes, "/db/execute", 500_000);
    script::three_nodes("0..1", Conditions::default(), script);
}

/// This batch is small enough to be sent together with its end marker, and the nodes have no TLS that would buffer it.
#[test]
fn a_queued_write_that_is_stuck_on_its_way_to_a_frozen_leader_goes_to_the_next() {
    script::machines(["n1", "n2", "n3"], |mut nodes| async move {
        script::form(&mut nodes).await;
        write_while_the_leader_freezes(nodes, "/db/execute?queue&wait", 30_000).await;
    });
}

/// TLS has buffered the end of this write, so only the old leader can tell that it wasn't done.
#[test]
fn a_write_that_reaches_the_old_leader_just_after_the_election_goes_to_the_next() {
    script::three_nodes("0..3", Conditions::default(), async |mut nodes| {
        expect_success(&mut nodes[1].client, "/db/execute", WRITE).await;
        nodes[0].inject(LastingFault::Frozen, &nodes);
        let write = format!(r#"["INSERT INTO t VALUES(3) /* {} */"]"#, "x".repeat(40_000));
        let mut client = nodes[1].another_client();
        let thawing = async {
            while !nodes[1..].iter().any(Node::leads) {
                sleep(Duration::from_millis(10)).await;
            }
            sleep(Duration::from_millis(500)).await;
            nodes[0].thaw();
        };
        let (answer, ()) = tokio::join!(client.post("/db/execute", write, Duration::from_secs(15)), thawing);
        let answer = answer.unwrap().text();
        assert!(answer.contains("rows_affected"), "{answer}");
        nodes[1].wait_for_values(&[1, 2, 3]).await;
    });
}

#[test]
fn a_load_does_not_wait_for_a_follower_that_hangs() {
    script::three_nodes("0..1", Conditions::default(), async |[mut leader, follower, _other]| {
        let backup = leader.client.get("/db/backup", CALL_TIMEOUT).await.unwrap().body;
        follower.disk.set_sync_time(Duration::from_secs(1_000));
        assert_eq!(leader.client.post("/db/load", backup, CALL_TIMEOUT).await.unwrap().status, 200);
    });
}
