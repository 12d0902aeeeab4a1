//! What `GET /backups` shows to whom. `sim/tests/it/overview.rs` has restarts, gaps and outages.

use harness::node::{Node, get, write_config};
use serde_json::{Value, json};
use tempfile::tempdir;

#[test]
fn without_a_store_it_has_the_writes_and_the_loads() {
    let node = Node::started(&[]);
    assert_eq!(get(&node, "/backups").json()["changes"], json!({"from": null, "periods": []}));
    node.execute("CREATE TABLE t(a)");
    node.execute("INSERT INTO t VALUES (1), (2), (3)");
    assert_eq!(node.post("/db/load", get(&node, "/db/backup").body).status, 200);
    let overview = get(&node, "/backups").json();
    assert_eq!((&overview["store"], &overview["events"][0]["kind"]), (&Value::Null, &json!("load")));
    assert_eq!(overview["changes"]["periods"].as_array().unwrap().last().unwrap()["largest"]["rows"], 3);
    assert!(overview["recent_from"].is_string(), "{overview}");
    assert_eq!(get(&node, "/backups?size").status, 400);
}

#[test]
fn names_and_counts_need_their_permissions() {
    let directory = tempdir().unwrap();
    let store = directory.path().to_str().unwrap();
    let mut node = Node::started(&["-backup", store]);
    node.execute("CREATE TABLE t(a)");
    let named = node.post("/recovery-points?name=first", "").json();
    assert_eq!(node.post("/auto-backup?full", "").status, 200);
    let overview = get(&node, "/backups").json();
    assert_eq!(overview["store"]["points"], json!([named]));
    assert_eq!(overview["store"]["full_backup_count"], 1);
    assert!(overview["store"]["full_backups"][0]["bytes"].as_u64() > Some(0), "{overview}");
    assert!(get(&node, "/backups?size").json()["archive_bytes"].as_u64() > Some(0));

    node.stop();
    let users = write_config(directory.path(), "users.json", &json!([{"username": "*", "perms": ["status", "ready"]}]));
    node.add_flags(&["-auth", &users]);
    node.start();
    let overview = get(&node, "/backups").json();
    assert_eq!((&overview["changes"], &overview["store"]["points"]), (&Value::Null, &Value::Null));
    assert!(overview["store"]["ranges"][0].is_object(), "{overview}");
}
