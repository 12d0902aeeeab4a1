//! Nodes lose their data, or are lost for good, and an operator recovers the others with `peers.json`
//! (`docs/design/hazards.md#h19`).

use std::path::Path;
use std::time::Duration;

use hyper::Method;
use rqlite::world::Event;
use sim::world::disk::{Counted, Error, Failure, PowerFailure};
use tokio::time::sleep;

use crate::script::{self, form, give_peers};

/// Long enough for several elections.
const ELECTIONS: Duration = Duration::from_secs(8);

/// After one follower has lost its data, only the leader has the last write. If the empty node voted, it could elect
/// the other follower, which lacks that write.
#[test]
fn a_node_that_comes_back_empty_does_not_vote_in_its_old_place() {
    script::machines(["n1", "n2", "n3"], |mut nodes| async move {
        form(&mut nodes).await;
        let [leader, emptied, behind] = &mut nodes;
        behind.kill().await;
        leader.insert(2).await;
        leader.kill().await;
        emptied.wipe().await;
        behind.start().await;
        emptied.join(leader).await;
        sleep(ELECTIONS).await;
        assert_ne!(behind.status("store.raft.state").await, "Leader");

        leader.start().await;
        leader.insert(3).await;
        for node in &mut nodes {
            node.wait_for_values(&[1, 2, 3]).await;
        }
    });
}

/// The follower acknowledges entries while the membership lacks its instance. The leader fills that in while the
/// follower is down.
#[test]
fn an_older_copy_of_a_disk_is_kept_out_right_after_a_recovery() {
    script::machines(["n1", "n2", "n3"], |mut nodes| async move {
        form(&mut nodes).await;
        give_peers(&nodes.each_ref()).await;
        for node in &nodes {
            node.start().await;
        }
        sleep(Duration::from_millis(200)).await;
        nodes.iter().for_each(|node| node.disk.keep());
        nodes[0].insert(2).await;
        let follower = nodes.iter_mut().find(|node| !node.leads()).unwrap();
        follower.wait_for_values(&[1, 2]).await;
        follower.kill().await;
        sleep(ELECTIONS).await;
        follower.disk.restore();
        follower.start().await;
        sleep(ELECTIONS).await;
        assert!(follower.count(Event::MemberKeptOut) > 0);
    });
}

/// A node that joins a recovered cluster first stores the name of the new incarnation.
#[test]
fn a_node_with_a_damaged_first_page_joins_a_recovered_cluster() {
    script::machines(["n1", "n2"], |mut nodes| async move {
        form(&mut nodes[..1]).await;
        give_peers(&[&nodes[0]]).await;
        let [first, joiner] = &mut nodes;
        joiner.join(first).await;
        sleep(Duration::from_secs(1)).await;
        assert!(joiner.disk.rot(Path::new("/data/db/1.sqlite"), 500_000));
        first.start().await;
        joiner.wait_for_values(&[1]).await;
    });
}

#[test]
fn a_second_recovery_with_the_same_file_keeps_out_the_nodes_of_the_first() {
    script::machines(["n1", "n2", "n3"], |mut nodes| async move {
        nodes[0].end_invariants();
        form(&mut nodes[..1]).await;
        give_peers(&[&nodes[0]]).await;
        form(&mut nodes).await;
        let [n1, n2, n3] = &mut nodes;
        n1.kill().await;
        n2.insert(2).await;
        n2.kill().await;
        n3.kill().await;

        give_peers(&[n1]).await;
        n1.start().await;
        n1.insert(3).await;
        // These two nodes elect a leader in a higher term, which still considers `n1` a member.
        n2.start().await;
        n3.start().await;
        n2.insert(4).await;
        sleep(Duration::from_secs(2)).await;
        n1.insert(5).await;
        n1.wait_for_values(&[1, 3, 5]).await;
        n2.wait_for_values(&[1, 2, 4]).await;
    });
}

/// A start with `peers.json` is interrupted at each change of `db.state` and of the directory `raft`. The node must
/// still end up in the same cluster as the other node, whose recovery wasn't interrupted.
#[test]
fn a_recovery_that_is_interrupted_ends_like_that_of_the_others() {
    script::machines(["n1", "n2"], |mut nodes| async move {
        nodes[0].end_invariants();
        form(&mut nodes).await;
        let [n1, n2] = &mut nodes;
        give_peers(&[n1, n2]).await;
        n1.disk.keep();
        n2.disk.keep();
        for (path, loses_power) in [("db.state", true), ("db.state", false), ("raft", true), ("raft", false)] {
            for after in 0.. {
                println!("interrupted after {after} changes of {path}; the power fails: {loses_power}");
                for node in [&*n1, &*n2] {
                    node.kill().await;
                    node.disk.restore();
                }
                n2.disk.arm(Failure { counted: Counted::Changes, path: path.into(), after, error: Error::PowerCut });
                n2.start().await;
                sleep(Duration::from_millis(200)).await;
                let is_over = n2.disk.disarm() > 0;
                n2.kill().await;
                if loses_power {
                    n2.disk.power_fail(PowerFailure::DropAll);
                }
                n2.start().await;
                n1.start().await;
                n1.insert(2).await;
                n2.wait_for_values(&[1, 2]).await;
                if is_over {
                    assert!(after > 1, "a recovery has only {after} changes of {path}");
                    break;
                }
            }
        }
    });
}

/// The membership change is in the log of the surviving node, but was never committed. It names a node that is lost.
#[test]
fn a_recovery_overrides_a_change_of_the_members_that_was_under_way() {
    script::machines(["n1", "n2", "n3"], |mut nodes| async move {
        nodes[0].end_invariants();
        for is_join in [false, true] {
            for node in &nodes {
                node.wipe().await;
            }
            form(&mut nodes[..if is_join { 2 } else { 3 }]).await;
            let [n1, n2, n3] = &mut nodes;
            let before = n1.status("store.raft.last_log_index").await;
            n2.kill().await;
            n3.kill().await;
            if is_join {
                n3.join(n1).await;
                sleep(Duration::from_secs(1)).await;
                n3.kill().await;
            } else {
                n1.call(Method::DELETE, "/remove", r#"{"id": "n3"}"#).await.unwrap_err();
            }
            let raft = n1.status("store.raft").await;
            assert!(raft["last_log_index"] != before && raft["commit_index"] == before, "{is_join}: {before} {raft}");

            give_peers(&[n1]).await;
            // The change stays in the log, so the second start finds it too.
            for value in [2, 3] {
                n1.start().await;
                n1.insert(value).await;
                assert_eq!(n1.status("store.nodes").await.as_array().map(Vec::len), Some(1));
                n1.kill().await;
            }
            n1.start().await;
            n1.wait_for_values(&[1, 2, 3]).await;
        }
    });
}
