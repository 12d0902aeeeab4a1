//! The log archive, which is kept beside the automatic backups. Any recovery point of a database can be restored from
//! it.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use bucket::server::S3;
use bucket::{Faults, Outcome};
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use harness::cluster::Cluster;
use harness::length::test_time;
use harness::node::{Node, get, try_post, write_config};
use harness::programs;
use harness::wait::eventually;
use parking_lot::Mutex;
use prost::Message;
use rqlite::command;
use rqlite::go::time::rfc3339;
use rqlite::store::archive::Decoder;
use rqlite::world::os;
use serde_json::{Value, json};
use tempfile::TempDir;

/// Starts a node that archives what is written every 50 ms.
pub fn start(directory: &TempDir) -> Node {
    start_with(directory, "50ms")
}

pub fn configure(directory: &TempDir, every: &str) {
    let sub = json!({"dir": directory.path().join("backups"), "name": "db.gz"});
    let config = json!({"type": "file", "interval": "1h", "sub": sub, "history": {"every": every}});
    std::fs::write(config_file(directory), config.to_string()).unwrap();
}

fn start_with(directory: &TempDir, every: &str) -> Node {
    configure(directory, every);
    let mut node = Node::new(directory.path(), &["-auto-backup", &config_file(directory)]);
    node.start();
    node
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
fn a_new_cluster_begins_with_a_recovery_point() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    node.execute("INSERT INTO t VALUES(1)");
    let before = now();
    node.execute("DELETE FROM t");
    wait_for_archive(&node);
    node.kill();

    let config = std::fs::read(config_file(&directory)).unwrap();
    let mut config: Value = serde_json::from_slice(&config).unwrap();
    config["at"] = json!(before);
    let elsewhere = tempfile::tempdir().unwrap();
    let config = write_config(elsewhere.path(), "restore.json", &config);
    let mut new = Node::new(elsewhere.path(), &["-auto-restore", &config]);
    new.start();
    assert_eq!(new.query("SELECT a FROM t"), [json!([1])]);
    assert_eq!(std::fs::read_dir(new.data_dir.join("tmp")).unwrap().count(), 0);
}

#[test]
fn the_last_write_before_a_boot_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = start_with(&directory, "1s");
    node.execute("CREATE TABLE t(a)");
    wait_for_archive(&node);
    let file = get(&node, "/db/backup").body;
    node.execute("INSERT INTO t VALUES(1)");
    assert_eq!(node.post("/boot", file).status, 200);
    node.execute("INSERT INTO t VALUES(2)");
    wait_for_archive(&node);
    assert_eq!(restored_ends(&directory), [[1], [2]]);
    node.kill();
}

#[test]
fn a_stop_waits_for_the_last_upload() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    node.kill();
    configure(&directory, "1h");
    node.start();
    node.execute("INSERT INTO t VALUES(1)");
    node.stop();
    assert_eq!(restored_ends(&directory), [[1]]);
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
fn another_timeline_begins_if_a_base_backup_is_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    node.kill();
    let [base] = &objects(&directory, "*/base/*.gz")[..] else { panic!("there is one base backup") };
    std::fs::write(base, "nonsense").unwrap();
    node.start();
    node.execute("INSERT INTO t VALUES(1)");
    wait_for_archive(&node);
    let time = now();
    node.execute("INSERT INTO t VALUES(2)");
    wait_for_archive(&node);
    assert_eq!(restored_ends(&directory), [[1, 2]]);

    // The old timeline can't be read, so it may cover any time until it was last written.
    let said = refused(&directory, &time);
    assert!(said.contains("It may have this time too"), "{said}");
    let old = Path::new(base).parent().unwrap().parent().unwrap();
    let age = ["-type", "f", "-exec", "touch", "-d", "2 days ago", "{}", ";"];
    assert!(Command::new("find").arg(old).args(age).status().unwrap().success());
    assert_eq!(restored(&directory, &time, "now.db"), [1]);
}

#[test]
fn a_damaged_base_backup_is_passed_over() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    node.execute("INSERT INTO t VALUES(1)");
    wait_for_archive(&node);
    node.kill();
    let [end] = &ends(&directory)[..] else { panic!("there are several timelines") };
    let index: u64 = end.split('/').next_back().unwrap().parse().unwrap();
    let [base] = &objects(&directory, "*/base/*.gz")[..] else { panic!("there is one base backup") };
    std::fs::write(Path::new(base).with_file_name(format!("{index:020}.sqlite.gz")), "nonsense").unwrap();
    assert_eq!(restored(&directory, end, "end.db"), [1]);
}

/// An object store in which the object with this key disappears after this number of reads.
#[derive(Default)]
struct Expiring(Mutex<(String, u32)>);

impl Faults for Expiring {
    fn fate(&self, what: &'static str, key: &str) -> Outcome {
        let (expiring, reads) = &mut *self.0.lock();
        match reads.checked_sub(1) {
            _ if what != "GetObject" || key != expiring => {}
            Some(left) => *reads = left,
            None => return Outcome::Refused(404),
        }
        Outcome::Done
    }
}

#[test]
fn a_restore_goes_on_while_old_base_backups_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let expiring = Arc::new(Expiring::default());
    let store = S3::start_with(expiring.clone());
    let config = store.config("db.gz", json!({"interval": "1h", "history": {"every": "50ms"}}));
    let config = write_config(directory.path(), "backup.json", &config);
    let mut node = Node::new(directory.path(), &["-auto-backup", &config]);
    node.start();
    node.execute("CREATE TABLE t AS SELECT 1 AS a");
    wait_for_archive(&node);
    node.kill();
    let [end] = &ends(&directory)[..] else { panic!("there are several timelines") };
    let (bucket, newest) = store.objects.names().into_iter().rfind(|(_, key)| key.contains("/base/")).unwrap();
    // If a timeline's only base backup can't be read, the error must say so, instead of treating the timeline as
    // absent.
    *expiring.0.lock() = (newest.clone(), 0);
    let said = refused(&directory, end);
    assert!(said.contains("404"), "{said}");

    let old = format!("{}/{:020}.sqlite.gz", newest.rsplit_once('/').unwrap().0, 0);
    store.objects.put(&bucket, &old, store.objects.get(&bucket, &newest).unwrap().body, Default::default());

    // The old base backup is read twice: to find the first recovery point, and to choose a base backup. It may
    // disappear before either read.
    for reads in 0..2 {
        *expiring.0.lock() = (old.clone(), reads);
        assert_eq!(restored(&directory, end, &format!("{reads}.db")), [1]);
    }
    store.objects.remove(&bucket, &old);
    *expiring.0.lock() = (newest, 1);
    let said = refused(&directory, end);
    assert!(said.contains("this recovery point has just been removed from the log archive"), "{said}");
}

#[test]
fn a_checksum_that_is_wrong_is_found_at_every_recovery_point() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = begin(&directory);
    let before = get(&node, "/status?key=auto_backups.history.index").text();
    node.kill();
    configure(&directory, "1h");
    node.start();
    // A new leader archives at once. Wait for that, so that both rows end up in the same log segment. Otherwise the
    // second row could get a segment of its own, which the recovery point between the rows doesn't need.
    wait_for_archive(&node);
    node.execute("INSERT INTO t VALUES(1)");
    let index = node.status("store.db_applied_index").to_string();
    node.execute("INSERT INTO t VALUES(2)");
    node.kill();
    configure(&directory, "50ms");
    node.start();
    wait_for_archive(&node);
    let [end] = &ends(&directory)[..] else { panic!("there are several timelines") };
    let timeline = end.split('/').next().unwrap();
    let at = format!("{timeline}/{index}");
    assert_eq!(restored(&directory, &at, "sound.db"), [1]);
    let segment = objects(&directory, "*/log/*").pop().unwrap();
    node.execute("INSERT INTO t VALUES(3)");
    wait_for_archive(&node);
    let mut bytes = std::fs::read(&segment).unwrap();
    let checksum = bytes.len() - 8;
    bytes[checksum] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    let file = directory.path().join("damaged.db").display().to_string();
    assert!(!rqlited(&["-restore-from", &config_file(&directory), "-at", &at, &file]).status.success());
    assert!(restored(&directory, &format!("{timeline}/{before}"), "before.db").is_empty());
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
#[ignore = "takes TEST_SECONDS, or an hour: `cargo xtask ci history` runs it"]
fn recovery_points_are_right_after_many_kills_in_s3() {
    let directory = tempfile::tempdir().unwrap();
    let store = S3::start();
    let more = json!({"interval": "1m", "history": {"every": "1s"}});
    write_config(directory.path(), "backup.json", &store.config("db.gz", more));
    check_recovery_points_for_long(&directory);
}

#[test]
#[ignore = "takes TEST_SECONDS, or an hour: `cargo xtask ci history` runs it"]
fn recovery_points_are_right_after_many_kills_in_a_directory() {
    let directory = tempfile::tempdir().unwrap();
    configure(&directory, "1s");
    check_recovery_points_for_long(&directory);
}

/// There is a kill every 20 seconds, or more often if the time is short.
fn check_recovery_points_for_long(directory: &TempDir) {
    let time = test_time(Duration::from_secs(3600));
    let kills = (time.as_secs() as u32 / 20).max(12);
    let rows = check_recovery_points(directory, kills as usize, time / kills, Duration::from_millis(10));
    assert!(rows > 10 * kills as usize, "only {rows} rows were written beside {kills} kills");
}

/// Kills the leader repeatedly while a client writes, and takes backups in between. Each backup names the log entry
/// whose state it has, so the recovery point of that entry must have the same rows as the backup. Returns the number of
/// rows at the last of these recovery points.
fn check_recovery_points(
    directory: &TempDir,
    kills: usize,
    between_kills: Duration,
    between_writes: Duration,
) -> usize {
    let mut cluster = Cluster::form_with(3, &["-auto-backup", &config_file(directory)]);
    cluster.nodes[0].execute("CREATE TABLE t(a INTEGER PRIMARY KEY, b DEFAULT 0)");
    wait_for_archive(&cluster.nodes[cluster.leader(0)]);
    let mut taken = Vec::new();
    let is_over = AtomicBool::new(false);
    let urls: Vec<String> = cluster.nodes.iter().map(|node| node.url("/db/execute")).collect();
    let agent = cluster.nodes[0].agent();
    thread::scope(|scope| {
        let is_over = &is_over;
        let urls = &urls;
        let agent = &agent;
        scope.spawn(move || {
            for at in 0.. {
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
                let body = match at % 10 {
                    3 => r#"["UPDATE t SET b = b + 1 WHERE a % 7 = 3 AND a > (SELECT max(a) FROM t) - 100"]"#,
                    5 => r#"["DELETE FROM t WHERE a = (SELECT min(a) FROM t WHERE a % 5 = 1)"]"#,
                    7 => r#"["INSERT INTO t DEFAULT VALUES", "INSERT INTO t(b) VALUES(random())"]"#,
                    _ => r#"["INSERT INTO t DEFAULT VALUES"]"#,
                };
                // A write without an answer may have happened.
                let _ = try_post(agent, &urls[at % 3], body.as_bytes());
                thread::sleep(between_writes);
            }
        });
        for number in 0..kills {
            thread::sleep(between_kills);
            for _ in 0..if number % kills.div_ceil(20) == 0 { 3 } else { 0 } {
                let backup = cluster.nodes[0].request("GET", "/db/backup", &[], Vec::new());
                if backup.status() == 200 {
                    let index = backup.headers()["x-rqlite-raft-index"].to_str().unwrap().to_string();
                    taken.push((index, backup.into_body()));
                }
            }
            let leader = cluster.leader(0);
            cluster.nodes[leader].kill();
            cluster.nodes[leader].start();
        }
        is_over.store(true, Ordering::Relaxed);
    });
    cluster.nodes[0].execute("INSERT INTO t DEFAULT VALUES");
    wait_for_archive(&cluster.nodes[cluster.leader(0)]);
    let [end] = &ends(directory)[..] else { panic!("there are several timelines") };
    let timeline = end.split('/').next().unwrap();
    assert!(taken.len() > 6);
    for (number, (index, backup)) in taken.into_iter().enumerate() {
        let file = directory.path().join("backup.db");
        std::fs::write(&file, backup).unwrap();
        let restored = restore(directory, &format!("{timeline}/{index}"), &format!("{number}.db"));
        assert!(rows(&restored) == rows(&file), "entry {index}");
        println!("entry {index} was restored");
    }
    rows(&directory.path().join("backup.db")).len()
}

fn rows(file: &Path) -> Vec<(i64, i64)> {
    let connection = rusqlite::Connection::open(file).unwrap();
    let mut statement = connection.prepare("SELECT a, b FROM t ORDER BY a").unwrap();
    let rows = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?))).unwrap();
    rows.collect::<Result<_, _>>().unwrap()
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

    let missing = format!("the store's directory {store} doesn't exist");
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
fn a_damaged_end_leaves_the_rest() {
    let directory = tempfile::tempdir().unwrap();
    let node = begin(&directory);
    let mut segments = Vec::new();
    for value in 1..=2 {
        node.execute(&format!("INSERT INTO t VALUES({value})"));
        wait_for_archive(&node);
        segments.extend(objects(&directory, "*/log/*").pop());
    }
    assert_ne!(segments[0], segments[1]);
    std::fs::write(&segments[1], "nonsense").unwrap();
    assert_eq!(restored_ends(&directory), [[1]]);
    let why = refused(&directory, &now());
    assert!(why.contains("what follows is lost: ") && why.contains(" is damaged: "), "{why}");
}

#[test]
fn a_log_archive_that_can_not_be_read_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let _node = begin(&directory);
    let [end] = &ends(&directory)[..] else { panic!("there are several timelines") };
    let [base] = &objects(&directory, "*/base/*.gz")[..] else { panic!("there is one base backup") };
    std::fs::write(base, "nonsense").unwrap();
    let why = refused(&directory, end);
    assert!(
        why.starts_with("there is no log archive that can be read\ntimeline ") && why.contains(" is damaged: "),
        "{why}"
    );
}

#[test]
fn what_is_not_in_the_log_archive_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let _node = begin(&directory);
    let file = directory.path().join("new.db").display().to_string();
    for (at, want) in [
        ("2020-01-01", "2020-01-01 is neither a time such as 2026-12-21T14:03:00Z, nor TIMELINE/INDEX\n"),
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
