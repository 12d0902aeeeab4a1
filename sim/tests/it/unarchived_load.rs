//! The log archive stores a large load as a base backup. Its timeline must continue even if the leader changes first.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bucket::Outcome;
use serde_json::{Value, json};
use sim::nemesis::lasting::LastingFault;

use crate::script::{self, BACKUP, CALL_TIMEOUT, NAME, Scene, hand_over};

/// Enough for the database to cross the simulated network twice.
const TRANSFER_TIME: Duration = Duration::from_secs(90);

/// How much of a load one log entry holds.
const CHUNK_BYTES: usize = 512 << 10;

/// Returns a database of more than 16 MiB that isn't in WAL mode.
pub fn large_database() -> Vec<u8> {
    let database = rusqlite::Connection::open_in_memory().unwrap();
    let sql = "CREATE TABLE t(a PRIMARY KEY); INSERT INTO t VALUES ('loaded');
               CREATE TABLE ballast AS SELECT zeroblob(17 << 20)";
    database.execute_batch(sql).unwrap();
    sim::database::images::copy_of(&database).unwrap()
}

/// Starts three nodes with a log archive, and writes once. Returns them with the leader first.
async fn start(scene: &Scene) -> [script::Node; 3] {
    let settings = scene.settings(true, NAME, &json!({"interval": "never", "history": {"every": "1s"}}));
    let mut nodes = scene.start_three(&settings, BACKUP).await;
    nodes[0].write().await;
    let leader = nodes.iter().position(script::Node::leads).expect("there is a leader");
    nodes.rotate_left(leader);
    nodes[0].end_invariants();
    nodes
}

/// Makes a leader of a node that has got a snapshot instead of a load, which the object store still refuses. Returns the
/// nodes with that leader last, the timeline, and the index of the load.
async fn lead_after_snapshot(scene: &Scene) -> ([script::Node; 3], String, Value) {
    let [mut first, second, mut third] = start(scene).await;
    third.kill().await;
    for _ in 0..3 {
        first.write().await;
    }
    let before = first.wait_for_archive().await;
    let timeline = before.split('/').next().unwrap();
    // The log is kept for a follower until it has been away for a while.
    tokio::time::sleep(Duration::from_secs(40)).await;

    scene.decide(|what, key| (what == "PutObject" && key.contains("/pages/")).then_some(Outcome::Refused(400)));
    let answer = first.client.post("/db/load", large_database(), TRANSFER_TIME).await.unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
    let loaded = first.status("store.db_applied_index").await;
    first.rows = vec!["loaded".into()];
    first.write().await;
    first.client.post("/snapshot?trailing_logs=1", "", CALL_TIMEOUT).await.unwrap();
    // Raft postpones the purge while it tries to send these entries.
    let purged = async |client: &mut _| {
        script::page(client, "/status?key=store.raft.bolt.first").await.filter(|first| *first != 0)
    };
    first.wait_for("the purge of the log", purged).await;
    third.start().await;
    tokio::time::sleep(TRANSFER_TIME).await;
    hand_over(&mut first.client, third.name()).await;
    assert_eq!(script::get(&mut third.client, "/debug/vars").await["store"]["num_restores"], 1);
    first.start().await;
    script::retry_get(&mut first.client, "/readyz").await;
    ([first, second, third], timeline.into(), loaded)
}

#[test]
fn a_leader_that_has_got_a_snapshot_archives_the_load_before_it() {
    script::with_store("0..1", async |scene: Scene| {
        let ([_first, _second, mut leader], timeline, loaded) = lead_after_snapshot(&scene).await;
        scene.decide(|_, _| None);
        tokio::time::sleep(TRANSFER_TIME).await;

        assert!(leader.wait_for_archive().await.starts_with(&timeline));
        assert_eq!(scene.restored(NAME, &json!({"at": format!("{timeline}/{loaded}")})).await, ["loaded"]);
    });
}

/// The leader keeps its quorum over the connections that it has, but for a while it can't ask anybody for the entries.
#[test]
fn voters_that_cannot_be_asked_do_not_end_the_timeline() {
    script::with_store("0..1", async |scene: Scene| {
        let ([_first, _second, mut leader], timeline, _) = lead_after_snapshot(&scene).await;
        leader.refuse_connections();
        scene.decide(|_, _| None);
        tokio::time::sleep(TRANSFER_TIME).await;
        leader.allow_connections();
        tokio::time::sleep(TRANSFER_TIME).await;

        let after = leader.wait_for_archive().await;
        assert!(after.starts_with(&timeline), "{after} doesn't continue {timeline}");
    });
}

/// A round has found that the archive ends just before a load. The object store then holds it up, until another leader
/// has archived that load, and this node leads again. The cluster has dropped its record of the load by then.
#[test]
fn a_round_from_an_earlier_term_does_not_give_up_at_a_load_that_is_archived() {
    script::with_store("0..1", async |scene: Scene| {
        let [mut first, mut second, _third] = start(&scene).await;
        let before = first.wait_for_archive().await;
        let timeline = before.split('/').next().unwrap();

        scene.decide(|what, key| (what == "PutObject" && key.contains("/pages/")).then_some(Outcome::Refused(400)));
        let answer = first.client.post("/db/load", large_database(), TRANSFER_TIME).await.unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
        tokio::time::sleep(TRANSFER_TIME).await;

        // Each attempt looks for a further segment, and then reads the last one again. That request hangs.
        let is_held = Arc::new(AtomicBool::new(false));
        let shared = is_held.clone();
        let mut has_looked = false;
        scene.decide(move |what, key| {
            Some(match what {
                _ if shared.load(Ordering::Relaxed) => Outcome::Done,
                "PutObject" if key.contains("/pages/") => Outcome::Refused(400),
                "HeadObject" => {
                    has_looked = key.contains("/log/");
                    Outcome::Done
                }
                "GetObject" if has_looked && key.contains("/log/") => {
                    shared.store(true, Ordering::Relaxed);
                    Outcome::Never
                }
                _ => Outcome::Done,
            })
        });
        first.wait_for("the request", async |_| is_held.load(Ordering::Relaxed).then_some(())).await;
        hand_over(&mut first.client, second.name()).await;
        assert!(second.wait_for_archive().await.starts_with(timeline));
        hand_over(&mut second.client, first.name()).await;
        // The request times out, and its repetition succeeds.
        tokio::time::sleep(Duration::from_secs(60)).await;

        first.write().await;
        let after = first.wait_for_archive().await;
        assert!(after.starts_with(timeline), "{after} doesn't continue {timeline}");
    });
}

/// The leader waits for a silent voter before it commits a load. Meanwhile another leader aborts that load, and the first
/// one is elected again. Its commit would have no effect, but the archive would need a base backup for it.
#[test]
fn a_load_that_another_leader_has_aborted_leaves_no_gap() {
    script::with_store("0..1", async |scene: Scene| {
        let mut nodes = start(&scene).await;
        let before = nodes[0].wait_for_archive().await;
        let timeline = before.split('/').next().unwrap();
        nodes[2].inject(LastingFault::Frozen, &nodes);
        let [mut first, mut second, _third] = nodes;

        let database = large_database();
        let applied = async |node: &mut script::Node| node.status("store.raft.applied_index").await.as_u64().unwrap();
        let last_chunk = applied(&mut first).await + 1 + database.len().div_ceil(CHUNK_BYTES) as u64;
        let mut loader = first.another_client();
        let (answer, ()) = tokio::join!(loader.post("/db/load", database, TRANSFER_TIME), async {
            while applied(&mut second).await < last_chunk {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
            hand_over(&mut first.client, second.name()).await;
            tokio::time::sleep(Duration::from_millis(1500)).await;
            hand_over(&mut second.client, first.name()).await;
        });

        first.write().await;
        let after = first.wait_for_archive().await;
        assert!(after.starts_with(timeline), "{after} doesn't continue {timeline}");
        let answer = answer.expect("the node answers");
        assert_eq!((answer.status, answer.text().trim()), (503, "leader not found"));
    });
}
