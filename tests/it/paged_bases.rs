//! Base backups that consist of pages: how much they upload, how much a time-travel query fetches, and what happens if
//! an object is lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bucket::server::S3;
use bucket::{Faults, Outcome};
use harness::node::{Node, write_config};
use harness::wait::eventually;
use serde_json::json;
use tempfile::TempDir;

use crate::archive::{rqlited, wait_for_archive};
use crate::time_travel::{query, value};

/// Counts the requests that read pages.
#[derive(Default)]
struct PageReads(AtomicUsize);

impl Faults for PageReads {
    fn fate(&self, what: &'static str, key: &str) -> Outcome {
        self.0.fetch_add(usize::from(what == "GetObject" && key.contains("/pages/")), Ordering::Relaxed);
        Outcome::Done
    }
}

/// A node with a database of 20 MB. It keeps no recent past, so its earlier states are only in the object store.
struct Site {
    node: Node,
    store: S3,
    reads: Arc<PageReads>,
    config: String,
    directory: TempDir,
}

impl Site {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let reads = Arc::new(PageReads::default());
        let store = S3::start_with(reads.clone());
        let config = store.config("db.gz", json!({"history": {"every": "50ms", "base_every": "1ms"}}));
        let config = write_config(directory.path(), "backup.json", &config);
        let mut node = Node::new(directory.path(), &["-auto-backup", &config, "-recent-past", "0s"]);
        node.start();
        let site = Self { node, store, reads, config, directory };
        site.write("CREATE TABLE t AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 20000) SELECT 0 AS a, randomblob(900) AS b FROM n");
        site
    }

    /// Writes, and waits for a base backup. Returns its recovery point.
    fn write(&self, sql: &str) -> String {
        let index =
            self.node.post("/db/execute?raft_index", json!([sql]).to_string()).json()["raft_index"].as_u64().unwrap();
        eventually("there is a base backup", || {
            self.node.status("auto_backups.history.base_index").as_u64() >= Some(index)
        });
        wait_for_archive(&self.node);
        let history = self.node.status("auto_backups.history");
        format!("{}/{}", history["line"].as_str().unwrap(), history["base_index"])
    }

    /// Returns the bucket, the key and the size of each object of pages.
    fn pages(&self) -> Vec<(String, String, usize)> {
        let names = self.store.objects.names().into_iter().filter(|(_, key)| key.contains("/pages/"));
        let size = |bucket: &str, key: &str| self.store.objects.get(bucket, key).unwrap().body.len();
        names.map(|(bucket, key)| (bucket.clone(), key.clone(), size(&bucket, &key))).collect()
    }

    fn run(&self, flag: &str, more: &[&str]) -> Result<String, String> {
        let output = rqlited(&[&[flag, &self.config], more].concat());
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    fn query(&self, at: &str, sql: &str) -> Result<String, String> {
        self.run("-restore-from", &["-at", at, "-query", sql])
    }
}

#[test]
fn base_backups_and_queries_move_few_pages() {
    let mut site = Site::new();
    let stored = |site: &Site| site.pages().iter().map(|(.., size)| size).sum::<usize>();
    let whole = stored(&site);
    let then = site.write("UPDATE t SET a = 1 WHERE rowid % 2000 = 77");
    // After the restart, the node knows the last base backup only from the object store.
    site.node.kill();
    site.node.start();
    site.write("UPDATE t SET a = 2 WHERE rowid % 2000 = 77");
    assert!(stored(&site) - whole < whole / 100, "{} after {whole}", stored(&site));
    assert_eq!(value(&site.node, &then, "SELECT sum(a) FROM t"), 10);
    assert!(site.run("-history", &["-prove"]).unwrap().contains("is verified up to entry"));

    site.node.kill();
    site.reads.0.store(0, Ordering::Relaxed);
    assert_eq!(site.query(&then, "SELECT a FROM t WHERE rowid = 2077").as_deref(), Ok("a\n1\n"));
    assert!(site.reads.0.load(Ordering::Relaxed) < 15, "{:?}", site.reads.0);
    // A scan reads ahead, so it needs few requests.
    assert_eq!(site.query("latest", "SELECT sum(a) AS s FROM t").as_deref(), Ok("s\n20\n"));
    assert!(site.reads.0.load(Ordering::Relaxed) < 200, "{:?}", site.reads.0);
    // Scattered reads fetch the file in blocks, and each block only once.
    site.reads.0.store(0, Ordering::Relaxed);
    let scattered = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 40000) \
                     SELECT sum((SELECT a FROM t WHERE rowid = i * 7919 % 20000)) AS s FROM n";
    assert_eq!(site.query(&then, scattered).as_deref(), Ok("s\n20\n"));
    assert!(site.reads.0.load(Ordering::Relaxed) < 500, "{:?}", site.reads.0);
    let values = site.query(&then, "SELECT NULL AS a, '' AS b, 'x,\"y' AS c, x'0aff' AS d, 1.0 AS e; SELECT 2 AS f");
    assert_eq!(values.as_deref(), Ok("a,b,c,d,e\n,\"\",\"x,\"\"y\",X'0AFF',1.0\nf\n2\n"));
    for (sql, why) in
        [("DELETE FROM t", "attempt to change database"), ("SELECT * FROM u", "no such table: u"), (" ", "no SQL")]
    {
        assert!(site.query(&then, sql).is_err_and(|said| said.contains(why)), "{sql}");
    }
}

#[test]
fn a_lost_or_damaged_object_is_healed_from_the_local_file() {
    let site = Site::new();
    let then = site.write("UPDATE t SET a = 1 WHERE rowid = 1");
    let large: Vec<_> = site.pages().into_iter().filter(|(.., size)| *size >= 4 << 20).collect();
    for (number, (bucket, key, _)) in large.iter().take(2).enumerate() {
        let from = site.node.status("auto_backups.history.restorable_from");
        let base = site.node.status("auto_backups.history.base_index");
        let mut body = site.store.objects.get(bucket, key).unwrap().body.to_vec();
        body[1 << 20] ^= 1;
        match number {
            0 => site.store.objects.remove(bucket, key),
            _ => site.store.objects.put(bucket, key, body, Default::default()),
        }
        // The wording depends on whether the listing or the read that follows it misses the object.
        eventually("the gap is reported", || {
            site.node.log().lines().any(|line| line.contains("the log archive has a gap: ") && line.contains(key))
        });
        // Here every entry is followed by a base backup, so a new base backup may still be from before the gap was
        // reported. Wait for one that can be restored.
        eventually("the object is replaced", || {
            let history = site.node.status("auto_backups.history");
            let at = format!("{}/{}", history["line"].as_str().unwrap(), history["base_index"]);
            let file = site.directory.path().join(number.to_string());
            let _ = std::fs::remove_file(&file);
            let restore = || site.run("-restore-from", &["-at", &at, file.to_str().unwrap()]);
            let is_new = history["base_index"] != base && history["last_error"] == "" && history["gaps"] != json!([]);
            is_new && restore().is_ok_and(|said| !said.contains("/pages/"))
        });
        assert!(number > 0 || site.node.status("auto_backups.history.restorable_from") != from);
    }
    // The node can still answer, because its own file has the pages that haven't changed since. A query without the
    // node fails.
    assert_eq!(value(&site.node, &then, "SELECT sum(a) FROM t"), 1);
    assert!(site.query(&then, "SELECT sum(a) FROM t").is_err_and(|why| why.contains("/pages/")));
    site.write("UPDATE t SET a = 2");
    let answer = query(&site.node, &then, "SELECT sum(length(b)) FROM t").text();
    assert!(answer.contains("/pages/") && !answer.contains("values"), "{answer}");
}

#[test]
fn a_damaged_base_backup_is_named_although_an_older_one_serves() {
    let mut site = Site::new();
    site.write("UPDATE t SET a = 1 WHERE rowid = 1");
    site.node.kill();
    let (bucket, key, _) = site.pages().pop().unwrap();
    site.store.objects.remove(&bucket, &key);
    let listed = rqlited(&["-history", &site.config]);
    assert!(listed.status.success() && String::from_utf8_lossy(&listed.stderr).contains(&key), "{listed:?}");
    let drilled = rqlited(&["-drill", &site.config]);
    assert!(!drilled.status.success() && String::from_utf8_lossy(&drilled.stdout).contains(&key), "{drilled:?}");
    assert_eq!(site.query("latest", "SELECT a FROM t WHERE rowid = 1").as_deref(), Ok("a\n1\n"));
}
