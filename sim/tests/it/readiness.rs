//! A node is ready only if its requests can be served.

use std::time::Duration;

use hyper::Method;
use tokio::time::sleep;

use crate::script::{self, CALL_TIMEOUT, begin_with_table, form, retry_get};

/// The old leader keeps sending heartbeats to the one follower that it still reaches.
#[test]
fn a_follower_of_a_leader_without_a_quorum_is_not_ready() {
    script::cluster(1, &["n1", "n2", "n3", "n4", "n5"], &[], async |mut nodes, mut disks| {
        let names = begin_with_table(&mut nodes, &mut disks).await;
        let (minority, majority) = names.split_at(2);
        let pairs = || minority.iter().flat_map(|few| majority.iter().map(move |many| (*few, *many)));
        pairs().for_each(|(few, many)| turmoil::partition(few, many));
        while nodes[0].get("/readyz", CALL_TIMEOUT).await.unwrap().status == 200 {}
        let answer = nodes[1].get("/readyz", CALL_TIMEOUT).await.unwrap();
        assert_eq!((answer.status, answer.text().as_str()), (503, "[+]node ok\n[+]leader does not exist"));
        pairs().for_each(|(few, many)| turmoil::repair(few, many));
        retry_get(&mut nodes[1], "/readyz").await;
    });
}

/// A tool for rolling restarts stops the last old node as soon as the second upgraded node is ready. Here that node
/// first hears from its leader in the middle of a call of `/readyz`. It hasn't asked the leader yet whether the cluster
/// is changing its SQLite, so it must not report that it is ready.
#[test]
fn a_node_is_ready_only_after_it_has_asked_its_leader() {
    script::machines(["n1", "n2", "n3"], |mut nodes| async move {
        form(&mut nodes).await;
        // Slow the leader's checkpoints down, so that it takes long to send its database.
        nodes[0].slow_down("checkpoint", Duration::from_secs(5));
        for at in [1, 2] {
            nodes[at].stop().await;
            nodes[0].insert(10 + at as u64).await;
            let node = &mut nodes[at];
            node.version.extensions = Some(1);
            turmoil::hold("n1", node.name());
            node.start().await;
            while node.call(Method::GET, "/status?key=store.raft.state", "").await.is_err() {}
            node.slow_down("reader", Duration::from_secs(2));
            let name = node.name().to_string();
            tokio::spawn(async move {
                sleep(Duration::from_millis(100)).await;
                turmoil::release("n1", name);
            });
            while node.call(Method::GET, "/readyz", "").await.is_err() {}
            node.speed_up();
        }
        nodes[0].kill().await;
        nodes[1].insert(2).await;
    });
}
