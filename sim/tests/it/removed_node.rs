//! A node that was removed joins again.

use std::time::Duration;

use hyper::Method;
use tokio::time::sleep;

use crate::script::{self, form};

/// There are so many entries between the node's removal and its new membership that the node receives them in several
/// messages. It therefore applies its old removal before it sees that it is a member again.
#[test]
fn an_earlier_removal_stops_no_node() {
    script::machines(["n1", "r1"], |mut nodes| async move {
        nodes[1].flags = &["-raft-remove-shutdown"];
        form(&mut nodes).await;
        let [leader, replica] = &mut nodes;
        replica.kill().await;
        leader.call(Method::DELETE, "/remove", r#"{"id": "r1"}"#).await.unwrap();
        for value in 2..1_000 {
            leader.insert(value).await;
        }
        replica.join(leader).await;
        sleep(Duration::from_secs(15)).await;
        leader.insert(1_000).await;
        replica.wait_for_values(&Vec::from_iter(1..=1_000)).await;
    });
}
