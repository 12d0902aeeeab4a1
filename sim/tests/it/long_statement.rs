//! While a statement runs for two minutes on all nodes, only writes wait for it.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::script::{self, CREATE, INSERT, VOTER, execute, retry_get};

const STATEMENT: Duration = Duration::from_secs(120);

/// Requests that must be answered at once. A strong read isn't among them, because it goes through the log like a
/// write.
const REQUESTS: &[&str] = &[
    "/readyz",
    "/readyz?sync",
    "/status",
    "/nodes",
    "/leader",
    "/db/query?level=none&q=SELECT%20*%20FROM%20t",
    "/db/query?level=weak&q=SELECT%20*%20FROM%20t",
    "/db/query?level=linearizable&q=SELECT%20*%20FROM%20t",
];

/// With `-skip-entry`, the nodes have information to exchange on each new connection. That exchange mustn't need the
/// writer's lane: otherwise the leader would lose its follower as soon as a connection breaks during the statement.
///
/// The long timeouts keep the follower from starting an election while the connection is broken. A new leader would
/// have to wait for the end of the statement.
const FLAGS: &[&str] = &["-skip-entry=1000000", "-raft-heartbeat-timeout=4s", "-raft-election-timeout=4s"];

#[test]
fn a_long_statement_holds_up_nothing_but_writes() {
    script::cluster(1, &["n1", VOTER], FLAGS, async |mut clients, disks| {
        for client in &mut clients {
            execute(client, CREATE).await;
            retry_get(client, REQUESTS[6]).await;
        }
        let began = Instant::now();
        disks.iter().for_each(|disk| disk.hold_up("writer", STATEMENT));
        let short = Duration::from_secs(1);
        let write = clients[0].post("/db/execute", INSERT, short);
        assert!(write.await.is_err(), "the statement was to take long");

        let mut has_broken = false;
        while began.elapsed() < STATEMENT - Duration::from_secs(5) {
            for (client, name) in clients.iter_mut().zip(["n1", VOTER]) {
                for path in REQUESTS {
                    let after = began.elapsed();
                    let answer = client.get(path, short).await;
                    let answer = answer.unwrap_or_else(|error| panic!("{name} {path} after {after:?}: {error:?}"));
                    let body = answer.text();
                    assert_eq!(answer.status, 200, "{name} {path} after {after:?}: {body}");
                }
            }
            if !has_broken && began.elapsed() > STATEMENT / 2 {
                has_broken = true;
                turmoil::partition("n1", VOTER);
                sleep(Duration::from_millis(300)).await;
                turmoil::repair("n1", VOTER);
                sleep(Duration::from_secs(5)).await;
            }
            sleep(Duration::from_secs(1)).await;
        }
        execute(&mut clients[0], r#"["INSERT INTO t VALUES(2)"]"#).await;
    });
}
