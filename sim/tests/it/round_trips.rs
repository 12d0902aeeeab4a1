//! Counts how often a request crosses the network, and whether it opens a new connection. Every network segment takes
//! the same time here ([`LATENCY`]), so the duration of a request shows both. Other work occasionally adds a delay, so
//! only the shortest of many calls counts.

use std::time::Duration;

use hyper::Method;
use sim::clients::http::Client;
use tokio::time::Instant;

use crate::script::{self, CREATE, INSERT, LATENCY, NON_VOTER, Pair, execute, retry_get};

const READ: &str = "/db/query?level=weak&q=SELECT%20*%20FROM%20t";

#[test]
fn a_forwarded_request_takes_one_round_trip_more_and_connections_stay() {
    script::pair(NON_VOTER, async |Pair { mut leader, mut follower, .. }| {
        execute(&mut leader, CREATE).await;
        retry_get(&mut follower, READ).await;
        for (method, path, body) in [
            (Method::GET, READ, ""),
            (Method::GET, "/db/query?level=linearizable&q=SELECT%20*%20FROM%20t", ""),
            (Method::POST, "/db/execute", INSERT),
        ] {
            let direct = shortest(&mut leader, &method, path, body).await;
            let forwarded = shortest(&mut follower, &method, path, body).await;
            assert_eq!((direct, forwarded - direct), (2 * LATENCY, 2 * LATENCY), "{method} {path}");
        }
        // A client may keep an idle connection for as long as it likes. (The two minutes are simulated time.)
        tokio::time::sleep(Duration::from_secs(120)).await;
        let began = Instant::now();
        retry_get(&mut leader, READ).await;
        assert!(began.elapsed() < 4 * LATENCY, "the idle connection was not used again");
    });
}

/// Returns the time that a request takes on an open connection: the shortest of 20 calls.
async fn shortest(client: &mut Client, method: &Method, path: &str, body: &'static str) -> Duration {
    let mut shortest = Duration::MAX;
    for _ in 0..20 {
        let began = Instant::now();
        let answer = client.call(method.clone(), path, body, Duration::from_secs(5)).await;
        assert_eq!(answer.expect("the node answers").status, 200);
        shortest = shortest.min(began.elapsed());
    }
    shortest
}
