//! Backups and the log archive in an object store whose listings don't show new objects for a while.

use std::time::Duration;

use bucket::{Listings, Object, Outcome};
use serde_json::{Value, json};
use sim::cluster::object_store::BUCKET;
use tokio::time::sleep;

use crate::retention::FLAGS;
use crate::script::{self, BACKUP, NAME, Node, Scene};

/// After a failed upload, the leader looks up the end of its timeline again. Usually the manifest names the base
/// backups that a listing hides. But in a store without conditional writes, another cluster can overwrite the manifest.
#[test]
fn a_leader_continues_its_new_timeline_that_no_listing_or_manifest_shows() {
    script::with_store("0..1", async |scene: Scene| {
        scene.objects.set_listings(Listings { lag: Duration::from_secs(600), cut_after: None });
        let mut node = scene.start_first(&json!({"history": {"every": "1s"}})).await;
        node.write().await;
        let before = node.wait_for_archive().await;

        let manifest = format!("{NAME}.owner/manifest.json");
        let stored = scene.objects.get(BUCKET, &manifest).unwrap();
        let mut without_timeline: Value = serde_json::from_slice(&stored.body).unwrap();
        without_timeline["lines"].as_array_mut().unwrap().clear();
        scene.objects.put(BUCKET, &manifest, without_timeline.to_string(), stored.metadata);
        let mut failed_uploads = 0..1;
        scene.decide(move |what, key| {
            let is_refused =
                what == "PutObject" && (key == manifest || key.contains("/log/") && failed_uploads.next().is_some());
            is_refused.then_some(Outcome::Refused(400))
        });
        node.write().await;
        let after = node.wait_for_archive().await;

        assert_eq!(timeline(&after), timeline(&before));
    });
}

/// A new leader doesn't know the name of the first base backup, so it can only wait for the listing.
#[test]
fn the_next_leader_waits_for_a_listing_before_it_gives_a_timeline_up() {
    script::with_store("0..1", async |scene: Scene| {
        scene.decide(|_, _| Some(Outcome::Done));
        scene.objects.set_listings(Listings { lag: Duration::from_secs(600), cut_after: None });
        let mut node = scene.start_first(&json!({"history": {"every": "1s"}})).await;
        node.write().await;
        let before = node.wait_for_archive().await;

        node.kill().await;
        scene.objects.remove(BUCKET, &format!("{NAME}.owner/manifest.json"));
        node.start().await;
        node.write().await;
        sleep(Duration::from_secs(3)).await;
        scene.objects.set_listings(Listings { lag: Duration::ZERO, cut_after: None });
        assert_eq!(timeline(&node.wait_for_archive().await), timeline(&before));
    });
}

/// The listing shows only the first segment, and a stale answer denies the second. The end of the first segment is no
/// longer in the Raft log, so the leader can't continue from there.
#[test]
fn a_stale_answer_about_a_segment_does_not_end_the_timeline() {
    script::with_store("0..1", async |scene: Scene| {
        scene.decide(|_, _| Some(Outcome::Done));
        let settings = scene.settings(true, NAME, &json!({"interval": "never", "history": {"every": "1s"}}));
        let flags = &["-auto-backup=/backup.json", "-raft-snap=4", "-raft-snap-int=500ms"];
        let mut node = scene.start("first", settings, flags, 0).await;
        for _ in 0..2 {
            node.write().await;
            node.wait_for_archive().await;
        }
        scene.objects.set_listings(Listings { lag: Duration::from_secs(600), cut_after: None });
        for _ in 0..20 {
            node.write().await;
            node.wait_for_archive().await;
        }
        let before = node.wait_for_archive().await;

        node.kill().await;
        scene.decide(|what, key| {
            Some(if what == "HeadObject" && key.contains("/log/") { Outcome::Stale } else { Outcome::Done })
        });
        node.start().await;
        node.write().await;
        sleep(Duration::from_secs(3)).await;
        scene.decide(|_, _| Some(Outcome::Done));
        assert_eq!(timeline(&node.wait_for_archive().await), timeline(&before));
    });
}

/// Archives three segments, of which the listing shows only the first. Then restarts the node, while stale answers deny
/// the other two for `hidden`, and archives two more writes. Returns the node, and the two segments as they were.
async fn write_beside_hidden_segments(scene: &Scene, hidden: Duration) -> (Node, Vec<(String, Object)>) {
    scene.ignore_conditions();
    scene.decide(|_, _| Some(Outcome::Done));
    let mut node = scene.start_first(&json!({"interval": "never", "history": {"every": "1s"}})).await;
    for _ in 0..2 {
        node.write().await;
        node.wait_for_archive().await;
    }
    let listed = scene.objects.names();
    sleep(Duration::from_secs(60)).await;
    scene.objects.set_listings(Listings { lag: Duration::from_secs(50), cut_after: None });
    for _ in 0..2 {
        node.write().await;
        node.wait_for_archive().await;
    }
    let unlisted = scene.objects.names().into_iter().filter(|name| name.1.contains("/log/") && !listed.contains(name));
    let segments: Vec<_> = unlisted.map(|(_, key)| (key.clone(), scene.objects.get(BUCKET, &key).unwrap())).collect();
    assert_eq!(segments.len(), 2);

    // The first round that gets through has more to upload than the hidden segments contain.
    node.kill().await;
    scene.decide(|_, _| Some(Outcome::Refused(400)));
    node.start().await;
    node.write().await;
    sleep(Duration::from_secs(1)).await;
    let keys: Vec<String> = segments.iter().map(|(key, _)| key.clone()).collect();
    scene.decide(move |what, key| {
        let is_hidden = what == "HeadObject" && keys.iter().any(|hidden| hidden == key);
        Some(if is_hidden { Outcome::Stale } else { Outcome::Done })
    });
    sleep(hidden).await;
    scene.decide(|_, _| Some(Outcome::Done));
    node.wait_for_archive().await;
    node.write().await;
    node.wait_for_archive().await;
    (node, segments)
}

/// The Raft log still has the entries of the hidden segments, so the leader could write them again.
#[test]
fn a_leader_waits_for_segments_that_the_cluster_has_archived() {
    script::with_store("0..1", async |scene: Scene| {
        let (_node, segments) = write_beside_hidden_segments(&scene, Duration::from_secs(4)).await;
        for (key, before) in segments {
            assert!(scene.objects.get(BUCKET, &key).unwrap().body == before.body, "{key} was replaced");
        }
    });
}

/// After waiting in vain, the leader replaces the first hidden segment by one that reaches beyond the second.
#[test]
fn a_recovery_passes_a_segment_that_lies_within_another() {
    script::with_store("0..1", async |scene: Scene| {
        let (node, segments) = write_beside_hidden_segments(&scene, Duration::from_secs(15)).await;
        let (key, before) = &segments[0];
        assert!(scene.objects.get(BUCKET, key).unwrap().body != before.body, "{key} wasn't replaced");
        node.kill().await;
        sleep(Duration::from_secs(60)).await;
        assert_eq!(scene.restored(NAME, &json!({})).await, node.rows);
    });
}

/// A manifest that was derived from a lagging listing lacks the predecessor. It isn't out of date for that.
#[test]
fn a_recovery_takes_no_backup_of_an_unknown_predecessor_for_the_newest() {
    script::with_store("0..1", async |scene: Scene| {
        scene.decide(|_, _| Some(Outcome::Done));
        let settings = scene.settings(true, NAME, &json!({"timestamp": true, "if_exists": true}));
        let mut first = scene.start("first", settings.clone(), FLAGS, 0).await;
        first.write().await;
        first.wait_for_backup().await;
        let id = first.status("store.cluster_id").await;
        first.lose().await;
        scene.remove_heartbeat();
        let of_first = scene.objects.names();

        let mut successor = scene.start("successor", settings, FLAGS, 5_000).await;
        successor.write().await;
        successor.wait_for_backup().await;
        successor.pause();
        sleep(Duration::from_secs(1)).await;
        let name = format!("{NAME}.owner/manifest.json");
        let stored = scene.objects.get(BUCKET, &name).unwrap();
        let mut manifest: Value = serde_json::from_slice(&stored.body).unwrap();
        manifest["lines"].as_array_mut().unwrap().retain(|line| line["cluster"] != id);
        manifest["backups"].as_object_mut().unwrap().remove(id.as_str().unwrap());
        scene.objects.put(BUCKET, &name, manifest.to_string(), stored.metadata);
        for (_, key) in scene.objects.names().iter().filter(|name| name.1.ends_with(NAME) && !of_first.contains(name)) {
            scene.objects.remove(BUCKET, key);
        }

        let refusal = successor.recover("latest").await.unwrap_err();
        assert!(refusal.contains("the newest full backup") && refusal.contains("is missing"), "{refusal}");
    });
}

fn timeline(point: &str) -> &str {
    point.split('/').next().unwrap()
}

/// The record that the recovery has read first doesn't say that the timeline has the writes of the full backup.
#[test]
fn a_listing_that_hangs_across_an_election_makes_no_conflict() {
    script::with_store("0..1", async |scene: Scene| {
        scene.decide(|_, _| Some(Outcome::Done));
        let mut node = scene.start_first(&json!({"interval": "1h", "history": {"every": "1s"}})).await;
        for _ in 0..3 {
            node.write().await;
            assert_eq!(node.client.post("/auto-backup?full", "", Duration::from_secs(60)).await.unwrap().status, 200);
        }
        sleep(Duration::from_secs(5)).await;
        node.kill().await;
        let mut hanging = 0..1;
        scene.decide(move |what, _| {
            Some(if what == "ListObjectsV2" && hanging.next().is_some() { Outcome::Never } else { Outcome::Done })
        });
        let going_on = async {
            sleep(Duration::from_secs(5)).await;
            node.start().await;
            node.write().await;
        };
        let settings = json!({"timeout": "5m"});
        let (restored, ()) = futures::join!(scene.restored(NAME, &settings), going_on);
        assert_eq!(restored, node.rows);
    });
}

#[test]
fn a_stale_record_does_not_replace_the_present_one() {
    script::with_store("0..1", async |scene: Scene| {
        scene.ignore_conditions();
        scene.decide(|_, _| Some(Outcome::Done));
        let settings = scene.settings(true, NAME, &json!({"interval": "never", "history": {"every": "1s"}}));
        let mut first = scene.start("first", settings.clone(), BACKUP, 0).await;
        // The last change of the record announces the writes after the restart.
        for _ in 0..2 {
            first.start().await;
            first.write().await;
            first.wait_for_archive().await;
        }
        first.lose().await;
        let mut second = scene.start("second", settings, &["-auto-restore=/backup.json"], 0).await;
        second.rows.clone_from(&first.rows);
        second.wait_for_rows(&first.rows).await;

        let first_history = || {
            let record = scene.objects.get(BUCKET, &format!("{NAME}.owner/lineage.json")).unwrap();
            serde_json::from_slice::<Value>(&record.body).unwrap()["lines"][0]["history"].take()
        };
        let announced = first_history();
        let mut stale_reads = 0..1;
        scene.decide(move |operation, key| {
            let is_stale = operation == "GetObject" && key.ends_with("/lineage.json") && stale_reads.next().is_some();
            Some(if is_stale { Outcome::Stale } else { Outcome::Done })
        });
        second.flags = BACKUP;
        second.start().await;
        second.write().await;
        second.wait_for_archive().await;
        assert_eq!(first_history(), announced);
        assert_eq!(second.status("auto_backups.standing").await, "current");
    });
}

#[test]
fn a_recovery_takes_the_newest_full_backup_although_no_listing_shows_it() {
    script::with_store("0..1", async |scene: Scene| {
        scene.decide(|_, _| Some(Outcome::Done));
        scene.objects.set_listings(Listings { lag: Duration::from_secs(60), cut_after: None });
        let mut node = scene.start_first(&json!({"timestamp": true})).await;
        node.write().await;
        node.wait_for_backup().await;
        sleep(Duration::from_secs(61)).await;
        // The manifest would name the next backup too.
        scene.decide(|what, key| {
            Some(if what == "PutObject" && key.ends_with("/manifest.json") {
                Outcome::Refused(400)
            } else {
                Outcome::Done
            })
        });
        node.write().await;
        node.wait_for_backup().await;
        node.lose().await;
        assert_eq!(scene.restored(NAME, &json!({"timestamp": true, "at": "backup"})).await, node.rows);
    });
}

#[test]
fn a_recovery_does_not_take_an_earlier_version_of_the_backup_that_it_has_chosen() {
    script::with_store("0..1", async |scene: Scene| {
        scene.decide(|_, _| Some(Outcome::Done));
        let mut node = scene.start_first(&json!({})).await;
        for _ in 0..2 {
            node.write().await;
            node.wait_for_backup().await;
        }
        node.lose().await;
        let mut stale_reads = 0..1;
        scene.decide(move |operation, key| {
            let is_stale = operation == "GetObject" && key == NAME && stale_reads.next().is_some();
            Some(if is_stale { Outcome::Stale } else { Outcome::Done })
        });
        assert_eq!(scene.restored(NAME, &json!({})).await, node.rows);
    });
}
