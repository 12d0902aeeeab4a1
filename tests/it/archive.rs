//! The log archive, which is kept beside the automatic backups. Any recovery point of a database can be restored from
//! it.

mod damage;
mod killed_leaders;

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use harness::node::{Node, get};
use harness::programs;
use harness::wait::eventually;
use prost::Message;
use rqlite::db::command;
use rqlite::go::time::rfc3339;
use rqlite::store::archive::Decoder;
use rqlite::world::os;
use serde_json::json;
use tempfile::TempDir;

/// Starts a node that archives what is written every 50 ms.
pub fn start(directory: &TempDir) -> Node {
    configure(directory, "50ms");
    let mut node = Node::new(directory.path(), &["-auto-backup", &config_file(directory)]);
    node.start();
    node
}

pub fn configure(directory: &TempDir, every: &str) {
    let sub = json!({"dir": directory.path().join("backups"), "name": "db.gz"});
    let config = json!({"type": "file", "interval": "1h", "sub": sub, "history": {"every": every}});
    std::fs::write(config_file(directory), config.to_string()).unwrap();
}

pub fn config_file(directory: &TempDir) -> String {
    directory.path().join("backup.json").display().to_string()
}

pub fn rqlited(arguments: &[&str]) -> Output {
    Command::new(programs::rqlited()).args(arguments).output().unwrap()
}

/// Waits until the archive has everything.
pub fn wait_for_archive(node: &Node) {
    eventually("everything is archived", || {
        let status = get(node, "/status").json();
        let changed = status["store"]["db_applied_index"].as_u64().unwrap();
        status["auto_backups"]["history"]["index"].as_u64().unwrap() >= changed
    });
}

/// Starts a node with a log archive that has an empty table.
fn begin(directory: &TempDir) -> Node {
    let node = start(directory);
    node.execute("CREATE TABLE t(a)");
    wait_for_archive(&node);
    node
}

/// Returns a time after all writes so far, and before all later writes. The log archive's times are in milliseconds, so
/// this waits for the clock to tick twice.
pub fn now() -> String {
    let clock = os::world().clock;
    let next = || {
        let began = clock.now().as_millis();
        while clock.now().as_millis() == began {}
        clock.now()
    };
    let now = next();
    next();
    rfc3339(Some(now))
}

/// Restores a recovery point to a file.
fn restore(directory: &TempDir, at: &str, name: &str) -> PathBuf {
    let file = directory.path().join(name);
    let output = rqlited(&["-restore-from", &config_file(directory), "-at", at, file.to_str().unwrap()]);
    assert!(output.status.success(), "{output:?}");
    file
}

/// Tries to restore a recovery point that can't be restored, and returns why.
fn refused(directory: &TempDir, at: &str) -> String {
    let file = directory.path().join("refused.db").display().to_string();
    let output = rqlited(&["-restore-from", &config_file(directory), "-at", at, &file]);
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Restores a recovery point, and returns the values in the table.
pub fn restored(directory: &TempDir, at: &str, name: &str) -> Vec<i64> {
    values(&restore(directory, at, name))
}

fn values(file: &Path) -> Vec<i64> {
    let connection = rusqlite::Connection::open(file).unwrap();
    let mut statement = connection.prepare("SELECT a FROM t ORDER BY a").unwrap();
    let values = statement.query_map([], |row| row.get(0)).unwrap();
    values.collect::<Result<_, _>>().unwrap()
}

#[test]
fn the_recovery_point_before_a_mistake_is_restored() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    for value in 1..=3 {
        node.execute(&format!("INSERT INTO t VALUES({value})"));
    }
    let before = now();
    node.execute("DELETE FROM t");
    let after = now();
    // The restarted node continues the same timeline.
    node.kill();
    node.start();
    node.execute("INSERT INTO t VALUES(4)");
    wait_for_archive(&node);

    assert_eq!(restored(&directory, &before, "before.db"), [1, 2, 3]);
    assert!(restored(&directory, &after, "after.db").is_empty());
    let [end] = &ends(&directory)[..] else { panic!("there are several timelines") };
    assert_eq!(restored(&directory, end, "end.db"), [4]);

    // The file of a recovery point can be loaded. The load is a new state at the end of the timeline, and the earlier
    // recovery points stay as they were.
    let file = std::fs::read(directory.path().join("before.db")).unwrap();
    assert_eq!(node.post("/db/load", file).status, 200);
    assert_eq!(node.query("SELECT count(*) FROM t"), [json!([3])]);
    wait_for_archive(&node);
    assert_eq!(restored(&directory, end, "end again.db"), [4]);
}

/// Changes the times in the newest log segment.
fn change_times(directory: &TempDir, change: impl Fn(&mut u64)) {
    let newest = objects(directory, "*/log/*").pop().unwrap();
    let mut decoder = Decoder::default();
    let mut changed = GzEncoder::new(Vec::new(), Compression::fast());
    let mut packed = Vec::new();
    MultiGzDecoder::new(&*std::fs::read(&newest).unwrap()).read_to_end(&mut packed).unwrap();
    decoder.push(&packed);
    while let Some(mut entry) = decoder.take().unwrap() {
        entry.command = entry.command.map(|bytes| {
            let mut command = command::Command::decode(bytes).unwrap();
            change(&mut command.time_ms);
            command.encode_to_vec().into()
        });
        changed.write_all(&entry.head(Default::default())).unwrap();
        changed.write_all(&entry.command.unwrap_or_default()).unwrap();
    }
    std::fs::write(newest, changed.finish().unwrap()).unwrap();
}

#[test]
fn a_restore_that_is_interrupted_leaves_nothing_behind() {
    let directory = tempfile::tempdir().unwrap();
    let _node = begin(&directory);
    let [end] = &ends(&directory)[..] else { panic!("there are several timelines") };
    let target = directory.path().join("target");
    std::fs::create_dir(&target).unwrap();
    let file = target.join("new.db").display().to_string();
    let mut command = Command::new(programs::rqlited());
    command.args(["-restore-from", &config_file(&directory), "-at", end, &file]).stdout(Stdio::piped());
    let mut restoring = command.spawn().unwrap();
    let mut said = [0];
    restoring.stdout.as_mut().unwrap().read_exact(&mut said).unwrap();
    // SAFETY: the child wasn't waited for yet, so the id is still its own.
    assert_eq!(unsafe { libc::kill(restoring.id() as libc::pid_t, libc::SIGINT) }, 0);
    // The restore may have been quicker than the signal.
    let is_done = restoring.wait().unwrap().success();
    assert_eq!(std::fs::read_dir(target).unwrap().count(), usize::from(is_done));
}

#[test]
fn a_time_that_a_wrong_clock_makes_unclear_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(&directory);
    node.execute("CREATE TABLE t(a)");
    node.execute("INSERT INTO t VALUES(1)");
    wait_for_archive(&node);
    node.execute("INSERT INTO t VALUES(2)");
    wait_for_archive(&node);
    change_times(&directory, |time_ms| *time_ms += 25 * 3_600_000);
    let after = now();
    node.execute("INSERT INTO t VALUES(3)");
    wait_for_archive(&node);

    let why = refused(&directory, &after);
    assert!(why.starts_with("the clock of a leader was wrong: log entry "), "{why}");
    // The message names the last entry whose time is unambiguous.
    let entry = why.split_whitespace().find(|word| word.contains('/')).unwrap();
    assert_eq!(restored(&directory, entry, "entry.db"), [1]);
}

/// The ends of all timelines, as `TIMELINE/INDEX`.
fn ends(directory: &TempDir) -> Vec<String> {
    let shown = rqlited(&["-history", &config_file(directory)]);
    let shown = String::from_utf8(shown.stdout).unwrap();
    let end = |timeline: &str| {
        let words: Vec<&str> = timeline.split([' ', ')']).filter(|word| !word.is_empty()).collect();
        format!("{}/{}", words[1], words.last().unwrap())
    };
    shown.lines().filter(|timeline| timeline.starts_with("line ")).map(end).collect()
}

/// The values at the ends of all timelines, sorted.
pub fn restored_ends(directory: &TempDir) -> Vec<Vec<i64>> {
    let ends = ends(directory).into_iter().enumerate();
    let values = |(number, end): (usize, String)| {
        let file = restore(directory, &end, &format!("{number}.db"));
        let values = values(&file);
        std::fs::remove_file(file).unwrap();
        values
    };
    let mut found: Vec<_> = ends.map(values).collect();
    found.sort();
    found
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

#[test]
fn a_node_that_was_set_back_never_mixes_two_timelines() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let copied = directory.path().join("copy");
    let mut node = start(&directory);
    node.execute("CREATE TABLE t(a)");
    node.execute("INSERT INTO t VALUES(1)");
    wait_for_archive(&node);
    node.kill();
    copy(&data, &copied);
    node.start();
    node.execute("INSERT INTO t VALUES(2)");
    wait_for_archive(&node);
    node.kill();
    std::fs::remove_dir_all(&data).unwrap();
    copy(&copied, &data);
    node.start();
    node.execute("INSERT INTO t VALUES(3)");
    wait_for_archive(&node);

    assert_eq!(restored_ends(&directory), [[1, 2], [1, 3]]);

    // This time is ambiguous: the user may mean the old timeline, even though that ended earlier.
    let time = now();
    node.execute("INSERT INTO t VALUES(4)");
    wait_for_archive(&node);
    assert_eq!(restored_ends(&directory), [vec![1, 2], vec![1, 3, 4]]);
    let why = refused(&directory, &time);
    assert!(
        why.starts_with("this recovery point may refer to several timelines; choose one, as in TIMELINE/TIME"),
        "{why}"
    );
    let status = get(&node, "/status?key=auto_backups.history").json();
    assert_eq!(restored(&directory, &format!("{}/{time}", status["line"].as_str().unwrap()), "chosen.db"), [1, 3]);
}

/// Both nodes' logs have an entry at the index where the timeline ends. Only the content of that entry shows which log
/// the timeline belongs to.
#[test]
fn a_copy_with_a_longer_log_has_its_own_log_archive() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    node.kill();
    let elsewhere = tempfile::tempdir().unwrap();
    let mut other = Node::new(elsewhere.path(), &["-auto-backup", &config_file(&directory)]);
    copy(&node.data_dir, &other.data_dir);
    // The next writes must not reach the object store, but a new leader uploads at once. The test therefore saves the
    // object store, and puts it back afterwards.
    let store = directory.path().join("backups");
    let saved = elsewhere.path().join("saved");
    copy(&store, &saved);
    configure(&directory, "1h");
    node.start();
    for value in 1..6 {
        node.execute(&format!("INSERT INTO t VALUES({value})"));
    }
    node.kill();
    std::fs::remove_dir_all(&store).unwrap();
    copy(&saved, &store);
    configure(&directory, "50ms");
    other.start();
    other.execute("INSERT INTO t VALUES(10)");
    wait_for_archive(&other);
    node.start();
    node.execute("INSERT INTO t VALUES(6)");
    wait_for_archive(&node);
    assert_eq!(restored_ends(&directory), [vec![1, 2, 3, 4, 5, 6], vec![10]]);
}

#[test]
fn an_entry_that_was_passed_over_is_not_restored() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    node.kill();
    // Remove the ownership heartbeat. Otherwise the node would watch its own old heartbeat for two minutes before it
    // looks at the full backup.
    drop(std::fs::remove_file(directory.path().join("backups/db.gz.owner/sign")));
    configure(&directory, "1h");
    node.start();
    // A new leader archives at once, and then not again for an hour.
    wait_for_archive(&node);
    // A new leader also checks whether a full backup is due, which makes a checkpoint. Wait for that now, because an
    // entry that is in a checkpoint can't be skipped any more.
    let rounds = ["num_uploads_ok", "num_uploads_skipped", "num_uploads_skipped_id"];
    node.wait_until(|node| rounds.iter().any(|name| crate::auto_backups::counter(node, name) > 0));
    node.execute("INSERT INTO t VALUES(1)");
    node.execute("INSERT INTO t VALUES(2)");
    let index = node.status("store.db_applied_index").to_string();
    node.kill();
    configure(&directory, "50ms");
    node.add_flags(&["-skip-entry", &index]);
    node.start();
    node.execute("INSERT INTO t VALUES(3)");
    wait_for_archive(&node);
    assert_eq!(node.query("SELECT a FROM t"), [json!([1]), json!([3])]);
    assert_eq!(restored_ends(&directory), [[1, 3]]);
}

#[test]
fn an_entry_that_is_skipped_later_begins_another_timeline() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    node.execute("INSERT INTO t VALUES(1)");
    let index = node.status("store.db_applied_index").to_string();
    node.execute("INSERT INTO t VALUES(2)");
    wait_for_archive(&node);
    node.kill();
    node.add_flags(&["-skip-entry", &index]);
    node.start();
    node.execute("INSERT INTO t VALUES(3)");
    wait_for_archive(&node);
    assert_eq!(node.query("SELECT a FROM t"), [json!([2]), json!([3])]);
    assert_eq!(restored_ends(&directory), [[1, 2], [2, 3]]);
}

#[test]
fn a_boot_does_not_wait_for_the_next_upload() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    let file = get(&node, "/db/backup").body;
    node.kill();
    configure(&directory, "1h");
    node.start();
    // A new leader uploads at once. Wait for that upload, so that it doesn't already contain the row.
    wait_for_archive(&node);
    node.execute("INSERT INTO t VALUES(1)");
    assert_eq!(node.post("/boot", file).status, 200);
    assert!(!node.log().contains("the log archive will lack"), "{}", node.log());
    assert_eq!(restored_ends(&directory), [[1]]);
}

#[test]
fn a_recovery_point_inside_a_load_is_the_state_before_it() {
    let directory = tempfile::tempdir().unwrap();
    let node = begin(&directory);
    let empty = get(&node, "/db/backup").body;
    node.execute("INSERT INTO t VALUES(1)");
    assert_eq!(node.post("/db/load", empty).status, 200);
    wait_for_archive(&node);
    let status = get(&node, "/status").json();
    let timeline = status["auto_backups"]["history"]["line"].as_str().unwrap().to_string();
    let chunk = status["store"]["db_applied_index"].as_u64().unwrap() - 1;
    let file = directory.path().join("inside.db");
    let at = format!("{timeline}/{chunk}");
    let output = rqlited(&["-restore-from", &config_file(&directory), "-at", &at, file.to_str().unwrap()]);
    let said = String::from_utf8(output.stdout).unwrap();
    assert!(said.contains(&format!("the state after log entry {chunk}, of 2")), "{said}");
    assert_eq!(values(&file), [1]);
}

/// The files of the archive whose paths are like `pattern`, in order.
fn objects(directory: &TempDir, pattern: &str) -> Vec<String> {
    let found = Command::new("find").arg(directory.path().join("backups")).args(["-path", pattern]).output().unwrap();
    let mut found: Vec<String> = String::from_utf8(found.stdout).unwrap().lines().map(Into::into).collect();
    found.sort();
    found
}

#[test]
fn a_replay_needs_two_base_backups() {
    let directory = tempfile::tempdir().unwrap();
    let _node = begin(&directory);
    let output = rqlited(&["-history", &config_file(&directory), "-prove"]);
    let said = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{said}");
    assert!(said.contains("has only one base backup, so there is nothing to compare yet"), "{said}");
    assert!(said.contains("base backups: 1 ("), "{said}");
}

#[test]
fn a_store_or_a_file_that_can_not_be_used_is_named() {
    let directory = tempfile::tempdir().unwrap();
    configure(&directory, "50ms");
    let config = config_file(&directory);
    let path = |name: &str| directory.path().join(name).display().to_string();
    let store = path("backups");
    let file = path("new.db");
    let check = |arguments: &[&str], want: &str| {
        let output = rqlited(arguments);
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(1) && said.contains(want), "{arguments:?}: {said}");
    };
    let check_archive = |want: &str| {
        check(&["-history", &config], want);
        check(&["-restore-from", &config, "-at", "a/11", &file], want);
    };

    let missing = format!("the directory {store} doesn't exist");
    check_archive(&missing);
    check(&["-drill", &config], &missing);

    std::fs::write(&store, "").unwrap();
    let is_file = format!("sub.dir must be a directory, but {store} is a file");
    check_archive(&is_file);
    check(&["-auto-backup-test", &config], &is_file);

    std::fs::remove_file(&store).unwrap();
    std::fs::create_dir(&store).unwrap();
    check_archive(&format!("there is no log archive in {store}/db.gz.history/"));

    let nowhere = path("no/x.json");
    let want = format!("cannot write {nowhere}: its directory doesn't exist\n");
    check(&["-restore-from", &config, "-at", "latest", &nowhere], &want);
    check(&["-drill", &config, &nowhere], &want);
}

#[test]
fn what_is_not_in_the_log_archive_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let _node = begin(&directory);
    let file = directory.path().join("new.db").display().to_string();
    for (at, want) in [
        ("2020-01-01", "2020-01-01 is neither a time such as 2026-12-21T14:03:00Z, 14:03, "),
        ("2020-01-01T00:00:00Z", "the log archive doesn't have this recovery point. It has:\nline "),
        ("2100-01-01T00:00:00Z", "the log archive doesn't have this recovery point. It has:\nline "),
        ("x/7", "the log archive doesn't have this recovery point. It has:\nline "),
    ] {
        let output = rqlited(&["-restore-from", &config_file(&directory), "-at", at, &file]);
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && said.starts_with(want), "{at}: {said}");
    }
    assert!(!Path::new(&file).exists());
}
