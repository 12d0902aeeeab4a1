//! The interface through which `src/store` uses Raft. [`Raft`] proposes entries, changes the membership and purges the
//! log. [`RaftState`] shows the node's current Raft state. Both wrap the library openraft, which no code outside
//! `src/raft` uses.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures::future::{BoxFuture, MaybeDone, maybe_done};
use futures::{FutureExt, Stream, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{
    ChangeMembershipError, ClientWriteError, Fatal, InitializeError, LinearizableReadError, RaftError,
};
use openraft::impls::ProgressResponder;
use openraft::metrics::{RaftMetrics, RaftServerMetrics, WaitError};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::raft::{ClientWriteResponse, Precondition, WriteOption};
use openraft::type_config::alias::{OneshotReceiverOf, WatchReceiverOf};
use openraft::{ChangeMembers, Config, ConfigError, EntryPayload, ReadPolicy, SnapshotPolicy};
use tokio::sync::Notify;
use tokio::task::JoinError;

use super::contact::Contact;
use super::elections::Elections;
use super::log::Log;
use super::machine::{Machine, Response};
use super::network::Network;
use super::own_name::OwnName;
use super::snapshot::{SendError, SnapshotSender};
use super::state::{RaftState, Role};
use super::state_machine::{OnFatal, StateMachine};
use super::types::{CommittedLeaderId, LogId, Membership, Node, NodeId, Payload, StoredMembership, TypeConfig, Vote};
use rqlite_base::world::{Lane, World};
use rqlite_peer as peer;

/// How long a request that Raft has dropped waits to learn why.
const STOP_TIME_MAX: Duration = Duration::from_secs(1);

/// Why a request to Raft failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This node doesn't lead. Only this error guarantees that nothing was proposed (`docs/design/hazards.md#h14`).
    #[error("this node doesn't lead")]
    NotLeader,
    /// The outcome is unknown, and the entry may still be committed. Either another leader has removed the entry from
    /// this node's log, or this node had to skip the entry and only other nodes apply it.
    #[error("the entry was removed from the log")]
    Discarded,
    #[error(transparent)]
    Stopped(Box<Fatal<TypeConfig>>),
    /// The log or the database has failed.
    #[error(transparent)]
    Storage(#[from] io::Error),
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Raft didn't reach the expected state in time, or has stopped meanwhile.
    #[error(transparent)]
    Wait(#[from] WaitError),
    /// The cluster couldn't be formed, or its members couldn't be changed.
    #[error(transparent)]
    Membership(Box<dyn std::error::Error + Send + Sync>),
    #[error("node {0} isn't a member")]
    NotMember(NodeId),
    #[error(transparent)]
    Snapshot(#[from] SendError),
    #[error(transparent)]
    Shutdown(JoinError),
}

/// What Raft needs to start.
pub struct StartOptions<'a> {
    pub world: &'a World,
    pub name: OwnName,
    /// A follower that hears from no leader for this long asks for votes.
    pub heartbeat_timeout: Duration,
    /// A candidate waits this long before it asks again.
    pub election_timeout: Duration,
    /// How long a leader may rely on its leadership without a new answer from a quorum.
    pub lease_timeout: Duration,
    pub client: peer::Client,
    /// Whether snapshots are compressed on their way to other nodes.
    pub compresses: bool,
    pub log: Log,
    pub machine: Machine,
    pub on_fatal: OnFatal,
}

/// Raft on this node. Cloning is cheap.
#[derive(Clone)]
pub struct Raft {
    pub(super) core: openraft::Raft<TypeConfig, StateMachine>,
    pub name: Arc<OwnName>,
    /// Receiver of openraft's metrics. It is kept here because each request reads it.
    state: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    pub log: Log,
    pub machine: Lane<Machine>,
    pub(super) state_machine: StateMachine,
    pub network: Network,
    pub contact: Contact,
    /// How much disk space was missing for the last database that another node has offered.
    pub lacking_bytes: Arc<AtomicU64>,
    /// The number of the newest attempt at a recovery whose file a leader has offered to this node.
    pub offered_attempt: Arc<AtomicU64>,
    /// Notified when applying entries needs a checkpoint.
    pub checkpoint_due: Arc<Notify>,
}

/// An entry that was committed and applied here, with its response.
pub struct Proposed {
    pub index: u64,
    pub response: Response,
}

/// Tells whether a proposed entry is committed.
pub struct Commit(MaybeDone<OneshotReceiverOf<TypeConfig, LogId>>);

impl Commit {
    /// Whether this node knows by now that the entry is committed.
    pub fn is_known(&mut self) -> bool {
        (&mut self.0).now_or_never();
        matches!(self.0, MaybeDone::Done(Ok(_)))
    }
}

/// Watches this node's role, its term and the membership. Unlike [`RaftState`], these don't change with each entry. On
/// a follower, however, openraft also announces a change with each message of the leader.
pub struct RoleWatcher(WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>, Arc<OwnName>);

impl Raft {
    /// Applies the entries that were committed before this start, then starts Raft.
    pub fn start(start: StartOptions<'_>) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move {
            let StartOptions { world, name, heartbeat_timeout, election_timeout, lease_timeout, .. } = start;
            let StartOptions { client, compresses, mut log, machine, on_fatal, .. } = start;
            // If the node stopped right after a boot, the entries that the boot discarded may still be on disk.
            if let Some(void) = machine.applied().discarded_by_boot {
                log.purge_durably(void).await?;
            }
            let attestation = machine.attestation().clone();
            let machine = Lane::start(&*world.lanes, "writer", machine).vital();
            let checkpoint_due = Arc::<Notify>::default();
            let mut state_machine = StateMachine {
                machine: machine.clone(),
                log: log.clone(),
                checkpoint_due: checkpoint_due.clone(),
                catching_up: Arc::default(),
                apply_time: Arc::default(),
                on_fatal,
            };
            state_machine.replay().await?;
            let outgoing = Default::default();
            let source = SnapshotSender { world: world.clone(), machine: machine.clone(), outgoing, compresses };
            let elections = Elections::new(heartbeat_timeout, election_timeout);
            let network = Network::new(client, source, attestation, (heartbeat_timeout, lease_timeout), elections);
            // openraft's election timer is off, because `src/raft/elections.rs` decides when to start an election.
            let config = Config { enable_elect: false, ..config(heartbeat_timeout, lease_timeout) };
            let config = Arc::new(config.validate()?);
            let core =
                openraft::Raft::new(name.id.clone(), config, network.clone(), log.clone(), state_machine.clone())
                    .await?;
            let state = core.metrics();
            let contact = Contact::default();
            Ok(Self {
                core,
                name: Arc::new(name),
                lacking_bytes: Arc::default(),
                offered_attempt: Arc::default(),
                state,
                log,
                machine,
                state_machine,
                network,
                contact,
                checkpoint_due,
            })
        })
    }

    /// Returns the recent average time that the writer needs to apply one entry.
    pub fn apply_time(&self) -> Duration {
        self.state_machine.apply_time.lock().average()
    }

    /// Returns Raft's current state.
    pub fn state(&self) -> RaftState<'_> {
        RaftState(self.state.borrow_watched(), &self.name)
    }

    /// Whether this node leads, with or without a quorum.
    pub fn is_leader(&self) -> bool {
        self.state().role() == Role::Leader
    }

    /// Returns the membership from the last membership entry in the log. This asks openraft's core task instead of
    /// reading [`RaftState`], which is empty until that task runs.
    pub async fn membership(&self) -> Result<StoredMembership, Error> {
        Ok(self.core.with_raft_state(|state| (**state.membership_state.effective()).clone()).await?)
    }

    /// Returns the maximum number of entries that are sent to a follower at once.
    pub fn append_entries_max(&self) -> u64 {
        self.core.config().max_payload_entries
    }

    /// Returns a future that writes an entry, and waits until it is applied on this node. If the node loses its quorum
    /// before the [`Commit`], the future keeps waiting until the node has a quorum again.
    ///
    /// With a `term`, the entry is written only while this node leads in that term. In a later term, the error is
    /// [`Error::NotLeader`].
    pub fn propose(
        &self,
        term: Option<u64>,
        payload: Payload,
    ) -> (impl Future<Output = Result<Proposed, Error>>, Commit) {
        let (responder, committed, written) = ProgressResponder::new();
        let proposing = async move {
            let request = self.core.write(payload).responder(responder);
            match term {
                Some(term) => request.with_leader(CommittedLeaderId::new(term)).await?,
                None => request.await?,
            }
            let Ok(written) = written.await else { return Err(self.reason_for_no_response().await.into()) };
            let written = written?;
            fail_if_passed_over(Proposed { index: written.log_id.index, response: written.data })
        };
        (proposing, Commit(maybe_done(committed)))
    }

    /// Raft drops a request when it stops, and publishes the reason a moment later.
    async fn reason_for_no_response(&self) -> Fatal<TypeConfig> {
        let _ = tokio::time::timeout(STOP_TIME_MAX, self.stopped()).await;
        self.state.borrow_watched().running_state.clone().err().unwrap_or(Fatal::Stopped)
    }

    /// Writes several entries at once. Returns their responses in the same order.
    pub async fn propose_all(
        &self,
        payloads: impl IntoIterator<Item = Payload>,
    ) -> Result<impl Stream<Item = Result<Response, Error>> + Unpin, Error> {
        let written = self.core.client_write_many(payloads, WriteOption::default()).await?;
        Ok(written.map(|written| {
            let written = written??;
            Ok(fail_if_passed_over(Proposed { index: written.log_id.index, response: written.response })?.response)
        }))
    }

    /// Has a quorum confirm that this node leads. Then waits until everything committed so far is applied on this node,
    /// unless `is_up_to_date` returns true for the confirmed term.
    pub async fn confirm_leadership(&self, is_up_to_date: impl FnOnce(u64) -> bool) -> Result<(), Error> {
        let confirmed = self.core.get_read_linearizer(self.read_index()).await?;
        if !is_up_to_date(confirmed.read_log_id().log_id().leader_id.term) {
            confirmed.await_ready(&self.core).await?;
        }
        Ok(())
    }

    /// Has a quorum confirm that this node leads. Doesn't wait until the committed entries are applied.
    pub async fn confirm_quorum(&self) -> Result<(), Error> {
        self.core.get_read_linearizer(self.read_index()).await.map(drop)?;
        Ok(())
    }

    /// Returns the options for a confirmation by a quorum. The confirmation's heartbeat may first have to wait for the
    /// answer to the previous heartbeat, so openraft's default timeout of one lease is too short between distant nodes.
    fn read_index(&self) -> LinearizerOption {
        LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(4 * self.write_window())
    }

    /// Returns the *write window*: how long the leader accepts writes after it has sent a message that a quorum has
    /// answered.
    pub fn write_window(&self) -> Duration {
        Duration::from_millis(self.core.config().election_timeout_max)
    }

    /// Applies the entries that this node has skipped, if it is able to by now (`src/raft/machine/passed_over.rs`).
    pub async fn catch_up(&self) -> io::Result<()> {
        self.state_machine.catch_up().await
    }

    /// Waits until everything up to `index` is applied here.
    pub async fn wait_applied(&self, index: Option<u64>, timeout: Duration) -> Result<(), Error> {
        self.core.wait(Some(timeout)).applied_index_at_least(index, "applying the log").await?;
        Ok(())
    }

    /// Returns a watcher of this node's role, its term and the members.
    pub fn watch_role(&self) -> RoleWatcher {
        RoleWatcher(self.core.server_metrics(), self.name.clone())
    }

    /// Waits until Raft has stopped, and returns the reason.
    pub async fn stopped(&self) -> String {
        let mut changes = self.watch_role();
        while changes.next().await {}
        match &self.state.borrow_watched().running_state {
            Err(stopped) => format!("raft stopped: {stopped}"),
            Ok(()) => "raft stopped".into(),
        }
    }

    /// Stops Raft.
    pub async fn shutdown(&self) -> Result<(), Error> {
        self.core.shutdown().await.map_err(Error::Shutdown)
    }
}

/// Returns an error if this node has skipped the entry. Only other nodes apply such an entry, so this node can't know
/// its result.
fn fail_if_passed_over(proposed: Proposed) -> Result<Proposed, Error> {
    if proposed.response == Response::PassedOver { Err(Error::Discarded) } else { Ok(proposed) }
}

/// Elections.
impl Raft {
    /// Starts an election at once. Does nothing if this node leads.
    pub async fn elect(&self) -> Result<(), Error> {
        Ok(self.core.trigger().elect(false).await?)
    }

    /// Opens the connection that a transfer to the voter `to` needs. Between distant nodes, that takes more than a second.
    pub async fn prepare_transfer(&self, to: NodeId) {
        let node = self.state().membership().get_node(&to).cloned();
        if let Some(node) = node {
            self.network.connect_ahead(to, &node).await;
        }
    }

    /// Asks the voter `to` to take over leadership, and returns the term that the transfer ends. From now on this node
    /// accepts no writes in that term, even if `to` doesn't answer. If `to` doesn't take over, the other voters elect a
    /// leader once they no longer yield to it.
    pub async fn transfer_leadership(&self, to: NodeId) -> Result<u64, Error> {
        self.core.trigger().transfer_leader(to).await?;
        // openraft's core handles requests in order, so it answers this request only after the transfer has begun.
        let term = self.core.with_raft_state(|state| state.vote_ref().leader_id.term).await?;
        self.network.elections.note_transfer(term);
        Ok(term)
    }

    /// Switches the timer on or off with which a leader sends heartbeats by itself. It is on at the start.
    pub fn set_heartbeat_timer(&self, is_on: bool) {
        if is_on != self.core.runtime_config().is_tick_enabled() {
            self.core.runtime_config().tick(is_on);
        }
    }

    /// Sends heartbeats to all followers.
    pub async fn send_heartbeats(&self) -> Result<(), Error> {
        Ok(self.core.trigger().heartbeat().await?)
    }
}

/// Members.
impl Raft {
    /// Sends the last checkpoint to the member `id`, which has skipped entries and therefore lacks the current
    /// database.
    pub async fn share_database(&self, id: &str) -> Result<(), Error> {
        let id = NodeId::from(id);
        let vote = self.core.with_raft_state(|state| state.vote_ref().clone()).await?;
        let node = self.membership().await?.membership().get_node(&id).cloned();
        let node = node.ok_or_else(|| Error::NotMember(id.clone()))?;
        Ok(self.network.share_database(id, &node, vote).await?)
    }

    /// Forms a cluster in which all `members` are voters. If this node has already been part of a cluster, does nothing
    /// and returns false.
    pub async fn initialize(&self, members: BTreeMap<NodeId, Node>) -> Result<bool, Error> {
        match self.core.initialize(members).await {
            Ok(()) => Ok(true),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(false),
            Err(error) => Err(Error::Membership(error.into())),
        }
    }

    /// Tells a Raft that has no cluster yet of the last checkpoint, with its members. A start finds that by itself.
    pub async fn begin_at_checkpoint(&self) -> Result<(), Error> {
        // A running openraft takes a state only from a leader. No node has the empty id.
        let leader = Vote::new_committed(1, NodeId::from(""));
        self.core.install_full_snapshot(leader, self.state_machine.last_checkpoint().await).await?;
        Ok(())
    }

    /// Replaces the membership `current` with `next`. Returns false if the caller has to retry, because the membership
    /// is no longer `current` or can't be changed yet.
    pub fn change_members<'a>(
        &'a self,
        current: &'a StoredMembership,
        next: Membership,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            is_changed(self.core.append_membership(next, EntryPayload::Blank, [unchanged(current)]).await)
        })
    }

    /// Replaces the addresses and the data directory of the member `id`. Returns false as [`Raft::change_members`]
    /// does.
    pub fn update_member<'a>(
        &'a self,
        current: &'a StoredMembership,
        id: NodeId,
        node: Node,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let nodes = ChangeMembers::SetNodes(BTreeMap::from([(id, node)]));
            is_changed(self.core.change_membership_if(nodes, true, [unchanged(current)]).await)
        })
    }
}

/// Checkpoints. openraft calls them snapshots, and purges the log only up to a snapshot that it has been told of.
impl Raft {
    /// Tells Raft of the checkpoint at `index`, and waits until Raft knows of it.
    pub async fn register_checkpoint(&self, index: u64, timeout: Duration) -> Result<(), Error> {
        self.register(index, timeout, "registering the checkpoint").await
    }

    /// Asks Raft to purge the log up to `index`. Returns before the purge is done.
    pub async fn purge(&self, index: u64) -> Result<(), Error> {
        Ok(self.core.trigger().purge_log(index).await?)
    }

    /// Purges the log up to the boot at `index`, for which a checkpoint must exist. `timeout` applies separately to
    /// registering the checkpoint and to the purge.
    pub async fn purge_before_boot(&self, index: u64, timeout: Duration) -> Result<(), Error> {
        self.register(index, timeout, "registering the boot").await?;
        self.purge(index).await?;
        let is_purged = move |state: &RaftMetrics<TypeConfig>| state.purged.is_some_and(|id| id.index >= index);
        self.core.wait(Some(timeout)).metrics(is_purged, "purging the old log").await?;
        Ok(self.log.sync().await?)
    }

    async fn register(&self, index: u64, timeout: Duration, what: &str) -> Result<(), Error> {
        self.core.trigger().snapshot().await?;
        let is_known = move |state: &RaftMetrics<TypeConfig>| state.snapshot.is_some_and(|id| id.index >= index);
        self.core.wait(Some(timeout)).metrics(is_known, what).await?;
        Ok(())
    }
}

impl RoleWatcher {
    /// Returns the term in which this node leads.
    pub fn led_term(&self) -> Option<u64> {
        let state = self.0.borrow_watched();
        state.state.is_leader().then_some(state.vote.leader_id.term)
    }

    /// Whether this node leads a cluster that has no other member, with or without a vote.
    pub fn leads_alone(&self) -> bool {
        let state = self.0.borrow_watched();
        let is_alone = |members: &Membership| members.nodes().count() == 1 && self.1.find_in(members).is_some();
        state.state.is_leader()
            && is_alone(state.membership_config.membership())
            && is_alone(state.committed_membership_config.membership())
    }

    /// Whether this node is in the last membership of its log, which may not be committed yet.
    pub fn is_member(&self) -> bool {
        let state = self.0.borrow_watched();
        self.1.find_in(state.membership_config.membership()).is_some()
    }

    /// Whether this node is in the last committed membership.
    pub fn is_committed_member(&self) -> bool {
        let state = self.0.borrow_watched();
        self.1.find_in(state.committed_membership_config.membership()).is_some()
    }

    /// Returns the last committed membership.
    pub fn committed_members(&self) -> Arc<StoredMembership> {
        self.0.borrow_watched().committed_membership_config.clone()
    }

    /// Whether this node may stand for election. A voter may until its removal is committed: the others may lack that
    /// entry and still need its vote, which it refuses them because its own log is longer.
    pub(crate) fn may_stand(&self) -> bool {
        let state = self.0.borrow_watched();
        let latest = state.membership_config.membership();
        let is_removed = self.1.find_in(latest).is_none();
        self.1.votes_in(if is_removed { state.committed_membership_config.membership() } else { latest })
    }

    /// Waits for the next change. Returns false if Raft has stopped.
    pub async fn next(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }
}

/// Returns the settings for openraft.
pub(super) fn config(heartbeat_timeout: Duration, lease_timeout: Duration) -> Config {
    let heartbeat_ms = heartbeat_timeout.as_millis() as u64;
    let lease_ms = lease_timeout.as_millis() as u64;
    // Two fifths of the lease, so that a second heartbeat can still be answered before the lease expires.
    let heartbeat_interval = (lease_ms * 2 / 5).max(1);
    // openraft's own election timer is off, so only `election_timeout_max` matters. openraft uses it for two purposes:
    // - A follower refuses its vote to other candidates for this long after it has heard from its leader. The value
    //   must therefore be at least the lease. It should also have passed when the first follower asks for votes.
    // - A leader accepts writes for this long after it has sent a heartbeat that a quorum has answered. The next
    //   heartbeat is sent only after that answer, so the value should be more than two round trips.
    let election_timeout_max = (heartbeat_ms * 19 / 20).max(lease_ms).max(heartbeat_interval + 2);
    let election_timeout_min = (election_timeout_max * 3 / 4).max(heartbeat_interval + 1);
    Config {
        cluster_name: "rqlite".into(),
        heartbeat_interval,
        election_timeout_min,
        election_timeout_max,
        // The store itself makes checkpoints and purges the log (`docs/design/hazards.md#h18`).
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        enable_pre_vote: Some(true),
        // Each advance of the commit index takes a slot in this channel, and a full channel would block openraft's
        // core. The channel is huge because the node must keep voting and following while it applies a long statement
        // or waits for disk space.
        state_machine_channel_size: Some(1 << 24),
        // With this option, a restarted leader would begin a new term at once, without a pre-vote. The new term would
        // depose a successor that the other nodes have elected meanwhile.
        enable_leader_restore: Some(false),
        ..Default::default()
    }
}

/// Returns the precondition that the membership is still `current`.
fn unchanged(current: &StoredMembership) -> Precondition<TypeConfig> {
    Precondition::LastMembershipLogId { last_membership_log_id: *current.log_id() }
}

type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

/// Returns whether the membership was changed. If it wasn't, a retry is safe, because the precondition keeps the change
/// from being made twice.
fn is_changed(result: Result<ClientWriteResponse<TypeConfig>, WriteError>) -> Result<bool, Error> {
    use ChangeMembershipError::{InProgress, UncommittedLeaderLog};
    match result {
        Ok(_) => Ok(true),
        Err(RaftError::APIError(
            ClientWriteError::PreconditionFailed(_)
            | ClientWriteError::ChangeMembershipError(InProgress(_) | UncommittedLeaderLog(_)),
        )) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

impl From<Fatal<TypeConfig>> for Error {
    fn from(fatal: Fatal<TypeConfig>) -> Self {
        Self::Stopped(fatal.into())
    }
}

impl<E> From<RaftError<TypeConfig, E>> for Error
where
    Self: From<E>,
{
    fn from(error: RaftError<TypeConfig, E>) -> Self {
        match error {
            RaftError::Fatal(fatal) => fatal.into(),
            RaftError::APIError(error) => error.into(),
        }
    }
}

impl From<ClientWriteError<TypeConfig>> for Error {
    fn from(error: ClientWriteError<TypeConfig>) -> Self {
        match error {
            ClientWriteError::ForwardToLeader(_) => Self::NotLeader,
            ClientWriteError::LogEntryDiscarded(_) => Self::Discarded,
            error => Self::Membership(error.into()),
        }
    }
}

impl From<LinearizableReadError<TypeConfig>> for Error {
    fn from(_: LinearizableReadError<TypeConfig>) -> Self {
        Self::NotLeader
    }
}
