//! A node is ready only if its requests can be served.

use crate::script::{self, CALL_TIMEOUT, begin_with_table, retry_get};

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
