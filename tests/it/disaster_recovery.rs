//! Disaster recovery: all nodes are lost, and a new cluster starts from the newest state in the object store.

mod gaps;
mod large;
mod manifest;
mod promotion;
mod retention;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;

use bucket::server::S3;
use bucket::{Faults, Outcome};
use chrono::DateTime;
use harness::cluster::Cluster;
use harness::node::{Node, get, try_post, write_config};
use harness::programs;
use harness::wait::eventually;
use parking_lot::Mutex;
use rqlite::world::os;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::archive::wait_for_archive;
use crate::auto_backups::wait_until_backed_up;

const BUCKET: &str = "backups";
const NAME: &str = "db.gz";

/// Faults for the object store. Each read gets the outcome of the first rule whose string is part of the object's key,
/// and the key is recorded.
#[derive(Default)]
struct Reads {
    rules: Mutex<Vec<(String, Outcome)>>,
    keys: Mutex<BTreeSet<String>>,
    /// Number of reads of pages.
    pages: AtomicU32,
    /// The outcomes of the next requests, of any kind.
    burst: Mutex<Vec<Outcome>>,
    /// The only object that the account may access, if there is such a limit.
    only: Mutex<Option<&'static str>>,
    refuses_removals: AtomicBool,
}

impl Faults for Reads {
    fn fate(&self, what: &'static str, key: &str) -> Outcome {
        if let Some(fate) = self.burst.lock().pop() {
            return fate;
        }
        let is_refused_removal =
            what == "DeleteObject" && key.contains(".history/") && self.refuses_removals.load(Ordering::Relaxed);
        if is_refused_removal || self.only.lock().is_some_and(|only| key != only) {
            return Outcome::Refused(403);
        }
        if what != "GetObject" {
            return Outcome::Done;
        }
        self.keys.lock().insert(key.into());
        self.pages.fetch_add(key.contains("/pages/").into(), Ordering::Relaxed);
        self.rules.lock().iter().find(|(part, _)| key.contains(part)).map_or(Outcome::Done, |(_, fate)| *fate)
    }
}

/// An object store, and a directory for nodes and configuration files. The default settings are daily full backups, and
/// a log archive that is uploaded every 50 ms.
struct Site {
    store: S3,
    reads: Arc<Reads>,
    directory: TempDir,
    files: AtomicU32,
}

impl Site {
    fn new() -> Self {
        let reads = Arc::new(Reads::default());
        let store = S3::start_with(reads.clone());
        let directory = tempfile::tempdir().unwrap();
        Self { store, reads, directory, files: AtomicU32::new(0) }
    }

    fn new_name(&self) -> String {
        self.files.fetch_add(1, Ordering::Relaxed).to_string()
    }

    /// Writes the settings with the fields of `more`, and returns their path.
    fn settings(&self, more: Value) -> String {
        let usual = json!({"interval": null, "history": {"every": "50ms"}, "timeout": "1ms"});
        let mut settings = self.store.config(NAME, usual);
        settings.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        write_config(self.directory.path(), &self.new_name(), &settings)
    }

    /// Returns a new node that isn't started. Each of the `flags` is passed with the path of the settings as its value.
    fn node(&self, flags: &[&str], more: Value) -> Node {
        let directory = self.directory.path().join(self.new_name());
        let settings = self.settings(more);
        fs::create_dir(&directory).unwrap();
        Node::new(&directory, &flags.iter().flat_map(|flag| [flag, &*settings]).collect::<Vec<_>>())
    }

    fn start(&self, flags: &[&str]) -> Node {
        let mut node = self.node(flags, json!({}));
        node.start();
        node
    }

    /// Starts a node whose full backup has the row 1. Its log archive has the `later` rows too, each in a segment of
    /// its own.
    fn production(&self, later: &[i64]) -> Node {
        // The first full backup is due as soon as a node becomes the leader.
        let mut node = self.node(&["-auto-backup"], json!({"interval": "100ms"}));
        node.start();
        node.execute("CREATE TABLE t AS SELECT 1 AS a");
        wait_until_backed_up(&node);
        wait_for_archive(&node);
        node.kill();
        node.set_flags(&["-auto-backup", &self.settings(json!({}))]);
        node.start();
        insert(&node, later);
        node
    }

    /// Runs `rqlited FLAG SETTINGS ARGUMENTS...`. Returns whether it has succeeded, and all that it has printed.
    fn run(&self, flag: &str, more: Value, arguments: &[&str]) -> (bool, String) {
        let mut command = Command::new(programs::rqlited());
        let output = command.args([flag, &self.settings(more)]).args(arguments).output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    /// Restores a state to a file, and returns its rows.
    fn restore(&self, at: &str, more: Value) -> Result<Vec<i64>, String> {
        let file = self.directory.path().join(self.new_name());
        let (is_done, said) = self.run("-restore-from", more, &["-at", at, file.to_str().unwrap()]);
        assert_eq!(is_done, file.exists(), "{said}");
        if is_done { Ok(rows_in(&file)) } else { Err(said) }
    }

    fn latest(&self) -> Result<Vec<i64>, String> {
        self.restore("latest", json!({}))
    }

    /// Returns the keys that contain `part`, sorted.
    fn keys(&self, part: &str) -> Vec<String> {
        self.store.objects.names().into_iter().map(|(_, key)| key).filter(|key| key.contains(part)).collect()
    }

    /// From now on the account may access only the object `key`.
    fn refuse_all_but(&self, key: &'static str) {
        *self.reads.only.lock() = Some(key);
    }

    /// From now on, exactly the objects whose keys contain one of `parts` can't be read, as if they were in cold
    /// storage.
    fn freeze(&self, parts: &[&str]) {
        *self.reads.rules.lock() = parts.iter().map(|part| (part.to_string(), Outcome::Refused(403))).collect();
    }
}

fn insert(node: &Node, rows: &[i64]) {
    for row in rows {
        node.execute(&format!("INSERT INTO t VALUES({row})"));
        wait_for_archive(node);
    }
}

fn rows(node: &Node) -> Vec<i64> {
    node.query("SELECT a FROM t ORDER BY a").iter().map(|row| row[0].as_i64().unwrap()).collect()
}

fn rows_in(file: &Path) -> Vec<i64> {
    let connection = rusqlite::Connection::open(file).unwrap();
    let mut statement = connection.prepare("SELECT a FROM t ORDER BY a").unwrap();
    statement.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
}

fn cluster_id(node: &Node) -> String {
    node.status("store.cluster_id").as_str().unwrap().into()
}

/// Follows `docs/guide/disaster-recovery.md`, with the settings that the guide recommends.
#[test]
fn no_more_is_lost_than_the_drill_has_said() {
    let site = Site::new();
    let recommended = site.store.config(NAME, json!({"interval": null, "history": {"keep": "7d"}}));
    let settings = write_config(site.directory.path(), "backup.json", &recommended);
    let mut cluster = Cluster::form_with(3, &["-auto-backup", &settings]);
    cluster.nodes[0].execute("CREATE TABLE t(a INTEGER PRIMARY KEY)");
    let urls: Vec<String> = cluster.nodes.iter().map(|node| node.url("/db/execute")).collect();
    let agent = cluster.nodes[0].agent();
    let is_over = AtomicBool::new(false);
    let acknowledged = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let write = |row: i64| {
                let body = format!(r#"["INSERT INTO t VALUES({row})"]"#);
                let answer = try_post(&agent, &urls[row as usize % 3], body.as_bytes()).ok()?;
                (answer.is_success() && !answer.text().contains("error")).then(|| (row, os::world().clock.unix_now()))
            };
            (1..).take_while(|_| !is_over.load(Ordering::Relaxed)).filter_map(write).collect::<Vec<_>>()
        });
        eventually("the log archive is ahead of the full backup", || {
            let backups = cluster.nodes[cluster.leader(0)].status("auto_backups");
            let whole: u64 = backups["last_index"].as_str().unwrap().parse().unwrap();
            whole > 0 && backups["history"]["index"].as_u64().unwrap() > whole + 20
        });
        cluster.nodes.iter_mut().for_each(Node::kill);
        is_over.store(true, Ordering::Relaxed);
        writer.join().unwrap()
    });

    let report = site.directory.path().join("report.json");
    let drill = Command::new(programs::rqlited()).args(["-drill", &settings]).arg(&report).output().unwrap();
    assert!(drill.status.success(), "{drill:?}");
    let report: Value = serde_json::from_slice(&fs::read(report).unwrap()).unwrap();
    let drilled = DateTime::parse_from_rfc3339(report["time"].as_str().unwrap()).unwrap().timestamp_millis() as f64;
    let safe_until = drilled / 1000.0 - report["loss_seconds"].as_f64().unwrap();

    let new = Cluster::form_with(3, &["-auto-restore", &settings, "-auto-backup", &settings]);
    let recovered: BTreeSet<i64> = rows(&new.nodes[0]).into_iter().collect();
    let safe: Vec<_> = acknowledged.iter().filter(|(_, time)| time.as_secs_f64() < safe_until).collect();
    let lost: Vec<_> = safe.iter().filter(|(row, _)| !recovered.contains(row)).collect();
    assert!(lost.is_empty(), "{report}: {lost:?}");
    assert!(safe.len() > site.restore("backup", json!({})).unwrap().len() + 10, "{report}");
}

#[test]
fn a_successor_goes_on_with_the_backups_and_can_be_lost_too() {
    let site = Site::new();
    let mut first = site.production(&[2]);
    let first_id = cluster_id(&first);
    first.kill();
    // Each successor waits five minutes to see whether the first cluster is still alive, and makes no full backup in
    // that time.
    for row in [3, 4] {
        let successor = site.start(&["-auto-restore", "-auto-backup"]);
        assert_eq!(rows(&successor), (1..row).collect::<Vec<_>>());
        insert(&successor, &[row]);
    }
    assert_eq!(site.restore("backup", json!({})), Ok(vec![1]));
    assert!(site.restore("latest", json!({"cluster": first_id})).unwrap_err().contains("is stale"));

    site.store.objects.remove(BUCKET, "db.gz.owner/sign");
    let mut last = site.node(&["-auto-restore", "-auto-backup"], json!({"interval": "100ms"}));
    last.start();
    wait_until_backed_up(&last);
    assert_eq!(site.restore("backup", json!({})), Ok(vec![1, 2, 3, 4]));
    // The full backup of the first cluster was set aside, and still leads to its log archive.
    let mut aside = site.store.config(&format!("{NAME}.{first_id}"), json!({}));
    assert_eq!(site.restore("latest", json!({"sub": aside["sub"].take()})), Ok(vec![1, 2]));
}

#[test]
fn a_recovery_asks_if_other_clusters_have_other_writes() {
    let site = Site::new();
    let mut production = site.production(&[2]);
    let copy = site.start(&["-auto-restore", "-auto-backup"]);
    wait_for_archive(&copy);
    insert(&production, &[3]);
    insert(&copy, &[-1]);
    let production_id = cluster_id(&production);
    production.kill();
    insert(&copy, &[-2]);
    assert!(site.latest().unwrap_err().contains("several clusters may have"));
    assert_eq!(site.restore("latest", json!({"cluster": cluster_id(&copy)})), Ok(vec![-2, -1, 1, 2]));

    // In the hurry of a recovery, the operator forgets `-auto-restore`.
    let empty = site.start(&["-auto-backup"]);
    empty.execute("CREATE TABLE t AS SELECT -3 AS a");
    wait_for_archive(&empty);
    let (is_ok, said) = site.run("-drill", json!({}), &[]);
    assert!(!is_ok && said.contains("several clusters may have") && said.contains(&cluster_id(&empty)), "{said}");
    assert_eq!(site.restore("latest", json!({"cluster": production_id})), Ok(vec![1, 2, 3]));

    // A cluster that starts from an older state may be an experiment or the new production, so a recovery can't choose
    // by itself.
    let mut older = site.node(&["-auto-restore", "-auto-backup"], json!({"at": "backup"}));
    older.start();
    insert(&older, &[-4]);
    let why = site.latest().unwrap_err();
    assert!(why.contains("several clusters may have the newest state") && why.contains(&cluster_id(&older)), "{why}");
}

#[test]
fn a_successor_is_never_passed_over() {
    let site = Site::new();
    let mut first = site.production(&[2]);
    first.kill();
    let mut successor = site.start(&["-auto-restore", "-auto-backup"]);
    insert(&successor, &[3, 4]);
    let id = cluster_id(&successor);
    successor.kill();
    // In a copy of the object store, the first cluster's heartbeat can be the most recently written object.
    let heartbeat = site.store.objects.get(BUCKET, "db.gz.owner/sign").unwrap();
    site.store.objects.put(BUCKET, "db.gz.owner/sign", heartbeat.body, heartbeat.metadata);
    assert_eq!(site.latest(), Ok(vec![1, 2, 3, 4]));

    let base = site.keys(&id).into_iter().find(|key| key.contains("/base/")).unwrap();
    site.store.objects.remove(BUCKET, &base);
    let why = site.latest().unwrap_err();
    assert!(why.contains(&id) && why.contains("/base/ is missing"), "{why}");
}

#[test]
fn a_cluster_that_outlives_its_successor_is_not_passed_over() {
    let site = Site::new();
    let mut production = site.production(&[2]);
    production.kill();
    site.store.objects.remove(BUCKET, "db.gz.owner/sign");
    let mut copy = site.node(&["-auto-restore", "-auto-backup"], json!({"interval": "100ms"}));
    copy.start();
    insert(&copy, &[-1]);
    wait_until_backed_up(&copy);
    copy.kill();

    production.start();
    insert(&production, &[3]);
    let why = site.latest().unwrap_err();
    assert!(why.contains("several clusters may have the newest state"), "{why}");
    assert_eq!(site.restore("latest", json!({"cluster": cluster_id(&production)})), Ok(vec![1, 2, 3]));
}

#[test]
fn a_recovery_needs_only_the_objects_that_it_uses() {
    let site = Site::new();
    let mut node = site.production(&[2]);
    let old = node.status("auto_backups.history.line");
    let file = get(&node, "/db/backup").body;
    assert_eq!(node.post("/boot", file).status, 200);
    insert(&node, &[3, 4, 5]);
    node.kill();
    let new = site.keys("/log/").into_iter().filter(|key| !key.contains(old.as_str().unwrap())).collect::<Vec<_>>();

    // The new timeline shares pages with the old one.
    let unused = ["base", "log"].map(|kind| format!("{}/{kind}/", old.as_str().unwrap()));
    site.freeze(&[&unused[0], &unused[1]]);
    site.store.objects.put(BUCKET, NAME, "nonsense", site.store.objects.get(BUCKET, NAME).unwrap().metadata);
    assert_eq!(site.latest(), Ok(vec![1, 2, 3, 4, 5]));
    let base = site.keys("/base/").into_iter().find(|key| !key.contains(old.as_str().unwrap())).unwrap();
    for needed in [&new[0], new.last().unwrap(), &base] {
        site.freeze(&[needed]);
        let why = site.latest().unwrap_err();
        assert!(why.contains(needed), "{why}");
    }
}

#[test]
fn either_source_will_do_if_both_have_the_newest_state() {
    let site = Site::new();
    site.production(&[]).kill();
    let whole = site.store.objects.get(BUCKET, NAME).unwrap();
    site.store.objects.put(BUCKET, NAME, whole.body.slice(..20), whole.metadata.clone());
    assert_eq!(site.latest(), Ok(vec![1]));
    site.store.objects.put(BUCKET, NAME, whole.body, whole.metadata);
    site.keys(".history/").iter().for_each(|key| site.store.objects.remove(BUCKET, key));
    assert_eq!(site.latest(), Ok(vec![1]));
}

#[test]
fn a_copy_of_the_store_without_metadata_has_the_newest_state_too() {
    let site = Site::new();
    site.production(&[2]).kill();
    for key in site.keys("") {
        site.store.objects.put(BUCKET, &key, site.store.objects.get(BUCKET, &key).unwrap().body, Default::default());
        assert_eq!(site.latest(), Ok(vec![1, 2]), "{key}");
    }
    site.store.objects.put(BUCKET, NAME, "somebody has put this file there", Default::default());
    assert!(site.latest().unwrap_err().contains("another program has written"));
}

#[test]
fn segments_are_downloaded_side_by_side() {
    let site = Site::new();
    site.production(&[2, 3, 4, 5]).kill();
    let segments = site.keys("/log/");
    site.reads.keys.lock().clear();
    site.reads.rules.lock().push((segments[0].clone(), Outcome::Never));
    let mut node = site.node(&["-auto-restore"], json!({}));
    node.spawn();
    eventually("all segments are asked for", || segments.iter().all(|key| site.reads.keys.lock().contains(key)));
}
