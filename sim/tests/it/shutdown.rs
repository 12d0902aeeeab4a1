//! What happens to queued writes, and to undelivered changes, when a process ends, gracefully or not.

use std::time::Duration;

use sim::world::disk::{Counted, Error, Failure};
use tokio::time::sleep;

use crate::harness::undelivered_changes;
use crate::script::{self, CALL_TIMEOUT, NODES, execute, form, get, hand_over, retry_post, rows};

const INSERT: &str = r#"["INSERT INTO t VALUES(NULL)"]"#;

/// The batch is committed, but the leader hasn't applied it yet. Then the leader is killed, or its Raft stops because
/// its disk fails.
#[test]
fn a_queued_write_is_not_sent_again_if_its_leader_ends() {
    script::machines(NODES, async |mut nodes| {
        form(&mut nodes).await;
        let [n1, n2, _] = &mut nodes;
        for (count, error) in (2..).zip([None, Some(Error::Io), Some(Error::NoSpace)]) {
            hand_over(&mut n1.client, "n1").await;
            retry_post(&mut n2.client, "/db/execute?queue&wait", r#"["DELETE FROM t WHERE 0"]"#).await;
            n1.disk.hold_up("writer", Duration::from_secs(1));
            let queued = n2.client.post("/db/execute?queue&wait&timeout=20s", INSERT, CALL_TIMEOUT);
            let (queued, ()) = tokio::join!(queued, async {
                sleep(Duration::from_millis(500)).await;
                let Some(error) = error else { return n1.kill().await };
                n1.disk.arm(Failure { counted: Counted::Writes, path: "-wal".into(), after: 0, error });
            });
            n1.kill().await;
            n1.start().await;
            retry_post(&mut n2.client, "/db/execute?queue&wait", "[]").await;
            assert_eq!(rows(&mut n2.client).await, count, "{error:?}");
            assert_eq!(queued.unwrap().status, 500, "{error:?}");
        }
    });
}

/// The node knows no leader when it is asked to stop, but hears from one half a second later.
#[test]
fn a_node_that_stops_waits_for_a_leader_to_write_its_queue() {
    script::machines(NODES, async |mut nodes| {
        form(&mut nodes).await;
        let [n1, n2, _] = &mut nodes;
        ["n1", "n3"].into_iter().for_each(|node| turmoil::hold(node, "n2"));
        sleep(Duration::from_secs(3)).await;
        for (path, status) in [("/db/execute?queue", 503), ("/db/execute?queue&noleader", 200)] {
            assert_eq!(n2.client.post(path, INSERT, CALL_TIMEOUT).await.unwrap().status, status);
        }
        tokio::join!(n2.stop(), async {
            sleep(Duration::from_millis(500)).await;
            ["n1", "n3"].into_iter().for_each(|node| turmoil::release(node, "n2"));
        });
        assert_eq!(rows(&mut n1.client).await, 2);
    });
}

/// Only `n1` has the flag for change data capture, and nobody listens at its endpoint. The other nodes must keep the
/// changes while `n1` is down, even after their own restart, when they can't know which flags `n1` has.
#[test]
fn changes_are_kept_for_a_voter_that_is_down() {
    script::machines(NODES, async |mut nodes| {
        nodes[0].flags = &["-cdc-config=http://n1:9/changes"];
        form(&mut nodes).await;
        let [mut n1, mut n2, mut n3] = nodes;
        while get(&mut n1.client, "/status?key=store.cdc.enabled").await != true {}
        let insert = r#"["CREATE TABLE recorded(a)", "INSERT INTO recorded VALUES(1)"]"#;
        execute(&mut n1.client, insert).await;
        n1.kill().await;
        for is_restarted in [false, true] {
            if is_restarted {
                tokio::join!(n2.kill(), n3.kill());
                tokio::join!(n2.start(), n3.start());
            }
            assert_eq!(rows(&mut n2.client).await, 1);
            sleep(Duration::from_secs(5)).await;
            for node in [&mut n2, &mut n3] {
                let is_enabled = get(&mut node.client, "/status?key=store.cdc.enabled").await;
                assert_eq!(is_enabled, true, "restarted: {is_restarted}");
                assert!(undelivered_changes(&node.disk).contains("recorded"), "restarted: {is_restarted}");
            }
        }
    });
}
