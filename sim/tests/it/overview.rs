//! `GET /backups`: what it calls restorable can be restored, and every node says the same.

use std::time::Duration;

use bucket::Outcome;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::script::{self, BACKUP, NAME, Node, Scene};

const RECOVER: &[&str] = &["-auto-backup=/backup.json", "-auto-restore=/backup.json"];
const SEEDS: &str = "0..1";
const MINUTE: Duration = Duration::from_secs(60);

fn settings(scene: &Scene) -> Value {
    scene.settings(true, NAME, &json!({"interval": "1h", "history": {"every": "1s", "base_every": "10s"}}))
}

/// Returns the first answer that is `wanted`.
async fn overview(node: &mut Node, wanted: impl Fn(&Value) -> bool) -> Value {
    node.wait_for("the overview", async |client| client.get("/backups", MINUTE).await.ok()?.json().filter(&wanted))
        .await
}

fn is_saved(overview: &Value) -> bool {
    overview["store"]["unsaved_seconds"] == 0.0 && overview["store"]["ranges"][0].is_object()
}

async fn write_until_base(scene: &Scene, node: &mut Node, count: usize) {
    while scene.bases().len() < count {
        node.write().await;
        sleep(Duration::from_secs(2)).await;
    }
}

#[test]
fn every_node_has_the_mass_deletion_also_after_a_restart() {
    script::with_store(SEEDS, async |scene: Scene| {
        let mut nodes = scene.start_three(&settings(&scene), BACKUP).await;
        let fill = "CREATE TABLE IF NOT EXISTS big(a PRIMARY KEY); WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n \
                    WHERE i < 500) INSERT OR IGNORE INTO big SELECT i FROM n";
        for sql in [fill, "DELETE FROM big WHERE a > 100", "DELETE FROM big WHERE a = 1"] {
            nodes[0].post("/db/execute", json!([sql]), MINUTE).await;
            sleep(MINUTE).await;
        }
        let before = overview(&mut nodes[0], is_saved).await;
        let periods = before["changes"]["periods"].as_array().unwrap();
        let counts = Vec::from_iter(periods.iter().map(|period| json!([period["changed"], period["deleted"]])));
        assert_eq!(json!(counts), json!([[500, 0], [400, 400], [1, 1]]));
        assert_eq!(periods[1]["largest_deletion"]["rows"], 400);
        assert_eq!(before["store"]["full_backups"][0]["name"], NAME);

        nodes[0].stop().await;
        nodes[1].kill().await;
        nodes[2].kill().await;
        for node in &nodes {
            node.start().await;
        }
        for node in &mut nodes {
            let after = overview(node, |after| is_saved(after) && after["changes"] == before["changes"]).await;
            assert_eq!(after["store"]["ranges"][0]["from"], before["store"]["ranges"][0]["from"]);
        }

        // The leader's checks read segments, so only a follower goes on running.
        let at = nodes.iter().position(|node| !node.leads()).unwrap();
        nodes.iter().enumerate().filter(|(other, _)| *other != at).for_each(|(_, node)| node.pause());
        sleep(MINUTE).await;
        scene.decide(|operation, key| {
            assert!(operation != "GetObject" || !key.contains("/log/"), "{key} was read");
            None
        });
        overview(&mut nodes[at], is_saved).await;
    });
}

#[test]
fn a_gap_is_left_out_and_an_outage_is_named() {
    script::with_store(SEEDS, async |scene: Scene| {
        let mut node = scene.start("first", settings(&scene), BACKUP, 0).await;
        write_until_base(&scene, &mut node, 4).await;
        node.wait_for_archive().await;
        let bases = scene.bases();
        let is_in_span = |key: &str| {
            let first = key.split_once("/log/").and_then(|(_, name)| name[..20].parse::<u64>().ok());
            first.is_some_and(|first| first > bases[1] && first <= bases[2])
        };
        let (bucket, lost) = scene.objects.names().into_iter().find(|(_, key)| is_in_span(key)).unwrap();
        scene.objects.remove(&bucket, &lost);
        node.write().await;

        let found = overview(&mut node, |found| is_saved(found) && found["store"]["gaps"][0].is_object()).await;
        let (ranges, gap) = (&found["store"]["ranges"], &found["store"]["gaps"][0]);
        assert_eq!([&ranges[0]["to"]["time"], &ranges[1]["from"]["time"]], [&gap["from"], &gap["to"]]);
        assert!(ranges[0]["to"]["at"].as_str().unwrap().ends_with(&format!("/{}", bases[1])), "{ranges}");
        for end in [&ranges[0]["from"], &ranges[0]["to"], &ranges[1]["from"]] {
            for at in [&end["at"], &end["time"]] {
                assert!(node.rows.starts_with(&scene.restored(NAME, &json!({"at": at})).await), "{at}");
            }
        }
        assert_eq!(scene.restored(NAME, &json!({"at": ranges[1]["to"]["at"]})).await, node.rows);

        scene.decide(|_, _| Some(Outcome::Refused(503)));
        node.write().await;
        sleep(MINUTE).await;
        let store = &overview(&mut node, Value::is_object).await["store"];
        assert!(store["error"] != "" && store["ranges"] == json!([]), "{store}");
        assert!(store["unsaved_seconds"].as_f64() >= Some(60.0), "{store}");
    });
}

/// Returns the number of rows that a time-travel query finds `at` a recovery point.
async fn count_at(node: &mut Node, at: &Value) -> u64 {
    let path = format!("/db/query?at={}&q=SELECT%20count(*)%20FROM%20t", at.as_str().unwrap());
    let answer = node.wait_for(&path, async |client| script::page(client, &path).await).await;
    answer["results"][0]["values"][0][0].as_u64().unwrap_or_else(|| panic!("{at}: {answer}"))
}

#[test]
fn the_bounds_around_lost_pages_can_be_queried_at_the_first_attempt() {
    script::with_store(SEEDS, async |scene: Scene| {
        let mut first = scene.start("first", settings(&scene), BACKUP, 0).await;
        write_until_base(&scene, &mut first, 4).await;
        first.wait_for_archive().await;
        first.stop().await;
        let added = format!("/pages/{:020}", scene.bases()[1]);
        for (bucket, key) in scene.objects.names().iter().filter(|(_, key)| key.contains(&added)) {
            scene.objects.remove(bucket, key);
        }
        // A recovered node has none of the lost pages in its own files.
        let mut second = scene.start("second", settings(&scene), RECOVER, 0).await;
        second.wait_for_rows(&first.rows).await;
        let found = overview(&mut second, |found| found["store"]["gaps"][0].is_object()).await;
        for bound in ["from", "to"].map(|bound| &found["store"]["ranges"][0][bound]) {
            assert_eq!(count_at(&mut second, &bound["at"]).await, count_at(&mut second, &bound["time"]).await);
        }
    });
}

#[test]
fn the_listed_end_is_one_state_while_writes_are_unsaved() {
    script::with_store(SEEDS, async |scene: Scene| {
        let mut node = scene.start("first", settings(&scene), BACKUP, 0).await;
        node.write().await;
        overview(&mut node, is_saved).await;
        for _ in 0..10 {
            sleep(Duration::from_millis(300)).await;
            node.write().await;
            let found = overview(&mut node, |found| found["store"]["ranges"][0].is_object()).await;
            let end = &found["store"]["ranges"][0]["to"];
            assert_eq!(count_at(&mut node, &end["at"]).await, count_at(&mut node, &end["time"]).await, "{end}");
        }
    });
}

#[test]
fn a_base_backup_that_is_named_later_outlasts_the_retention() {
    script::with_store(SEEDS, async |scene: Scene| {
        let mut settings = settings(&scene);
        settings["history"]["keep"] = json!("1m");
        let mut node = scene.start("first", settings, BACKUP, 0).await;
        write_until_base(&scene, &mut node, 3).await;
        let found = overview(&mut node, |found| found["store"]["base_backups"][2].is_object()).await;
        let at = found["store"]["base_backups"][1]["at"].as_str().unwrap();
        let rows = scene.restored(NAME, &json!({"at": at})).await;
        let (timeline, index) = (at.split_once('/').unwrap().0, scene.bases()[1]);
        let between = format!("/recovery-points?name=old&at={timeline}/{}", index + 1);
        node.wait_for("a refusal", async |client| {
            client
                .post(&between, "", MINUTE)
                .await
                .ok()
                .filter(|answer| answer.text().contains("base backup of its own"))
        })
        .await;
        node.post(&format!("/recovery-points?name=old&at={at}"), Value::Null, MINUTE).await;

        for _ in 0..30 {
            node.write().await;
            sleep(MINUTE / 6).await;
        }
        assert!(scene.bases()[0] > index);
        assert_eq!(overview(&mut node, is_saved).await["store"]["kept"][0]["at"], at);
        assert_eq!(scene.restored(NAME, &json!({"at": "old"})).await, rows);
    });
}

#[test]
fn the_last_state_of_a_lost_cluster_lasts_until_the_recovery() {
    script::with_store(SEEDS, async |scene: Scene| {
        let mut settings = settings(&scene);
        settings["history"]["base_every"] = json!("1h");
        let mut first = scene.start("first", settings.clone(), BACKUP, 0).await;
        for _ in 0..3 {
            sleep(MINUTE / 4).await;
            first.write().await;
            first.wait_for_archive().await;
        }
        sleep(MINUTE / 4).await;
        let quiet = overview(&mut first, is_saved).await["now"].take();
        first.lose().await;
        sleep(MINUTE / 4).await;
        let mut second = scene.start("second", settings, RECOVER, 0).await;
        second.wait_for_rows(&first.rows).await;
        let found = overview(&mut second, |found| found["store"]["ranges"][1].is_object()).await;
        let end = &found["store"]["ranges"][0]["to"];
        assert_eq!(end["time"], found["events"][0]["time"]);
        assert_eq!(scene.restored(NAME, &json!({"at": end["at"]})).await, first.rows);

        second.rows.clone_from(&first.rows);
        second.write().await;
        second.wait_for_archive().await;
        let timeline = end["at"].as_str().unwrap().split_once('/').unwrap().0;
        let end = end["time"].as_str().unwrap();
        let quiet = quiet.as_str().unwrap();
        for at in [quiet.to_string(), format!("{timeline}/{quiet}"), end.to_string(), format!("{timeline}/{end}")] {
            assert_eq!(scene.restored(NAME, &json!({"at": at})).await, first.rows, "{at}");
            let path = format!("/db/query?at={at}&q=SELECT%20count(*)%20FROM%20t");
            let answer = second.wait_for(&at, async |client| script::page(client, &path).await).await;
            assert_eq!(answer["results"][0]["values"][0][0], first.rows.len(), "{at}");
        }
    });
}

#[test]
fn the_listed_end_of_an_idle_cluster_can_be_restored_without_it() {
    script::with_store(SEEDS, async |scene: Scene| {
        let mut node = scene.start("first", settings(&scene), BACKUP, 0).await;
        node.write().await;
        for pause in [Duration::from_secs(15), 3 * MINUTE] {
            sleep(pause).await;
            let found = overview(&mut node, is_saved).await;
            let at = &found["store"]["ranges"][0]["to"]["time"];
            assert_eq!(scene.restored(NAME, &json!({"at": at})).await, node.rows, "{at}");
        }
    });
}

#[test]
fn the_past_of_a_recovered_cluster_ends_at_its_recovery_point() {
    script::with_store(SEEDS, async |scene: Scene| {
        let mut first = scene.start("first", settings(&scene), BACKUP, 0).await;
        write_until_base(&scene, &mut first, 2).await;
        first.write().await;
        let (at, rows) = (first.wait_for_archive().await, first.rows.clone());
        write_until_base(&scene, &mut first, 4).await;
        first.stop().await;

        let mut settings = settings(&scene);
        settings["at"] = json!(at);
        let mut second = scene.start("second", settings, RECOVER, 0).await;
        second.wait_for_rows(&rows).await;
        let found = overview(&mut second, |found| found["store"]["ranges"][1].is_object()).await;
        assert_eq!(found["events"][0]["kind"], "recovery");
        let end = &found["store"]["ranges"][0]["to"]["at"];
        // The last write has a segment of its own, which isn't read to its end.
        let at_end = scene.restored(NAME, &json!({"at": end})).await;
        assert!(at_end == rows || at_end == rows[..rows.len() - 1], "{at_end:?}");
    });
}
