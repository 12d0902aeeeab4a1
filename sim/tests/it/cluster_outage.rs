//! During an outage, the cluster gives nothing up too early. It doesn't drop a queued write while there is no leader,
//! and it doesn't reap an unreachable node before the timeout.

use std::time::Duration;

use sim::clients::http::Client;
use tokio::time::sleep;

use crate::script::{
    self, CALL_TIMEOUT, CREATE, INSERT, NON_VOTER, Pair, VOTER, execute, get, hand_over, retry_get, retry_post, rows,
};

/// The outage lasts several times as long as any timeout of the queue.
#[test]
fn a_queued_write_waits_for_a_leader_however_long() {
    script::pair(VOTER, async |Pair { mut leader, mut follower, .. }| {
        execute(&mut leader, CREATE).await;
        turmoil::partition("n1", VOTER);
        sleep(Duration::from_secs(10)).await;
        for node in [&mut leader, &mut follower] {
            let queued = node.post("/db/execute?queue&noleader", INSERT, Duration::from_secs(1)).await;
            assert_eq!(queued.unwrap().status, 200);
        }
        sleep(Duration::from_secs(130)).await;
        turmoil::repair("n1", VOTER);
        for node in [&mut leader, &mut follower] {
            retry_post(node, "/db/execute?queue&wait", "[]").await;
        }
        assert_eq!(rows(&mut leader).await, 2);
    });
}

/// Both disks are so full that the leader refuses all writes for a while, both from its own queue and from the queue of
/// its follower.
#[test]
fn a_queued_write_waits_until_the_leader_has_disk_space() {
    script::cluster(1, &["n1", VOTER], &[], async |[mut leader, mut follower], disks| {
        execute(&mut follower, CREATE).await;
        hand_over(&mut leader, "n1").await;
        // Leave less free space than the node's reserve.
        disks.iter().for_each(|disk| disk.set_size(Some(disk.used() + (20 << 20))));
        sleep(Duration::from_secs(2)).await;
        for node in [&mut leader, &mut follower] {
            let queued = node.post("/db/execute?queue&wait&timeout=3s", INSERT, CALL_TIMEOUT).await;
            assert_eq!(queued.unwrap().status, 408);
        }
        disks.iter().for_each(|disk| disk.set_size(None));
        for node in [&mut leader, &mut follower] {
            retry_post(node, "/db/execute?queue&wait", "[]").await;
        }
        assert_eq!(rows(&mut leader).await, 2);
    });
}

/// The first write blocks the queue, so the second write is still queued when its client gives up.
#[test]
fn a_queued_write_happens_although_nobody_waits_any_more() {
    script::pair(VOTER, async |Pair { mut leader, .. }| {
        execute(&mut leader, CREATE).await;
        turmoil::partition("n1", VOTER);
        sleep(Duration::from_secs(10)).await;
        for _ in 0..2 {
            let queued = leader.post("/db/execute?queue&noleader&wait&timeout=1s", INSERT, CALL_TIMEOUT);
            assert_eq!(queued.await.unwrap().status, 408);
        }
        turmoil::repair("n1", VOTER);
        retry_post(&mut leader, "/db/execute?queue&wait", "[]").await;
        assert_eq!(rows(&mut leader).await, 2);
    });
}

/// The leader loses its quorum, but can still answer the node whose queue has sent the write. The entry is committed
/// later.
#[test]
fn a_forwarded_queued_write_is_not_sent_again_if_it_may_still_happen() {
    script::cluster(1, &["n1", VOTER, NON_VOTER], &[], async |[mut leader, _, mut replica], _| {
        execute(&mut replica, CREATE).await;
        hand_over(&mut leader, "n1").await;
        retry_post(&mut replica, "/db/execute?queue&wait", CREATE).await;
        turmoil::partition("n1", VOTER);
        let queued = replica.post("/db/execute?queue&wait&timeout=20s", INSERT, CALL_TIMEOUT).await;
        turmoil::repair("n1", VOTER);
        retry_post(&mut replica, "/db/execute?queue&wait", "[]").await;
        assert_eq!(rows(&mut leader).await, 1);
        assert_eq!(queued.unwrap().status, 500);
    });
}

#[test]
fn a_later_wait_hears_of_queued_writes_that_were_given_up() {
    script::cluster(1, &["n1", VOTER], &[], async |[mut leader, _], _| {
        execute(&mut leader, CREATE).await;
        hand_over(&mut leader, "n1").await;
        turmoil::partition("n1", VOTER);
        retry_post(&mut leader, "/db/execute?queue", INSERT).await;
        while script::get(&mut leader, "/debug/vars").await["http"]["queued_executions_failed"] == 0 {}
        turmoil::repair("n1", VOTER);
        execute(&mut leader, CREATE).await;
        for (body, status) in [(INSERT, 500), ("[]", 500), (INSERT, 200), ("[]", 200)] {
            let answer = leader.post("/db/execute?queue&wait", body, CALL_TIMEOUT).await.unwrap();
            assert_eq!((answer.status, answer.text().contains("may be lost")), (status, status == 500), "{body}");
        }
    });
}

/// A leader transfers leadership, and is elected again at once. In its new term, it has never heard from the read
/// replica, but it must wait for the whole timeout before it reaps the replica.
#[test]
fn a_node_that_leads_again_waits_before_it_reaps() {
    async fn members(node: &mut Client) -> usize {
        get(node, "/status?key=store.nodes").await.as_array().expect("it is a list").len()
    }
    let flags = &["-raft-reap-read-only-node-timeout=10s"];
    script::cluster(1, &["n1", "n2", NON_VOTER], flags, async |[mut n1, mut n2, mut r1], _| {
        for node in [&mut n1, &mut n2, &mut r1] {
            retry_get(node, "/readyz?sync").await;
        }
        hand_over(&mut n1, "n1").await;
        sleep(Duration::from_secs(12)).await;
        // The leader checks for members to reap once a second. In some of these rounds, both transfers fall between two
        // checks, so the check never sees that the node had stopped leading.
        for _ in 0..4 {
            ["n1", "n2"].into_iter().for_each(|node| turmoil::partition(node, NON_VOTER));
            hand_over(&mut n1, "n2").await;
            hand_over(&mut n2, "n1").await;
            sleep(Duration::from_secs(4)).await;
            assert_eq!(members(&mut n1).await, 3);
            ["n1", "n2"].into_iter().for_each(|node| turmoil::repair(node, NON_VOTER));
            sleep(Duration::from_millis(8_000)).await;
        }
        ["n1", "n2"].into_iter().for_each(|node| turmoil::partition(node, NON_VOTER));
        sleep(Duration::from_secs(13)).await;
        assert_eq!(members(&mut n1).await, 2);
    });
}

/// The replica is lost right after each join, while the leader's last attempt to connect to it still hangs.
#[test]
fn a_node_that_joins_again_is_not_reaped_for_its_earlier_absence() {
    script::machines(["n1", NON_VOTER], async |[mut leader, mut replica]| {
        leader.flags = &["-raft-reap-read-only-node-timeout=10s"];
        leader.start().await;
        for _ in 0..5 {
            replica.join(&leader).await;
            retry_get(&mut replica.client, "/readyz").await;
            replica.lose().await;
            sleep(Duration::from_secs(7)).await;
            assert_eq!(get(&mut leader.client, "/status?key=store.nodes").await.as_array().map(Vec::len), Some(2));
        }
    });
}
