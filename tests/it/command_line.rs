//! Flags, output, exit codes and signals. How flags are parsed is tested in `src/config`.

use std::path::Path;
use std::process::Command;

use harness::node::Node;
use harness::programs;

#[test]
fn what_is_printed_and_the_exit_code() {
    let server = &programs::rqlited();
    let shell = &programs::rqlite();

    check(server, "-version", 0, "rqlited 10 ");
    check(server, "-help", 0, "rqlite is a lightweight");
    check(server, "", 1, "failed to parse command-line flags: missing required argument: DataPath\n");
    check(server, "-nosuch", 2, "flag provided but not defined: -nosuch\nUsage: rqlited");
    check(server, "-fk", 1, "fatal: data directory path is required\n");
    check(server, "a b", 1, "arguments after data directory (a) are not accepted ([b])\n");
    let error = "fatal: failed to create the profile /nowhere/x: No such file or directory (os error 2)\n";
    check(server, "-cpu-profile /nowhere/x d", 1, error);

    check(shell, "-H localhost:4011", 1, "error: name the node like this: rqlite -H localhost -p 4011\n");
    check(shell, "-H https://[::1]/", 1, "error: name the node like this: rqlite -H ::1 -p 4001 -s https\n");

    let version = Command::new(shell).arg("-v").output().unwrap();
    assert_eq!(
        String::from_utf8_lossy(&version.stdout),
        "Version 10, commit unknown, built on unknown, release 0.6.0\n"
    );
    assert!(version.status.success());

    /// `want` is how standard error begins; standard output stays empty.
    #[track_caller]
    fn check(program: &Path, line: &str, code: i32, want: &str) {
        let output = Command::new(program).args(line.split_whitespace()).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.starts_with(want), "{line}: {stderr}");
        assert_eq!(output.status.code(), Some(code), "{line}");
        assert!(output.stdout.is_empty(), "{line}");
    }
}

#[test]
fn a_time_needs_a_zone_on_a_machine_that_is_not_in_utc() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir(directory.path().join("store")).unwrap();
    let refusal = "2020-01-01T14:03 has no time zone, and this machine isn't in UTC; \
                   give -at 2020-01-01T14:03:00+05:00 for local time, or -at 2020-01-01T14:03:00Z for UTC";
    let said = |zone: &str, at: &str, line: &str| {
        let mut command = Command::new(programs::rqlited());
        command.current_dir(&directory).env("TZ", zone).args(["-at", at]).args(line.split(' '));
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{line}");
        String::from_utf8(output.stderr).unwrap()
    };
    let restore = "-restore-from store new.db";
    for line in [restore, "-restore-from store -query VALUES(1)", "-auto-restore store data"] {
        let said = said("XXX-5", "2020-01-01T14:03", line);
        assert!(said.contains(refusal), "{line}: {said}");
    }
    for (zone, at) in [("UTC0", "2020-01-01T14:03"), ("XXX-5", "2020-01-01T14:03+05:00"), ("XXX-5", "10m")] {
        let said = said(zone, at, restore);
        assert!(said.contains("there is no log archive"), "{zone} {at}: {said}");
    }
}

#[test]
fn a_node_starts_with_the_flags_that_tools_pass() {
    let directory = tempfile::tempdir().unwrap();
    let flags = [
        "-bootstrap-expect",
        "0",
        "-raft-snap",
        "100",
        "-raft-snap-int",
        "1s",
        "-raft-cluster-remove-shutdown=false",
        "-raft-non-voter=false",
        "-http-adv-addr",
        "localhost:4001",
        "-join-interval",
        "1s",
        "-raft-log-level",
        "INFO",
    ];
    let mut node = Node::new(directory.path(), &flags);
    node.start();
    node.execute("CREATE TABLE t(a)");
}

#[test]
fn sigterm_ends_a_node_that_keeps_its_data() {
    let mut node = Node::started(&[]);
    node.execute("CREATE TABLE t(a)");
    node.execute("INSERT INTO t VALUES(1)");

    node.stop();
    node.expect_log("received SIGTERM, stopping the node\n");
    assert!(node.log().ends_with("rqlite server stopped\n"), "{}", node.log());

    node.start();
    assert_eq!(node.query("SELECT a FROM t"), [serde_json::json!([1])]);
}
