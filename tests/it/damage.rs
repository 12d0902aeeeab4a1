//! A node that detects corruption in its database is repaired by the other nodes, or tells the operator how to repair
//! it. No client sees a wrong value.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Output};
use std::time::SystemTime;

use harness::cluster::Cluster;
use harness::node::{Node, get, try_get};
use harness::programs::{rqlite, rqlited};
use harness::wait::eventually;
use serde_json::json;

use crate::ailments::{BALANCE, Harm, READ, backups, balance, elect, fill, problem};

/// A string that is in every message about a corrupt page.
const FINDING: &str = "fails its checksum";

/// A write that needs the damaged page.
const UPDATE: &str = r#"["UPDATE t SET balance = 'new' WHERE id = 1000"]"#;

/// Returns a cluster whose first node was damaged while it was stopped.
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
    let mut cluster = harmed(3, Harm::Value);
    elect(&cluster, 0);
    assert_eq!(balance(&cluster.nodes[1], "weak"), BALANCE);
    let node = &mut cluster.nodes[0];
    assert_eq!(balance(node, "none"), BALANCE);
    wait_for_repair(node);
    assert_eq!(node.log().matches(FINDING).count(), 1, "{}", node.log());
    assert!(get(node, "/metrics").text().contains("\nrqlite_repairs_total 1\n"));

    // The repair is reported as a problem until the operator removes the saved copy of the damaged file.
    node.stop();
    node.start();
    assert!(problem(node, "repaired").is_some() && !node.log().contains("not made by"), "{}", node.log());
    fs::remove_file(node.data_dir.join("db/different.sqlite")).unwrap();
    assert_eq!(problem(node, "repaired"), None);
}

/// The checksums show which node is damaged, so no majority is needed.
#[test]
fn of_two_nodes_the_damaged_one_is_repaired() {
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
fn a_write_that_meets_damage_is_not_called_failed() {
    let cluster = harmed(3, Harm::Value);
    elect(&cluster, 0);
    let answer = cluster.nodes[0].post("/db/execute", UPDATE);
    // On a slow machine, the scrubber may have found the damage before this write did. The write then succeeds.
    assert!(
        answer.is_success() || answer.json()["error"] == "leadership lost while committing log",
        "{}",
        answer.text()
    );
    wait_for_repair(&cluster.nodes[0]);
    cluster.nodes.iter().for_each(|node| node.wait_until(|node| balance(node, "none") == "new"));
}

/// If the transaction could read the wrong value, its commit would succeed only on the leader, and the leader's repair
/// would then remove the committed row.
#[test]
fn a_transaction_never_commits_on_a_wrong_value() {
    let cluster = harmed(3, Harm::Value);
    cluster.nodes[1].execute("CREATE TABLE paid(v)");
    elect(&cluster, 0);
    let run = |sqls: &[&str], baton: &serde_json::Value| {
        let requests: Vec<_> = sqls.iter().map(|sql| json!({"type": "execute", "stmt": {"sql": sql}})).collect();
        cluster.nodes[0].post("/v2/pipeline", json!({"baton": baton, "requests": requests}).to_string())
    };
    let begun = run(&["BEGIN CONCURRENT", READ, "INSERT INTO paid VALUES (7)"], &json!(null));
    assert!(!begun.text().contains("balance=8"), "{}", begun.text());
    let is_committed = begun.status == 200 && {
        let committed = run(&["COMMIT"], &begun.json()["baton"]);
        committed.status == 200 && committed.json()["results"][0]["type"] == "ok"
    };
    wait_for_repair(&cluster.nodes[0]);
    assert!(!is_committed || cluster.nodes[1].query("SELECT v FROM paid") == [json!([7])]);
}

#[test]
fn a_damaged_file_is_sent_to_nobody() {
    let mut cluster = harmed(2, Harm::Value);
    elect(&cluster, 0);
    // Without the beginning of the log, a new node needs a copy of the database.
    cluster.nodes[0].execute("CREATE TABLE other(a)");
    cluster.nodes.iter().for_each(|node| drop(node.post("/snapshot?trailing_logs=1", "")));
    cluster.join(&[]);
    wait_for_repair(&cluster.nodes[0]);
    cluster.nodes.iter().for_each(|node| node.wait_until(|node| balance(node, "none") == BALANCE));
    assert_eq!([1, 2].map(|at| problem(&cluster.nodes[at], "repaired")), [None, None]);
}

#[test]
fn a_node_whose_file_cannot_be_opened_is_repaired() {
    let cluster = harmed(3, Harm::FirstPage);
    wait_for_repair(&cluster.nodes[0]);
    assert_eq!(balance(&cluster.nodes[0], "none"), BALANCE);
}

#[test]
fn a_file_that_another_program_has_written_is_not_served() {
    let mut cluster = Cluster::form(3);
    fill(&cluster.nodes);
    let node = &mut cluster.nodes[0];
    node.stop();
    File::open(Harm::Value.inflict(node)).unwrap().set_modified(SystemTime::now()).unwrap();
    node.start();
    let first = balance(node, "none");
    assert!(first == BALANCE || first.contains(FINDING), "{first}");
    assert_eq!(balance(node, "none"), BALANCE);
    wait_for_repair(node);
}

#[test]
fn the_only_voter_is_repaired_by_its_read_replica() {
    let mut cluster = Cluster::form(1);
    cluster.join(&["-raft-non-voter"]);
    fill(&cluster.nodes);
    let voter = &cluster.nodes[0];
    Harm::Value.inflict(voter);
    assert!(!balance(voter, "weak").contains("balance=8"));
    wait_for_repair(voter);
    eventually("it takes writes", || voter.post("/db/execute", UPDATE).is_success());
    cluster.nodes.iter().for_each(|node| node.wait_until(|node| balance(node, "none") == "new"));
    assert!(shell(voter, ".attest").status.success());
}

#[test]
fn a_cluster_without_a_sound_node_is_repaired_by_a_load() {
    let mut cluster = Cluster::form(3);
    fill(&cluster.nodes);
    let backup = get(&cluster.nodes[0], "/db/backup").body;
    for node in &mut cluster.nodes {
        node.stop();
        Harm::FirstPage.inflict(node);
    }
    cluster.nodes.iter_mut().for_each(Node::spawn);
    cluster
        .nodes
        .iter()
        .for_each(|node| eventually("it listens", || try_get(&node.agent(), &node.url("/readyz")).is_ok()));
    let names_remedy = |node: &Node| problem(node, "damaged").is_some_and(|text| text.contains(".restore"));
    eventually("the leader names the remedy", || cluster.nodes.iter().any(names_remedy));
    eventually("the backup is loaded", || cluster.nodes[0].post("/db/load", &backup).is_success());
    for node in &cluster.nodes {
        node.wait_until(|node| get(node, "/readyz?sync").status == 200 && balance(node, "none") == BALANCE);
    }
    // The leader's last report of a follower may still be from before that follower's repair.
    let compared = cluster.nodes[0].post("/attest", "");
    assert!(compared.status == 200 && compared.json()["damage"].is_null(), "{}", compared.text());
    let output = shell(&cluster.nodes[0], ".attest");
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn the_shell_fails_if_a_node_is_damaged_or_differs() {
    let mut node = Node::started(&[]);
    fill(std::slice::from_ref(&node));
    node.stop();
    Harm::Value.inflict(&node);
    node.start();
    let output = shell(&node, ".attest");
    assert!(output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains(FINDING), "{output:?}");

    let cluster = harmed(2, Harm::BeforeChecksums);
    let output = shell(&cluster.nodes[1], ".attest");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("differs"), "{output:?}");
    cluster.nodes.iter().for_each(|node| node.wait_until(|node| problem(node, "nodes_differ").is_some()));
}

#[test]
fn the_comparison_repairs_what_checksums_cannot_see() {
    let cluster = harmed(3, Harm::BeforeChecksums);
    cluster.nodes[1].post("/attest", "");
    wait_for_repair(&cluster.nodes[0]);
    assert_eq!(balance(&cluster.nodes[0], "none"), BALANCE);
}

#[test]
fn the_scrubber_finds_a_page_that_nobody_reads_and_notices_when_it_is_sound_again() {
    let node = Node::started(&["-attest-int", "100ms"]);
    fill(std::slice::from_ref(&node));
    let path = node.data_dir.join("db/1.sqlite");
    let sound = fs::read(&path).unwrap();
    Harm::Value.inflict(&node);
    node.wait_until(|node| problem(node, "damaged").is_some_and(|text| text.contains(FINDING)));
    assert_eq!([get(&node, "/readyz").status, node.post("/db/execute", UPDATE).status], [503; 2]);
    assert_eq!(node.query("SELECT balance FROM t WHERE id = 1"), [json!(["balance=000001"])]);

    // Restore the page, as if the fault had been temporary, for example in a cable.
    std::os::unix::fs::FileExt::write_all_at(&File::options().write(true).open(&path).unwrap(), &sound, 0).unwrap();
    node.wait_until(|node| get(node, "/readyz").status == 200 && node.post("/db/execute", UPDATE).is_success());
}

#[test]
fn a_single_node_rebuilds_a_damaged_wal_from_its_log() {
    let node = Node::started(&["-attest-int", "100ms", "-raft-snap-int", "1h"]);
    node.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, balance TEXT)");
    node.execute(&format!("INSERT INTO t VALUES (1000, '{BALANCE}')"));
    Harm::ValueInWal.inflict(&node);
    assert_ne!(node.post("/snapshot", "").status, 200);
    node.expect_log("rqlited starts again");
    node.wait_until(|node| try_get(&node.agent(), &node.url("/readyz")).is_ok_and(|answer| answer.status == 200));
    assert_eq!((balance(&node, "weak"), problem(&node, "damaged")), (BALANCE.into(), None));
    assert!(!node.log().contains("Restore"), "{}", node.log());
}

#[test]
fn a_node_that_is_stopped_just_before_it_restarts_itself_stays_down() {
    // The process writes its profile after the node has ended, and before it restarts. A full pipe holds it there.
    let directory = tempfile::tempdir().unwrap();
    let profile = directory.path().join("profile");
    assert!(Command::new("mkfifo").arg(&profile).status().unwrap().success());
    let mut pipe = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(&profile).unwrap();
    while pipe.write(&[0; 4096]).is_ok() {}
    let flags = ["-attest-int", "100ms", "-raft-snap-int", "1h", "-cpu-profile", profile.to_str().unwrap()];
    let mut node = Node::started(&flags);
    node.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, balance TEXT)");
    node.execute(&format!("INSERT INTO t VALUES (1000, '{BALANCE}')"));
    Harm::ValueInWal.inflict(&node);
    assert_ne!(node.post("/snapshot", "").status, 200);
    node.wait_until(|node| try_get(&node.agent(), &node.url("/readyz")).is_err());

    // Signals are handled in turn, so the line about the second one shows that the first one has taken effect.
    for (signal, line) in [(libc::SIGTERM, "received SIGTERM"), (libc::SIGHUP, "received SIGHUP")] {
        node.signal(signal);
        node.expect_log(line);
    }
    drop(pipe);
    assert_eq!(node.wait().code(), Some(1));
    node.expect_log("the node was asked to stop, so it doesn't start again");

    node.set_flags(&[]);
    node.start();
    assert_eq!(balance(&node, "weak"), BALANCE);
}

#[test]
fn an_undo_never_uses_a_damaged_page_of_the_database_before_a_load() {
    let node = Node::started(&[]);
    let empty = get(&node, "/db/backup").body;
    fill(std::slice::from_ref(&node));
    let before = node.status("store.db_applied_index");
    Harm::Value.inflict(&node);
    assert!(node.post("/db/load", empty).is_success());
    let answer = node.post(&format!("/db/query?at=recent/{before}"), json!([READ]).to_string()).text();
    assert!(answer.contains(".sqlite is damaged"), "{answer}");
}

/// SQLite also reports "malformed" for a full-text index whose content table has changed, which any client can cause.
#[test]
fn a_client_cannot_take_a_sound_node_out_of_service() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(a); INSERT INTO t VALUES ('word'); CREATE VIRTUAL TABLE s USING fts5(a, content=t)");
    node.execute("INSERT INTO s(s) VALUES ('rebuild'); DELETE FROM t");
    assert!(!node.post("/db/query", r#"["SELECT * FROM s('word')"]"#).is_success());
    assert_eq!((get(&node, "/readyz").status, problem(&node, "damaged")), (200, None));
    assert!(!node.log().contains("not ready: "), "{}", node.log());
}

/// Returns a stopped single node with automatic backups in `directory`. Its database was damaged after all its writes
/// had reached the object store.
fn backed_up_and_harmed(directory: &Path) -> Node {
    let config = backups(directory, json!({"interval": "1s", "history": {"every": "1s"}}));
    let mut node = Node::new(directory, &["-auto-backup", &config]);
    node.start();
    fill(std::slice::from_ref(&node));
    node.execute("CREATE TABLE later AS SELECT 7 AS a");
    let is_stored = |node: &Node, key: &str| {
        let index = |key: &str| node.status(key).to_string().trim_matches('"').parse::<u64>().unwrap_or(0);
        index(key) >= index("store.db_applied_index")
    };
    node.wait_until(|node| is_stored(node, "auto_backups.last_index") && is_stored(node, "auto_backups.history.index"));
    node.stop();
    Harm::Value.inflict(&node);
    node
}

fn has_remedy(node: &Node) -> bool {
    problem(node, "damaged").is_some_and(|text| text.contains(FINDING) && text.contains("has all writes"))
}

/// Runs the two commands that the node's problem text recommends.
fn follow_remedy(node: &Node, directory: &Path) {
    let text = problem(node, "damaged").unwrap();
    let [_, restore, _, load, _] = text.split('`').collect::<Vec<_>>()[..] else { panic!("{text}") };
    let restored = Command::new(rqlited()).args(restore.split(' ').skip(1)).current_dir(directory).output().unwrap();
    assert!(restored.status.success(), "{restored:?}");
    let loaded = Command::new(rqlite()).args(["-p", node.port(), load]).current_dir(directory).output().unwrap();
    assert!(loaded.status.success(), "{loaded:?}");
    assert_eq!((get(node, "/readyz").status, problem(node, "damaged")), (200, None));
}

#[test]
fn a_single_node_keeps_its_last_good_backup_and_names_the_remedy() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = backed_up_and_harmed(directory.path());
    let backup = fs::read(directory.path().join("backups/db.sqlite")).unwrap();
    node.start();

    // No query reads the damaged page, but the next backup does.
    node.execute("UPDATE later SET a = 8");
    node.wait_until(has_remedy);
    node.stop();
    node.spawn();
    node.wait_until(|node| try_get(&node.agent(), &node.url("/readyz")).is_ok() && has_remedy(node));
    assert_eq!([".ready", ".attest"].map(|command| shell(&node, command).status.code()), [Some(1); 2]);
    // Writes are refused, because the recommended restore would lose them.
    assert_eq!(node.post("/db/execute", r#"["UPDATE later SET a = 9"]"#).status, 503);
    assert!(backup == fs::read(directory.path().join("backups/db.sqlite")).unwrap(), "the backup was replaced");

    follow_remedy(&node, directory.path());
    assert_eq!((balance(&node, "weak"), node.query("SELECT a FROM later")), (BALANCE.into(), vec![json!([8])]));
}

#[test]
fn a_single_node_whose_write_has_met_damage_serves_sound_pages_and_is_restored() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = backed_up_and_harmed(directory.path());
    node.start();
    let updates = r#"["UPDATE later SET a = 8", "UPDATE t SET balance = 'new' WHERE id = 1000"]"#;
    assert!(!node.post("/db/execute?transaction", updates).is_success());
    for level in ["none", "weak", "linearizable", "strong"] {
        let answer = node.post(&format!("/db/query?level={level}"), r#"["SELECT a FROM later"]"#);
        assert_eq!(answer.json()["results"][0]["values"], json!([[7]]), "{level}: {}", answer.text());
        assert!(balance(&node, level).contains(FINDING));
    }
    node.wait_until(has_remedy);
    follow_remedy(&node, directory.path());
    node.execute("UPDATE later SET a = 9");
    node.stop();
    node.start();
    assert_eq!(node.query("SELECT a FROM later"), [json!([9])]);
}

/// After a restart, the node can't replay the write that ran into the damage, but it must still archive its log.
#[test]
fn the_restore_that_a_node_advises_has_every_acknowledged_write() {
    for is_killed in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let mut node = backed_up_and_harmed(directory.path());
        // With these long intervals, no periodic upload happens during the test.
        backups(directory.path(), json!({"interval": "24h", "history": {"every": "1h"}}));
        node.start();
        node.wait_until(|node| node.status("auto_backups.history.index") != 0);
        node.execute("INSERT INTO later VALUES (8)");
        assert!(!node.post("/db/execute", UPDATE).is_success());
        if is_killed {
            node.kill();
            node.spawn();
        }
        node.wait_until(|node| try_get(&node.agent(), &node.url("/readyz")).is_ok() && has_remedy(node));
        follow_remedy(&node, directory.path());
        assert_eq!(node.query("SELECT a FROM later"), [json!([7]), json!([8])], "killed: {is_killed}");
    }
}
