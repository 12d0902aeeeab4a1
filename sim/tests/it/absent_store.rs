//! What goes on while the object store is away. In these scripts, a call to the share from a task fails the test
//! (`sim/src/world/share.rs`).

use std::path::Path;
use std::time::Duration;

use bucket::Outcome;
use rqlite::world::Disk;
use serde_json::json;
use tokio::time::sleep;

use crate::script::{self, NAME, Node, Scene, page};
use crate::standby::{back_up, promote, wait_for_problem};

const SEEDS: &str = "0..1";
const DIRECTORY: &str = "/mnt/shop";
const MINUTE: Duration = Duration::from_secs(60);

/// Starts a node that has backed its first write up to the share.
async fn start(scene: &Scene, flags: &'static [&'static str]) -> Node {
    let mut node = scene.machine("first", flags);
    node.disk.create_dir(Path::new(DIRECTORY)).unwrap();
    node.start().await;
    node.write().await;
    back_up(&mut node, "").await;
    node
}

fn hang(node: &Node) {
    node.slow_down("folder", 600 * MINUTE);
}

#[test]
fn a_node_with_data_starts_without_its_share_and_goes_on_when_it_is_back() {
    let flags: [&[&str]; 2] = [&["-backup=/mnt/shop"], &["-backup=file:///mnt/shop"]];
    for (flags, hangs) in flags.into_iter().flat_map(|flags| [(flags, false), (flags, true)]) {
        script::with_store(SEEDS, async move |scene: Scene| {
            let mut node = start(&scene, flags).await;
            let timeline = node.status("auto_backups.history.line").await;
            node.kill().await;
            if hangs {
                hang(&node);
            } else {
                node.disk.rename(Path::new(DIRECTORY), Path::new("/away")).unwrap();
            }
            node.start().await;
            node.write().await;
            wait_for_problem(&mut node, "archive_fails").await;
            if hangs {
                node.speed_up();
            } else {
                node.disk.rename(Path::new("/away"), Path::new(DIRECTORY)).expect("nobody has made the directory");
            }
            back_up(&mut node, "").await;
            assert_eq!(node.status("auto_backups.history.line").await, timeline);
        });
    }
}

/// The mount point stays when the volume goes, and looks like a store that somebody has emptied.
#[test]
fn writes_below_a_mount_point_fail_the_stop_and_reach_the_volume_with_the_next_one() {
    script::with_store(SEEDS, async |scene: Scene| {
        let mut node = start(&scene, &["-backup=/mnt/shop"]).await;
        let [directory, volume, below] = [DIRECTORY, "/volume", "/below"].map(Path::new);
        node.disk.rename(directory, volume).and_then(|()| node.disk.create_dir(directory)).unwrap();
        node.write().await;
        let error = node.exit().await.unwrap_err();
        assert!(error.contains("Check that its volume is mounted"), "{error}");

        node.disk.rename(directory, below).and_then(|()| node.disk.rename(volume, directory)).unwrap();
        node.start().await;
        let rows = node.rows.clone();
        node.wait_for_rows(&rows).await;
        assert_eq!(node.exit().await, Ok(()));
        rqlite::world::disk::remove_all(&node.disk, Path::new("/data")).unwrap();
        let mut new = scene.machine("new", &["-backup=/mnt/shop"]);
        new.disk.copy(&node.disk);
        new.start().await;
        new.wait_for_rows(&rows).await;
    });
}

#[test]
fn health_tells_of_a_store_that_hangs_before_the_retries_have_ended() {
    script::with_store(SEEDS, async |scene: Scene| {
        let mut node = scene.start_first(&json!({"history": {"every": "1s"}})).await;
        node.write().await;
        node.wait_for_archive().await;
        scene.decide(|_, _| Some(Outcome::Never));
        node.write().await;
        sleep(Duration::from_secs(40)).await;
        let health = page(&mut node.client, "/status?key=health").await.unwrap().to_string();
        assert!(health.contains("archive_fails") && health.contains("the store is unavailable"), "{health}");
    });
}

#[test]
fn a_standby_whose_share_hangs_says_so_and_can_be_promoted() {
    script::with_store(SEEDS, async |scene: Scene| {
        let production = start(&scene, &["-backup=/mnt/shop"]).await;
        production.kill().await;
        let mut standby = scene.machine("standby", &["-follow=/mnt/shop"]);
        standby.disk.copy(&production.disk);
        rqlite::world::disk::remove_all(&standby.disk, Path::new("/data")).unwrap();
        standby.start().await;
        standby.rows.clone_from(&production.rows);
        standby.wait_for_rows(&production.rows).await;
        hang(&standby);
        sleep(MINUTE).await;
        assert_eq!(standby.status("standby.production").await, "unknown");
        let (status, answer) = promote(&mut standby, "&force").await;
        assert_eq!(status, 200, "{answer}");
        standby.write().await;
    });
}

#[test]
fn the_recent_writes_are_listed_and_undone_without_the_store() {
    for fate in [Outcome::Refused(503), Outcome::Never] {
        script::with_store(SEEDS, async move |scene: Scene| {
            let mut node = scene.start_first(&json!({"history": {"every": "1s"}})).await;
            node.write().await;
            node.wait_for_archive().await;
            scene.decide(move |_, _| Some(fate));
            let before = node.rows.clone();
            node.write().await;
            let answer = node.client.get("/db/log", MINUTE).await.unwrap().json().unwrap();
            let last = &answer["writes"][0]["index"];
            let undone = node.client.post(&format!("/db/restore?write={last}"), "", MINUTE).await.unwrap();
            assert_eq!(undone.status, 200, "{}", undone.text());
            node.wait_for_rows(&before).await;
            assert_eq!(node.client.get("/db/log?text=absent", MINUTE).await.unwrap().status, 200);
        });
    }
}

#[test]
fn a_cluster_that_was_lost_before_its_first_upload_starts_again() {
    lose_a_cluster_without(|key| key == NAME || key.contains("/base/"));
    lose_a_cluster_without(|key| !key.contains(".owner/"));
}

fn lose_a_cluster_without(is_refused: fn(&str) -> bool) {
    script::with_store(SEEDS, async move |scene: Scene| {
        let settings = scene.settings(true, NAME, &json!({"history": {"every": "1s"}}));
        scene.decide(move |what, key| (what == "PutObject" && is_refused(key)).then_some(Outcome::Refused(400)));
        let mut lost = scene.start("lost", settings.clone(), &["-backup=/backup.json"], 0).await;
        lost.write().await;
        sleep(MINUTE).await;
        lost.lose().await;
        assert!(!scene.objects.names().is_empty());

        scene.decide(|_, _| None);
        let mut node = scene.start("second", settings, &["-backup=/backup.json"], 0).await;
        node.write().await;
        back_up(&mut node, "").await;
        assert_eq!(scene.restored(NAME, &json!({})).await, node.rows);
    });
}
