//! Mistakes in the files that an operator writes, and changes of these files while the node runs.

use std::fs;
use std::path::Path;

use harness::node::{Node, try_get};
use serde_json::{Value, json};

fn backups(field: &str, directory: &Path) -> Value {
    json!({"type": "file", field: "100ms", "sub": {"dir": directory, "name": "db"}})
}

/// The node rereads changed settings by itself, but operators send SIGHUP anyway, and so does this test.
#[test]
fn changed_backup_settings_are_used_unless_they_are_wrong() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup.json");
    let place = |name: &str| directory.path().join(name);
    let configure = |field: &str, name: &str| fs::write(&file, backups(field, &place(name)).to_string()).unwrap();
    configure("interval", "one");
    let mut node = Node::new(directory.path(), &["-auto-backup", file.to_str().unwrap()]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.wait_until(|_| place("one").join("db").exists());

    configure("interval", "two");
    node.signal(libc::SIGHUP);
    node.wait_until(|_| place("two").join("db").exists());

    configure("intervall", "three");
    node.signal(libc::SIGHUP);
    node.wait_until(|node| {
        node.log().contains(r#"unknown field "intervall"; did you mean "interval"?; the old content stays"#)
    });
    let status = try_get(&node.agent(), &node.url("/status?key=auto_backups")).unwrap().text();
    assert!(status.contains("two") && !place("three").exists(), "{status}");
}

#[test]
fn nobody_is_locked_out_by_a_misspelled_field() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users.json");
    let allow = |field: &str| fs::write(&file, json!([{"username": "*", field: ["all"]}]).to_string()).unwrap();
    allow("perms");
    let mut node = Node::new(directory.path(), &["-auth", file.to_str().unwrap()]);
    node.start();
    allow("permissions");
    node.expect_log(r#"unknown field "permissions"; did you mean "perms"?"#);
    node.execute("CREATE TABLE t(a)");
}

#[test]
fn a_node_does_not_start_with_a_misspelled_field() {
    check(&["-auth"], json!([{"user": "a"}]), r#"unknown field "user"; did you mean "username"?"#);
    check(&["-cdc-config"], json!({"endpoint": "stdout", "filter": "t"}), r#"did you mean "table_filter"?"#);
    check(&["-auto-backup"], backups("every", Path::new("/nowhere")), r#"unknown field "every""#);
    check(&["-auto-restore"], backups("time_out", Path::new("/nowhere")), r#"did you mean "timeout"?"#);
    let consul = ["-disco-mode", "consul-kv", "-disco-config"];
    check(&consul, json!({"tls_config": {"ca_files": "/ca.pem"}}), r#"did you mean "ca_file"?"#);
    let dns = ["-disco-mode", "dns", "-bootstrap-expect", "3", "-disco-config"];
    check(&dns, json!({"host": "rqlite"}), r#"unknown field "host""#);

    /// Starts a node with these flags. The last one names a file with `content`.
    #[track_caller]
    fn check(flags: &[&str], content: Value, want: &str) {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("file.json");
        fs::write(&file, content.to_string()).unwrap();
        let mut node = Node::new(directory.path(), flags);
        node.add_flags(&[file.to_str().unwrap()]);
        node.spawn();
        assert_eq!(node.wait().code(), Some(1));
        node.expect_log(want);
    }
}
