//! Several clusters in one store: a recovery follows the writes, and a person settles the rest.

use harness::node::Node;
use harness::wait::eventually;
use serde_json::json;

use super::{BUCKET, NAME, Site, cluster_id, insert, rows};
use crate::archive::wait_for_archive;
use crate::auto_backups::wait_until_backed_up;

const RECORD: &str = "db.gz.owner/lineage.json";
const BOTH: &[&str] = &["-auto-restore", "-auto-backup"];

#[track_caller]
fn expect_problem(node: &Node, kind: &str, is_there: bool) {
    eventually(kind, || node.status("health.problems").to_string().contains(kind) == is_there);
}

/// Returns two running clusters. Beside the rows 1 and 2, the first has -1 and -2, and the second has 3.
fn conflict(site: &Site) -> [Node; 2] {
    let old = site.production(&[2]);
    let new = site.start(BOTH);
    wait_for_archive(&new);
    insert(&new, &[3]);
    insert(&old, &[-1, -2]);
    [old, new]
}

#[test]
fn an_old_cluster_without_clients_never_wins() {
    let site = Site::new();
    let mut old = site.production(&[2]);
    insert(&site.start(BOTH), &[3]);
    old.stop();
    old.start();
    old.execute("VACUUM");
    wait_for_archive(&old);
    assert_eq!(site.latest(), Ok(vec![1, 2, 3]));
}

#[test]
fn a_conflict_is_reported_until_one_cluster_is_promoted() {
    let site = Site::new();
    let [mut old, new] = conflict(&site);
    [&old, &new].into_iter().for_each(|node| expect_problem(node, "backups_not_current", true));
    let shown = new.post("/auto-backup?promote&dry_run", "").json()["set_aside"].clone();
    assert_eq!(shown[0]["writes"], "2 of its writes", "{shown}");
    let why = site.latest().unwrap_err();
    assert!(why.contains(&format!(r#"lack 1 of its writes; take it with "cluster": "{}""#, cluster_id(&new))), "{why}");

    assert_eq!(new.post("/auto-backup?promote&full", "").json()["set_aside"], shown);
    expect_problem(&new, "backups_not_current", false);
    old.kill();
    old.start();
    insert(&old, &[-3]);
    assert_eq!(old.post("/auto-backup?full", "").status, 503);
    assert_eq!((site.latest(), site.restore("backup", json!({}))), (Ok(vec![1, 2, 3]), Ok(vec![1, 2, 3])));
    let at = shown[0]["setting"].as_str().unwrap().split('"').nth(3).unwrap();
    assert_eq!(site.restore(at, json!({})), Ok(vec![-2, -1, 1, 2]));
}

#[test]
fn the_choice_of_a_cluster_counts_once() {
    let site = Site::new();
    let chosen = json!({"cluster": cluster_id(&conflict(&site)[1])});
    let mut next = site.node(BOTH, chosen.clone());
    next.start();
    insert(&next, &[4]);
    assert_eq!(site.latest(), Ok(vec![1, 2, 3, 4]));
    assert!(site.restore("latest", chosen).unwrap_err().contains("is stale"));
}

#[test]
fn adopt_counts_once() {
    let site = Site::new();
    site.production(&[2]).kill();
    site.store.objects.remove(BUCKET, "db.gz.owner/sign");
    for (row, status) in [(7, 200), (8, 503)] {
        let mut node = site.node(&["-auto-backup"], json!({"adopt": true}));
        node.start();
        node.execute(&format!("CREATE TABLE t AS SELECT {row} AS a"));
        assert_eq!(node.post("/auto-backup?full", "").status, status);
        node.stop();
        assert_eq!(site.latest().ok(), (status == 200).then(|| vec![7]));
    }
}

#[test]
fn adopt_that_was_left_in_the_file_spares_a_successor() {
    let site = Site::new();
    site.production(&[2]).stop();
    let mut old = site.node(BOTH, json!({"adopt": true}));
    let mut new = site.node(BOTH, json!({}));
    for (node, row) in [(&mut old, 3), (&mut new, 4)] {
        node.start();
        insert(node, &[row]);
        assert_eq!(node.post("/auto-backup?full", "").status, 200);
        node.stop();
    }
    old.start();
    assert_eq!(old.post("/auto-backup?full", "").status, 503);
    assert_eq!(site.latest(), Ok(vec![1, 2, 3, 4]));
}

#[test]
fn a_promotion_overrules_an_earlier_choice() {
    let site = Site::new();
    let [old, new] = conflict(&site);
    let mut copy = site.node(&["-auto-restore"], json!({"cluster": cluster_id(&old)}));
    copy.start();
    copy.stop();
    assert_eq!(new.post("/auto-backup?promote", "").status, 200);
    copy.set_flags(&["-auto-backup", &site.settings(json!({}))]);
    copy.start();
    assert_eq!(copy.post("/auto-backup", "").status, 503);
    assert!(site.latest().unwrap_err().contains("several clusters"));
}

#[test]
fn a_running_leader_keeps_its_promotion_if_the_record_is_lost() {
    let site = Site::new();
    let production = site.production(&[2]);
    insert(&site.start(BOTH), &[-1]);
    assert_eq!(production.post("/auto-backup?promote", "").status, 200);
    site.store.objects.remove(BUCKET, RECORD);
    assert_eq!(production.post("/auto-backup", "").status, 200);
    assert_eq!(site.latest(), Ok(vec![1, 2]));
}

#[test]
fn an_old_disk_is_noticed_without_the_record() {
    let site = Site::new();
    let mut node = site.production(&[2]);
    node.stop();
    let mut old = site.node(&["-auto-backup"], json!({}));
    crate::identity::copy(&node.data_dir, &old.data_dir);
    node.start();
    insert(&node, &[3]);
    assert_eq!(node.post("/auto-backup?full", "").status, 200);
    node.kill();
    site.store.objects.remove(BUCKET, RECORD);
    let (passes, said) = site.run("-drill", json!({}), &[]);
    assert!(!passes && said.contains("lineage.json is missing"), "{said}");
    old.start();
    insert(&old, &Vec::from_iter(-9..0));
    assert!(site.latest().unwrap_err().contains("several clusters"));
}

#[test]
fn a_successor_that_may_only_use_the_backup_replaces_it_but_cannot_be_promoted() {
    let site = Site::new();
    *site.reads.only.lock() = Some(NAME);
    let plain = json!({"history": null, "interval": "100ms"});
    for (flags, sql) in [(&BOTH[1..], "CREATE TABLE t AS SELECT 1 AS a"), (BOTH, "INSERT INTO t VALUES(2)")] {
        let mut node = site.node(flags, plain.clone());
        node.start();
        node.execute(sql);
        wait_until_backed_up(&node);
        assert!(node.post("/auto-backup?promote", "").text().contains("the account may not"));
    }
    assert_eq!(site.restore("latest", plain), Ok(vec![1, 2]));
}

#[test]
fn the_labels_of_backups_show_a_successor_without_the_record() {
    let site = Site::new();
    let timed = json!({"history": null, "interval": "1h", "timestamp": true});
    for (year, flags, sql) in [
        (2001, &BOTH[1..], "CREATE TABLE t AS SELECT 1 AS a"),
        (2002, BOTH, "INSERT INTO t VALUES(2)"),
        (2003, &BOTH[1..], "CREATE TABLE t(a)"),
    ] {
        let before = site.keys("");
        let mut node = site.node(flags, timed.clone());
        node.start();
        node.execute(sql);
        node.post("/auto-backup", "");
        node.kill();
        // Leave only what a write-only account would have left.
        for key in site.keys("").iter().filter(|key| !before.contains(key)) {
            let object = site.store.objects.get(BUCKET, key).unwrap();
            site.store.objects.remove(BUCKET, key);
            if key.contains("_db.gz") {
                site.store.objects.put(BUCKET, &format!("{year}0101000000_{NAME}"), object.body, object.metadata);
            }
        }
        assert_eq!(site.restore("latest", timed.clone()).ok(), (year < 2003).then(|| Vec::from_iter(1..=year - 2000)));
    }
}

#[test]
fn a_leader_notices_that_rqlite_has_replaced_its_backup() {
    let site = Site::new();
    let mut node = site.node(&["-auto-backup"], json!({"interval": "1s"}));
    node.start();
    node.execute("CREATE TABLE t(a)");
    assert_eq!(node.post("/auto-backup?full", "").status, 200);
    site.store.objects.put(BUCKET, NAME, "of rqlite", [("x-rqlite-auto-backup-id".into(), "7".into())].into());
    expect_problem(&node, "backups_not_current", true);
}

#[test]
fn a_leader_that_stops_leaves_the_other_members_time_to_keep_the_name() {
    let site = Site::new();
    let mut leader = site.production(&[2]);
    let _member = Node::started(&["-node-id", "2", "-raft-non-voter", "-join", &leader.raft()]);
    assert_eq!(leader.post("/auto-backup?full", "").status, 200);
    leader.stop();
    let heartbeat = site.store.objects.get(BUCKET, "db.gz.owner/sign").unwrap();
    assert_eq!(heartbeat.metadata["rqlite-released"], "30");
}

#[test]
fn a_newer_backup_of_rqlite_is_a_candidate() {
    let site = Site::new();
    let rqlite = Node::started(&[]);
    let back_up = |row: u64, year: u64| {
        rqlite.execute(&format!("CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES({row})"));
        let labels = [("x-rqlite-auto-backup-id".to_string(), row.to_string())];
        let body = harness::node::get(&rqlite, "/db/backup").body;
        site.store.objects.put(BUCKET, &format!("{year}0101000000_{NAME}"), body, labels.into());
    };
    back_up(1, 2020);
    let mut trial = site.node(BOTH, json!({"timestamp": true}));
    trial.start();
    insert(&trial, &[-1]);
    assert_eq!(trial.post("/auto-backup?full", "").status, 200);
    trial.stop();
    back_up(2, 2999);
    let why = site.latest().unwrap_err();
    let cluster = why.split('"').find(|word| word.starts_with("foreign")).unwrap_or_else(|| panic!("{why}"));
    assert_eq!(site.restore("latest", json!({"cluster": cluster})), Ok(vec![1, 2]));
}

#[test]
fn a_store_that_has_vanished_is_reported_across_restarts() {
    let site = Site::new();
    let mut node = site.production(&[2]);
    node.stop();
    site.keys("").iter().for_each(|key| site.store.objects.remove(BUCKET, key));
    for _ in 0..2 {
        node.start();
        assert!(node.post("/auto-backup", "").text().contains("vanished"));
        expect_problem(&node, "backup_store_lost", true);
        node.kill();
    }
    node.start();
    assert_eq!(node.post("/auto-backup?promote", "").status, 200);
    expect_problem(&node, "backup_store_lost", false);
    assert_eq!(site.latest(), Ok(vec![1, 2]));
}

#[test]
fn a_restore_creates_no_directory() {
    let site = Site::new();
    let unmounted = site.directory.path().join("mnt/backups");
    let mut node = site.node(BOTH, json!({"type": "file", "sub": {"dir": unmounted, "name": NAME}, "if_exists": true}));
    node.spawn();
    assert_eq!((node.wait().code(), unmounted.exists()), (Some(1), false));
}

#[test]
fn a_recovery_reads_nothing_of_early_lives() {
    let site = Site::new();
    let first = cluster_id(&site.production(&[]));
    for row in 2..9 {
        let node = site.start(BOTH);
        assert_eq!(rows(&node), Vec::from_iter(1..row));
        insert(&node, &[row]);
    }
    site.reads.keys.lock().clear();
    assert_eq!(site.latest(), Ok(Vec::from_iter(1..9)));
    assert_eq!(site.reads.keys.lock().iter().find(|key| key.contains(&first) && !key.contains("/pages/")), None);
}
