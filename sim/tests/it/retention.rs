//! Retention over several *lives* of a database. Each life is a new cluster that starts from the backups in the object
//! store. Listings lag and are truncated, clocks are wrong by months, and the bucket reaches its quota.

use std::time::Duration;

use bucket::{Listings, Outcome};
use serde_json::json;
use tokio::time::sleep;

use crate::script::{self, NAME, Node, Scene};

const MONTH_MS: i64 = 31 * 24 * 3_600_000;
pub const FLAGS: &[&str] = &["-auto-backup=/backup.json", "-auto-restore=/backup.json"];

/// Bytes of a row that never changes, and can't be compressed.
const BALLAST: u64 = 300_000;

/// Writes rows for `seconds`.
pub async fn work(node: &mut Node, seconds: u64) {
    for _ in 0..seconds / 2 {
        node.write().await;
        sleep(Duration::from_secs(2)).await;
    }
}

/// Returns the recovery points of the base backups on a `shelf`, such as `/kept/`.
fn points(scene: &Scene, shelf: &str) -> Vec<String> {
    let point = |key: &str| {
        let (directory, file) = key.split_once(shelf)?;
        Some(format!("{}/{}", directory.rsplit('/').next()?, file.split('.').next()?.parse::<u64>().ok()?))
    };
    scene.objects.names().iter().filter_map(|(_, key)| point(key)).collect()
}

#[test]
fn lives_share_their_pages_and_their_monthly_backups() {
    script::with_store("0..1", async |scene: Scene| {
        scene.objects.set_listings(Listings { lag: Duration::from_secs(2), cut_after: Some(20) });
        // `renew_after` is very long. Otherwise all pages would seem old, and be uploaded again, whenever the clock
        // jumps by years.
        let history =
            json!({"every": "1s", "base_every": "4s", "keep": "20s", "keep_monthly": 3, "renew_after": "5000d"});
        let settings = json!({"history": history, "if_exists": true});
        let mut rows = Vec::new();
        // Each life runs in a different month. The object store's clock has the date of the last life.
        for month in -2..=0 {
            let mut node = scene
                .start(&format!("life{}", month + 2), scene.settings(true, NAME, &settings), FLAGS, month * MONTH_MS)
                .await;
            node.rows = rows;
            let ballast = format!("CREATE TABLE IF NOT EXISTS ballast AS SELECT randomblob({BALLAST})");
            node.post("/db/execute", json!([ballast]), Duration::from_secs(5)).await;
            work(&mut node, 20).await;
            // The machine boots with a date of long ago, or of next year, until it is corrected.
            for wrong_ms in [-30 * MONTH_MS, 12 * MONTH_MS, -40 * MONTH_MS] {
                node.shift_clock(wrong_ms);
                work(&mut node, 4).await;
                node.shift_clock(-wrong_ms);
                work(&mut node, 4).await;
            }
            work(&mut node, 70).await;
            node.wait_for_archive().await;
            rows = node.rows.clone();
            node.lose().await;
            scene.remove_heartbeat();
        }
        assert_eq!(scene.restored(NAME, &json!({})).await, rows);
        for life in 0..2 {
            let mut states = Vec::new();
            for point in points(&scene, "/kept/") {
                states.push(scene.restored(NAME, &json!({"at": point})).await);
            }
            let last_row = rows.iter().rposition(|row| row.ends_with(&format!("life{life}"))).unwrap();
            assert!(states.iter().all(|state| rows.starts_with(state)), "{states:?}");
            assert!(
                states.iter().any(|state| (last_row - 5..=last_row + 1).contains(&state.len())),
                "no backup of life {life}: {:?}",
                scene.objects.names().iter().filter(|(_, key)| key.contains("/kept/")).collect::<Vec<_>>()
            );
        }
        assert!(scene.objects.size("/pages/") < 2 * BALLAST, "{} bytes", scene.objects.size("/pages/"));
        let copies = scene.objects.names().into_iter().filter(|(_, key)| !key.contains('/') && key != NAME);
        assert_eq!(copies.collect::<Vec<_>>(), []);
    });
}

#[test]
fn a_base_backup_that_the_manifest_lacks_keeps_the_pages_that_it_shares() {
    script::with_store("0..1", async |scene: Scene| {
        let more = json!({"history": {"every": "1s", "base_every": "4s", "keep": "10s"}, "if_exists": true});
        let settings = scene.settings(true, NAME, &more);
        let mut first = scene.start("first", settings.clone(), FLAGS, 0).await;
        let ballast = format!("CREATE TABLE IF NOT EXISTS ballast AS SELECT randomblob({BALLAST})");
        first.post("/db/execute", json!([ballast]), Duration::from_secs(5)).await;
        work(&mut first, 10).await;
        let end = first.wait_for_archive().await;
        let (ancestor, _) = end.split_once('/').unwrap();
        first.lose().await;
        scene.remove_heartbeat();

        scene.decide(|what, key| {
            (what == "PutObject" && key.ends_with("manifest.json")).then_some(Outcome::Refused(400))
        });
        let mut second = scene.start("second", settings.clone(), FLAGS, 0).await;
        let new_point =
            async |_: &mut _| points(&scene, "/base/").into_iter().find(|point| !point.starts_with(ancestor));
        let unrecorded = second.wait_for("a first base backup", new_point).await;
        second.lose().await;
        scene.remove_heartbeat();
        scene.decide(|_, _| None);
        assert!(scene.objects.size("/pages/") < 2 * BALLAST, "the pages aren't shared");

        let mut third = scene.start("third", settings, FLAGS, 0).await;
        third.wait_for_rows(&first.rows).await;
        third.post("/db/execute", json!(["DROP TABLE IF EXISTS ballast", "VACUUM"]), Duration::from_secs(5)).await;
        while scene.objects.names().iter().any(|(_, key)| key.contains(ancestor) && key.ends_with(".root.gz")) {
            work(&mut third, 2).await;
        }
        third.lose().await;
        assert_eq!(scene.restored(NAME, &json!({"at": unrecorded})).await, first.rows);
    });
}

#[test]
fn a_successor_whose_clock_is_behind_keeps_the_recent_past_of_its_predecessor() {
    script::with_store("0..1", async |scene: Scene| {
        let more = json!({"history": {"every": "1s", "base_every": "4s", "keep": "40s"}, "if_exists": true});
        let settings = scene.settings(true, NAME, &more);
        let mut first = scene.start("first", settings.clone(), FLAGS, 0).await;
        work(&mut first, 70).await;
        let point = first.wait_for_archive().await;
        first.lose().await;
        scene.remove_heartbeat();

        let mut successor = scene.start("successor", settings, FLAGS, -MONTH_MS).await;
        work(&mut successor, 24).await;
        successor.lose().await;
        assert_eq!(scene.restored(NAME, &json!({"at": point})).await, first.rows);
    });
}

#[test]
fn a_full_store_gets_room_without_an_upload() {
    script::with_store("0..1", async |scene: Scene| {
        let mut node = scene.start_first(&json!({"history": {"every": "1s", "base_every": "2s", "keep": "60s"}})).await;
        let grow = json!([
            "CREATE TABLE IF NOT EXISTS b(id INTEGER PRIMARY KEY, v)",
            "REPLACE INTO b VALUES(1, randomblob(20000))"
        ]);
        for _ in 0..20 {
            node.post("/db/execute", grow.clone(), Duration::from_secs(5)).await;
            sleep(Duration::from_secs(2)).await;
        }
        node.wait_for_archive().await;
        scene.objects.set_quota(Some(scene.objects.size("") / 2));
        node.write().await;
        node.wait_for_error("QuotaExceeded").await;
        node.wait_for_archive().await;
        assert_eq!(scene.restored(NAME, &json!({})).await, node.rows);
    });
}

#[test]
fn locked_objects_go_when_their_lock_has_ended_and_raise_no_alarm() {
    script::with_store("0..1", async |scene: Scene| {
        scene.objects.set_lock(Duration::from_secs(60));
        // If the answer to an upload is lost, `last_error` reports that until the next round. Here every error must be
        // the fault of the locks, so uploads to the archive succeed. All other requests still fail at random.
        scene.decide(|what, key| (what == "PutObject" && key.contains(".history/")).then_some(Outcome::Done));
        let mut node = scene.start_first(&json!({"history": {"every": "1s", "base_every": "4s", "keep": "10s"}})).await;
        node.write().await;
        node.wait_for_archive().await;
        let of_archive =
            || scene.objects.names().into_iter().filter(|(_, key)| key.contains(".history/")).collect::<Vec<_>>();
        let mut counts = Vec::new();
        for _ in 0..20 {
            work(&mut node, 10).await;
            let history = node.status("auto_backups").await["history"].take();
            assert_eq!(
                [&history["last_removal_error"], &history["last_error"], &history["gaps"]],
                [&json!(""), &json!(""), &json!([])]
            );
            counts.push(of_archive().iter().filter(|(_, key)| !key.contains("/pages/")).count());
        }
        // Each pass of retention finds some objects locked. That must not keep it from removing the others.
        // The number is steady after two locks have ended: that of a root, and that of its copy in `retired/`.
        assert!(counts[19] <= counts[12] * 11 / 10, "{counts:?}");
        let (_, oldest) = of_archive().into_iter().find(|(_, key)| key.contains("/base/")).unwrap();
        let (directory, file) = oldest.split_once("/base/").unwrap();
        let after = file.split('.').next().unwrap().parse::<u64>().unwrap() + 2;
        node.lose().await;
        let restored =
            scene.restored(NAME, &json!({"at": format!("{}/{after}", directory.rsplit('/').next().unwrap())})).await;
        assert!(node.rows.starts_with(&restored) && (50..80).contains(&restored.len()), "{} rows", restored.len());
    });
}
