//! Tests the behaviour of openraft that this program relies on. If a test fails with a new version of openraft, the
//! code that the test's comment names has to change too.
//!
//! The nodes run in one process, on a paused clock that doesn't advance while they work. Their messages take no time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{ChangeMembers, EntryPayload};
use parking_lot::{Mutex, MutexGuard};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use super::consensus::config;
use super::log::Log;
use super::log::tests::suite::Machine;
use super::types::{Membership, Node, NodeId, Payload, TypeConfig, Vote};
use rqlite_base::world::lanes::{Job, Jobs, Lanes};
use rqlite_base::world::{World, runtime, spawn};
use rqlite_os as os;

type Raft = openraft::Raft<TypeConfig, Machine>;

const SECOND: Duration = Duration::from_secs(1);
const HEARTBEAT_TIMEOUT: Duration = SECOND;
const LEASE: Duration = Duration::from_millis(500);

/// Runs each job as a task, so that the clock stands still meanwhile.
struct Tasks;

impl Lanes for Tasks {
    fn start(&self, _: &str) -> Arc<dyn Jobs> {
        Arc::new(Self)
    }
}

impl Jobs for Tasks {
    fn submit(&self, job: Job) {
        spawn(async { job() });
    }
}

/// The nodes of a test. Cloning is cheap.
#[derive(Clone, Default)]
struct Nodes(Arc<Mutex<Cluster>>);

#[derive(Default)]
struct Cluster {
    directories: BTreeMap<NodeId, TempDir>,
    running: BTreeMap<NodeId, Raft>,
    isolated: BTreeSet<NodeId>,
    /// The address of each link that was created.
    links: Vec<String>,
}

/// A link from one node to another.
struct Link {
    nodes: Nodes,
    ends: [NodeId; 2],
}

impl Nodes {
    /// Starts a node, with its log if it ran before.
    async fn start(&self, id: &str) -> Raft {
        let world = World { lanes: Arc::new(Tasks), ..os::world() };
        let directory =
            self.state().directories.entry(id.into()).or_insert_with(|| tempfile::tempdir().unwrap()).path().to_owned();
        let log = Log::open(&world, &directory, Default::default(), |why| panic!("{why}")).unwrap();
        let config = Arc::new(config(HEARTBEAT_TIMEOUT, LEASE).validate().unwrap());
        let raft = Raft::new(id.into(), config, (self.clone(), id.into()), log, Machine::default()).await.unwrap();
        self.state().running.insert(id.into(), raft.clone());
        raft
    }

    /// Starts a cluster. Returns its leader, and the others.
    async fn form(&self, ids: &[&str]) -> (Raft, Vec<Raft>) {
        let mut all = join_all(ids.iter().map(|id| self.start(id))).await;
        let node = |raft: &Raft| (raft.node_id().clone(), Node::default());
        all[0].initialize(all.iter().map(node).collect::<BTreeMap<_, _>>()).await.unwrap();
        loop {
            sleep(SECOND / 10).await;
            let leads = all.iter().position(Raft::is_leader);
            if let Some(leads) = leads
                && write(&all[leads]).await.is_ok()
            {
                return (all.remove(leads), all);
            }
        }
    }

    fn isolate(&self, raft: &Raft) {
        self.state().isolated.insert(raft.node_id().clone());
    }

    fn heal(&self) {
        self.state().isolated.clear();
    }

    fn state(&self) -> MutexGuard<'_, Cluster> {
        self.0.lock()
    }
}

impl RaftNetworkFactory<TypeConfig> for (Nodes, NodeId) {
    type Network = Link;

    async fn new_client(&mut self, target: NodeId, node: &Node) -> Link {
        self.0.state().links.push(node.raft_addr.clone());
        Link { nodes: self.0.clone(), ends: [self.1.clone(), target] }
    }
}

impl Link {
    fn target(&self) -> Result<Raft, Unreachable<TypeConfig>> {
        let state = self.nodes.state();
        let is_cut = self.ends.iter().any(|end| state.isolated.contains(end));
        let target = state.running.get(&self.ends[1]).filter(|_| !is_cut);
        target.cloned().ok_or_else(|| Unreachable::from_string("isolated"))
    }
}

fn failed(error: impl std::error::Error + 'static) -> Unreachable<TypeConfig> {
    Unreachable::new(&error)
}

type Answer<T> = Result<T, RPCError<TypeConfig>>;

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Answer<AppendResult<TypeConfig>> {
        Ok(self.target()?.append_entries(request).await.map_err(failed)?)
    }

    async fn vote(&mut self, request: VoteRequest<TypeConfig>, _: RPCOption) -> Answer<VoteResponse<TypeConfig>> {
        Ok(self.target()?.vote(request).await.map_err(failed)?)
    }

    async fn pre_vote(&mut self, request: VoteRequest<TypeConfig>, _: RPCOption) -> Answer<VoteResponse<TypeConfig>> {
        Ok(self.target()?.pre_vote(request).await.map_err(failed)?)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> Answer<TransferLeaderResponse<TypeConfig>> {
        Ok(self.target()?.handle_transfer_leader(request).await.map_err(failed)?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        Ok(self.target()?.install_full_snapshot(vote, snapshot).await.map_err(failed)?)
    }
}

type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

/// Writes an entry. Returns its index.
async fn write(raft: &Raft) -> Result<u64, WriteError> {
    Ok(raft.client_write(Payload(Bytes::new())).await?.log_id.index)
}

fn assert_refused(written: Result<u64, WriteError>) {
    assert!(matches!(written, Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))), "{written:?}");
}

fn run<F: Future<Output = ()>>(test: impl FnOnce(Nodes) -> F) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(runtime::scope(1, test(Nodes::default())));
}

/// Because of this behaviour, `src/store/leadership/role.rs` checks by itself whether a quorum still answers, and ends
/// waiting requests when none does.
#[test]
fn a_leader_without_a_quorum_leads_on_and_its_writes_wait() {
    run(async |nodes| {
        let (leader, _) = nodes.form(&["a", "b", "c"]).await;
        nodes.isolate(&leader);
        assert!(timeout(60 * SECOND, write(&leader)).await.is_err());
        assert!(leader.is_leader());
        assert_refused(write(&leader).await);
    });
}

/// Because of this behaviour, `src/store/leadership/role.rs` counts a node as the leader only as long as this node
/// hears from it.
#[test]
fn a_follower_that_hears_nobody_still_names_its_leader() {
    run(async |nodes| {
        let (leader, others) = nodes.form(&["a", "b", "c"]).await;
        nodes.isolate(&others[0]);
        sleep(60 * SECOND).await;
        assert_eq!(others[0].current_leader().await.as_ref(), Some(leader.node_id()));
    });
}

/// [`crate::consensus::Error`] relies on this distinction, because only a write that was never proposed may be sent
/// again.
#[test]
fn a_write_that_is_refused_differs_from_one_whose_outcome_is_unknown() {
    run(async |nodes| {
        let (leader, others) = nodes.form(&["a", "b", "c"]).await;
        assert_refused(write(&others[0]).await);
        nodes.isolate(&leader);
        let pending = spawn({
            let leader = leader.clone();
            async move { write(&leader).await }
        });
        sleep(10 * SECOND).await;
        let successor = others.iter().find(|raft| raft.is_leader()).expect("the others have elected a leader");
        write(successor).await.unwrap();
        nodes.heal();
        let unknown = pending.await.unwrap();
        assert!(matches!(unknown, Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)))), "{unknown:?}");
    });
}

/// `src/store/membership/members.rs` relies on this behaviour: it waits until another node leads, even if the chosen
/// successor doesn't answer.
#[test]
fn a_leader_that_hands_over_writes_nothing_until_another_is_elected() {
    run(async |nodes| {
        let (leader, others) = nodes.form(&["a", "b", "c"]).await;
        nodes.isolate(&others[0]);
        leader.trigger().transfer_leader(others[0].node_id().clone()).await.unwrap();
        sleep(SECOND / 10).await;
        // A leader ignores an election that it starts itself.
        leader.trigger().elect(false).await.unwrap();
        sleep(SECOND / 10).await;
        assert!(leader.is_leader());
        assert_refused(write(&leader).await);
        sleep(5 * SECOND).await;
        // With its own timer on, openraft also lets the old leader campaign again. `src/raft/elections.rs` relies on
        // that.
        assert!(write(&others[1]).await.is_ok() || write(&leader).await.is_ok());
    });
}

/// The leader's lease relies on this behaviour (`config` in `src/raft/consensus.rs`).
#[test]
fn a_follower_elects_nobody_else_during_the_lease() {
    run(async |nodes| {
        let (leader, others) = nodes.form(&["a", "b", "c"]).await;
        let candidate = others[0].node_id();
        let voter = &others[1];
        let last = leader.metrics().borrow_watched().last_applied;
        let vote = async || {
            let term = voter.metrics().borrow_watched().current_term + 1;
            let request = VoteRequest::new(Vote::new(term, candidate.clone()), last);
            voter.vote(request).await.unwrap().vote_granted
        };
        // Isolate the other two nodes, so that they can neither hold an election nor renew the voter's lease.
        nodes.isolate(&leader);
        nodes.isolate(&others[0]);
        assert!(!vote().await);
        sleep(LEASE - SECOND / 4).await;
        assert!(!vote().await);
        sleep(HEARTBEAT_TIMEOUT).await;
        assert!(vote().await);
    });
}

/// `config` in `src/raft/consensus.rs` relies on this behaviour. A restarted leader that resumed its term could give
/// the index of an entry that it has lost to a different entry.
#[test]
fn a_leader_that_restarts_has_to_be_elected_again() {
    run(async |nodes| {
        let (raft, _) = nodes.form(&["a"]).await;
        let term = raft.metrics().borrow_watched().current_term;
        raft.shutdown().await.unwrap();

        let raft = nodes.start("a").await;
        assert!(!raft.with_raft_state(|state| state.server_state.is_leader()).await.unwrap());
        while write(&raft).await.is_err() {
            sleep(SECOND / 10).await;
        }
        assert_eq!(raft.metrics().borrow_watched().current_term, term + 1);
    });
}

/// Because of this behaviour, `Raft::membership` in `src/raft/consensus.rs` asks openraft's core instead of reading the
/// metrics.
#[test]
fn the_metrics_are_empty_until_the_core_runs() {
    run(async |nodes| {
        nodes.form(&["a"]).await.0.shutdown().await.unwrap();
        let raft = nodes.start("a").await;
        assert_eq!(raft.metrics().borrow_watched().membership_config.nodes().count(), 0);
        let nodes = raft.with_raft_state(|state| state.membership_state.effective().nodes().count());
        assert_eq!(nodes.await.unwrap(), 1);
    });
}

/// Because of this behaviour, `src/store/upkeep/checkpoint.rs` first tells Raft of a checkpoint, and then purges the
/// log.
#[test]
fn the_log_is_purged_only_up_to_a_known_snapshot() {
    run(async |nodes| {
        let (raft, _) = nodes.form(&["a"]).await;
        let index = write(&raft).await.unwrap();
        let purged = || raft.metrics().borrow_watched().purged.map(|id| id.index);
        raft.trigger().purge_log(index).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(purged(), None);
        raft.trigger().snapshot().await.unwrap();
        sleep(SECOND).await;
        raft.trigger().purge_log(index).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(purged(), Some(index));
    });
}

/// `Link` in `src/raft/network.rs` relies on this behaviour, because a link keeps the address that it was created with.
#[test]
fn a_new_address_makes_a_new_link() {
    run(async |nodes| {
        let (leader, others) = nodes.form(&["a", "b", "c"]).await;
        let moved = Node { raft_addr: "new".into(), ..Node::default() };
        let change = ChangeMembers::SetNodes(BTreeMap::from([(others[0].node_id().clone(), moved)]));
        leader.change_membership(change, true).await.unwrap();
        write(&leader).await.unwrap();
        assert!(nodes.state().links.contains(&"new".into()));
    });
}

/// `src/store/membership/recovery.rs` relies on this behaviour: a single entry ends a recovery, by keeping only the
/// last of the recovery's sets of voters.
#[test]
fn the_last_of_several_configurations_can_stay_alone() {
    run(async |nodes| {
        let (leader, _) = nodes.form(&["a", "b", "c"]).await;
        let change = async |configs: &[&[&str]]| {
            let configs = configs.iter().map(|ids| ids.iter().map(|id| NodeId::from(*id)).collect()).collect();
            let all = ["a", "b", "c"].map(|id| (NodeId::from(id), Node::default()));
            let membership = Membership::new(configs, BTreeMap::from(all)).unwrap();
            leader.append_membership(membership, EntryPayload::Blank, []).await
        };
        change(&[&["a"], &["b"], &["c"], &["a", "b", "c"]]).await.unwrap();
        change(&[&["a", "b", "c"]]).await.unwrap();
    });
}
