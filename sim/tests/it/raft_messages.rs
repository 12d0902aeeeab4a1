//! Sends Raft messages to a node one by one, in the roles of its leader and of a candidate. The answers show what the
//! node promises, and whether it keeps its promises across a restart.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use rqlite::peer::{Connection, Purpose};
use rqlite::raft::applied::Applied;
use rqlite::raft::convert::log_id;
use rqlite::raft::rpc::{Answer, Request};
use rqlite::raft::types::proto;
use rqlite::world::spawn;
use sim::world::disk::{PowerFailure, SimDisk};
use tokio::time::sleep;

use crate::single_port::{CALL_TIMEOUT, SinglePort};
use crate::single_store::{SingleStore, process};

const SPOOL: u64 = 1 << 20;
const LEASE: Duration = Duration::from_millis(500);

/// Node `1`, the node under test.
struct Callee {
    served: SingleStore,
    port: SinglePort,
}

impl Callee {
    async fn start(disk: SimDisk) -> Self {
        let served = SingleStore::start(disk, SPOOL).await;
        let port = SinglePort::open(&served.store, Purpose::Raft, Arc::new(served.store.raft_service()));
        Self { served, port }
    }

    /// Opens a connection from the node `id`.
    async fn call(&self, id: &str) -> Caller {
        Caller(self.port.connect(id).await)
    }
}

struct Caller(Connection);

impl Caller {
    async fn ask(&mut self, request: Request) -> Answer {
        let request: Bytes = proto::Request { kind: Some(request) }.encode_to_vec().into();
        let answer = self.0.call(request, CALL_TIMEOUT, CALL_TIMEOUT).await.expect("the node answers");
        proto::Answer::decode(answer).unwrap().kind.unwrap()
    }

    /// Asks for a vote as node `3`. Returns whether it was granted.
    async fn candidacy(&mut self, request: fn(proto::RequestVote) -> Request, is_transfer: bool) -> bool {
        let vote = proto::Vote { term: 2, node: "3".into(), committed: false };
        let last = Some((&log_id(1, 9)).into());
        let request = request(proto::RequestVote { vote: Some(vote), last, leadership_transfer: is_transfer });
        match self.ask(request).await {
            Answer::Vote(answer) => answer.granted,
            other => panic!("{other:?}"),
        }
    }
}

/// The vote of node `2`, which leads.
fn leader() -> Option<proto::Vote> {
    Some(proto::Vote { term: 1, node: "2".into(), committed: true })
}

/// The entries from `first` to `last`, all committed. The first one of the log names the members.
fn entries(first: u64, last: u64) -> Request {
    let ids = ["1", "2", "3"];
    let node = |id: &&str| proto::Node { id: id.to_string(), raft_addr: id.to_string(), ..Default::default() };
    let voters = proto::VoterSet { ids: ids.map(String::from).into() };
    let members = proto::Membership { configs: vec![voters], nodes: ids.iter().map(node).collect() };
    let entry = |index| proto::Entry {
        id: Some((&log_id(1, index)).into()),
        payload: (index == 0).then(|| proto::entry::Payload::Membership(members.clone())),
    };
    Request::Append(proto::AppendEntries {
        vote: leader(),
        previous: first.checked_sub(1).map(|index| (&log_id(1, index)).into()),
        committed: Some((&log_id(1, last)).into()),
        entries: (first..=last).map(entry).collect(),
        findings: None,
        trouble: None,
    })
}

/// Returns the disk of a node that follows node `2`, and has just answered it.
fn follower() -> SimDisk {
    process(async {
        let disk = SimDisk::new(1);
        let callee = Callee::start(disk.clone()).await;
        assert!(
            matches!(callee.call("2").await.ask(entries(0, 1)).await, Answer::Append(answer) if answer.refusal.is_none())
        );
        // While the process runs, the node keeps its promise not to vote for another candidate.
        assert!(!callee.call("3").await.candidacy(Request::PreVote, false).await);
        disk
    })
}

#[test]
fn a_node_that_restarts_keeps_its_promise_to_the_leader() {
    for request in [Request::PreVote, Request::Vote] {
        let disk = follower();
        process(async {
            let callee = Callee::start(disk).await;
            let mut candidate = callee.call("3").await;
            assert!(!candidate.candidacy(request, false).await, "the leader's lease may still be valid");
            sleep(LEASE).await;
            assert!(!candidate.candidacy(request, false).await, "the promise must last for the whole lease");
            // Now the heartbeat timeout is over, and other nodes ask for votes.
            sleep(LEASE * 15 / 16).await;
            assert!(candidate.candidacy(request, false).await);
        });
    }
}

#[test]
fn a_node_that_restarts_votes_at_once_if_its_leader_hands_over() {
    let disk = follower();
    process(async {
        let callee = Callee::start(disk).await;
        assert!(callee.call("3").await.candidacy(Request::Vote, true).await);
    });
}

#[test]
fn a_new_node_votes_at_once() {
    process(async {
        let callee = Callee::start(SimDisk::new(1)).await;
        assert!(callee.call("3").await.candidacy(Request::Vote, false).await);
    });
}

/// A node can answer that it doesn't want a snapshot. The leader treats that answer as a promise that the node has all
/// of the snapshot's entries durably.
#[test]
fn a_snapshot_is_unwanted_only_if_its_entries_are_durable() {
    let disk = follower();
    process(async {
        let callee = Callee::start(disk.clone()).await;
        let mut appends = callee.call("2").await;
        let mut snapshots = callee.call("2").await;
        disk.set_slowness(Duration::from_secs(1));
        let appending = spawn(async move { appends.ask(entries(2, 5)).await });
        callee.served.wait_for("the entries", || callee.served.store.consistency().commit_index() == 5).await;
        let applied = Applied { last_applied: Some(log_id(1, 5)), ..Applied::default() };
        let snapshot = proto::InstallSnapshot {
            vote: leader(),
            applied: Some(Box::new((&applied).into())),
            size: 4096,
            compressed: false,
            is_shared: false,
            requests: Vec::new(),
        };
        match snapshots.ask(Request::Snapshot(snapshot)).await {
            Answer::Snapshot(answer) => assert!(!answer.wanted),
            other => panic!("{other:?}"),
        }
        appending.abort();
    });
    disk.power_fail(PowerFailure::DropAll);
    disk.set_slowness(Duration::ZERO);
    process(async {
        let callee = Callee::start(disk).await;
        assert_eq!(callee.served.store.status().await["raft"]["last_log_index"], 5);
    });
}
