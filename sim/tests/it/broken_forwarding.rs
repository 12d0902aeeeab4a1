//! Requests that are interrupted between a follower and the leader.

use std::time::Duration;

use sim::clients::http::{CallOptions, Disconnect};

use crate::script::{
    self, CALL_TIMEOUT, CREATE, INSERT, NODES, NON_VOTER, Pair, VOTER, execute, hand_over, leader_position, retry_get,
    rows,
};

/// The follower forwards a write, and then receives nothing from the leader. When it gives up, it knows no leader. It
/// must not answer `leader not found`, which would promise that nothing was written.
#[test]
fn a_write_whose_answer_is_lost_is_not_called_refused() {
    script::cluster(1, &NODES, &[], async |mut nodes, _| {
        execute(&mut nodes[0], CREATE).await;
        let leader = leader_position(&mut nodes).await;
        let follower = (leader + 1) % NODES.len();
        // Use the connection to the leader once, so that the follower sends the next request on it without first
        // testing it.
        execute(&mut nodes[follower], CREATE).await;
        turmoil::partition_oneway(NODES[leader], NODES[follower]);

        let insert = INSERT;
        let answer = nodes[follower].post("/db/execute?timeout=4s", insert, CALL_TIMEOUT).await.unwrap();
        let text = answer.text();
        assert!(text.contains("error") && !text.contains("leader not found"), "{} {text}", answer.status);
        let rows = nodes[leader].get("/db/query?q=SELECT%20a%20FROM%20t", CALL_TIMEOUT).await;
        assert_eq!(rows.unwrap().json().unwrap()["results"][0]["values"][0][0], 1);
    });
}

/// The forwarding node can't reach the old leader, and then hears of the new leader. It must still have the request's
/// body to send there, even for a load.
#[test]
fn a_request_goes_on_to_a_new_leader_with_its_body() {
    script::cluster(1, &["n1", VOTER, NON_VOTER], &[], async |[mut old, mut new, mut replica], _| {
        for (path, body, count) in [("/db/execute", INSERT, 1), ("/db/load", "INSERT INTO t VALUES(2);", 2)] {
            hand_over(&mut old, "n1").await;
            execute(&mut replica, CREATE).await;
            // Let the connection become idle. An idle connection is tested before it is used, so the request is never
            // sent to the old leader.
            tokio::time::sleep(Duration::from_secs(2)).await;
            turmoil::hold("n1", NON_VOTER);
            let sent = replica.post(path, body, CALL_TIMEOUT);
            let (answer, ()) = tokio::join!(sent, hand_over(&mut new, VOTER));
            turmoil::release("n1", NON_VOTER);
            assert_eq!(rows(&mut new).await, count, "{path}");
            assert_eq!(answer.unwrap().status, 200, "{path}");
        }
    });
}

/// The leader transfers leadership while the SQL text of a load is arriving. If the text is short, the follower has
/// kept its beginning and can send it again. If the text is long, the follower hasn't, and the whole load must be
/// refused.
#[test]
fn a_load_that_was_partly_forwarded_goes_on_only_if_it_is_short() {
    script::cluster(1, &["n1", VOTER, NON_VOTER], &[], async |[mut old, mut new, mut replica], _| {
        for (kibibytes, status) in [(4_200, 503), (4_000, 200)] {
            hand_over(&mut old, "n1").await;
            execute(&mut replica, CREATE).await;
            let text = format!("INSERT INTO t VALUES(1);\n{}", format!("-- {:1020}\n", "").repeat(kibibytes));
            let sent = replica.post("/db/load", text, 2 * CALL_TIMEOUT);
            let later = async {
                tokio::time::sleep(Duration::from_millis(500)).await;
                hand_over(&mut new, VOTER).await;
            };
            assert_eq!(tokio::join!(sent, later).0.unwrap().status, status);
            assert_eq!(rows(&mut new).await, u64::from(status == 200));
        }
    });
}

/// The part that has arrived is valid SQL by itself, but it must not be loaded.
#[test]
fn a_text_that_breaks_off_between_two_statements_is_not_loaded() {
    script::pair(VOTER, async |Pair { mut leader, mut follower, .. }| {
        execute(&mut follower, CREATE).await;
        hand_over(&mut leader, "n1").await;
        retry_get(&mut follower, "/readyz?sync").await;
        // Pad the lines so that each chunk that the client sends ends with a complete line.
        let text = format!("{:1023}\n", "INSERT INTO t VALUES(1);").repeat(64);
        let disconnecting = CallOptions::new(CALL_TIMEOUT)
            .slow(Duration::from_millis(500))
            .disconnecting(Disconnect::Sending(text.len() / 2));
        assert!(follower.post("/db/load", text, disconnecting).await.is_err());
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(rows(&mut leader).await, 0);
    });
}
