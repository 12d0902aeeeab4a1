//! A node that meets damage in its file is healed by the others, or says what would mend it.

use std::fs::{self, File};
use std::process::{Command, Output};
use std::time::SystemTime;

use harness::cluster::Cluster;
use harness::node::{Node, get, try_get};
use harness::programs::{rqlite, rqlited};
use serde_json::json;

use crate::ailments::{BALANCE, Harm, READ, backups, balance, elect, fill, problem};

/// Returns a cluster whose first node has come to harm while it was stopped.
fn harmed(count: usize, harm: Harm) -> Cluster {
    let mut cluster = Cluster::form(count);
    fill(&cluster.nodes);
    cluster.nodes[0].stop();
    harm.inflict(&cluster.nodes[0]);
    cluster.nodes[0].start();
    cluster
}

fn wait_for_repair(node: &Node) {
    node.wait_until(|node| problem(node, "repaired").is_some() && get(node, "/readyz?sync").status == 200);
}

fn shell(node: &Node, command: &str) -> Output {
    Command::new(rqlite()).args(["-p", node.port(), command]).output().unwrap()
}

#[test]
fn a_leader_that_meets_damage_lets_others_answer_and_is_repaired() {
    let mut cluster = harmed(3, Harm::Page);
    elect(&cluster, 0);
    assert_eq!(balance(&cluster.nodes[1], "weak"), BALANCE);
    let node = &mut cluster.nodes[0];
    assert_eq!(balance(node, "none"), BALANCE);
    wait_for_repair(node);
    assert_eq!(node.log().matches("database disk image is malformed").count(), 1, "{}", node.log());
    assert!(get(node, "/metrics").text().contains("\nrqlite_repairs_total 1\n"));

    // The repair is reported until somebody has looked at it.
    node.stop();
    node.start();
    assert!(problem(node, "repaired").is_some() && !node.log().contains("not made by"), "{}", node.log());
    fs::remove_file(node.data_dir.join("db/different.sqlite")).unwrap();
    assert_eq!(problem(node, "repaired"), None);
}

/// The writer still has the sound page in its cache, and there is no majority.
#[test]
fn of_two_nodes_the_one_with_damage_is_wrong() {
    let cluster = Cluster::form(2);
    fill(&cluster.nodes);
    let node = &cluster.nodes[cluster.leader(0)];
    Harm::Page.inflict(node);
    let request = json!({"requests": [{"type": "execute", "stmt": {"sql": READ}}, {"type": "close"}]});
    let answer = node.post("/v2/pipeline", request.to_string()).text();
    assert!(answer.contains(BALANCE), "{answer}");
    wait_for_repair(node);
    assert_eq!(balance(node, "none"), BALANCE);
}

#[test]
fn a_write_that_fails_only_in_the_damaged_file_is_not_called_failed() {
    let cluster = harmed(3, Harm::Page);
    elect(&cluster, 0);
    let answer = cluster.nodes[0].post("/db/execute", r#"["UPDATE t SET balance = 'new' WHERE id = 1000"]"#);
    assert_eq!(answer.json()["error"], "leadership lost while committing log", "{}", answer.text());
    wait_for_repair(&cluster.nodes[0]);
    assert_eq!(balance(&cluster.nodes[0], "none"), "new");
}

#[test]
fn a_file_that_another_program_has_written_is_compared_before_it_is_read() {
    let mut cluster = Cluster::form(3);
    fill(&cluster.nodes);
    let node = &mut cluster.nodes[0];
    node.stop();
    File::open(Harm::Value.inflict(node)).unwrap().set_modified(SystemTime::now()).unwrap();
    node.start();
    assert!(!balance(node, "none").contains("balance=999"));
    wait_for_repair(node);
    assert_eq!(balance(node, "none"), BALANCE);
}

#[test]
fn the_shell_fails_if_nodes_differ() {
    let cluster = harmed(2, Harm::Value);
    let output = shell(&cluster.nodes[1], ".attest");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("differs"), "{output:?}");
    cluster.nodes.iter().for_each(|node| node.wait_until(|node| problem(node, "nodes_differ").is_some()));
}

#[test]
fn nodes_that_differ_check_their_own_files() {
    let cluster = harmed(2, Harm::Page);
    cluster.nodes[1].post("/attest", "");
    wait_for_repair(&cluster.nodes[0]);
}

#[test]
fn the_copy_of_a_read_replica_is_named_and_its_restore_ends_the_difference() {
    let mut cluster = Cluster::form(1);
    cluster.join(&["-raft-non-voter"]);
    fill(&cluster.nodes);
    let [voter, replica] = &cluster.nodes[..] else { unreachable!() };
    Harm::Page.inflict(voter);
    assert!(balance(voter, "weak").contains("malformed"));
    let source = "/db/backup?noleader";
    voter.wait_until(|node| problem(node, "damaged").is_some_and(|text| text.contains(&replica.url(source))));
    assert!(voter.post("/db/load", get(replica, source).body).is_success());
    voter.wait_until(|node| shell(node, ".attest").status.success());
    assert_eq!([voter, replica].map(|node| balance(node, "none")), [BALANCE; 2]);
}

#[test]
fn an_index_that_disagrees_with_its_table_is_reported_until_it_is_rebuilt() {
    let mut node = Node::started(&[]);
    fill(std::slice::from_ref(&node));
    node.execute("CREATE INDEX balances ON t(balance)");
    node.stop();
    Harm::Value.inflict(&node);
    node.start();
    node.query("PRAGMA integrity_check");
    node.wait_until(|node| problem(node, "damaged").is_some_and(|text| text.contains("REINDEX")));
    assert_eq!(get(&node, "/readyz").status, 200);
    node.execute("REINDEX");
    node.wait_until(|node| problem(node, "damaged").is_none());
}

/// A search index whose table has changed says "malformed" too.
#[test]
fn a_client_cannot_take_a_sound_node_out_of_service() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(a); INSERT INTO t VALUES ('word'); CREATE VIRTUAL TABLE s USING fts5(a, content=t)");
    node.execute("INSERT INTO s(s) VALUES ('rebuild'); DELETE FROM t");
    assert!(!node.post("/db/query", r#"["SELECT * FROM s('word')"]"#).is_success());
    node.wait_until(|node| get(node, "/readyz").status == 200 && problem(node, "checking").is_none());
    assert!(!node.log().contains("not ready: "), "{}", node.log());
}

#[test]
fn a_single_node_keeps_its_last_good_backup_and_names_the_remedy() {
    let directory = tempfile::tempdir().unwrap();
    let config = backups(directory.path(), json!({"interval": "1s", "history": {"every": "1s"}}));
    let mut node = Node::new(directory.path(), &["-auto-backup", &config]);
    node.start();
    fill(std::slice::from_ref(&node));
    node.execute("CREATE TABLE later AS SELECT 7 AS a");
    let is_stored = |node: &Node, key: &str| {
        let index = |key: &str| node.status(key).to_string().trim_matches('"').parse::<u64>().unwrap_or(0);
        index(key) >= index("store.db_applied_index")
    };
    node.wait_until(|node| is_stored(node, "auto_backups.last_index") && is_stored(node, "auto_backups.history.index"));
    node.stop();
    let backup = fs::read(directory.path().join("backups/db.sqlite")).unwrap();
    Harm::Page.inflict(&node);
    node.start();

    // Nobody reads the page, but the next backup would have it.
    node.execute("UPDATE later SET a = 8");
    let has_remedy = |node: &Node| problem(node, "damaged").is_some_and(|text| text.contains("all writes up to"));
    node.wait_until(has_remedy);
    node.stop();
    node.spawn();
    node.wait_until(|node| try_get(&node.agent(), &node.url("/readyz")).is_ok() && has_remedy(node));
    assert_eq!([".ready", ".attest"].map(|command| shell(&node, command).status.code()), [Some(1); 2]);
    // The restore would run it in a sound file, perhaps with another result.
    assert_eq!(node.post("/db/execute", r#"["UPDATE later SET a = 9"]"#).status, 503);

    let text = problem(&node, "damaged").unwrap();
    let [_, restore, _, load, _] = text.split('`').collect::<Vec<_>>()[..] else { panic!("{text}") };
    let restored = Command::new(rqlited()).args(restore.split(' ').skip(1)).current_dir(&directory).output().unwrap();
    assert!(restored.status.success(), "{restored:?}");
    assert!(backup == fs::read(directory.path().join("backups/db.sqlite")).unwrap(), "the backup was replaced");
    let loaded = Command::new(rqlite()).args(["-p", node.port(), load]).current_dir(&directory).output().unwrap();
    assert!(loaded.status.success(), "{loaded:?}");
    assert_eq!((balance(&node, "weak"), node.query("SELECT a FROM later")), (BALANCE.into(), vec![json!([8])]));
    assert_eq!((get(&node, "/readyz").status, problem(&node, "damaged")), (200, None));
}
