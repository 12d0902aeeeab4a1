//! `-backup`, copies of a database, and nodes that have been started once before they get their real flags.

use std::fs;
use std::process::{Command, Stdio};

use chrono::Local;
use harness::cluster::Cluster;
use harness::node::Node;
use harness::programs;
use serde_json::json;
use tempfile::{TempDir, tempdir};

use crate::archive::wait_for_archive;

fn path(store: &TempDir) -> &str {
    store.path().to_str().unwrap()
}

fn ignores_a_flag(node: &Node) -> bool {
    node.status("health.problems").to_string().contains("flag_ignored")
}

/// Returns a node whose store has the table `t` with the value 1.
fn production(store: &TempDir) -> Node {
    let node = Node::started(&["-backup", path(store)]);
    node.execute("CREATE TABLE t AS SELECT 1 AS a");
    assert_eq!(node.post("/auto-backup?full", "").status, 200);
    node
}

/// Takes three nodes through a restart before the first write, one after it, and the loss of all disks.
pub fn survive_with(url: &str, variables: &[(&str, &str)]) {
    let mut cluster = Cluster::form_in(tempdir().unwrap(), 3, |node| {
        node.add_flags(&["-backup", url]);
        variables.iter().for_each(|(name, value)| node.set_env(name, value));
    });
    for (sql, loses_disks) in
        [("", false), ("CREATE TABLE t AS SELECT 1 AS a", false), ("INSERT INTO t VALUES (2)", true)]
    {
        if !sql.is_empty() {
            cluster.follower().execute(sql);
            wait_for_archive(&cluster.nodes[cluster.leader(0)]);
        }
        cluster.nodes.iter_mut().for_each(Node::kill);
        for node in &mut cluster.nodes {
            if loses_disks {
                fs::remove_dir_all(&node.data_dir).unwrap();
            }
            node.spawn();
        }
        cluster.wait_until_ready();
    }
    for node in &cluster.nodes {
        assert_eq!(node.query("SELECT a FROM t"), [json!([1]), json!([2])]);
        node.expect_log("so are the writes of about the last 10s");
        assert!(!ignores_a_flag(node));
    }
}

#[test]
fn one_command_line_serves_every_start() {
    survive_with(path(&tempdir().unwrap()), &[]);
}

#[test]
fn a_copy_of_an_idle_database_is_exact_or_refused() {
    let store = tempdir().unwrap();
    let mut production = production(&store);
    let idle = Local::now().format("%Y/%m/%d %H:%M:%S%.3f %:z").to_string();
    // A stop writes the heartbeat once more.
    production.stop();
    let mut copy = Node::started(&["-auto-restore", path(&store), "-at", &idle]);
    assert_eq!(copy.query("SELECT a FROM t"), [json!([1])]);
    copy.execute("DELETE FROM t");
    assert!(!ignores_a_flag(&copy));
    copy.stop();
    copy.add_flags(&["-at", "10m"]);
    copy.start();
    copy.wait_until(ignores_a_flag);

    let mut later = Command::new(programs::rqlited());
    let refused = later.args(["-restore-from", path(&store), "-at", "1ms", "-query", "SELECT 1"]).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("-at latest"), "{refused:?}");
}

#[test]
fn unused_nodes_take_other_ids_and_form_a_cluster_from_a_backup() {
    let store = tempdir().unwrap();
    production(&store).stop();
    let mut ends = [Node::kill, Node::stop, Node::kill].into_iter();
    let cluster = Cluster::form_in(tempdir().unwrap(), 3, |node| {
        let mut installed = Node::temporary(&["-node-id=1"]);
        installed.data_dir.clone_from(&node.data_dir);
        installed.start();
        ends.next().unwrap()(&mut installed);
        fs::write(node.data_dir.join("db/notes"), "").unwrap();
        node.add_flags(&["-backup", path(&store)]);
    });
    for node in &cluster.nodes {
        assert_eq!(node.query("SELECT a FROM t"), [json!([1])]);
        assert!(node.data_dir.join("db/notes").exists());
    }
    let mut alone = Node::started(&[]);
    alone.stop();
    alone.add_flags(&["-auto-restore", path(&store)]);
    alone.start();
    assert_eq!(alone.query("SELECT a FROM t"), [json!([1])]);
}

#[test]
fn the_smallest_write_keeps_a_node_in_its_own_cluster() {
    let other = Node::started(&[]);
    for end in [Node::kill, Node::stop] {
        let mut node = Node::started(&[]);
        node.execute("PRAGMA user_version=7");
        end(&mut node);
        node.add_flags(&["-bootstrap-expect=2", "-join", &other.raft()]);
        node.start();
        assert_eq!(node.query("PRAGMA user_version"), [json!([7])]);
        node.wait_until(ignores_a_flag);
        node.expect_log("so there are two databases");
    }
}

#[test]
fn a_member_of_an_unwritten_cluster_keeps_its_id() {
    let mut cluster = Cluster::form(1);
    cluster.join(&[]);
    for node in &mut cluster.nodes {
        node.kill();
        node.add_flags(&["-node-id=9"]);
        node.spawn();
        assert!(!node.wait().success());
        node.expect_log("this directory belongs to node");
    }
}

#[test]
fn first_attempts_get_the_right_form() {
    let node = Node::started(&[]);
    for body in ["DELETE FROM t", r#"{"sql": "DELETE FROM t"}"#] {
        let answer = node.request("POST", "/db/execute", &[], body.into());
        assert!(String::from_utf8_lossy(answer.body()).contains(r#"["SELECT 1"]"#), "{body}");
    }
    let directory = tempdir().unwrap();
    fs::write(directory.path().join("app.db"), "").unwrap();
    fs::write(directory.path().join("b.json"), r#"{"type": "file", "sub": {"dir": "/b", "path": "db"}}"#).unwrap();
    for (line, want) in [
        ("app.db", ".restore "),
        ("-backup unmounted data", "no such directory"),
        ("-backup . .", "lost together"),
        ("-backup s3://id:hush@b data", "credentials don't belong"),
        ("-history b.json", r#"write "name" instead of "path""#),
    ] {
        let output = Command::new(programs::rqlited()).args(line.split(' ')).current_dir(&directory).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(said.contains(want) && !said.contains("hush"), "{line}: {said}");
    }
}

#[test]
fn a_closed_pipe_leaves_no_test_object() {
    let store = tempdir().unwrap();
    let closed = || Stdio::from(std::io::pipe().unwrap().1);
    for flag in ["-auto-backup-test", "-help"] {
        let status =
            Command::new(programs::rqlited()).args([flag, path(&store)]).stdout(closed()).stderr(closed()).status();
        assert!(status.unwrap().success());
    }
    assert!(!store.path().join("db.sqlite3.gz.probe").exists());
}

#[test]
fn a_first_node_that_has_lost_its_disk_makes_no_second_database() {
    let store = tempdir().unwrap();
    let mut first = Node::started(&["-backup", path(&store)]);
    let others = ["2", "3"].map(|id| Node::started(&["-node-id", id, "-backup", path(&store), "-join", &first.raft()]));
    others.iter().for_each(|other| other.wait_until(|other| other.log().contains("successfully joined")));
    first.execute("CREATE TABLE t AS SELECT 1 AS a");
    assert_eq!(first.post("/auto-backup?full", "").status, 200);
    first.stop();
    fs::remove_dir_all(&first.data_dir).unwrap();
    first.spawn();
    assert!(!first.wait().success());
    first.expect_log("Add -join");
    first.add_flags(&["-join", &others[0].raft()]);
    first.start();
    assert_eq!(first.query("SELECT a FROM t"), [json!([1])]);
}

#[test]
fn output_that_is_lost_on_a_full_disk_is_a_failure() {
    let store = tempdir().unwrap();
    let full = fs::File::create("/dev/full").unwrap();
    let output =
        Command::new(programs::rqlited()).args(["-auto-backup-test", path(&store)]).stdout(full).output().unwrap();
    assert!(!output.status.success() && output.stderr.starts_with(b"cannot write the output"), "{output:?}");
}
