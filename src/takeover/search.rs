//! Finds the other nodes of a takeover, and exchanges ballots with them. A ballot travels in the *hello*, the first
//! message on a connection between nodes.
//!
//! Members may have new addresses, for example because all containers were replaced at once. A node therefore tries the
//! addresses in its log, those in `-join`, those that discovery finds, and those of the nodes that have contacted it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::copies::Report;
use super::election::{Ballot, Choice, Seen};
use super::entry::{LogPosition, Member};
use super::survey::Node;
use rqlite_base::world::World;
use rqlite_peer::greeting::{self, Found};
use rqlite_peer::{Hello, proto};

const ANSWER_TIMEOUT: Duration = rqlite_peer::client::PROBE_TIMEOUT;

/// Time between two look-ups by discovery.
const LOOK_UP_INTERVAL: Duration = Duration::from_millis(500);

/// A node that can't reach a member announces itself after one in this many look-ups, on average. The choice is random,
/// so that the nodes take turns: Consul and etcd store only one address.
const ANNOUNCE_ONE_IN: u64 = 4;

/// Maximum number of addresses that are remembered because a node has called from them. The limit is needed because a
/// caller can claim any number of addresses.
const CALLERS_MAX: usize = 64;

/// The discovery of `-disco-mode`.
pub trait Finder: Send + Sync {
    /// Returns the addresses that discovery knows now, each with the id of its node. The id is empty if it isn't known.
    fn look_up(&self) -> BoxFuture<'_, BTreeMap<String, String>>;

    /// Publishes this node's address, for the kinds of discovery that only know what nodes tell them.
    fn announce(&self) -> BoxFuture<'_, ()>;
}

pub(crate) struct Search<'a> {
    world: &'a World,
    own: &'a Node,
    /// `-join`
    join: &'a [String],
    finder: Option<&'a dyn Finder>,
    /// The members as rqlite knew them.
    members: Vec<Member>,
    /// The addresses of nodes that have called this one as one of their members. If this node's log is behind, it may
    /// not list them.
    callers: Mutex<BTreeSet<String>>,
    found: Mutex<Discovered>,
}

/// The last result of discovery.
#[derive(Default)]
struct Discovered {
    /// The id of the node at each address.
    ids: BTreeMap<String, String>,
    /// `None` until discovery has been asked.
    at: Option<Instant>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(
        world: &'a World,
        own: &'a Node,
        join: &'a [String],
        finder: Option<&'a dyn Finder>,
        members: Vec<Member>,
    ) -> Self {
        Self { world, own, join, finder, members, callers: Mutex::default(), found: Mutex::default() }
    }

    /// Asks all other nodes for their hellos, and updates the addresses in `members`. Returns the answers by node id.
    pub(crate) async fn ask_all(&self, members: &mut [Member]) -> BTreeMap<String, Seen> {
        let own = self.own;
        let has_looked_up = self.look_up().await;
        let callers = self.callers.lock().clone();
        let mut ids: BTreeMap<_, _> = self.join.iter().chain(&callers).map(|it| (it.clone(), String::new())).collect();
        ids.extend(self.found.lock().ids.clone());
        let others = self.members.iter().chain(&*members).filter(|member| member.id != own.id);
        ids.extend(others.map(|member| (member.address.clone(), member.id.clone())));
        ids.remove(&own.raft_addr);
        let asked = ids.iter().map(|(address, id)| async move {
            let takeover = Some(proto::Takeover { callee: id.clone(), ..Default::default() });
            let ours = Hello { raft_addr: own.raft_addr.clone(), takeover, ..Hello::default() };
            timeout(ANSWER_TIMEOUT, greeting::meet(&*self.world.net, address, &ours)).await.ok().flatten()
        });
        let mut seen = BTreeMap::new();
        for ((address, id), found) in ids.iter().zip(join_all(asked).await) {
            let theirs = match found {
                Some(Found::Node(theirs)) if theirs.node_id != own.id => *theirs,
                Some(Found::Rqlite) if !id.is_empty() => {
                    seen.insert(id.clone(), Seen::Rqlite);
                    continue;
                }
                _ => continue,
            };
            match members.iter_mut().find(|member| member.id == theirs.node_id) {
                Some(member) if !theirs.raft_addr.is_empty() => member.address.clone_from(&theirs.raft_addr),
                _ if callers.contains(address) => {}
                _ => continue,
            }
            let state = match theirs.takeover {
                Some(takeover) => Seen::Waiting(ballot(takeover)),
                // The node has joined with an empty directory.
                None if theirs.takeover_incarnation.is_empty() => Seen::Running(theirs.incarnation),
                None => Seen::Running(theirs.takeover_incarnation),
            };
            seen.entry(theirs.node_id).or_insert(state);
        }
        // Announce this node only if no node is seen running. A running cluster, of rqlite or of this server, needs
        // discovery to name its leader, and the announcement would overwrite that.
        let are_all_waiting = seen.values().all(|seen| seen.ballot().is_some());
        let misses_one = members.iter().any(|member| member.id != own.id && !seen.contains_key(&member.id));
        if let Some(finder) = self.finder.filter(|_| has_looked_up && are_all_waiting && misses_one)
            && self.world.entropy.next_u64().is_multiple_of(ANNOUNCE_ONE_IN)
        {
            let _ = timeout(ANSWER_TIMEOUT, finder.announce()).await;
        }
        seen
    }

    /// Asks discovery if that is due. Returns whether it has answered.
    async fn look_up(&self) -> bool {
        let is_due = self.found.lock().at.is_none_or(|last| last.elapsed() >= LOOK_UP_INTERVAL);
        let Some(finder) = self.finder.filter(|_| is_due) else { return false };
        let found = timeout(ANSWER_TIMEOUT, finder.look_up()).await;
        let has_answered = found.is_ok();
        *self.found.lock() = Discovered { ids: found.unwrap_or_default(), at: Some(Instant::now()) };
        has_answered
    }

    /// Returns the hello for a node that has called with `theirs`.
    pub(crate) fn answer(&self, theirs: &Hello, ballot: Ballot) -> Hello {
        let own = self.own;
        let mut callers = self.callers.lock();
        if theirs.takeover.as_ref().is_some_and(|theirs| theirs.callee == own.id) && callers.len() < CALLERS_MAX {
            callers.insert(theirs.raft_addr.clone());
        }
        Hello {
            node_id: own.id.clone(),
            raft_addr: own.raft_addr.clone(),
            refusal: format!("refused: node {} is still taking over the data of rqlite", own.id),
            takeover: Some(message(ballot)),
            ..Hello::default()
        }
    }
}

fn message(Ballot { position, is_voter, foreign_keys, choice, last_write, vote, copy }: Ballot) -> proto::Takeover {
    let (candidate, incarnation) = choice.map(|choice| (choice.candidate, choice.incarnation)).unwrap_or_default();
    proto::Takeover {
        term: position.term,
        index: position.index,
        is_voter,
        candidate,
        incarnation,
        callee: String::new(),
        foreign_keys,
        write_term: last_write.term,
        write_index: last_write.index,
        vote: vote.unwrap_or_default(),
        is_copy_pending: copy == Report::Pending,
        is_undecided: copy == Report::Undecided,
        has_tables: matches!(copy, Report::Tables(_)),
        tables: if let Report::Tables(tables) = copy { tables } else { Vec::new() },
    }
}

fn ballot(message: proto::Takeover) -> Ballot {
    let proto::Takeover { term, index, is_voter, candidate, incarnation, foreign_keys, vote, .. } = message;
    Ballot {
        position: LogPosition { term, index },
        is_voter,
        foreign_keys,
        choice: (!candidate.is_empty()).then_some(Choice { candidate, incarnation }),
        last_write: LogPosition { term: message.write_term, index: message.write_index },
        vote: (!vote.is_empty()).then_some(vote),
        copy: match (message.has_tables, message.is_copy_pending) {
            (true, _) => Report::Tables(message.tables),
            (false, true) => Report::Pending,
            (false, false) if message.is_undecided => Report::Undecided,
            (false, false) => Report::Unknown,
        },
    }
}
