//! Conflicts between transactions, and waits for the write lock, of kinds that rarely occur in random runs.

use std::time::Duration;

use serde_json::{Value, json};
use sim::clients::stream::Stream;
use sim::database::execute::statement;

use crate::script::{self, CREATE, INSERT, Pair, VOTER, execute, get};

/// The other write changes only what the transaction has read, and nothing that it writes. In a random run, the writes
/// usually conflict as well, which would hide a missing check of the reads.
#[test]
fn a_transaction_whose_read_is_outdated_is_not_committed() {
    script::pair(VOTER, async |Pair { mut leader, mut follower, .. }| {
        execute(&mut leader, CREATE).await;
        execute(&mut leader, r#"["CREATE TABLE counted(n)"]"#).await;
        let mut stream = Stream::new(&mut follower);
        let mut run = async |sql: &str| stream.execute(&statement(sql, vec![])).await.unwrap();
        for is_outdated in [false, true] {
            for sql in ["BEGIN CONCURRENT", "SELECT count(*) FROM t", "INSERT INTO counted VALUES(0)"] {
                run(sql).await.unwrap();
            }
            if is_outdated {
                execute(&mut leader, INSERT).await;
            }
            let committed = run("COMMIT").await;
            assert_eq!(committed.is_err(), is_outdated, "{committed:?}");
        }
        let counted = get(&mut leader, "/db/query?q=SELECT+count(*)+FROM+counted").await;
        assert_eq!(counted["results"][0]["values"][0][0], 1);
    });
}

/// If each abandoned request held the lock until its idle timeout, clients that time out would never commit again.
#[test]
fn requests_whose_clients_have_hung_up_keep_nobody_waiting() {
    const FLAGS: &[&str] = &["-write-lock-idle-timeout=1h", "-write-lock-timeout=1h"];
    const WRITE: &str = "INSERT INTO t VALUES(1)";
    const PATIENCE: Duration = Duration::from_millis(500);
    script::cluster(1, &["n1", VOTER], FLAGS, async |[mut leader, mut follower], _| {
        execute(&mut leader, CREATE).await;
        let mut holder = Stream::new(&mut leader);
        holder.sequence("BEGIN IMMEDIATE").await.unwrap().unwrap();

        // Test both nodes, because the client's disconnect has to reach the leader through a follower too.
        let baton = holder.baton;
        let mut abandoned = Vec::new();
        for client in [&mut leader, &mut follower] {
            let mut stream = Stream::new(client);
            stream.sequence("BEGIN").await.unwrap().unwrap();
            let request = json!({"baton": stream.baton, "requests": [{"type": "sequence", "sql": WRITE}]}).to_string();
            assert!(client.post("/v3/pipeline", request.clone(), PATIENCE).await.is_err(), "it waits for the lock");
            abandoned.push(request);
        }
        let mut holder = Stream { client: &mut leader, baton };
        // These statements give the last disconnect time to reach the leader.
        for _ in 0..3 {
            holder.sequence("SELECT 1").await.unwrap().unwrap();
        }
        holder.sequence("COMMIT").await.unwrap().unwrap();
        let written = leader.post("/db/execute", INSERT, PATIENCE).await;
        assert!(written.is_ok_and(|answer| answer.status == 200), "an abandoned transaction has the lock");

        // A client that goes on with another statement must learn that the first one is missing.
        let baton = serde_json::from_str::<Value>(&abandoned[1]).unwrap()["baton"].take();
        let other = Stream { client: &mut follower, baton }.sequence("INSERT INTO t VALUES(2)").await;
        assert_eq!(other.unwrap().unwrap_err().code, "SQLITE_BUSY");

        // A client that sends its request again gets the answer, and can still commit.
        let answer = follower.post("/v3/pipeline", abandoned.remove(0), PATIENCE).await.unwrap().json().unwrap();
        let mut resumed = Stream { client: &mut follower, baton: answer["baton"].clone() };
        resumed.sequence("COMMIT").await.unwrap().unwrap();
        assert_eq!(script::rows(&mut leader).await, 2);
    });
}
