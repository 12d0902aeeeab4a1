//! A node is removed, and joins again.

use std::time::Duration;

use hyper::Method;
use sim::nemesis::lasting::LastingFault;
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

#[test]
fn a_node_that_has_just_joined_is_not_reaped_before_its_first_answer() {
    script::machines(["n1", "r1"], |mut nodes| async move {
        nodes[0].flags = &["-raft-reap-read-only-node-timeout=8s"];
        form(&mut nodes[..1]).await;
        sleep(Duration::from_secs(10)).await;
        nodes[1].inject(LastingFault::SlowLinks(Duration::from_millis(400)), &nodes);
        let [leader, replica] = &mut nodes;
        replica.join(leader).await;
        sleep(Duration::from_secs(6)).await;
        leader.insert(2).await;
        replica.wait_for_values(&[1, 2]).await;
    });
}

/// The leader lists the node and calls it, but the entry that adds the node reaches no other voter.
#[test]
fn a_node_joins_again_if_the_entry_that_added_it_is_lost() {
    script::machines(["n1", "n2", "n3", "n4"], |mut nodes| async move {
        nodes[0].flags =
            &["-raft-heartbeat-timeout=20s", "-raft-election-timeout=20s", "-raft-leader-lease-timeout=20s"];
        form(&mut nodes).await;
        let join = format!("-join={},{}", nodes[0].raft_addr(), nodes[1].raft_addr()).leak();
        let [leader, second, third, removed] = &mut nodes;
        removed.kill().await;
        leader.call(Method::DELETE, "/remove", r#"{"id": "n4"}"#).await.unwrap();
        leader.insert(2).await;
        for follower in [&mut *second, third] {
            follower.wait_for_values(&[1, 2]).await;
        }
        second.kill().await;
        third.kill().await;
        removed.flags = vec!["-bootstrap-expect=4", join].leak();
        removed.start().await;
        sleep(Duration::from_secs(5)).await;
        assert_eq!(script::leader_id(&mut removed.client).await, "n1");
        leader.kill().await;
        second.start().await;
        third.start().await;
        second.insert(3).await;
        removed.wait_for_values(&[1, 2, 3]).await;
    });
}

/// The first attempt adds the node, but its answer is lost. By the second attempt, the node has the cluster's data.
#[test]
fn a_repeated_join_removes_no_member() {
    script::machines(["n1", "n2"], |mut nodes| async move {
        form(&mut nodes[..1]).await;
        nodes[1].inject(LastingFault::SlowLinks(Duration::from_millis(300)), &nodes);
        let [leader, joiner] = &mut nodes;
        joiner.flags = &["-join=n1:4002", "-join-interval=10s"];
        joiner.start().await;
        while leader.status("store.nodes").await[1].is_null() {}
        leader.insert(2).await;
        leader.start().await;
        sleep(Duration::from_secs(30)).await;
        let counters = &script::get(&mut leader.client, "/debug/vars").await["store"];
        assert_eq!([&counters["num_ignored_joins"], &counters["num_removed_before_joins"]], [1, 0]);
    });
}

/// The other voter still needs the leader's vote, and doesn't get it, because the leader's log is longer. So only the
/// node that is no member by its own log can be elected.
#[test]
fn the_leader_of_two_finishes_its_removal_that_the_other_has_missed() {
    script::machines(["n1", "n2"], |mut nodes| async move {
        form(&mut nodes).await;
        let [leaving, staying] = &mut nodes;
        staying.kill().await;
        leaving.call(Method::DELETE, "/remove", r#"{"id": "n1"}"#).await.unwrap_err();
        leaving.start().await;
        staying.start().await;
        staying.insert(2).await;
        leaving.kill().await;
        staying.insert(3).await;
        staying.wait_for_values(&[1, 2, 3]).await;
    });
}

/// The replica knows no leader, so it asks each member to remove it. The only one that answers has never heard of it.
/// The replica must not take that for a removal: `invariants::members` fails if it exits without an error.
#[test]
fn a_member_that_has_missed_a_join_confirms_no_removal() {
    script::machines(["n1", "n2", "n3", "r1"], |mut nodes| async move {
        nodes[3].flags = &["-raft-cluster-remove-shutdown"];
        form(&mut nodes[..3]).await;
        let [leader, second, _, replica] = &mut nodes;
        // The third voter keeps running, because after a restart it wouldn't know that its members are committed.
        turmoil::partition("n3", "n1");
        turmoil::partition("n3", "n2");
        replica.join(leader).await;
        replica.wait_for_values(&[1]).await;
        sleep(Duration::from_secs(1)).await;
        leader.kill().await;
        second.kill().await;
        sleep(Duration::from_secs(5)).await;
        replica.stop().await;

        leader.start().await;
        second.start().await;
        leader.insert(2).await;
        assert_eq!(leader.status("store.nodes").await[3]["id"], "r1");
    });
}

/// Two requests to remove `r2` wait for the removal of `r1`. Then one of them writes its entry, and the other one has
/// nothing left to change. It must not report a removal that no quorum has stored.
#[test]
fn neither_of_two_removals_succeeds_without_a_quorum() {
    script::machines(["n1", "n2", "r1", "r2"], |mut nodes| async move {
        form(&mut nodes).await;
        let remove = async |id: &str, after_ms: u64| {
            sleep(Duration::from_millis(after_ms)).await;
            let (mut client, body) = (nodes[0].another_client(), format!(r#"{{"id": "{id}"}}"#));
            let answer = client.call(Method::DELETE, "/remove", body, Duration::from_secs(3)).await;
            answer.is_ok_and(|answer| answer.status == 200)
        };
        let commit_only_the_first = async {
            turmoil::hold("n1", "n2");
            let release = async {
                sleep(Duration::from_millis(200)).await;
                turmoil::release("n1", "n2");
            };
            let (is_removed, ()) = tokio::join!(remove("r1", 0), release);
            turmoil::hold("n1", "n2");
            is_removed
        };
        assert_eq!(tokio::join!(commit_only_the_first, remove("r2", 100), remove("r2", 100)), (true, false, false));
    });
}
