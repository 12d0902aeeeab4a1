//! A node that has lost its disk joins again with its id, and passes through the memberships of its predecessor.

use std::time::Duration;

use hyper::Method;
use tokio::time::sleep;

use crate::script::{self, NODES, expect_success, retry_get};

#[test]
fn a_replaced_first_node_does_not_lead_while_it_catches_up() {
    script::machines(NODES, async |[mut first, mut second, mut third]| {
        first.start().await;
        retry_get(&mut first.client, "/readyz").await;
        // More entries than the leader sends at once, so the first membership arrives well before the second. They
        // write nothing, so that part of the log also looks like that of a node that may begin anew.
        for _ in 0..1000 {
            expect_success(&mut first.client, "/db/execute", r#"["SELECT 1"]"#).await;
        }
        first.insert(1).await;
        for node in [&mut second, &mut third] {
            node.join(&first).await;
            node.wait_for_values(&[1]).await;
        }
        while third.status("store.raft.voter").await != true {}
        first.wipe().await;
        second.insert(2).await;

        first.join(&second).await;
        while first.status("store.nodes").await.as_array().is_none_or(Vec::is_empty) {}
        NODES[1..].iter().for_each(|other| turmoil::hold("n1", *other));
        for _ in ["while it runs", "after a restart"] {
            sleep(Duration::from_secs(5)).await;
            assert_eq!(first.status("store.nodes").await.as_array().unwrap().len(), 1);
            assert!(first.call(Method::POST, "/db/execute", r#"["DELETE FROM t WHERE 0"]"#).await.is_err());
            first.join(&second).await;
        }
        // It knows no other member that it could ask, and must refuse a recovery all the same.
        first.expect_refused_recovery().await;
        first.join(&second).await;
        NODES[1..].iter().for_each(|other| turmoil::release("n1", *other));
        first.wait_for_values(&[1, 2]).await;
    });
}

/// The node knows each of the others only by the address that now belongs to the other one.
#[test]
fn a_recovery_is_refused_although_the_running_nodes_have_exchanged_their_addresses() {
    script::machines(NODES, async |mut nodes| {
        script::form(&mut nodes).await;
        let [first, second, third] = nodes;
        third.kill().await;
        first.swap_addresses(&second).await;
        third.expect_refused_recovery().await;
    });
}
