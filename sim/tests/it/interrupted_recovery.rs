//! A recovery with three nodes finishes by itself, whatever interrupts it, and leaves nothing behind.

use std::path::Path;
use std::time::Duration;

use hyper::Method;
use rqlite::world::{Disk, Event};
use serde_json::json;
use sim::nemesis::lasting::LastingFault;
use sim::world::disk::{Counted, Error, Failure, PowerFailure};
use tokio::time::sleep;

use crate::script::{self, NAME, Node, Scene};

/// More than the number of changes that a recovery makes to its leader's disk. It is prime, so that the seeds visit all
/// of them in a scattered order.
const OPERATIONS: u64 = 211;

/// Loses a cluster with a log archive, and starts three nodes from that. Returns them, with the leader first, before
/// the download has begun.
async fn begin(scene: &Scene) -> [Node; 3] {
    let mut first = scene.start_first(&json!({"history": {"every": "1s"}, "interval": "never"})).await;
    for _ in 0..2 {
        first.write().await;
        first.wait_for_archive().await;
    }
    first.lose().await;
    let mut nodes = scene.start_three(&scene.settings(true, NAME, &json!({})), &["-auto-restore=/backup.json"]).await;
    nodes[0].wait_for_leader(0).await;
    let leader = nodes.iter().position(Node::leads).expect("there was a leader");
    nodes.rotate_left(leader);
    nodes.iter_mut().for_each(|node| node.rows.clone_from(&first.rows));
    nodes
}

/// Waits until the node is ready, which must mean that its own database has the rows.
async fn expect_rows(node: &mut Node) {
    node.wait_for("readiness", async |client| {
        (client.get("/readyz", script::CALL_TIMEOUT).await.ok()?.status == 200).then_some(())
    })
    .await;
    assert_eq!(node.read("none").await, Some(Ok(node.rows.clone())), "{}", node.name());
}

/// Each seed lets one operation fail in one of four ways. `SEEDS=0..844` tries all.
#[test]
fn whichever_operation_fails_the_recovery_finishes() {
    script::with_store("0..12", async |scene: Scene| {
        let mut nodes = begin(&scene).await;
        let (victim, error) =
            [(0, Error::PowerCut), (0, Error::Io), (0, Error::NoSpace), (1, Error::PowerCut)][scene.seed as usize % 4];
        let disk = nodes[victim].disk.clone();
        let is_done = || {
            disk.undisturbed(|| {
                disk.exists(Path::new("/data/db/2.sqlite")).unwrap()
                    && !disk.exists(Path::new("/data/restoring")).unwrap()
            })
        };
        let before = disk.changes();
        disk.arm(Failure {
            counted: Counted::Changes,
            path: String::new(),
            after: scene.seed * 37 % OPERATIONS,
            error,
        });
        while disk.is_armed() && !is_done() {
            sleep(script::LATENCY).await;
        }
        if disk.disarm() > 0 {
            assert!(disk.changes() - before < OPERATIONS, "a recovery has more operations than are tried");
        }
        if error != Error::PowerCut {
            sleep(Duration::from_secs(3)).await;
        }
        for node in &nodes {
            node.lose().await;
            node.disk.power_fail(PowerFailure::Random);
        }
        // The old leader may be the only node with a file, and comes back last.
        for group in [1..3, 0..1] {
            futures::future::join_all(nodes[group.clone()].iter().map(Node::start)).await;
            futures::future::join_all(nodes[group].iter_mut().map(expect_rows)).await;
        }
        sleep(Duration::from_secs(11)).await;
        for node in &nodes {
            assert!(!node.disk.exists(Path::new("/data/restoring")).unwrap(), "{}", node.name());
        }
    });
}

#[test]
fn a_voter_that_has_missed_the_file_gets_it_after_the_leader_is_lost() {
    script::with_store("0..3", async |scene: Scene| {
        let [mut leader, mut holder, mut away] = begin(&scene).await;
        away.kill().await;
        expect_rows(&mut leader).await;
        leader.lose().await;
        away.start().await;
        expect_rows(&mut away).await;
        holder.write().await;
        away.wait_for_rows(&holder.rows).await;
    });
}

#[test]
fn nothing_is_committed_while_most_voters_lack_the_space() {
    script::with_store("0..1", async |scene: Scene| {
        let mut nodes = begin(&scene).await;
        nodes[1..].iter().for_each(|node| node.disk.set_capacity(Some(node.disk.used() + (30 << 20))));
        for node in &mut nodes {
            node.wait_for("the reason", async |client| {
                let answer = client.get("/readyz", script::CALL_TIMEOUT).await.ok()?;
                assert_eq!(answer.status, 503);
                answer.text().contains("insufficient disk space").then_some(())
            })
            .await;
        }
        nodes.iter().for_each(|node| node.disk.set_capacity(None));
        futures::future::join_all(nodes.iter_mut().map(expect_rows)).await;
    });
}

/// Lets one voter miss the recovered file, and leaves it no room for the database. Returns that voter last.
async fn begin_with_a_waiting_voter(scene: &Scene) -> [Node; 3] {
    let [mut leader, holder, mut waiting] = begin(scene).await;
    waiting.disk.set_capacity(Some(waiting.disk.used() + (30 << 20)));
    expect_rows(&mut leader).await;
    waiting
        .wait_for("the wait for the database", async |client| {
            let answer = client.get("/readyz", script::CALL_TIMEOUT).await.ok()?;
            answer.text().contains("waiting for the leader's database").then_some(())
        })
        .await;
    [leader, holder, waiting]
}

async fn remove(leader: &mut Node, id: &str) -> Result<(), String> {
    leader.call(Method::DELETE, "/remove", &json!({"id": id}).to_string()).await.map(drop)
}

#[test]
fn the_last_voter_with_the_database_is_removed_only_after_it_has_passed_it_on() {
    script::with_store("0..1", async |scene: Scene| {
        let [mut leader, holder, mut waiting] = begin_with_a_waiting_voter(&scene).await;
        let id = leader.name().to_string();
        remove(&mut leader, holder.name()).await.unwrap();
        let refusal = remove(&mut leader, &id).await.unwrap_err();
        assert!(refusal.contains("which the other voters are still waiting for"), "{refusal}");

        waiting.disk.set_capacity(None);
        expect_rows(&mut waiting).await;
        leader.write().await;
        remove(&mut leader, &id).await.unwrap();
        waiting.wait_for_rows(&leader.rows).await;
    });
}

/// Each removal alone would be safe, because the other node has the database. The seeds vary which is handled first.
#[test]
fn two_removals_at_once_leave_a_voter_with_the_database() {
    script::with_store("0..16", async |scene: Scene| {
        let mut nodes = begin_with_a_waiting_voter(&scene).await;
        let [leader, holder, _] = &nodes;
        let remove = async |node: &Node| {
            let body = json!({"id": node.name()}).to_string();
            let answer = leader.another_client().call(Method::DELETE, "/remove", body, script::CALL_TIMEOUT).await;
            answer.is_ok_and(|answer| answer.status == 200)
        };
        // The leader is paused while the requests travel, so that it reads both in the same tick.
        let pause = async {
            leader.inject(LastingFault::Frozen, &nodes);
            sleep(script::LATENCY * 10).await;
            leader.thaw();
        };
        let ((), removed) = futures::join!(pause, futures::future::join(remove(holder), remove(leader)));
        assert_ne!(removed, (true, true));

        let [.., waiting] = &mut nodes;
        waiting.disk.set_capacity(None);
        expect_rows(waiting).await;
    });
}

/// The waiting voter is all that is left of the cluster. No SQLite can compute its database from the log.
#[test]
fn a_leader_without_the_file_does_not_try_to_recompute_it() {
    script::with_store("0..1", async |scene: Scene| {
        let [leader, holder, mut waiting] = begin_with_a_waiting_voter(&scene).await;
        holder.kill().await;
        leader.kill().await;
        script::give_peers(&[&waiting]).await;
        waiting.disk.set_capacity(None);
        waiting.start().await;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(waiting.status("store.raft.state").await, "Leader");
        assert_eq!(waiting.count(Event::SqliteUpgradeEntriesRecomputed), 0);
    });
}
