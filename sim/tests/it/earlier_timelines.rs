//! A loss in an earlier timeline is reported like one in the timeline that is being written.

use std::time::Duration;

use bucket::Outcome;
use serde_json::{Value, json};
use sim::cluster::object_store::BUCKET;
use tokio::time::sleep;

use crate::script::{self, BACKUP, NAME, Node, Scene, page};

const RECOVER: &[&str] = &["-auto-backup=/backup.json", "-auto-restore=/backup.json"];
const SEEDS: &str = "0..1";
const MINUTE: Duration = Duration::from_secs(60);

/// Returns a cluster that was recovered from another one, and the name of that one's timeline. That has several
/// segments.
async fn recovered(scene: &Scene, keep: &str) -> (Node, String) {
    scene.decide(|_, _| Some(Outcome::Done));
    let history = json!({"every": "1s", "base_every": "1h", "keep": keep});
    let settings = scene.settings(true, NAME, &json!({"interval": "1h", "history": history}));
    let mut first = scene.start("first", settings.clone(), BACKUP, 0).await;
    let mut end = String::new();
    for _ in 0..6 {
        first.write().await;
        end = first.wait_for_archive().await;
    }
    first.stop().await;
    let mut second = scene.start("second", settings, RECOVER, 0).await;
    second.wait_for_rows(&first.rows).await;
    second.write().await;
    second.wait_for_archive().await;
    (second, end.split_once('/').unwrap().0.into())
}

/// Returns the names of the objects of a `timeline` whose relative names begin with `kind`.
fn objects(scene: &Scene, timeline: &str, kind: &str) -> Vec<String> {
    let part = format!("/{timeline}/{kind}");
    scene.objects.names().into_iter().map(|(_, key)| key).filter(|key| key.contains(&part)).collect()
}

/// Writes for a minute, so that the leader doesn't slow its checks down.
async fn work(node: &mut Node) {
    for _ in 0..6 {
        node.write().await;
        sleep(MINUTE / 6).await;
    }
}

/// Returns whether the health report has a gap, and what `GET /backups` says about the store.
async fn report(node: &mut Node) -> (bool, Value) {
    node.wait_for("the report", async |client| {
        let problems = page(client, "/status?key=health.problems").await?;
        let store = page(client, "/backups").await?["store"].take();
        (store["error"] == "").then(|| (problems.to_string().contains("archive_gap"), store))
    })
    .await
}

#[test]
fn each_kind_of_loss_in_a_predecessor_is_reported() {
    // The objects of a kind that are lost, counted from the newest.
    for (kind, lost) in [("log/", 2..3), ("log/", 0..1), ("base/", 0..99), ("pages/", 0..99), ("", 0..99)] {
        script::with_store(SEEDS, move |scene: Scene| {
            let lost = lost.clone();
            async move {
                let (mut node, timeline) = recovered(&scene, "7d").await;
                // The next leader hasn't seen the timeline while it was whole.
                node.stop().await;
                let has_one_span = objects(&scene, &timeline, "base/").len() == 1;
                for key in objects(&scene, &timeline, kind).iter().rev().take(lost.end).skip(lost.start) {
                    scene.objects.remove(BUCKET, key);
                }
                node.start().await;
                work(&mut node).await;
                let (has_problem, store) = report(&mut node).await;
                assert!(has_problem && store["gaps"][0].is_object(), "{kind} {lost:?}: {store}");
                let is_offered = store["ranges"].to_string().contains(&timeline);
                assert!(!(has_one_span && is_offered), "{kind} {lost:?}: {store}");
            }
        });
    }
}

#[test]
fn the_report_of_a_loss_ends_when_the_object_is_back() {
    script::with_store(SEEDS, async |scene: Scene| {
        let (mut node, timeline) = recovered(&scene, "7d").await;
        work(&mut node).await;
        assert!(!report(&mut node).await.0);

        let key = objects(&scene, &timeline, "log/").pop().unwrap();
        let segment = scene.objects.get(BUCKET, &key).unwrap();
        scene.objects.remove(BUCKET, &key);
        work(&mut node).await;
        assert!(report(&mut node).await.0);
        assert!(node.status("auto_backups.history.gaps").await.to_string().contains(&key));
        // The newest state doesn't depend on the segment.
        assert_eq!(node.client.post("/auto-backup", "", MINUTE).await.unwrap().status, 200);

        scene.objects.put(BUCKET, &key, segment.body, segment.metadata);
        work(&mut node).await;
        let (has_problem, store) = report(&mut node).await;
        assert!(!has_problem && store["gaps"] == json!([]), "{store}");
    });
}

#[test]
fn a_segment_that_was_cut_before_the_leader_saw_it_is_reported() {
    script::with_store(SEEDS, async |scene: Scene| {
        let (mut node, timeline) = recovered(&scene, "7d").await;
        node.stop().await;
        sleep(MINUTE).await;
        // Counting the segments reads the last two.
        let key = objects(&scene, &timeline, "log/").into_iter().nth_back(2).unwrap();
        let segment = scene.objects.get(BUCKET, &key).unwrap();
        scene.objects.put(BUCKET, &key, segment.body[..segment.body.len() / 2].to_vec(), segment.metadata);
        node.start().await;
        work(&mut node).await;
        let (has_problem, store) = report(&mut node).await;
        assert!(has_problem && store["gaps"][0].is_object(), "{store}");
        assert!(node.status("auto_backups.history.gaps").await.to_string().contains(&key));
    });
}

#[test]
fn the_timeline_before_a_boot_is_listed_and_the_loss_of_its_end_is_reported() {
    script::with_store(SEEDS, async |scene: Scene| {
        let (mut node, _) = recovered(&scene, "7d").await;
        let mut end = String::new();
        for _ in 0..3 {
            node.write().await;
            end = node.wait_for_archive().await;
        }
        let timeline = end.split_once('/').unwrap().0;
        let file = node.client.get("/db/backup", MINUTE).await.unwrap().body;
        assert_eq!(node.client.post("/boot", file, MINUTE).await.unwrap().status, 200);
        node.write().await;
        node.wait_for_archive().await;
        let (_, store) = report(&mut node).await;
        assert!(store["ranges"][1]["to"]["at"].as_str().unwrap().starts_with(timeline), "{store}");
        assert!(store["ranges"][2].is_object(), "{store}");
        let at = store["ranges"][1]["to"]["at"].as_str().unwrap();
        let answer = page(&mut node.client, &format!("/db/query?at={at}&q=SELECT%20count(*)%20FROM%20t")).await;
        assert!(answer.is_some_and(|answer| answer["results"][0]["values"].is_array()), "{at}");

        // The next leader hasn't seen the timeline while it was whole.
        node.stop().await;
        scene.objects.remove(BUCKET, &objects(&scene, timeline, "log/").pop().unwrap());
        node.start().await;
        work(&mut node).await;
        let (has_problem, store) = report(&mut node).await;
        assert!(has_problem && store["gaps"][0].is_object(), "{store}");
    });
}

#[test]
fn what_retention_removes_is_no_loss() {
    script::with_store(SEEDS, async |scene: Scene| {
        let (mut node, timeline) = recovered(&scene, "1m").await;
        for minute in 0.. {
            work(&mut node).await;
            let (has_problem, store) = report(&mut node).await;
            assert!(!has_problem && store["gaps"] == json!([]), "{store}");
            if objects(&scene, &timeline, "log/").is_empty() {
                break;
            }
            assert!(minute < 15, "the earlier timeline doesn't expire");
        }
    });
}
