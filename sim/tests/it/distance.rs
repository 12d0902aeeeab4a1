//! The default flags work with high-latency links and slow disks. On a fast network with fast disks, a failover is
//! quick.
//!
//! Source: `docs/guide/clusters.md#clusters-across-zones-and-regions`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bucket::Outcome;
use futures::future::join_all;
use parking_lot::Mutex;
use serde_json::json;
use sim::clients::http::Client;
use sim::nemesis::lasting::LastingFault;
use sim::plan::conditions::Conditions;
use sim::world::clock;
use tokio::time::{Instant, sleep};

use crate::script::{self, BACKUP, CALL_TIMEOUT, NAME, Node, Scene, expect_success};

const FAR: Conditions = Conditions { round_trip_ms: 400, bytes_per_second: None, sync_ms: 0 };
const SLOW: Conditions = Conditions { round_trip_ms: 0, bytes_per_second: None, sync_ms: 300 };
const FAR_AND_SLOW: Conditions = Conditions { sync_ms: SLOW.sync_ms, ..FAR };

const WRITE: &str = r#"["REPLACE INTO t VALUES(2)"]"#;

/// Kills the leader. The other nodes must accept a write within `time_max`, and must need only one new term to elect a
/// leader.
async fn fail_over([leader, mut follower, _other]: [Node; 3], time_max: Duration) {
    let terms = leader.terms();
    leader.kill().await;
    let began = Instant::now();
    script::retry_post(&mut follower.client, "/db/execute?timeout=20s", WRITE).await;
    assert!(began.elapsed() < time_max, "{:?}", began.elapsed());
    sleep(Duration::from_secs(5)).await;
    assert_eq!(follower.terms(), terms + 1);
}

#[test]
fn a_failover_on_a_fast_network_takes_little_more_than_the_heartbeat_timeout() {
    script::three_nodes("0..3", Conditions::default(), |nodes| fail_over(nodes, Duration::from_millis(1_400)));
}

/// The reads use up the idle connections to the old leader. The queue needs a new one, which would take half a minute to
/// time out.
#[test]
fn no_request_waits_for_a_silent_leader_once_there_is_another() {
    script::three_nodes("0..2", Conditions::default(), async |nodes: [Node; 3]| {
        nodes[0].inject(LastingFault::Frozen, &nodes);
        let began = Instant::now();
        let read = |mut client: Client| async move {
            let _ = client.get("/db/query?q=SELECT%201", Duration::from_secs(60)).await;
        };
        let reads = join_all((0..8).map(|_| read(nodes[1].another_client())));
        let mut writer = nodes[1].another_client();
        futures::join!(reads, script::retry_post(&mut writer, "/db/execute?queue&wait", WRITE));
        assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
        nodes[0].thaw();
    });
}

#[test]
fn distant_nodes_with_slow_disks_elect_a_new_leader() {
    script::three_nodes("0..4", FAR_AND_SLOW, |nodes| fail_over(nodes, Duration::from_secs(13)));
}

/// The near follower hears of the transfer at once. The successor needs longer than a heartbeat timeout to hear of it,
/// to save its vote, and to ask for the others' votes.
#[test]
fn a_near_follower_does_not_run_against_a_distant_successor() {
    script::three_nodes("0..4", SLOW, async |nodes| {
        nodes[2].inject(LastingFault::SlowLinks(Duration::from_millis(FAR.round_trip_ms)), &nodes);
        let [mut leader, _near, successor] = nodes;
        sleep(Duration::from_secs(5)).await;
        let terms = leader.terms();
        let _ = leader.client.post("/leader?wait", json!({"id": successor.name()}).to_string(), CALL_TIMEOUT).await;
        leader.wait_for_leader(terms).await;
        assert!(successor.leads(), "another node was elected");
        assert_eq!(leader.terms(), terms + 1);
    });
}

/// At this distance the leader never has a lease, so each confirmation of its leadership takes a round trip. The log
/// archive waits while the manifest is being updated, so an update that changes nothing must not ask for one.
#[test]
fn an_update_of_the_manifest_that_changes_nothing_asks_no_distant_node() {
    const ROUND_TRIP: Duration = Duration::from_millis(600);
    /// The pause between two updates.
    const PAUSE: Duration = Duration::from_secs(1);
    script::with_store("0..1", async |scene: Scene| {
        let settings = scene.settings(true, NAME, &json!({"interval": "never", "history": {"every": "50ms"}}));
        let mut nodes = scene.start_three(&settings, BACKUP).await;
        nodes[0].write().await;
        let leader = nodes.iter().position(Node::leads).expect("there is a leader");
        nodes[leader].wait_for_archive().await;
        nodes[leader].inject(LastingFault::SlowLinks(ROUND_TRIP), &nodes);
        sleep(5 * ROUND_TRIP).await;

        let updates = Arc::new(Mutex::new(Vec::new()));
        let recorded = updates.clone();
        scene.decide(move |what, key| {
            if what == "HeadObject" && key.ends_with("/manifest.json") {
                recorded.lock().push(clock::elapsed());
            }
            Some(Outcome::Done)
        });
        for _ in 0..5 {
            nodes[leader].write().await;
        }
        let updates = updates.lock();
        assert!(
            nodes[leader].leads() && updates.windows(2).any(|pair| pair[1] - pair[0] < PAUSE + ROUND_TRIP),
            "{updates:?}"
        );
    });
}

/// A write that has just missed a round of the log archive is in the next one.
#[test]
fn a_write_is_archived_within_two_intervals() {
    const EVERY: Duration = Duration::from_secs(3);
    script::with_store("0..1", async |scene: Scene| {
        let settings = scene.settings(true, NAME, &json!({"history": {"every": "3s"}}));
        let mut nodes = scene.start_three(&settings, BACKUP).await;
        nodes[0].write().await;
        let leader = nodes.iter_mut().find(|node| node.leads()).expect("there is a leader");
        leader.wait_for_archive().await;
        for pause in 0..5 {
            sleep(EVERY * pause / 4).await;
            leader.write().await;
            let written = Instant::now();
            leader.wait_for_archive().await;
            assert!(written.elapsed() < 2 * EVERY, "after pause {pause}: {:?}", written.elapsed());
        }
    });
}

/// The leader asks whether a segment exists, compresses the entries, checks that it still leads, and then sends the
/// segment. That check must not cost a round trip to the other nodes.
#[test]
fn a_leader_with_a_lease_publishes_a_log_segment_without_asking_distant_nodes() {
    const ROUND_TRIP: Duration = Duration::from_millis(150);
    script::with_store("0..1", async |scene: Scene| {
        let settings = scene.settings(true, NAME, &json!({"history": {"every": "1s"}}));
        let mut nodes = scene.start_three(&settings, BACKUP).await;
        nodes[0].write().await;
        nodes.iter().for_each(|node| node.inject(LastingFault::SlowLinks(ROUND_TRIP), &nodes));
        let leader = nodes.iter_mut().find(|node| node.leads()).expect("there is a leader");
        leader.wait_for_archive().await;

        let delays = Arc::new(Mutex::new(Vec::new()));
        let recorded = delays.clone();
        let mut asked_at = BTreeMap::new();
        scene.decide(move |what, key| {
            match what {
                "HeadObject" if key.contains("/log/") => _ = asked_at.insert(key.to_string(), clock::elapsed()),
                "PutObject" => recorded.lock().extend(asked_at.remove(key).map(|at| clock::elapsed() - at)),
                _ => {}
            }
            Some(Outcome::Done)
        });
        for _ in 0..5 {
            leader.write().await;
            leader.wait_for_archive().await;
        }
        let delays = delays.lock();
        assert!(delays.len() >= 5 && delays.iter().all(|delay| *delay < ROUND_TRIP), "{delays:?}");
    });
}

#[test]
fn distant_nodes_with_slow_disks_answer_every_request_and_keep_their_leader() {
    script::three_nodes("0..2", FAR_AND_SLOW, async |mut nodes| {
        let terms = nodes[0].terms();
        for at in [0, 1, 2, 0, 1, 2] {
            let client = &mut nodes[at].client;
            expect_success(client, "/db/execute", WRITE).await;
            for level in ["weak", "linearizable", "strong"] {
                expect_success(client, &format!("/db/request?level={level}"), r#"["SELECT * FROM t"]"#).await;
            }
            expect_success(client, "/db/query?level=none&freshness=2s", r#"["SELECT * FROM t"]"#).await;
            assert_eq!(client.get("/db/backup", CALL_TIMEOUT).await.unwrap().status, 200);
        }
        assert_eq!(nodes[0].terms(), terms);
        let problems = nodes[0].status("health.problems").await.to_string();
        assert!(!problems.contains("_slow"), "these conditions are within the limits: {problems}");
    });
}

/// The message that tells the followers of a commit must not delay the next write by another round trip.
#[test]
fn a_write_takes_one_round_trip() {
    script::three_nodes("0..2", FAR, async |[mut leader, _second, _third]| {
        sleep(Duration::from_secs(2)).await;
        let began = Instant::now();
        for _ in 0..10 {
            expect_success(&mut leader.client, "/db/execute", WRITE).await;
        }
        assert!(began.elapsed() < Duration::from_millis(4_700), "{:?}", began.elapsed());
    });
}

#[test]
fn a_write_between_zones_takes_one_round_trip() {
    script::three_nodes("0..1", Conditions { round_trip_ms: 20, ..FAR }, async |[mut leader, _second, _third]| {
        let mut times = Vec::new();
        for _ in 0..40 {
            let began = Instant::now();
            expect_success(&mut leader.client, "/db/execute", WRITE).await;
            times.push(began.elapsed());
        }
        times.sort();
        assert!(times[20] < Duration::from_millis(40), "{times:?}");
    });
}

/// A purge takes four fsyncs, which together are longer than the heartbeat timeout.
#[test]
fn a_purge_on_a_slow_disk_costs_no_leadership() {
    script::three_nodes("0..1", SLOW, async |[mut leader, _second, _third]| {
        leader.disk.set_sync_time(Duration::from_millis(SLOW.sync_ms + 50));
        let terms = leader.terms();
        let large = format!(
            r#"["CREATE TABLE IF NOT EXISTS large(v)", "INSERT INTO large VALUES('{}')"]"#,
            "x".repeat(200_000)
        );
        // Together these writes fill more than one segment of the log, so there is a segment to purge.
        for _ in 0..45 {
            expect_success(&mut leader.client, "/db/execute", &large).await;
        }
        let first_segment = Path::new("/data/raft/log/00000000000000000000.seg");
        assert!(leader.disk.content(first_segment).is_some());
        expect_success(&mut leader.client, "/snapshot?trailing_logs=1", "").await;
        sleep(Duration::from_secs(5)).await;
        assert!(leader.disk.content(first_segment).is_none(), "nothing was purged");
        assert_eq!(leader.terms(), terms);
    });
}
