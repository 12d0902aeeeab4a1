//! `/recovery-points`: recovery points that a user has named, so that they are kept.

use std::fs;
use std::process::Command;

use harness::cluster::Cluster;
use harness::node::{Node, get, write_config};
use harness::programs;
use serde_json::json;
use tempfile::tempdir;

use crate::archive::{config_file, configure, rqlited};
use crate::encryption::key;

const NAMED: &str = "/recovery-points?name=before-v2";

#[test]
fn a_name_works_wherever_a_recovery_point_does() {
    let directory = tempdir().unwrap();
    // With this long interval, the writes are uploaded only because a request names a recovery point.
    configure(&directory, "1h");
    let config = config_file(&directory);
    let mut cluster = Cluster::form_with(1, &["-auto-backup", &config]);
    // This node has no access to the object store, and has to ask the leader.
    let node = &*cluster.join(&["-raft-non-voter"]);
    assert!(node.post(NAMED, "").text().contains("nothing has been written yet"));
    node.execute("CREATE TABLE t(a)");
    assert_eq!(node.post("/recovery-points?name=empty", "").status, 200);
    node.execute("INSERT INTO t VALUES(1), (2)");
    let named = node.post(NAMED, "").json();
    node.execute("DELETE FROM t");

    let again = node.post(NAMED, "");
    assert!(again.status == 400 && again.text().contains("was given to the state of"), "{}", again.text());
    assert_eq!(get(node, "/recovery-points").json()["points"][1], named);
    let count = |at: &str| get(node, &format!("/db/query?at={at}&q=SELECT+count(*)+FROM+t"));
    assert_eq!(count("before-v2").json()["results"][0]["values"], json!([[2]]));
    assert_eq!(count("empty").json()["results"][0]["values"], json!([[0]]));
    assert_eq!(get(node, "/db/backup?at=before-v2").status, 200);
    assert_eq!(node.post("/db/restore?at=before-v2&table=t", "").status, 200);
    assert_eq!(node.query("SELECT sum(a) FROM t"), [json!([3])]);

    let listed = String::from_utf8(rqlited(&["-history", &config]).stdout).unwrap();
    assert!(listed.contains(&format!("named before-v2: {}, ", named["at"].as_str().unwrap())), "{listed}");
    let query = ["-restore-from", &config, "-at", "before-v2", "-query", "SELECT sum(a) AS a FROM t"];
    assert_eq!(rqlited(&query).stdout, b"a\n3\n");

    let remove = || node.request("DELETE", NAMED, &[], Vec::new()).status().as_u16();
    assert_eq!([remove(), remove(), count("before-v2").status], [200, 400, 400]);
    assert!(
        String::from_utf8_lossy(&rqlited(&query).stderr).contains("14:03:00Z, nor TIMELINE/INDEX, nor the name of a")
    );
    for wrong in ["", "?name=10m", "?name=latest", "?name=../x", "?name=a&name=b"] {
        assert_eq!(node.post(&format!("/recovery-points{wrong}"), "").status, 400, "{wrong}");
    }
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs age: `cargo xtask test` runs it")]
fn pruning_an_old_timeline_keeps_its_named_points() {
    let directory = tempdir().unwrap();
    let (key_file, public) = key(directory.path(), "key");
    let settings = |history| {
        let sub = json!({"dir": directory.path().join("store"), "name": "db.gz"});
        let config =
            json!({"type": "file", "sub": sub, "history": history, "encrypt_to": [public], "decrypt_with": key_file});
        write_config(directory.path(), "backup.json", &config)
    };
    let config = settings(json!({}));
    let mut node = Node::started(&["-auto-backup", &config]);
    node.execute("CREATE TABLE t AS SELECT 7 AS a");
    assert_eq!(node.post(NAMED, "").status, 200);
    node.execute("UPDATE t SET a = 8");
    assert_eq!(node.post("/auto-backup", "").status, 200);
    // A boot begins another timeline.
    assert_eq!(node.post("/boot", get(&node, "/db/backup").body).status, 200);
    assert_eq!(node.post("/auto-backup", "").status, 200);
    node.execute("UPDATE t SET a = 9");
    assert_eq!(node.post("/auto-backup", "").status, 200);
    node.stop();

    let said = String::from_utf8(rqlited(&["-prune", &settings(json!({"keep": "1ns"}))]).stdout).unwrap();
    assert!(said.contains("stay, for kept base backups"), "{said}");
    let query = ["-restore-from", &config, "-at", "before-v2", "-query", "SELECT a FROM t"];
    assert_eq!(Command::new(programs::rqlited()).args(query).output().unwrap().stdout, b"a\n7\n");
}

#[test]
fn an_account_for_backups_cannot_remove_a_name() {
    let directory = tempdir().unwrap();
    configure(&directory, "1h");
    let users = json!([{"username": "*", "perms": ["execute", "backup", "status", "ready"]}]);
    let users = write_config(directory.path(), "users.json", &users);
    let node = Node::started(&["-auto-backup", &config_file(&directory), "-auth", &users]);
    node.execute("CREATE TABLE t(a)");
    assert_eq!(node.post(NAMED, "").status, 200);
    assert_eq!(node.request("DELETE", NAMED, &[], Vec::new()).status(), 401);
}

#[test]
fn a_copy_cannot_remove_a_name_and_the_loss_of_its_state_is_reported() {
    let directory = tempdir().unwrap();
    let store = directory.path().join("store");
    let config =
        json!({"type": "file", "sub": {"dir": store, "name": "db.gz"}, "history": {"every": "50ms", "keep": "2s"}});
    let config = write_config(directory.path(), "backup.json", &config);
    let node = Node::started(&["-auto-backup", &config]);
    node.execute("CREATE TABLE t(a)");
    let named = node.post(NAMED, "").json();
    assert_eq!(node.post("/auto-backup?full", "").status, 200);
    let mut copy = Node::started(&["-auto-restore", &config, "-auto-backup", &config]);
    assert_eq!(copy.request("DELETE", NAMED, &[], Vec::new()).status(), 503);
    copy.kill();

    let cluster = node.status("store.cluster_id");
    let timeline = named["at"].as_str().unwrap().split('/').next().unwrap();
    assert_eq!(node.post("/boot", get(&node, "/db/backup").body).status, 200);
    node.wait_until(|node| node.status("auto_backups.history.line") != timeline);
    fs::remove_dir_all(store.join(format!("db.gz.history/{}/{timeline}/pages", cluster.as_str().unwrap()))).unwrap();
    node.wait_until(|node| node.status("auto_backups.history.gaps").to_string().contains("before-v2 is lost"));
}
