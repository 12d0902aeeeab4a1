//! Data directories that a node must refuse, without changing them. The node prints one line that says why, and exits
//! with 1.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use harness::node::{Node, get};

#[test]
fn a_directory_in_use_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), &[]);
    node.start();
    node.execute("CREATE TABLE t(a)");

    let data_dir = node.data_dir.display();
    let other = Node::new(directory.path(), &[]);
    check_refused(&other, &format!("data directory {data_dir} is in use by another process"));
    node.execute("INSERT INTO t VALUES(1)");

    // The lock is released when its process ends, even by SIGKILL.
    node.kill();
    node.start();
    assert_eq!(node.query("SELECT a FROM t"), [serde_json::json!([1])]);
}

#[test]
fn a_start_that_fails_does_not_decide_the_id() {
    let mut node = Node::temporary(&[]);
    let taken = TcpListener::bind(node.raft()).unwrap();
    node.spawn();
    assert!(!node.wait().success());
    drop(taken);
    node.add_flags(&["-node-id", "2"]);
    node.start();
    node.execute("CREATE TABLE t(a)");
}

#[test]
fn a_start_waits_until_the_killed_process_has_ended() {
    let directory = tempfile::tempdir().unwrap();
    let mut old = Node::new(directory.path(), &[]);
    old.start();
    old.execute("CREATE TABLE t(a)");
    let mut new = Node::new(directory.path(), &[]);
    new.spawn();
    new.expect_log("waiting up to 5s for it to end");
    old.kill();
    new.wait_until_ready();
    new.execute("INSERT INTO t VALUES(1)");
}

#[test]
fn a_damaged_directory_of_rqlite_is_refused_and_untouched() {
    for theirs in ["raft.db", "wsnapshots/2-5-1795384222775/meta.json"] {
        let directory = tempfile::tempdir().unwrap();
        let mut node = Node::new(directory.path(), &[]);
        let file = node.data_dir.join(theirs);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, "theirs").unwrap();
        fs::write(node.data_dir.join("db.sqlite"), "theirs too").unwrap();

        let before = files(&node.data_dir);
        node.spawn();
        assert_eq!(node.wait().code(), Some(1));
        let want = format!("cannot take over rqlite's data: {}/raft.db: it is ", node.data_dir.display());
        assert!(node.log().contains(&want) && node.log().contains("take a backup"), "{}", node.log());
        assert_eq!(files(&node.data_dir), before);
    }
}

#[test]
fn a_directory_of_another_node_or_of_a_newer_format_is_refused_and_untouched() {
    check(
        r#"{"format":1,"node_id":"7"}"#,
        "this directory belongs to node 7, not 1; use `-node-id 7` or another directory",
    );
    check(r#"{"format":9,"node_id":"1"}"#, "format 9 is newer than format 1 of this program; use a newer version");
    check(
        "{",
        "damaged: it is not valid JSON; restore the whole directory, or empty it and let the node join its cluster again",
    );

    #[track_caller]
    fn check(node_json: &str, want: &str) {
        let directory = tempfile::tempdir().unwrap();
        let node = Node::new(directory.path(), &[]);
        fs::create_dir_all(&node.data_dir).unwrap();
        let file = node.data_dir.join("node.json");
        fs::write(&file, node_json).unwrap();

        let before = files(&node.data_dir);
        check_refused(&node, &format!("{}: {want}", file.display()));
        assert_eq!(files(&node.data_dir), before);
    }
}

/// A start that fails leaves the database as it is, and can be tried again (`docs/design/hazards.md#s22`). The failed
/// start may have rewritten the end of the log, with the same content.
#[test]
fn s22_a_start_that_fails_leaves_the_database_as_it_is() {
    let mut node = Node::started(&[]);
    node.execute("CREATE TABLE t(a)");
    node.execute("INSERT INTO t VALUES(1)");
    node.stop();
    node.start();
    node.execute("INSERT INTO t VALUES(2)");
    node.kill();

    let whole = files(&node.data_dir);
    let segment = whole.keys().find(|path| path.extension().is_some_and(|extension| extension == "seg"));
    let segment = segment.expect("there is a log").strip_prefix(&node.data_dir).unwrap().to_owned();
    for damaged in ["db.state", "db/1.sqlite", "raft/vote", segment.to_str().unwrap()] {
        let path = node.data_dir.join(damaged);
        let content = whole[&path].clone();
        let mut bytes = content.clone();
        bytes[20..30].fill(0x5a);
        fs::write(&path, bytes).unwrap();

        let before = files(&node.data_dir);
        let output = node.command().output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{damaged}");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.contains(damaged), "{damaged} isn't named: {stderr}");
        for (path, bytes) in files(&node.data_dir.join("db")) {
            assert!(before.get(&path) == Some(&bytes), "{damaged}: a failed start changed {}", path.display());
        }
        fs::write(&path, content).unwrap();
    }
    node.start();
    assert_eq!(node.query("SELECT a FROM t"), [serde_json::json!([1]), serde_json::json!([2])]);
}

/// A new data directory isn't always empty. For example, it often has the node's own log output, because the shell
/// creates that file before the node starts.
#[test]
fn files_from_before_the_first_start_stay() {
    let mut node = Node::temporary(&[]);
    let theirs = ["db/production.sqlite3", "db/schema.sql", "tmp/notes", "raft/log/today", "raft/notes", "rqlited.log"];
    for name in theirs {
        let file = node.data_dir.join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, "theirs").unwrap();
    }
    for _ in 0..2 {
        node.start();
        node.execute("CREATE TABLE IF NOT EXISTS t(a)");
        node.stop();
        for name in theirs {
            assert_eq!(fs::read_to_string(node.data_dir.join(name)).unwrap(), "theirs", "{name}");
        }
    }
}

/// A container that is created again has a new host name, and so another default for `-node-id`.
#[test]
fn a_node_without_an_id_keeps_the_one_that_its_directory_knows() {
    let mut node = Node::started(&["-node-id", ""]);
    node.execute("CREATE TABLE t(a)");
    node.kill();
    let id = node.raft();
    node.relocate();
    node.start();
    assert!(node.query("SELECT a FROM t").is_empty());
    assert_eq!(get(&node, "/status?key=store.node_id").json(), id.as_str());
}

/// Otherwise a copy that was made for tests would replace the original node in its cluster while that node is down.
#[test]
fn a_copy_without_an_id_does_not_take_that_of_its_original() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), &["-node-id", ""]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.kill();
    let id = node.raft();
    let copy = directory.path().join("copy");
    let copied = Command::new("cp").arg("-a").args([&node.data_dir, &copy]).status().unwrap();
    assert!(copied.success());
    node.data_dir = copy;
    node.relocate();
    let data_dir = node.data_dir.display();
    check_refused(
        &node,
        &format!(
            "data directory {data_dir} was copied from node {id}; if that node is gone for good, use `-node-id {id}`, \
             otherwise another directory"
        ),
    );

    // Once the copy has been started with the id, it counts as the node's own directory.
    node.add_flags(&["-node-id", &id]);
    node.start();
    node.kill();
    node.relocate();
    node.set_flags(&["-node-id", ""]);
    node.start();
    assert!(node.query("SELECT a FROM t").is_empty());
}

/// These files have names that the node uses itself, so it would later change or remove them.
#[test]
fn a_directory_in_which_a_name_is_taken_is_refused_and_untouched() {
    for theirs in ["db/1.sqlite", "db/2.sqlite-wal", "tmp/load-7", "raft/vote", "raft/peers.json", "reserve"] {
        let directory = tempfile::tempdir().unwrap();
        let node = Node::new(directory.path(), &[]);
        let file = node.data_dir.join(theirs);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, "theirs").unwrap();

        let before = names(&node.data_dir);
        let data_dir = node.data_dir.display();
        check_refused(
            &node,
            &format!(
                "data directory {data_dir} contains {theirs}, but no node.json, and a node needs this name; give it another \
                  directory"
            ),
        );
        assert_eq!(names(&node.data_dir), before, "{theirs}");
        assert_eq!(fs::read_to_string(&file).unwrap(), "theirs");
    }
}

/// A new file system has `lost+found`. A first start that was killed leaves empty directories.
#[test]
fn an_empty_layout_is_as_good_as_an_empty_directory() {
    let mut node = Node::temporary(&[]);
    for empty in ["lost+found", "db", "raft/log", "tmp"] {
        fs::create_dir_all(node.data_dir.join(empty)).unwrap();
    }
    fs::write(node.data_dir.join("LOCK"), "").unwrap();
    fs::write(node.data_dir.join("node.json.tmp"), "{").unwrap();
    node.start();
    node.execute("CREATE TABLE t(a)");
}

#[test]
fn files_that_the_node_did_not_make_stay() {
    let mut node = Node::started(&[]);
    node.execute("CREATE TABLE t(a)");
    node.kill();
    let theirs =
        ["rqlited.log", "db/backup.sqlite", "db/2.sqlite.bak", "tmp/notes", "tmp/backup-20261217", "tmp/mine/x"];
    let ours =
        ["db/7.sqlite", "db/7.sqlite-wal", "db/1.sqlite-journal", "tmp/load-7", "tmp/upload-0123456789abcdef-wal"];
    fs::create_dir(node.data_dir.join("tmp/mine")).unwrap();
    for name in theirs.iter().chain(&ours) {
        fs::write(node.data_dir.join(name), "content").unwrap();
    }

    node.start();
    assert!(node.query("SELECT a FROM t").is_empty());
    // A load removes the database file that was there before.
    assert!(node.post("/db/load", fs::read("fixtures/sqlite/chinook/chinook.sqlite").unwrap()).is_success());
    node.stop();
    for name in theirs {
        assert_eq!(fs::read_to_string(node.data_dir.join(name)).unwrap_or_default(), "content", "{name}");
    }
    for name in ours {
        assert!(!node.data_dir.join(name).exists(), "{name}");
    }
    let logged = node.log().matches("was not made by this node").count();
    assert_eq!(logged, 1, "{}", node.log());
}

/// Otherwise a node with a missing part would start with an empty database, or would find its log damaged later.
#[test]
fn a_directory_without_one_of_its_parts_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), &[]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.execute("INSERT INTO t VALUES(1)");
    node.stop();
    let node_json = node.data_dir.join("node.json");
    let complete = fs::read_to_string(&node_json).unwrap();
    // Earlier versions wrote `node.json` like this.
    let older = r#"{"format":1,"node_id":"1"}"#;
    let aside = directory.path().join("aside");
    for node_json_text in [&complete, older] {
        fs::write(&node_json, node_json_text).unwrap();
        check(&node, &aside, &["raft"], "raft");
        check(&node, &aside, &["raft/vote"], "raft/vote");
        check(&node, &aside, &["raft/log"], "raft/log");
        check(&node, &aside, &["db.state"], "db.state");
        check(&node, &aside, &["db/1.sqlite"], "db/1.sqlite");
        check(&node, &aside, &["db"], "db/1.sqlite");
        check(&node, &aside, &["raft", "db.state"], "raft");
        check(&node, &aside, &["node.json"], "node.json");
    }
    fs::write(&node_json, &complete).unwrap();
    check(&node, &aside, &["raft", "db.state", "db"], "raft");
    node.start();
    assert_eq!(node.query("SELECT a FROM t"), [serde_json::json!([1])]);

    #[track_caller]
    fn check(node: &Node, aside: &Path, taken: &[&str], named: &str) {
        fs::create_dir_all(aside).unwrap();
        for (number, part) in taken.iter().enumerate() {
            fs::rename(node.data_dir.join(part), aside.join(number.to_string())).unwrap();
        }
        let before = files(&node.data_dir);
        let data_dir = node.data_dir.display();
        check_refused(
            node,
            &format!(
                "data directory {data_dir}: {named} is missing; restore the whole directory, or empty it and let the node \
                 join its cluster again"
            ),
        );
        assert_eq!(files(&node.data_dir), before);
        for (number, part) in taken.iter().enumerate() {
            fs::rename(aside.join(number.to_string()), node.data_dir.join(part)).unwrap();
        }
    }
}

/// Checks that the process exits with 1, and that the last line that it prints ends with `want`.
#[track_caller]
fn check_refused(node: &Node, want: &str) {
    let mut process = node.command().stderr(Stdio::piped()).spawn().unwrap();
    let started = Instant::now();
    while process.try_wait().unwrap().is_none() {
        if started.elapsed() > Duration::from_secs(60) {
            process.kill().unwrap();
        }
        thread::sleep(Duration::from_millis(5));
    }
    let output = process.wait_with_output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.trim_end().ends_with(want), "{stderr}");
    assert_eq!(output.status.code(), Some(1), "{stderr}");
}

/// All files in a directory and below it.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(self::files(&path));
        } else {
            let content = fs::read(&path).unwrap();
            files.insert(path, content);
        }
    }
    files
}

/// The paths of all files and directories below a directory.
fn names(directory: &Path) -> Vec<PathBuf> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            names.extend(self::names(&path));
        }
        names.push(path);
    }
    names.sort();
    names
}

#[test]
fn only_its_user_can_read_the_data() {
    use std::os::unix::fs::PermissionsExt;
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), &[]);
    node.start();
    node.execute("CREATE TABLE t (a)");
    let mut directories = vec![node.data_dir.clone()];
    let mut files = 0;
    while let Some(directory) = directories.pop() {
        assert_eq!(fs::metadata(&directory).unwrap().permissions().mode() & 0o777, 0o700, "{}", directory.display());
        for entry in fs::read_dir(&directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                directories.push(path);
            } else if let Ok(file) = fs::metadata(&path) {
                assert_eq!(file.permissions().mode() & 0o077, 0, "{}", path.display());
                files += 1;
            }
        }
    }
    assert!(files > 3);
}
