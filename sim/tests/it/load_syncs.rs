//! A disk may take seconds for each sync, and most syncs of a load come one after the other. So there must be few of them.

use std::time::Duration;

use hyper::Method;
use sim::clients::http::Manner;
use sim::database::scratch::Scratch;
use sim::world::disk::SimDisk;

use super::small_cluster::{self, until};

/// With this seed, the files of the log have their usual size.
const SEED: u64 = 1;

/// Megabytes of the loaded file.
const MEGABYTES: u32 = 40;

/// How many syncs a node may need for it, with those of the checkpoints that are due meanwhile.
const SYNCS_MAX: u64 = 32;

#[test]
fn a_load_waits_for_few_syncs() {
    small_cluster::run(SEED, &["n1", "n2"], &[], async |[mut leader, mut follower], disks| {
        until(&mut leader, Method::POST, "/db/execute", r#"["CREATE TABLE IF NOT EXISTS old(id)"]"#).await;
        until(&mut follower, Method::GET, "/readyz?sync", "").await;
        let file = file();
        let syncs = || disks.each_ref().map(SimDisk::syncs);
        let before = syncs();
        let loaded = follower.call(Method::POST, "/db/load", file.into(), Manner::quick(Duration::from_secs(60))).await;
        let after = syncs();
        let loaded = loaded.expect("the node answers");
        assert_eq!(loaded.status, 200, "{}", String::from_utf8_lossy(&loaded.body));
        let took = [0, 1].map(|node| after[node] - before[node]);
        assert!(took.iter().all(|syncs| (1..=SYNCS_MAX).contains(syncs)), "the nodes synced {took:?} times");
        until(&mut follower, Method::GET, "/db/query?level=weak&q=SELECT%20count(*)%20FROM%20loaded", "").await;
    });
}

/// Returns a database file that isn't in WAL mode.
fn file() -> Vec<u8> {
    let scratch = Scratch::new();
    let database = scratch.open(b"").expect("the scratch disk never fails");
    let rows =
        "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < ?) SELECT zeroblob(1000000) FROM n";
    database.connection.execute_batch("CREATE TABLE loaded(b)").expect("the scratch disk never fails");
    let insert = format!("INSERT INTO loaded {rows}");
    database.connection.execute(&insert, [MEGABYTES]).expect("the scratch disk never fails");
    database.into_bytes()
}
