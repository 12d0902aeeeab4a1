//! Which objects stay in the object store, and which health problems are reported. The cases are pages in cold storage,
//! refused removals, a change of encryption keys, and old timelines.

use std::fs;

use harness::node::{Node, write_config};
use harness::wait::eventually;
use serde_json::{Value, json};

use super::{BUCKET, NAME, Site, cluster_id, insert};
use crate::archive::wait_for_archive;
use crate::encryption::key;

const BALLAST: &str = "CREATE TABLE ballast AS SELECT randomblob(500000)";

fn has_problem(node: &Node, kind: &str) -> bool {
    node.status("health.problems").as_array().unwrap().iter().any(|problem| problem["kind"] == kind)
}

/// Writes a row, and waits for a base backup that has it.
fn insert_into_base(node: &Node, row: i64) {
    node.execute(&format!("CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES({row})"));
    let changed = node.status("store.db_applied_index").as_u64();
    node.wait_until(|node| node.status("auto_backups.history.base_index").as_u64() >= changed);
}

#[test]
fn a_new_base_backup_shares_no_cold_pages() {
    let site = Site::new();
    let mut node = site.node(&["-auto-backup"], json!({"history": {"every": "50ms", "base_every": "1ms"}}));
    node.start();
    node.execute(BALLAST);
    insert_into_base(&node, 1);
    site.keys("/pages/").iter().for_each(|key| site.store.objects.make_cold(key));
    insert_into_base(&node, 2);
    site.store.objects.make_cold(NAME);
    assert_eq!(site.latest(), Ok(vec![1, 2]));
    eventually("the older recovery points are reported", || has_problem(&node, "archive_gap"));
}

#[test]
fn a_removal_that_fails_is_a_problem_of_its_own_until_it_works() {
    let site = Site::new();
    site.reads.refuses_removals.store(true, super::Ordering::Relaxed);
    let mut node =
        site.node(&["-auto-backup"], json!({"history": {"every": "50ms", "base_every": "1ms", "keep": "100ms"}}));
    node.start();
    (1..=4).for_each(|row| insert_into_base(&node, row));
    eventually("it is reported", || has_problem(&node, "cleanup_fails"));
    assert!(!has_problem(&node, "archive_fails") && !has_problem(&node, "backups_fail"));
    site.reads.refuses_removals.store(false, super::Ordering::Relaxed);
    eventually("it ends without a write", || !has_problem(&node, "cleanup_fails") && site.keys("/base/").len() == 2);
}

/// Follows the steps in `docs/guide/automatic-backups.md`.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs age: `cargo xtask test` runs it")]
fn after_a_change_of_keys_the_new_one_is_enough() {
    let site = Site::new();
    let directory = site.directory.path();
    let [(old, old_public), (new, new_public)] = ["old", "new"].map(|name| key(directory, name));
    let both = directory.join("both").display().to_string();
    fs::write(&both, [fs::read(&old).unwrap(), fs::read(&new).unwrap()].concat()).unwrap();
    let settings = |public: &str, secret: &str| {
        let history = json!({"every": "50ms", "base_every": "1ms", "keep": "1h"});
        let more = json!({"interval": null, "history": history, "encrypt_to": [public], "decrypt_with": secret});
        write_config(directory, "keys.json", &site.store.config(NAME, more))
    };
    let mut node = Node::new(directory, &["-auto-backup", &settings(&old_public, &old)]);
    node.start();
    node.execute(BALLAST);
    insert_into_base(&node, 1);
    assert_eq!(node.post("/auto-backup?full", "").status, 200);
    let first = format!(
        "{}/{}",
        node.status("auto_backups.history.line").as_str().unwrap(),
        node.status("auto_backups.history.base_index")
    );
    let change = |public, secret| {
        settings(public, secret);
        assert_eq!(node.post("/auto-backup?full", "").status, 200);
    };
    change(&new_public, &both);
    for at in ["latest", "backup"] {
        assert_eq!(site.restore(at, json!({"decrypt_with": new})), Ok(vec![1]), "{at}");
    }
    change(&new_public, &new);
    insert_into_base(&node, 2);
    assert_eq!(site.restore("latest", json!({"decrypt_with": new})), Ok(vec![1, 2]));
    assert_eq!(site.restore(&first, json!({"decrypt_with": both})), Ok(vec![1]));
    let (_, said) = site.run("-history", json!({"decrypt_with": new}), &[]);
    assert!(said.contains(&format!("from entry 0 on, it needs the secret key for {old_public}")), "{said}");
    assert!(!has_problem(&node, "archive_gap"));
}

#[test]
fn timelines_of_earlier_releases_go_only_by_prune() {
    let site = Site::new();
    let mut first = site.production(&[2]);
    first.execute(BALLAST);
    wait_for_archive(&first);
    let id = cluster_id(&first);
    first.kill();
    // Remove the manifest, because earlier releases didn't write one.
    site.keys(".owner/").iter().for_each(|key| site.store.objects.remove(BUCKET, key));
    let short = || -> Value { json!({"history": {"every": "50ms", "base_every": "1ms", "keep": "1ms"}}) };
    let mut successor = site.node(&["-auto-restore", "-auto-backup"], short());
    successor.start();
    assert_eq!(successor.post("/auto-backup?full", "").status, 200);
    let old = site.keys(&id);
    (3..=6).for_each(|row| insert_into_base(&successor, row));
    eventually("retention has run", || site.store.objects.removed().iter().any(|(_, key)| key.contains("/log/")));
    assert_eq!(site.keys(&id), old);

    let (is_ok, said) = site.run("-prune", json!({}), &[]);
    assert!(!is_ok && said.contains("needs \"keep\""), "{said}");
    let (is_ok, said) = site.run("-prune", short(), &["-dry-run"]);
    assert!(is_ok && said.contains(&format!("would remove {} objects", old.len() - 1)), "{said}");
    assert_eq!(site.keys(&id), old);
    let (is_ok, said) = site.run("-prune", short(), &[]);
    assert!(is_ok && site.keys(&id).is_empty(), "{said}");
    insert(&successor, &[7]);
    successor.kill();
    assert_eq!(site.latest(), Ok(Vec::from_iter(1..=7)));
}
