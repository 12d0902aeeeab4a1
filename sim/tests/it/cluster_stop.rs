//! What the log archive has after an orderly stop. Random runs stop clusters too (`sim/src/run/exercises/stop.rs`), but
//! without large loads, and without a store that is slow or takes only a part.

use std::time::Duration;

use bucket::Outcome;
use futures::future::join_all;
use serde_json::{Value, json};
use sim::cluster::object_store::BUCKET;
use tokio::time::{Instant, sleep};

use crate::script::{self, BACKUP, NAME, Node, Scene};
use crate::standby::{back_up, promote};
use crate::unarchived_load::large_database;

const SEEDS: &str = "0..1";

/// No upload comes by itself during a test.
fn settings(scene: &Scene) -> Value {
    scene.settings(true, NAME, &json!({"interval": "never", "history": {"every": "1h"}}))
}

/// Starts three nodes whose store has the first write, and lacks the second. Returns them with the leader first.
async fn start(scene: &Scene) -> [Node; 3] {
    scene.decide(|_, _| Some(Outcome::Done));
    let mut nodes = scene.start_three(&settings(scene), BACKUP).await;
    nodes[0].write().await;
    back_up(&mut nodes[0], "").await;
    nodes[0].write().await;
    let rows = nodes[0].rows.clone();
    let leader = nodes.iter().position(Node::leads).expect("there is a leader");
    nodes.rotate_left(leader);
    nodes[0].rows = rows;
    nodes[0].end_invariants();
    nodes
}

/// From now on, each upload of an object with `part` in its name has this `fate`.
fn treat_uploads(scene: &Scene, part: &'static str, fate: Outcome) {
    scene.decide(move |what, key| Some(if what == "PutObject" && key.contains(part) { fate } else { Outcome::Done }));
}

/// From now on, the next segment takes this long to arrive, and the later ones take no time.
fn delay_one_segment(scene: &Scene, delay: Duration) {
    let mut delay = Some(delay);
    scene.decide(move |what, key| {
        let delay = delay.take_if(|_| what == "PutObject" && key.contains("/log/"));
        Some(delay.map_or(Outcome::Done, Outcome::Late))
    });
}

async fn stop_with_the_leader_last([leader, followers @ ..]: &[Node; 3]) -> Result<(), String> {
    for follower in followers {
        assert_eq!(follower.exit().await, Ok(()));
    }
    leader.exit().await
}

async fn newest(scene: &Scene) -> Vec<String> {
    scene.restored(NAME, &json!({})).await
}

#[test]
fn the_last_leader_uploads_without_a_quorum_over_a_slow_link() {
    script::with_store(SEEDS, async |scene: Scene| {
        let nodes = start(&scene).await;
        treat_uploads(&scene, "", Outcome::Late(Duration::from_secs(5)));
        assert_eq!(stop_with_the_leader_last(&nodes).await, Ok(()));
        treat_uploads(&scene, "", Outcome::Done);
        assert_eq!(newest(&scene).await, nodes[0].rows);
    });
}

#[test]
fn a_load_is_uploaded_without_a_quorum_and_the_timeline_goes_on() {
    script::with_store(SEEDS, async |scene: Scene| {
        let mut nodes = start(&scene).await;
        let before = nodes[0].status("auto_backups.history.line").await;
        treat_uploads(&scene, "/pages/", Outcome::Refused(400));
        let answer = nodes[0].client.post("/db/load", large_database(), Duration::from_secs(90)).await.unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
        nodes[0].rows = vec!["loaded".into()];
        nodes[0].write().await;
        join_all(nodes[1..].iter().map(Node::stop)).await;
        treat_uploads(&scene, "", Outcome::Done);
        assert_eq!(nodes[0].exit().await, Ok(()));
        assert_eq!(newest(&scene).await, nodes[0].rows);

        join_all(nodes.iter().map(Node::start)).await;
        nodes[0].write().await;
        back_up(&mut nodes[0], "").await;
        let leader = nodes.iter_mut().find(|node| node.leads()).unwrap();
        assert_eq!(leader.status("auto_backups.history.line").await, before);
    });
}

#[test]
fn the_first_base_backup_is_uploaded_without_a_quorum() {
    script::with_store(SEEDS, async |scene: Scene| {
        treat_uploads(&scene, "/pages/", Outcome::Refused(400));
        let mut nodes = scene.start_three(&settings(&scene), BACKUP).await;
        nodes[0].write().await;
        let rows = nodes[0].rows.clone();
        nodes.sort_by_key(|node| !node.leads());
        join_all(nodes[1..].iter().map(Node::stop)).await;
        treat_uploads(&scene, "", Outcome::Done);
        assert_eq!(nodes[0].exit().await, Ok(()));
        assert_eq!(newest(&scene).await, rows);
    });
}

#[test]
fn only_the_last_leader_waits_for_a_store_that_hangs() {
    script::with_store(SEEDS, async |scene: Scene| {
        let mut nodes = start(&scene).await;
        scene.decide(|_, _| Some(Outcome::Never));
        let began = Instant::now();
        assert_eq!(nodes[0].exit().await, Ok(()));
        assert!(began.elapsed() < Duration::from_secs(4), "{:?}", began.elapsed());

        nodes.sort_by_key(|node| !node.leads());
        join_all(nodes[1..].iter().map(Node::kill)).await;
        let began = Instant::now();
        let error = nodes[0].exit().await.unwrap_err();
        assert!(error.contains("the log archive lacks the log entries") && error.contains("/data"), "{error}");
        assert!(began.elapsed() < Duration::from_secs(50), "{:?}", began.elapsed());
    });
}

/// The node can't know whether it has acknowledged the end of its log before the crash.
#[test]
fn a_node_that_has_crashed_and_finds_no_leader_stops_with_an_error() {
    script::with_store(SEEDS, async |scene: Scene| {
        let nodes = start(&scene).await;
        join_all(nodes.iter().map(Node::kill)).await;
        nodes[0].start().await;
        sleep(Duration::from_secs(3)).await;
        assert!(nodes[0].exit().await.is_err());
    });
}

/// The store ignores conditions, and the old leader's segment arrives after the one of its successor.
#[test]
fn a_late_segment_replaces_no_longer_one() {
    for has_quorum in [true, false] {
        script::with_store(SEEDS, async move |scene: Scene| {
            scene.ignore_conditions();
            let [old, mut second, third] = start(&scene).await;
            if !has_quorum {
                tokio::join!(second.kill(), third.kill());
                sleep(Duration::from_secs(2)).await;
            }
            delay_one_segment(&scene, Duration::from_secs(30));
            second.rows.clone_from(&old.rows);
            let going_on = async {
                sleep(Duration::from_secs(5)).await;
                if !has_quorum {
                    tokio::join!(second.start(), third.start());
                }
                second.write().await;
                back_up(&mut second, "").await;
            };
            assert_eq!(tokio::join!(old.exit(), going_on).0, Ok(()));
            tokio::join!(second.kill(), third.kill());
            sleep(Duration::from_secs(30)).await;
            let is_replaced = |key: &str| key.contains("/log/") && scene.objects.versions(BUCKET, key).len() > 1;
            assert!(scene.objects.names().iter().any(|(_, key)| is_replaced(key)));
            assert_eq!(newest(&scene).await, second.rows);
        });
    }
}

#[test]
fn a_person_has_to_accept_the_loss_that_a_stop_has_recorded() {
    script::with_store(SEEDS, async |scene: Scene| {
        let mut nodes = start(&scene).await;
        let saved = nodes[0].rows[..1].to_vec();
        let mut standby = scene.start("standby", settings(&scene), &["-follow=/backup.json"], 0).await;
        standby.wait_for_rows(&saved).await;
        treat_uploads(&scene, "/log/", Outcome::Refused(503));
        assert!(stop_with_the_leader_last(&nodes).await.is_err());
        treat_uploads(&scene, "", Outcome::Done);

        let refusal = standby.recover("latest").await.unwrap_err();
        assert!(refusal.contains(&format!("node {} ", nodes[0].name())), "{refusal}");
        let at = refusal.split("-at ").nth(1).and_then(|rest| rest.split_whitespace().next()).expect(&refusal);
        assert_eq!(scene.restored(NAME, &json!({"at": at})).await, saved);
        sleep(Duration::from_secs(80)).await;
        let (status, answer) = promote(&mut standby, "").await;
        assert!(status != 200 && answer.contains("has stopped"), "{answer}");

        // The cluster makes up for it at its next start.
        join_all(nodes.iter().map(Node::start)).await;
        back_up(&mut nodes[0], "").await;
        assert_eq!(newest(&scene).await, nodes[0].rows);
    });
}

#[test]
fn a_promotion_after_a_crash_reports_what_is_known_to_be_lost() {
    script::with_store(SEEDS, async |scene: Scene| {
        let nodes = start(&scene).await;
        let mut standby = scene.start("standby", settings(&scene), &["-follow=/backup.json"], 0).await;
        // The next heartbeat names the second write.
        sleep(Duration::from_secs(60)).await;
        join_all(nodes.iter().map(Node::kill)).await;
        sleep(Duration::from_secs(90)).await;
        let (status, answer) = promote(&mut standby, "").await;
        assert!(status == 200 && answer.contains("not reached the store"), "{answer}");
    });
}

#[test]
fn a_leader_does_not_leave_its_writes_to_a_successor_without_backups() {
    script::with_store(SEEDS, async |scene: Scene| {
        let [mut first, second, third] = scene.start_each(&settings(&scene), [BACKUP, &[], &[]]).await;
        first.write().await;
        first.end_invariants();
        while !first.leads() {
            let leader = if second.leads() { &second } else { &third };
            leader.stop().await;
            leader.start().await;
            first.write().await;
        }
        back_up(&mut first, "").await;
        treat_uploads(&scene, "/log/", Outcome::Refused(503));
        first.write().await;
        let error = first.exit().await.unwrap_err();
        assert!(error.contains("the new leader makes no log archive"), "{error}");
    });
}

/// The leader has nothing left to upload, as far as it knows.
#[test]
fn the_last_leader_notices_that_the_archive_is_gone() {
    for takes_uploads in [true, false] {
        script::with_store(SEEDS, async move |scene: Scene| {
            let mut nodes = start(&scene).await;
            back_up(&mut nodes[0], "").await;
            join_all(nodes[1..].iter().map(Node::stop)).await;
            for (_, key) in scene.objects.names().iter().filter(|(_, key)| key.contains(".history/")) {
                scene.objects.erase(BUCKET, key);
            }
            treat_uploads(&scene, "", if takes_uploads { Outcome::Done } else { Outcome::Refused(503) });
            let exit = nodes[0].exit().await;
            if takes_uploads {
                assert_eq!(exit, Ok(()));
                assert_eq!(newest(&scene).await, nodes[0].rows);
            } else {
                assert!(exit.as_ref().is_err_and(|error| error.contains("the log archive lacks")), "{exit:?}");
            }
        });
    }
}
