//! The shell with a cluster.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use harness::cluster::Cluster;
use harness::programs;
use harness::wait::eventually;
use serde_json::{Value, json};

use crate::cluster::{CREATE, sum};

/// The shell talks to a follower, which forwards everything to the leader.
#[test]
fn a_transaction_of_the_shell_ends_with_its_leader() {
    let cluster = Cluster::form(3);
    let leader = &cluster.nodes[cluster.leader(0)];
    let follower = cluster.follower();
    leader.post("/db/execute", CREATE);
    let mut shell = Command::new(programs::rqlite())
        .args(["-p", follower.port()])
        .env("HOME", cluster.directory.path())
        .env_remove("RQLITE_HOST")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = shell.stdin.take().unwrap();
    let stdout = BufReader::new(shell.stdout.take().unwrap());
    let mut answers = stdout.lines().map(Result::unwrap);
    let mut send = |text: &str| writeln!(stdin, "{text}").unwrap();

    send(
        ".mode list\n.headers off\nBEGIN;\nINSERT INTO t(v) VALUES(7);\nSELECT sum(v) FROM t;\nCOMMIT;\nSELECT 'done';",
    );
    assert_eq!(answers.by_ref().take(3).collect::<Vec<_>>(), ["1 row affected", "7", "done"]);
    assert_eq!(sum(follower, "linearizable"), json!(7));

    send("BEGIN;\nDELETE FROM t;\nSELECT count(*) FROM t;");
    assert_eq!(answers.by_ref().take(2).collect::<Vec<_>>(), ["1 row affected", "0"]);
    let moved = leader.post("/leader?wait=true", "");
    assert_eq!(moved.status, 200, "{}", moved.text());
    send("INSERT INTO t(v) VALUES(8);\nCOMMIT;");
    drop(stdin);
    let ended = shell.wait_with_output().unwrap();
    let said = String::from_utf8(ended.stderr).unwrap();
    assert!(said.lines().count() == 1 && said.ends_with("nothing of the transaction was written\n"), "{said}");
    assert_eq!(ended.status.code(), Some(1));
    eventually("there is a leader", || sum(follower, "linearizable") != Value::Null);
    assert_eq!(sum(follower, "linearizable"), json!(7));
}
