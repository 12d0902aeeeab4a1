//! What recoveries, loads and undos cost when the database is large.

use std::fs;
use std::sync::atomic::Ordering;

use bucket::Outcome;
use harness::node::{Node, get};
use serde_json::{Value, json};

use super::{BUCKET, Site};
use crate::ailments::problem;
use crate::archive::wait_for_archive;

const ROWS: u64 = 60_000;
const TABLE: &str = "CREATE TABLE t(a INTEGER PRIMARY KEY, b)";

fn archive_only() -> Value {
    json!({"interval": "never", "timeout": "10m"})
}

/// Returns a file of about 20 MB that can't be compressed. `schema` creates the table `t(a, b)`.
fn file(site: &Site, schema: &str) -> Vec<u8> {
    let path = site.directory.path().join(site.new_name());
    let rows = format!(
        "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS}) INSERT INTO t SELECT i, randomblob(300) FROM n"
    );
    rusqlite::Connection::open(&path).unwrap().execute_batch(&format!("{schema}; {rows}")).unwrap();
    fs::read(path).unwrap()
}

fn production(site: &Site, file: &[u8]) -> Node {
    let mut node = site.node(&["-auto-backup"], archive_only());
    node.add_flags(&["-recent-past=0s"]);
    node.start();
    assert_eq!(node.post("/boot", file).status, 200);
    wait_for_archive(&node);
    node
}

/// Returns how many bytes the node has read from files.
fn bytes_read(node: &Node) -> usize {
    let counters = fs::read_to_string(format!("/proc/{}/io", node.process_id())).unwrap();
    counters.split_whitespace().nth(1).unwrap().parse().unwrap()
}

fn bytes_stored(site: &Site, part: &str) -> usize {
    site.keys(part).iter().filter_map(|key| site.store.objects.get(BUCKET, key)).map(|object| object.body.len()).sum()
}

#[test]
fn an_interrupted_recovery_continues_and_its_first_base_backup_is_right() {
    let site = Site::new();
    let file = file(&site, TABLE);
    let old = production(&site, &file);
    old.execute("DELETE FROM t WHERE a % 10000 = 0");
    wait_for_archive(&old);
    drop(old);
    let objects = site.keys("/pages/");
    site.reads.rules.lock().push((objects[3].clone(), Outcome::Never));
    let mut node = site.node(&["-auto-restore", "-auto-backup"], archive_only());
    node.spawn();
    node.wait_until(|node| {
        let mut attempts = fs::read_dir(node.data_dir.join("restoring")).into_iter().flatten().flatten();
        let first_object = 4096..5 << 20;
        attempts.any(|it| {
            fs::read(it.path().join("base.sqlite"))
                .is_ok_and(|bytes| bytes.get(first_object.clone()) == file.get(first_object.clone()))
        })
    });
    assert!(get(&node, "/readyz").text().contains("is being recovered: "));
    node.kill();
    // The object that has arrived isn't needed again.
    site.freeze(&[&objects[0]]);
    node.start();
    site.freeze(&[]);
    node.execute("DELETE FROM t WHERE a = 7");
    wait_for_archive(&node);
    node.expect_log("the recovered database has passed its check");
    assert!(!node.data_dir.join("restoring").exists());
    assert!(bytes_stored(&site, "") < file.len() * 11 / 10);
    assert_eq!(site.latest().unwrap().len() as u64, ROWS - 7);
}

#[test]
fn damage_in_a_backup_is_reported_after_the_recovery() {
    let site = Site::new();
    let mut node = site.node(&[], json!({}));
    node.start();
    assert_eq!(node.post("/boot", file(&site, TABLE)).status, 200);
    node.stop();
    let path = node.data_dir.join("db/2.sqlite");
    let mut bytes = fs::read(&path).unwrap();
    bytes[4096 * 100..][..4096].fill(0);
    fs::write(&path, bytes).unwrap();
    fs::remove_file(path.with_extension("sqlite-sums")).unwrap();
    node.set_flags(&["-auto-backup", &site.settings(archive_only())]);
    node.start();
    wait_for_archive(&node);
    drop(node);

    // A restart before the check doesn't make the cluster forget it.
    let mut node = site.start(&["-auto-restore"]);
    node.kill();
    node.start();
    node.wait_until(|node| problem(node, "damaged").is_some_and(|text| text.contains("page 101")));
    node.expect_log("as it was in the backup");
}

#[test]
fn a_large_load_is_uploaded_once() {
    let site = Site::new();
    let mut node = site.node(&["-auto-backup"], archive_only());
    node.start();
    node.execute("CREATE TABLE t AS SELECT 1 AS a");
    wait_for_archive(&node);
    node.execute("INSERT INTO t VALUES (2)");
    let timeline = node.status("auto_backups.history.line");
    let point = || format!("{}/{}", timeline.as_str().unwrap(), node.status("store.db_applied_index"));
    let before = point();
    let file = file(&site, TABLE);
    assert!(node.post("/db/load", &file).is_success());
    let loaded = point();
    node.execute("DELETE FROM t WHERE a = 7");
    assert_eq!(node.post("/auto-backup", "").status, 200);
    assert!(bytes_stored(&site, "/log/") < file.len() / 100);
    assert!(bytes_stored(&site, "") < file.len() * 11 / 10);
    assert_eq!(site.latest().unwrap().len() as u64, ROWS - 1);
    assert_eq!(site.restore(&before, json!({})), Ok(vec![1, 2]));
    assert_eq!(site.restore(&loaded, json!({})).unwrap().len() as u64, ROWS);
    for (flag, more) in [("-drill", &[][..]), ("-history", &["-prove"])] {
        let (is_done, said) = site.run(flag, archive_only(), more);
        assert!(is_done, "{said}");
    }

    // The older base backup must not stand in for that of the load.
    let (_, index) = loaded.split_once('/').unwrap();
    let pages = format!("/pages/{index:0>20}");
    let last = point();
    drop(node);
    for key in site.keys(&pages) {
        site.store.objects.remove(BUCKET, &key);
    }
    let (is_done, said) = site.run("-restore-from", archive_only(), &["-at", &last, "-query", "SELECT 1"]);
    assert!(!is_done && said.contains("is only in the base backup"), "{said}");
    assert!(said.lines().last().unwrap().contains(&pages), "the error doesn't name the lost object: {said}");
    site.store.objects.remove(BUCKET, site.keys("/base/").last().unwrap());
    for said in [site.latest().unwrap_err(), site.restore(&loaded, json!({})).unwrap_err()] {
        assert!(said.contains("is only in the base backup"), "{said}");
    }
    let (_, said) = site.run("-history", archive_only(), &[]);
    assert!(said.contains("missing") || said.contains("does not exist"), "{said}");
}

#[test]
fn an_undo_from_the_archive_reads_only_the_way_to_its_row() {
    for options in ["", "WITHOUT ROWID"] {
        let site = Site::new();
        // Small pages give the table hundreds of interior ones.
        let node = production(
            &site,
            &file(&site, &format!("PRAGMA page_size=2048; {TABLE} {options}; CREATE INDEX i ON t(-a)")),
        );
        // A replay needn't repeat this comparison, which reads every page.
        assert_eq!(node.post("/attest", "").status, 200);
        let write = &node.post("/db/execute?raft_index", r#"["DELETE FROM t WHERE a = 777"]"#).json()["raft_index"];
        assert_eq!(node.post("/auto-backup", "").status, 200);
        node.post("/snapshot", "");
        site.reads.pages.store(0, Ordering::Relaxed);
        assert_eq!(node.post(&format!("/db/restore?write={write}"), "").json()["complete"], true);
        let requests = site.reads.pages.load(Ordering::Relaxed);
        assert!(requests < 80, "{options}: {requests} requests");
        assert_eq!(node.query("SELECT count(*) FROM t"), [json!([ROWS])]);
    }
}

#[test]
fn a_check_reads_a_table_once_for_all_its_indexes() {
    let site = Site::new();
    let indexes: String = (0..10).map(|n| format!("; CREATE INDEX i{n} ON t(-a) WHERE a / 1000 = {n}")).collect();
    let file = file(&site, &format!("{TABLE}{indexes}"));
    let node = Node::started(&[]);
    assert_eq!(node.post("/boot", &file).status, 200);
    assert!(bytes_read(&node) < 8 * file.len(), "{} times", bytes_read(&node) / file.len());
}

#[test]
fn an_undo_in_a_small_table_without_a_key_leaves_the_rest_unread() {
    let site = Site::new();
    let file = file(&site, &format!("{TABLE}; CREATE TABLE notes AS SELECT 1 AS a"));
    let node = production(&site, &file);
    let write = &node.post("/db/execute?raft_index", r#"["UPDATE notes SET a = 2"]"#).json()["raft_index"];
    assert_eq!(node.post("/auto-backup", "").status, 200);
    node.post("/snapshot", "");
    let before = bytes_read(&node);
    assert_eq!(node.post(&format!("/db/restore?write={write}"), "").json()["complete"], true);
    let read = bytes_read(&node) - before;
    assert!(read < file.len() * 3 / 2, "{read} bytes");
    assert_eq!(node.query("SELECT a FROM notes"), [json!([1])]);
}
