//! What a standby does in situations that random runs don't have, or can't judge.

use std::path::Path;
use std::time::Duration;

use bucket::Outcome;
use rqlite::world::Disk;
use rqlite::world::disk::replace_small;
use serde_json::{Value, json};
use sim::cluster::object_store::{BUCKET, CONFIG};
use sim::world::disk::PowerFailure;
use tokio::time::sleep;

use crate::script::{self, BACKUP, NAME, Node, Scene, page};

const FOLLOW: &[&str] = &["-follow=/backup.json"];
const RECOVER: &[&str] = &["-auto-backup=/backup.json", "-auto-restore=/backup.json"];
const MINUTE: Duration = Duration::from_secs(60);
const SEEDS: &str = "0..1";

fn settings(scene: &Scene) -> Value {
    scene.settings(
        true,
        NAME,
        &json!({"interval": "never", "history": {"every": "1s", "base_every": "5s", "keep": "1h"}}),
    )
}

/// Starts production and a standby, which has the first write.
async fn begin(scene: &Scene, settings: Value, flags: &'static [&'static str]) -> (Node, Node) {
    let mut production = scene.start("production", settings.clone(), BACKUP, 0).await;
    production.write().await;
    let mut standby = scene.start("standby", settings, flags, 0).await;
    standby.wait_for_rows(&production.rows).await;
    (production, standby)
}

async fn begin_with_one_base(scene: &Scene, flags: &'static [&'static str]) -> (Node, Node) {
    let mut settings = settings(scene);
    settings["history"]["base_every"] = json!("1h");
    begin(scene, settings, flags).await
}

async fn write_segments(node: &mut Node, count: usize) {
    for _ in 0..count {
        node.write().await;
        node.wait_for_archive().await;
    }
}

async fn wait_for_page(node: &mut Node, path: &str, text: &str) {
    node.wait_for(text, async |client| page(client, path).await?.to_string().contains(text).then_some(())).await;
}

pub async fn wait_for_problem(node: &mut Node, kind: &str) {
    wait_for_page(node, "/status?key=health", kind).await;
}

pub async fn back_up(node: &mut Node, parameters: &str) {
    let path = format!("/auto-backup?{parameters}");
    node.wait_for(&path, async |client| client.post(&path, "", MINUTE).await.ok().filter(|it| it.status == 200)).await;
}

pub async fn promote(node: &mut Node, parameters: &str) -> (u16, String) {
    let answer = node.client.post(&format!("/auto-backup?promote{parameters}"), "", MINUTE).await.unwrap();
    (answer.status, answer.text().to_string())
}

#[test]
fn it_tells_an_idle_production_from_an_outage_and_from_a_dead_one() {
    script::with_store(SEEDS, async |scene: Scene| {
        let (production, mut standby) = begin(&scene, settings(&scene), FOLLOW).await;
        sleep(2 * MINUTE).await;
        wait_for_page(&mut standby, "/status?key=standby.production", "idle").await;
        assert_eq!(standby.read("none&freshness=70s").await, Some(Ok(production.rows.clone())));
        production.lose().await;
        assert!(promote(&mut standby, "&force=false").await.1.contains("production may still be running"));

        scene.decide(|_, _| Some(Outcome::Refused(503)));
        standby.start().await;
        standby.wait_for_rows(&production.rows).await;
        wait_for_problem(&mut standby, "standby_stalled").await;
        assert_eq!(standby.status("standby.production").await, "unknown");
        assert!(promote(&mut standby, "").await.1.contains("it is unknown whether production still runs"));
        assert!(promote(&mut standby, "&timeout=1ms").await.1.contains("hasn't ended in time"));

        scene.decide(|operation, _| {
            assert!(["HeadObject", "GetObject", "ListObjectsV2"].contains(&operation), "{operation}");
            None
        });
        sleep(2 * MINUTE).await;
        wait_for_problem(&mut standby, "production is down").await;
        assert_eq!(standby.read("none&freshness=70s").await, None);
        scene.decide(|_, _| Some(Outcome::Done));
        assert_eq!(promote(&mut standby, "").await.0, 200);
    });
}

#[test]
fn the_former_production_comes_back_and_overwrites_nothing() {
    script::with_store(SEEDS, async |scene: Scene| {
        let (mut production, mut standby) = begin(&scene, settings(&scene), FOLLOW).await;
        standby.rows.clone_from(&production.rows);
        scene.decide(|_, _| Some(Outcome::Refused(503)));
        production.write().await;
        production.lose().await;
        assert_eq!(promote(&mut standby, "&force").await.0, 200);
        standby.write().await;
        standby.start().await;
        scene.decide(|_, _| None);
        back_up(&mut standby, "").await;
        scene.join("second", &standby).await.wait_for_rows(&standby.rows).await;

        production.start().await;
        let last = production.wait_for_archive().await;
        wait_for_problem(&mut production, "another cluster was promoted").await;
        wait_for_problem(&mut standby, "writes_left_behind").await;
        assert_eq!(scene.restored(NAME, &json!({})).await, standby.rows);
        assert_eq!(scene.restored(NAME, &json!({"at": last})).await, production.rows);
    });
}

#[test]
fn it_waits_for_a_person_at_a_fork() {
    script::with_store(SEEDS, async |scene: Scene| {
        let (mut production, mut standby) = begin(&scene, settings(&scene), FOLLOW).await;
        let mut copy = scene.start("copy", settings(&scene), RECOVER, 0).await;
        copy.rows.clone_from(&production.rows);
        copy.wait_for_rows(&production.rows).await;
        production.write().await;
        let before = production.rows.clone();
        standby.wait_for_rows(&before).await;
        copy.write().await;
        wait_for_problem(&mut standby, "the others lack").await;
        production.write().await;
        sleep(MINUTE / 2).await;
        assert_eq!(standby.read("none").await, Some(Ok(before)));
        back_up(&mut copy, "promote").await;
        standby.wait_for_rows(&copy.rows).await;
    });
}

#[test]
fn a_delay_holds_writes_back_until_the_promotion() {
    script::with_store(SEEDS, async |scene: Scene| {
        let flags = &["-follow=/backup.json", "-follow-delay=30s"];
        let (mut production, mut standby) = begin(&scene, settings(&scene), flags).await;
        let before = production.rows.clone();
        production.write().await;
        sleep(MINUTE / 6).await;
        assert_eq!(promote(&mut standby, "").await.0, 503);
        standby.start().await;
        sleep(MINUTE / 6).await;
        assert_eq!(standby.read("none").await, Some(Ok(before)));
        standby.wait_for_rows(&production.rows).await;
        scene.decide(|_, _| Some(Outcome::Done));
        // A restart must take back what the stop has said.
        production.stop().await;
        production.start().await;
        sleep(MINUTE / 12).await;
        assert_eq!(promote(&mut standby, "").await.0, 503);
        production.write().await;
        production.stop().await;
        assert_eq!(promote(&mut standby, "").await.0, 200);
        assert_eq!(standby.read("strong").await, Some(Ok(production.rows.clone())));
    });
}

#[test]
fn wrong_rows_and_damaged_pages_are_repaired_from_the_store() {
    script::with_store(SEEDS, async |scene: Scene| {
        let (mut production, mut standby) = begin(&scene, settings(&scene), FOLLOW).await;
        standby.corrupt("INSERT INTO t VALUES ('wrong')");
        for _ in 0..2 {
            production.write().await;
        }
        wait_for_problem(&mut standby, "repaired").await;
        standby.wait_for_rows(&production.rows).await;
        standby.stop().await;
        standby.damage_a_page();
        standby.start().await;
        production.write().await;
        standby.wait_for_rows(&production.rows).await;
    });
}

#[test]
fn after_a_pause_that_is_longer_than_the_retention_it_fetches_only_what_differs() {
    script::with_store(SEEDS, async |scene: Scene| {
        let mut settings = settings(&scene);
        settings["history"]["keep"] = json!("5s");
        let (mut production, mut standby) = begin(&scene, settings, FOLLOW).await;
        let fill = "CREATE TABLE IF NOT EXISTS ballast AS SELECT randomblob(2000000)";
        production.post("/db/execute", json!([fill]), MINUTE).await;
        production.write().await;
        standby.wait_for_rows(&production.rows).await;
        // Only the pages of the main file are reused, and a backup moves those of the WAL there.
        assert_eq!(standby.client.get("/db/backup?noleader", MINUTE).await.unwrap().status, 200);
        let next = format!("/log/{:020}.gz", standby.status("standby.index").await.as_u64().unwrap() + 1);
        standby.kill().await;
        for exists in [true, false] {
            while scene.objects.names().iter().any(|(_, name)| name.ends_with(&next)) != exists {
                production.write().await;
                sleep(Duration::from_secs(2)).await;
            }
        }
        production.wait_for_archive().await;
        production.lose().await;
        scene.objects.take_traffic();
        standby.start().await;
        standby.wait_for_rows(&production.rows).await;
        let downloaded = scene.objects.take_traffic().downloaded;
        println!("downloaded {downloaded} bytes");
        assert!(downloaded < 200_000, "{downloaded} bytes, of a database of 2 MB");
    });
}

/// A power failure can bring back the name that the database had before it was moved into place. The next download
/// continues with any file there whose name ends with `.sqlite`.
#[test]
fn a_power_failure_does_not_make_the_database_an_interrupted_download() {
    script::with_store(SEEDS, async |scene: Scene| {
        let (mut production, mut standby) = begin(&scene, settings(&scene), FOLLOW).await;
        // With a base backup of the last write, no checkpoint follows the installation and syncs the directories.
        production.write().await;
        sleep(Duration::from_secs(10)).await;
        for _ in 0..200 {
            standby.wipe().await;
            replace_small(&standby.disk, Path::new(CONFIG), settings(&scene).to_string().as_bytes()).unwrap();
            standby.start().await;
            standby.wait_for_rows(&production.rows).await;
            standby.lose().await;
            standby.disk.power_fail(PowerFailure::Random);
            let names = standby.disk.list(Path::new("/data/restoring/00000000000000000001")).unwrap_or_default();
            assert!(!names.iter().any(|name| name.ends_with(".sqlite")), "{names:?}");
            if names.iter().any(|name| name == "base.finished") {
                standby.start().await;
                production.write().await;
                return standby.wait_for_rows(&production.rows).await;
            }
        }
        panic!("no power failure has brought the old name back");
    });
}

#[test]
fn a_promotion_that_is_refused_for_a_gap_keeps_the_delay() {
    script::with_store(SEEDS, async |scene: Scene| {
        let (mut production, mut standby) =
            begin_with_one_base(&scene, &["-follow=/backup.json", "-follow-delay=30s"]).await;
        let before = production.rows.clone();
        write_segments(&mut production, 4).await;
        scene.decide(|_, _| Some(Outcome::Done));
        production.stop().await;
        let mut segments = scene.objects.names().into_iter().filter(|(_, name)| name.contains("/log/"));
        scene.objects.remove(BUCKET, &segments.nth_back(1).unwrap().1);
        let (_, refusal) = promote(&mut standby, "").await;
        assert!(refusal.contains("the rest of the log archive can't be read"), "{refusal}");
        assert_eq!(standby.read("none").await, Some(Ok(before)));
    });
}

#[test]
fn the_way_back_from_a_mistaken_promotion_keeps_the_shared_writes() {
    script::with_store(SEEDS, async |scene: Scene| {
        let (mut production, mut standby) = begin_with_one_base(&scene, FOLLOW).await;
        scene.decide(|_, _| Some(Outcome::Done));
        write_segments(&mut production, 3).await;
        let mut mistake = scene.start("mistake", settings(&scene), FOLLOW, 0).await;
        mistake.rows.clone_from(&production.rows);
        mistake.wait_for_rows(&production.rows).await;
        assert_eq!(promote(&mut mistake, "&force").await.0, 200);
        mistake.write().await;
        standby.wait_for_rows(&mistake.rows).await;
        mistake.lose().await;
        back_up(&mut production, "promote").await;
        loop {
            match standby.read("none").await {
                Some(Ok(rows)) if rows == production.rows => break,
                Some(rows) => assert_eq!(rows.as_ref(), Ok(&mistake.rows)),
                None => {}
            }
        }
    });
}

#[test]
fn a_store_that_has_vanished_before_the_promotion_is_reported() {
    script::with_store(SEEDS, async |scene: Scene| {
        let (production, mut standby) = begin(&scene, settings(&scene), FOLLOW).await;
        production.lose().await;
        for (_, name) in scene.objects.names() {
            scene.objects.remove(BUCKET, &name);
        }
        assert_eq!(promote(&mut standby, "&force").await.0, 200);
        wait_for_problem(&mut standby, "backup_store_lost").await;
    });
}

#[test]
fn a_clock_that_is_ahead_does_not_stretch_the_delay() {
    script::with_store(SEEDS, async |scene: Scene| {
        let flags = &["-follow=/backup.json", "-follow-delay=5s"];
        let (mut production, mut standby) = begin(&scene, settings(&scene), flags).await;
        production.shift_clock(86_400_000);
        production.write().await;
        standby.wait_for_rows(&production.rows).await;
    });
}

/// Only the standby's own clock can tell that the new base backup is due. Meanwhile, each round fails at the old one.
#[test]
fn a_clock_that_is_ahead_does_not_delay_a_repair_after_a_base_backup_was_lost() {
    script::with_store(SEEDS, async |scene: Scene| {
        let flags = &["-follow=/backup.json", "-follow-delay=5s"];
        let (mut production, mut standby) = begin_with_one_base(&scene, flags).await;
        standby.stop().await;
        standby.damage_a_page();
        // Less than `keep`, so that retention leaves the old base backup.
        production.shift_clock(30 * 60_000);
        production.write().await;
        for (bucket, key) in scene.objects.names().iter().filter(|(_, key)| key.contains("/pages/")) {
            scene.objects.remove(bucket, key);
        }
        production.wait_for("a new base backup", async |_| (scene.bases().len() > 1).then_some(())).await;
        standby.start().await;
        standby.wait_for_rows(&production.rows).await;
    });
}
