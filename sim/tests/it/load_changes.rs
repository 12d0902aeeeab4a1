//! No node applies the entries before a load again. So the changes of rows that they have made must be durable by then.

use std::path::Path;

use hyper::Method;
use rqlite::world::Disk;
use sim::database::scratch::Scratch;
use sim::world::disk::PowerFailure;

use super::small_cluster::{self, get, hand_over, until};

/// Nobody listens at the endpoint, and no checkpoint is due.
const FLAGS: &[&str] = &["-cdc-config=http://n1:9/changes", "-raft-snap=10000", "-raft-snap-wal-size=0"];

#[test]
fn changes_from_before_a_load_outlive_the_power() {
    small_cluster::run(1, &["n1", "n2"], FLAGS, async |[mut node, mut follower], [_, disk]| {
        hand_over(&mut node, "n1").await;
        while get(&mut node, "/status?key=store.cdc.enabled").await != true {}
        until(
            &mut node,
            Method::POST,
            "/db/execute",
            r#"["CREATE TABLE t(a)", "INSERT INTO t VALUES('undelivered')"]"#,
        )
        .await;
        let scratch = Scratch::new();
        let database = scratch.open(b"").unwrap();
        database.connection.execute_batch("CREATE TABLE loaded(b)").unwrap();
        let loaded = node.call(Method::POST, "/db/load", database.into_bytes().into(), small_cluster::PATIENCE).await;
        assert_eq!(loaded.unwrap().status, 200);

        // The leader makes a checkpoint right after a load, but a follower doesn't.
        until(&mut follower, Method::GET, "/db/query?level=none&q=SELECT%20b%20FROM%20loaded", "").await;
        disk.power_fail(PowerFailure::DropAll);
        let directory = Path::new("/data/cdc");
        let kept = disk.list(directory).unwrap().into_iter().filter_map(|name| disk.content(&directory.join(name)));
        assert!(String::from_utf8_lossy(&kept.flatten().collect::<Vec<u8>>()).contains("undelivered"));
    });
}
