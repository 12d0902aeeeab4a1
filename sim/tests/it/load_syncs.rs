//! A load must need only a few fsyncs. A disk may take seconds for each fsync, and most fsyncs of a load happen one
//! after the other.

use std::time::Duration;

use sim::world::disk::SimDisk;

use crate::harness::database_file;
use crate::script::{self, execute, retry_get};

/// With this seed, the files of the log have their usual size.
const SEED: u64 = 1;

/// Megabytes of the loaded file.
const MEGABYTES: u32 = 40;

/// Maximum number of fsyncs that a node may need for the load, including those of the checkpoints that are due
/// meanwhile.
const SYNCS_MAX: u64 = 32;

#[test]
fn a_load_waits_for_few_syncs() {
    script::cluster(SEED, &["n1", "n2"], &[], async |[mut leader, mut follower], disks| {
        execute(&mut leader, r#"["CREATE TABLE IF NOT EXISTS old(id)"]"#).await;
        retry_get(&mut follower, "/readyz?sync").await;
        let file = file();
        let syncs = || disks.each_ref().map(SimDisk::syncs);
        let before = syncs();
        let loaded = follower.post("/db/load", file, Duration::from_secs(60)).await;
        let after = syncs();
        let loaded = loaded.expect("the node answers");
        assert_eq!(loaded.status, 200, "{}", loaded.text());
        let took = [0, 1].map(|node| after[node] - before[node]);
        assert!(took.iter().all(|syncs| (1..=SYNCS_MAX).contains(syncs)), "the nodes synced {took:?} times");
        retry_get(&mut follower, "/db/query?level=weak&q=SELECT%20count(*)%20FROM%20loaded").await;
    });
}

/// Returns a database file that isn't in WAL mode.
fn file() -> Vec<u8> {
    database_file(&format!(
        "CREATE TABLE loaded(b); INSERT INTO loaded
         WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < {MEGABYTES}) SELECT zeroblob(1000000) FROM n"
    ))
}
