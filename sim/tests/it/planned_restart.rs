//! A planned restart or a leadership transfer makes no client request fail. A request waits for a new leader only as
//! long as one can be expected.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use sim::clients::http::Client;
use sim::clients::stream::Stream;
use sim::database::execute::statement;
use sim::plan::conditions::Conditions;
use tokio::time::{Instant, sleep};

use crate::script::{self, CALL_TIMEOUT, Node, expect_success};

const COUNT: &str = r#"["UPDATE counter SET n = n + 1"]"#;
const READ: &str = r#"["SELECT n FROM counter"]"#;

/// What a client does again and again.
#[derive(Clone, Copy, Debug)]
enum Work {
    Execute,
    Queue,
    Read(&'static str),
    Backup,
    Load,
    /// These statements, each in a request of its own, on a new stream.
    Stream(&'static [&'static str]),
}

const IMMEDIATE: Work = Work::Stream(&["BEGIN IMMEDIATE", "UPDATE counter SET n = n + 1", "COMMIT"]);

const ALL: [Work; 13] = [
    Work::Execute,
    Work::Queue,
    Work::Read("weak"),
    Work::Read("linearizable"),
    Work::Read("strong"),
    Work::Backup,
    Work::Load,
    Work::Stream(&["UPDATE counter SET n = n + 1"]),
    Work::Stream(&["BEGIN", "UPDATE counter SET n = n + 1", "COMMIT"]),
    Work::Stream(&["BEGIN", "SELECT n FROM counter", "SELECT n FROM counter", "COMMIT"]),
    IMMEDIATE,
    IMMEDIATE,
    IMMEDIATE,
];

impl Work {
    /// Does the work, which must succeed. Returns by how much it has raised the counter.
    async fn run(self, client: &mut Client) -> u64 {
        match self {
            Self::Execute => expect_success(client, "/db/execute", COUNT).await,
            Self::Queue => expect_success(client, "/db/execute?queue&wait", COUNT).await,
            Self::Load => expect_success(client, "/db/load", "UPDATE counter SET n = n + 1;").await,
            Self::Read(level) => {
                expect_success(client, &format!("/db/query?level={level}"), READ).await;
                return 0;
            }
            Self::Backup => {
                let answer = client.get("/db/backup", CALL_TIMEOUT).await.unwrap();
                assert_eq!(answer.status, 200, "{}", answer.text());
                return 0;
            }
            Self::Stream(texts) => {
                let mut stream = Stream::new(client);
                for sql in texts {
                    let ran = stream.execute(&statement(sql, vec![])).await;
                    assert!(matches!(ran, Some(Ok(_))), "{sql} of {texts:?}: {ran:?}");
                    sleep(Duration::from_millis(30)).await;
                }
                return texts.iter().filter(|sql| sql.starts_with("UPDATE")).count() as u64;
            }
        }
        1
    }
}

/// While `event` happens, runs one client of `node` for each of `works`. Afterwards, each write must have been applied
/// exactly once.
async fn work_during(node: &Node, works: &[Work], event: impl Future<Output = ()>) {
    let mut checker = node.another_client();
    let reset = r#"["CREATE TABLE IF NOT EXISTS counter(n)", "DELETE FROM counter", "INSERT INTO counter VALUES(0)"]"#;
    expect_success(&mut checker, "/db/execute", reset).await;
    let is_over = Cell::new(false);
    let count = Cell::new(0);
    let work = async |work: &Work| {
        let mut client = node.another_client().patient(6);
        while !is_over.get() {
            let added = work.run(&mut client).await;
            count.set(count.get() + added);
            sleep(Duration::from_millis(20)).await;
        }
    };
    let event = async {
        sleep(Duration::from_millis(300)).await;
        event.await;
        is_over.set(true);
    };
    tokio::join!(join_all(works.iter().map(work)), event);
    let counted = checker.post("/db/query?level=strong", READ, CALL_TIMEOUT).await.unwrap().json().unwrap();
    assert_eq!(counted["results"][0]["values"][0][0], count.get());
}

/// Restarts the leader twice, while the clients of another node do `works`.
async fn restart_leaders(mut nodes: [Node; 3], works: &[Work]) {
    for _ in 0..2 {
        let leader = nodes.iter().position(Node::leads).expect("there is a leader");
        nodes.rotate_left(leader);
        let [leader, follower, _] = &mut nodes;
        let restart = async {
            leader.stop().await;
            leader.start().await;
            script::retry_get(&mut leader.client, "/readyz?sync").await;
        };
        work_during(follower, works, restart).await;
    }
}

#[test]
fn a_restart_of_the_leader_fails_no_request() {
    script::three_nodes("0..3", Conditions::default(), |nodes| restart_leaders(nodes, &ALL));
}

#[test]
fn a_restart_of_a_distant_leader_fails_no_request() {
    let far = Conditions { round_trip_ms: 150, bytes_per_second: None, sync_ms: 30 };
    script::three_nodes("0..2", far, |nodes| restart_leaders(nodes, &ALL[..9]));
}

/// The successor is elected with the vote of the stopping leader, and needs longer than its lease to open connections
/// to the third node. Until then, it has a quorum only with the stopping leader.
#[test]
fn a_stopping_leader_stays_until_its_successor_has_a_quorum_without_it() {
    let very_far = Conditions { round_trip_ms: 400, bytes_per_second: None, sync_ms: 0 };
    script::three_nodes("12..18", very_far, |nodes| restart_leaders(nodes, &[Work::Execute, Work::Execute]));
}

/// When a near follower stops, the answers of the distant ones can come later than the leader expects.
#[test]
fn a_commit_waits_while_the_quorum_is_late() {
    script::three_nodes("0..1", Conditions::default(), async |[leader, followers @ ..]| {
        let mut client = leader.another_client();
        // Only for a moment is the lease over while the node still counts as the leader.
        for delay in (400..560).step_by(10) {
            let mut stream = Stream::new(&mut client);
            stream.sequence(&format!("BEGIN IMMEDIATE; INSERT INTO t VALUES ({delay})")).await.unwrap().unwrap();
            followers.iter().for_each(|follower| turmoil::hold(follower.name(), leader.name()));
            let commit = async {
                sleep(Duration::from_millis(delay)).await;
                stream.sequence("COMMIT").await
            };
            let release = async {
                // The followers would wait longer for their leader.
                sleep(Duration::from_millis(800)).await;
                followers.iter().for_each(|follower| turmoil::release(follower.name(), leader.name()));
            };
            futures::join!(commit, release).0.unwrap().unwrap();
            sleep(Duration::from_secs(3)).await;
        }
    });
}

/// On slow disks, a checkpoint can keep a committed entry from being applied until well after its leader has resigned.
#[test]
fn a_committed_write_needs_no_leader_for_its_answer() {
    script::three_nodes("0..1", Conditions::default(), async |[mut leader, mut follower, other]| {
        leader.disk.hold_up("writer", Duration::from_millis(2_500));
        let lose_the_quorum = async {
            sleep(Duration::from_millis(200)).await;
            tokio::join!(follower.kill(), other.kill());
        };
        let began = Instant::now();
        tokio::join!(
            expect_success(&mut leader.client, "/db/execute", r#"["INSERT INTO t VALUES(2)"]"#),
            lose_the_quorum
        );
        assert!(began.elapsed() > Duration::from_secs(2), "the write wasn't held up");
        tokio::join!(follower.start(), other.start());
        follower.wait_for_values(&[1, 2]).await;
    });
}

#[test]
fn a_committed_write_does_not_wait_for_a_hung_writer_without_a_leader() {
    script::three_nodes("0..1", Conditions::default(), async |[mut leader, follower, other]| {
        leader.disk.hold_up("writer", Duration::from_secs(60));
        let lose_the_quorum = async {
            sleep(Duration::from_millis(200)).await;
            tokio::join!(follower.kill(), other.kill());
        };
        let write = leader.client.post("/db/execute", script::INSERT, Duration::from_secs(7));
        let answer = tokio::join!(write, lose_the_quorum).0.unwrap().text();
        assert!(answer.contains("leadership lost while committing log"), "{answer}");
    });
}

#[test]
fn a_transfer_fails_no_request_of_the_leaders_own_clients() {
    script::three_nodes("0..2", Conditions::default(), async |[leader, mut follower, _other]| {
        work_during(&leader, &ALL, expect_success(&mut follower.client, "/leader?wait", "")).await;
        assert!(!leader.leads());
    });
}

#[test]
fn a_stopping_leader_lets_its_own_client_commit() {
    script::three_nodes("0..1", Conditions::default(), async |[leader, mut follower, _other]| {
        let mut client = leader.another_client();
        let mut stream = Stream::new(&mut client);
        stream.execute(&statement("BEGIN", vec![])).await.unwrap().unwrap();
        let finish = async {
            for sql in ["INSERT INTO t VALUES(2)", "COMMIT"] {
                sleep(Duration::from_millis(500)).await;
                stream.execute(&statement(sql, vec![])).await.unwrap().unwrap();
            }
        };
        tokio::join!(leader.stop(), finish);
        follower.wait_for_values(&[1, 2]).await;
    });
}

#[test]
fn leadership_is_not_handed_to_a_voter_that_is_down() {
    script::three_nodes("0..2", Conditions::default(), async |[mut leader, second, third]| {
        third.lose().await;
        let terms = leader.terms();
        let to_third = async {
            let answer =
                leader.client.post("/leader?wait", json!({"id": third.name()}).to_string(), CALL_TIMEOUT).await;
            assert_eq!(answer.unwrap().text(), r#"{"error":"timeout"}"#);
        };
        work_during(&second, &[Work::Execute], to_third).await;
        assert_eq!(leader.terms(), terms, "the attempt has cost an election");
        let began = Instant::now();
        expect_success(&mut leader.client, "/leader?wait", "").await;
        assert!(second.leads() && began.elapsed() < Duration::from_millis(500), "{:?}", began.elapsed());
    });
}

#[test]
fn requests_wait_only_for_a_leader_that_was_lost_a_moment_ago() {
    script::three_nodes("0..1", Conditions::default(), async |[leader, mut follower, other]| {
        tokio::join!(leader.kill(), other.kill());
        let mut milliseconds_until_refused = async |path: &str, body: &'static str| {
            let began = Instant::now();
            assert_eq!(follower.client.post(path, body, CALL_TIMEOUT).await.unwrap().status, 503);
            began.elapsed().as_millis()
        };
        sleep(Duration::from_secs(1)).await;
        assert!((1_000..1_100).contains(&milliseconds_until_refused("/db/execute?timeout=1s", COUNT).await));
        assert!((2_800..3_100).contains(&milliseconds_until_refused("/db/execute", COUNT).await));
        assert!(milliseconds_until_refused("/db/execute", COUNT).await < 50);
        let pipeline = r#"{"requests": [{"type": "execute", "stmt": {"sql": "SELECT 1"}}]}"#;
        assert!((4_800..5_100).contains(&milliseconds_until_refused("/v3/pipeline", pipeline).await));
        assert!(milliseconds_until_refused("/v3/pipeline", pipeline).await < 50);
    });
}

#[test]
fn a_transaction_that_has_seen_nothing_goes_on_under_the_next_leader() {
    script::three_nodes("0..2", Conditions::default(), async |[mut leader, mut follower, _other]| {
        let mut clients = [(); 4].map(|()| follower.another_client());
        let [mut holder, mut waiter, mut idle, mut reader] = clients.each_mut().map(Stream::new);
        let run = async |stream: &mut Stream<'_>, sql: &str| stream.execute(&statement(sql, vec![])).await.unwrap();
        for stream in [&mut holder, &mut waiter, &mut idle, &mut reader] {
            run(stream, "BEGIN").await.unwrap();
        }
        run(&mut reader, "SELECT * FROM t").await.unwrap();
        run(&mut holder, "INSERT INTO t VALUES(9)").await.unwrap();
        // The holder keeps using the write lock for longer than the leadership transfer waits for it.
        let hold = async {
            while leader.leads() {
                let _ = run(&mut holder, "SELECT 1").await;
                sleep(Duration::from_millis(100)).await;
            }
        };
        let transfer = expect_success(&mut follower.client, "/leader?wait", "");
        tokio::join!(hold, transfer, async { run(&mut waiter, "INSERT INTO t VALUES(2)").await.unwrap() });
        run(&mut waiter, "COMMIT").await.unwrap();
        for sql in ["INSERT INTO t VALUES(3)", "COMMIT"] {
            run(&mut idle, sql).await.unwrap();
        }
        for lost in [&mut reader, &mut holder] {
            run(lost, "INSERT INTO t VALUES(4)").await.unwrap_err();
        }
        leader.wait_for_values(&[1, 2, 3]).await;
    });
}

/// With these timeouts, a leader looks at its quorum once a second, and has lost it after a fraction of that time.
#[test]
fn a_request_waits_for_a_successor_after_a_very_short_leadership() {
    script::machines(["n1", "n2"], async |mut nodes| {
        let flags = &["-raft-heartbeat-timeout=10s", "-raft-election-timeout=10s", "-raft-leader-lease-timeout=100ms"];
        nodes.iter_mut().for_each(|node| node.flags = flags);
        script::form(&mut nodes).await;
        turmoil::partition("n1", "n2");
        sleep(Duration::from_secs(120)).await;

        let terms = nodes[0].terms();
        turmoil::repair("n1", "n2");
        nodes[0].wait_for_leader(terms).await;
        sleep(Duration::from_millis(200)).await;
        turmoil::partition("n1", "n2");
        sleep(Duration::from_secs(2)).await;

        let leader = nodes.iter_mut().find(|node| node.leads()).expect("a node has been elected");
        let began = Instant::now();
        let answer = leader.client.post("/db/execute?timeout=10s", script::INSERT, CALL_TIMEOUT).await.unwrap();
        assert!(
            answer.status == 503 && began.elapsed() >= Duration::from_secs(10),
            "{:?}: {}",
            began.elapsed(),
            answer.text()
        );
    });
}
