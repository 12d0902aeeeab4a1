//! A recovery either restores the newest state or refuses, whatever is wrong with the object store's listings,
//! permissions and metadata.

use std::fs;
use std::process::Command;
use std::time::Duration;

use bucket::server::S3;
use bucket::{Listings, Outcome};
use harness::node::{Node, write_config};
use harness::wait::eventually;
use serde_json::json;

use super::{BUCKET, NAME, Site, cluster_id, insert, rows, rows_in};
use crate::archive::wait_for_archive;
use crate::auto_backups::wait_until_backed_up;

impl Site {
    /// Copies these objects to another object store, without their metadata.
    fn copy_to(&self, other: &S3, keys: &[String]) {
        for key in keys {
            other.objects.put(BUCKET, key, self.store.objects.get(BUCKET, key).unwrap().body, Default::default());
        }
    }
}

#[test]
fn a_listing_that_lags_or_is_cut_hides_no_write() {
    let site = Site::new();
    site.production(&[2, 3, 4, 5]).kill();
    for listings in [
        Listings { lag: Duration::from_secs(3600), cut_after: None },
        Listings { lag: Duration::ZERO, cut_after: Some(1) },
    ] {
        site.store.objects.set_listings(listings);
        assert_eq!(site.latest(), Ok(vec![1, 2, 3, 4, 5]), "{listings:?}");
    }
}

#[test]
fn an_account_that_may_read_only_the_full_backup_is_refused() {
    let site = Site::new();
    site.production(&[2]).kill();
    let backup = site.store.objects.get(BUCKET, NAME).unwrap();
    site.refuse_all_but(NAME);
    for metadata in [backup.metadata, Default::default()] {
        site.store.objects.put(BUCKET, NAME, backup.body.clone(), metadata);
        let why = site.restore("latest", json!({"history": null})).unwrap_err();
        assert!(why.contains(r#"set "at": "backup""#), "{why}");
    }
    assert_eq!(site.restore("backup", json!({"history": null})), Ok(vec![1]));
}

#[test]
fn a_copy_that_is_made_while_the_cluster_writes_restores() {
    for no_compress in [false, true] {
        let site = Site::new();
        let copy = S3::start();
        let history = json!({"every": "50ms", "base_every": "1ms"});
        let mut node =
            site.node(&["-auto-backup"], json!({"interval": "100ms", "history": history, "no_compress": no_compress}));
        node.start();
        node.execute("CREATE TABLE t AS SELECT 1 AS a");
        assert_eq!(node.post("/auto-backup?full", "").status, 200);
        // A copy tool lists the objects first. By the time it copies them, the manifest and the full backup have
        // changed.
        let listed = site.keys("");
        insert(&node, &[2, 3]);
        wait_until_backed_up(&node);
        node.kill();
        let (early, late): (Vec<_>, Vec<_>) = listed.into_iter().partition(|key| key != NAME);
        site.copy_to(&copy, &early);
        let of_copy = json!({"sub": copy.config(NAME, json!({}))["sub"]});
        assert!(site.restore("latest", of_copy.clone()).unwrap_err().contains(r#""copy": true"#));
        assert_eq!(site.restore("latest", json!({"sub": of_copy["sub"], "copy": true})), Ok(vec![1]));
        site.copy_to(&copy, &late);
        assert_eq!(site.restore("latest", of_copy), Ok(vec![1, 2, 3]));
    }
}

#[test]
fn newest_objects_that_are_missing_are_not_passed_over() {
    let site = Site::new();
    let mut node = site.production(&[2]);
    node.kill();
    let mut successor = site.start(&["-auto-restore", "-auto-backup"]);
    insert(&successor, &[3]);
    let id = cluster_id(&successor);
    successor.kill();
    site.keys(&id).iter().for_each(|key| site.store.objects.remove(BUCKET, key));
    let why = site.latest().unwrap_err();
    assert!(why.contains(&id) && why.contains("is missing"), "{why}");
}

#[test]
fn a_retired_cluster_is_not_taken_after_a_move_to_new_machines() {
    let site = Site::new();
    let mut old = site.production(&[2]);
    let new = site.start(&["-auto-restore", "-auto-backup"]);
    wait_for_archive(&new);
    old.kill();
    insert(&new, &[3]);
    assert_eq!(new.post("/auto-backup", "").status, 200);
    assert_eq!(site.latest(), Ok(vec![1, 2, 3]));
}

#[test]
fn one_file_serves_the_first_start_and_a_recovery_but_not_an_outage() {
    let site = Site::new();
    let node = |site: &Site| site.node(&["-auto-restore", "-auto-backup"], json!({"if_exists": true}));
    for row in 1..=3 {
        let mut node = node(&site);
        node.start();
        node.execute("CREATE TABLE IF NOT EXISTS t(a)");
        assert_eq!(rows(&node), Vec::from_iter(1..row));
        // A graceful stop waits until this write is archived, even if the timeline hasn't begun yet.
        node.execute(&format!("INSERT INTO t VALUES({row})"));
        node.stop();
    }
    let unreachable = Site::new();
    unreachable.refuse_all_but("nothing");
    let mut node = node(&unreachable);
    node.spawn();
    assert_eq!(node.wait().code(), Some(1));
}

#[test]
fn backing_up_now_waits_for_the_store_or_says_why_not() {
    let site = Site::new();
    let mut node = site.node(&["-auto-backup"], json!({"history": {"every": "1h"}}));
    node.start();
    for (row, path, full) in
        [(1, "/auto-backup?full", vec![1]), (2, "/auto-backup", vec![1]), (3, "/auto-backup?full", vec![1, 2, 3])]
    {
        node.execute(&format!("CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES({row})"));
        assert_eq!(node.post(path, "").status, 200);
        assert_eq!((site.latest(), site.restore("backup", json!({}))), (Ok(Vec::from_iter(1..=row)), Ok(full)));
    }
    site.store.objects.set_quota(Some(1));
    node.execute("INSERT INTO t VALUES(4)");
    eventually("the client gets the store's error", || {
        let answer = node.post("/auto-backup?timeout=100ms", "");
        assert_eq!(answer.status, 503);
        answer.text().contains("QuotaExceeded")
    });
    assert_eq!(Node::started(&[]).post("/auto-backup", "").status, 400);
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs python3: `cargo xtask test` runs it")]
fn a_script_rebuilds_a_base_backup_from_the_documented_format() {
    let directory = tempfile::tempdir().unwrap();
    let store = directory.path().join("store");
    fs::create_dir(&store).unwrap();
    let settings = json!({"type": "file", "history": {"every": "50ms", "base_every": "1ms"}, "if_exists": true, "sub": {"dir": store, "name": NAME}});
    let settings = write_config(directory.path(), "backup.json", &settings);
    // The second cluster's base backup shares pages with the first cluster's. There are enough pages for a tree with
    // two levels.
    let filler = "CREATE TABLE IF NOT EXISTS filler AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000) \
                  SELECT iif(i < 1000, randomblob(900), zeroblob(900)) FROM n";
    for life in 1..=2 {
        let home = tempfile::tempdir().unwrap();
        let mut node = Node::new(home.path(), &["-auto-restore", &settings, "-auto-backup", &settings]);
        node.start();
        node.execute(&format!("{filler}; CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES({life})"));
        let changed = node.status("store.db_applied_index").as_u64();
        node.wait_until(|node| node.status("auto_backups.history.base_index").as_u64() >= changed);
        node.kill();
        let file = directory.path().join("rebuilt.db");
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/rebuild_base.py");
        assert!(Command::new("python3").arg(script).arg(&store).arg(NAME).arg(&file).status().unwrap().success());
        let check: String = rusqlite::Connection::open(&file)
            .unwrap()
            .query_row("PRAGMA integrity_check", [], |row| row.get(0))
            .unwrap();
        assert_eq!((&*check, rows_in(&file)), ("ok", Vec::from_iter(1..=life)));
        fs::remove_file(file).unwrap();
    }
}

#[test]
fn a_refusal_that_passes_changes_nothing() {
    let site = Site::new();
    site.production(&[2]).kill();
    site.reads.burst.lock().extend([Outcome::Refused(403); 7]);
    assert_eq!(site.restore("latest", json!({"history": null})), Ok(vec![1, 2]));
}

#[test]
fn backing_up_now_replaces_what_the_store_has_lost() {
    let site = Site::new();
    let mut node = site.node(&["-auto-backup"], json!({"history": {"every": "1h"}}));
    node.start();
    node.execute("CREATE TABLE ballast AS SELECT randomblob(50000); CREATE TABLE t(a)");
    for (row, lost) in (1..).zip(["nothing", "nothing", "/log/", "/pages/", "/base/", ".history/"]) {
        site.keys(lost).iter().for_each(|key| site.store.objects.remove(BUCKET, key));
        node.execute(&format!("INSERT INTO t VALUES({row})"));
        let answer = node.post("/auto-backup?timeout=60s", "");
        assert_eq!((answer.status, site.latest()), (200, Ok(Vec::from_iter(1..=row))), "{lost}: {}", answer.text());
    }
    assert_eq!(node.post("/auto-backup?full", "").status, 200);
    site.store.objects.make_cold(NAME);
    assert_eq!(node.post("/auto-backup?full&timeout=60s", "").status, 200);
    assert_eq!(site.restore("backup", json!({})), Ok(Vec::from_iter(1..=6)));
}

#[test]
fn a_lost_node_that_boots_again_doesnt_replace_its_successor() {
    let site = Site::new();
    let mut lost = site.production(&[2]);
    lost.kill();
    let mut successor = site.start(&["-auto-restore", "-auto-backup"]);
    insert(&successor, &[3]);
    let id = cluster_id(&successor);
    successor.kill();
    lost.start();
    eventually("it reports the contest", || lost.status("health.problems").to_string().contains("backups_not_current"));
    assert_eq!(lost.post("/auto-backup", "").status, 503);
    assert_eq!(site.latest(), Ok(vec![1, 2, 3]));
    insert(&lost, &[-1]);
    let why = site.latest().unwrap_err();
    assert!(why.contains("several clusters may have the newest state") && why.contains(&id), "{why}");
    assert_eq!(site.restore("latest", json!({"cluster": id})), Ok(vec![1, 2, 3]));
}

#[test]
fn a_copy_that_lacks_the_newest_timeline_restores_the_one_before() {
    let site = Site::new();
    let copy = S3::start();
    site.production(&[2]).kill();
    site.copy_to(&copy, &site.keys(""));
    let successor = site.start(&["-auto-restore", "-auto-backup"]);
    insert(&successor, &[3]);
    site.copy_to(&copy, &site.keys(".json"));
    let of_copy = json!({"copy": true, "sub": copy.config(NAME, json!({}))["sub"]});
    assert_eq!(site.restore("latest", of_copy.clone()), Ok(vec![1, 2]));
    let (is_ok, said) = site.run("-drill", of_copy, &[]);
    assert!(!is_ok && said.contains("copy it again"), "{said}");
}

#[test]
fn a_cluster_that_was_shut_down_is_not_taken_if_another_has_gone_on() {
    let site = Site::new();
    let mut old = site.production(&[2]);
    let new = site.start(&["-auto-restore", "-auto-backup"]);
    wait_for_archive(&new);
    // If a cluster keeps writing after another cluster was restored from it, the two look like production and a test
    // copy.
    insert(&old, &[3]);
    old.stop();
    insert(&new, &[4]);
    let why = site.latest().unwrap_err();
    assert!(why.contains("several clusters may have the newest state"), "{why}");
}
