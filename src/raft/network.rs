//! Sends openraft's requests to other nodes.
//!
//! There is one [`Link`] per node and kind of request (replication, heartbeats, snapshots, votes). Each link has its
//! own connection, so that a large batch or a snapshot never delays a heartbeat. Raft's requests are idempotent, so if
//! a reused connection turns out to be closed, the request is sent again on a new connection.
//!
//! The timeouts here only serve to detect a dead connection. They are far longer than the timeouts that openraft
//! suggests, because a late answer is still useful, and a new connection costs three round trips.

pub mod elsewhere;

mod spare;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{self, BoxFuture, FutureExt};
use futures::stream::{self, BoxStream, Stream, StreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;

use self::spare::{Introduced, SpareConnections};
use super::attestation::Attestation;
use super::elections::Elections;
use super::latency::Latency;
use super::reports::{Report, Reports};
use super::rpc::{Answer, Request, check_term, vote_in, vote_of};
use super::snapshot::{SendError, SnapshotData, SnapshotSender};
use super::target::{Target, open};
use super::types::{LogId, Node, NodeId, TypeConfig, Vote, proto};
use rqlite_base::world::Event;
use rqlite_peer as peer;

/// How long opening a connection may take. It doesn't count against the timeout of the request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout of an append, in heartbeat timeouts. The first append of a term also has to wait for the follower to save
/// its vote.
const APPEND_TIMEOUTS: u32 = 2;

/// Timeout of a vote request or a transfer of leadership, in heartbeat timeouts.
const VOTE_TIMEOUTS: u32 = 5;

/// Extra timeout of an append for each byte of its entries. This assumes at least 250 kB/s.
const NANOS_PER_BYTE: u64 = 4_000;

/// The timeout of appends grows up to this many times its usual length; see [`Link::patience`].
const PATIENCE_MAX: u32 = 32;

type RpcError = RPCError<TypeConfig>;

/// Creates the [`Link`]s for openraft. Cloning is cheap.
#[derive(Clone)]
pub struct Network {
    pub(super) client: peer::Client,
    pub snapshots: SnapshotSender,
    heartbeat_timeout: Duration,
    lease_timeout: Duration,
    pub acknowledgements: Acknowledgements,
    pub reports: Reports,
    /// This node's digests and attestation findings. Each append carries the findings to the follower.
    pub attestation: Attestation,
    pub leases: Leases,
    pub round_trips: RoundTrips,
    pub(crate) elections: Elections,
    spare: SpareConnections,
    outages: Outages,
}

impl Network {
    /// Creates the network of a node that sends its snapshots through `source`.
    pub(crate) fn new(
        client: peer::Client,
        source: SnapshotSender,
        attestation: Attestation,
        (heartbeat_timeout, lease_timeout): (Duration, Duration),
        elections: Elections,
    ) -> Self {
        Self {
            client,
            snapshots: source,
            heartbeat_timeout,
            lease_timeout,
            acknowledgements: Default::default(),
            reports: Default::default(),
            attestation,
            leases: Default::default(),
            round_trips: Default::default(),
            elections,
            spare: Default::default(),
            outages: Default::default(),
        }
    }

    /// Tries to open a spare connection to the node `id`, so that the next request needn't wait for one.
    pub(crate) async fn connect_ahead(&self, id: NodeId, node: &Node) {
        let mut link = self.clone().new_client(id, node).await;
        link.open = link.connect().await.ok();
        link.release();
    }

    /// Sends the last checkpoint to a node that has skipped entries and therefore lacks the current database.
    pub(crate) async fn share_database(&self, id: NodeId, node: &Node, vote: Vote) -> Result<(), SendError> {
        let target = Target { id, instance: node.instance.clone() };
        self.snapshots.send(&self.client, &target, &node.raft_addr, vote, None, true).await.map(drop)
    }
}

/// Nodes that don't answer. Logs one line when a node can't be reached, and one when it is back. Cloning is cheap.
#[derive(Clone, Default)]
struct Outages(Arc<Mutex<BTreeMap<NodeId, Outage>>>);

struct Outage {
    since: Instant,
    is_logged: bool,
}

/// A shorter outage isn't logged.
const LOGGED_OUTAGE_MIN: Duration = Duration::from_secs(1);

impl Outages {
    fn answered(&self, node: &NodeId) {
        let ended = self.0.lock().remove(node);
        if let Some(outage) = ended.filter(|outage| outage.is_logged) {
            tracing::info!("node {node} is back after {} s", outage.since.elapsed().as_secs());
        }
    }

    fn failed(&self, node: &NodeId, error: &peer::Error) {
        let mut outages = self.0.lock();
        let begun = || Outage { since: Instant::now(), is_logged: false };
        let outage = outages.entry(node.clone()).or_insert_with(begun);
        if !outage.is_logged && outage.since.elapsed() >= LOGGED_OUTAGE_MIN {
            outage.is_logged = true;
            tracing::warn!("node {node} is unreachable: {error}");
        }
    }
}

/// How long the other nodes take to answer a request that needs no disk: a heartbeat or a pre-vote. Cloning is cheap.
#[derive(Clone, Default)]
pub struct RoundTrips(Arc<Mutex<BTreeMap<NodeId, Latency>>>);

impl RoundTrips {
    /// Returns the last round trips to the node `id`.
    pub fn of(&self, id: &str) -> Latency {
        self.0.lock().get(id).copied().unwrap_or_default()
    }

    fn record(&self, id: &NodeId, began: Instant) {
        self.0.lock().entry(id.clone()).or_default().record(began);
    }
}

/// The lease of each other node: how long that node refuses its vote to other candidates after it has answered this
/// leader. Cloning is cheap.
#[derive(Clone, Default)]
pub struct Leases(Arc<Mutex<BTreeMap<NodeId, Duration>>>);

impl Leases {
    /// Returns the shortest lease of `nodes`, or `ours` if that is shorter.
    pub fn shortest<'a>(&self, nodes: impl Iterator<Item = &'a NodeId>, ours: Duration) -> Duration {
        let leases = self.0.lock();
        nodes.filter_map(|node| leases.get(node)).fold(ours, |shortest, lease| shortest.min(*lease))
    }

    fn record(&self, node: &NodeId, lease_ms: Option<u64>) {
        self.0.lock().extend(lease_ms.map(|ms| (node.clone(), Duration::from_millis(ms))));
    }
}

/// The last entry that each node has acknowledged in this leader's term. If a node no longer has that entry, its disk
/// was replaced by an older copy. The leader has already counted the acknowledgement, so it stops replicating to the
/// node until an operator removes the node.
///
/// The key includes the node's data directory. An answer from a removed node can still arrive after the removal, and
/// must not count against a node that joins with the same id and an empty directory.
#[derive(Clone, Default)]
pub struct Acknowledgements(Arc<Mutex<BTreeMap<Target, (Vote, LogId)>>>);

/// Sends requests of one kind to one node.
pub struct Link {
    network: Network,
    target: Target,
    /// The target's address never changes, because openraft creates a new link when the address changes in the
    /// membership.
    address: String,
    /// The open connection. It is boxed to keep `Link` small: for each write, openraft's core copies a future that has
    /// room for a link about ten times.
    open: Option<Box<Introduced>>,
    /// The factor by which the timeout of requests is multiplied. It doubles with each timeout, and halves with each
    /// quick answer. With a fixed timeout, an append over a very slow link or to a very slow disk would time out and be
    /// resent for ever.
    patience: u32,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.release();
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: NodeId, node: &Node) -> Link {
        let target = Target { id: target, instance: node.instance.clone() };
        Link { network: self.clone(), target, address: node.raft_addr.clone(), open: None, patience: 1 }
    }
}

impl Acknowledgements {
    /// Forgets what a node has acknowledged. Called when the node is removed, since it may join again with an empty
    /// log.
    pub fn forget(&self, node: &NodeId) {
        self.0.lock().retain(|target, _| target.id != *node);
    }

    /// Whether the node has acknowledged any entry.
    pub fn has(&self, node: &NodeId) -> bool {
        self.0.lock().keys().any(|target| target.id == *node)
    }

    fn record(&self, node: &Target, vote: &Vote, last: Option<LogId>) {
        let Some(last) = last else { return };
        let mut acknowledged = self.0.lock();
        match acknowledged.get_mut(node) {
            Some((term, known)) if term == vote => *known = (*known).max(last),
            _ => drop(acknowledged.insert(node.clone(), (vote.clone(), last))),
        }
    }

    /// Whether `member` had acknowledged the entry that it now reports as `missing`. If the membership names no
    /// instance for it, the acknowledgements of all instances with its id count.
    fn has_lost_entries(&self, member: &Target, vote: &Vote, missing: Option<LogId>) -> bool {
        self.0.lock().iter().any(|(node, (term, known))| {
            let is_member = node == member || node.id == member.id && member.instance.is_empty();
            is_member && term == vote && missing <= Some(*known)
        })
    }
}

impl Link {
    /// Opens a connection to the target. Fails if another node or instance has its address.
    async fn connect(&self) -> Result<Box<Introduced>, peer::Error> {
        let ours = self.network.client.identity().hello();
        let connection = open(&self.network.client, &self.target, &self.address, CONNECT_TIMEOUT).await?;
        self.network.leases.record(&self.target.id, connection.peer.lease_ms);
        Ok(Introduced { connection, ours }.into())
    }

    /// Notes that the target has all entries up to `last`. After a recovery, the membership names the target's instance
    /// only later. The instance that has answered is noted then, so that the record still holds for the next link.
    fn note_acknowledged(&self, vote: &Vote, last: Option<LogId>) {
        let answered = self.open.as_ref().filter(|_| self.target.instance.is_empty());
        let answered =
            answered.map(|open| Target { id: self.target.id.clone(), instance: open.connection.peer.instance.clone() });
        self.network.acknowledgements.record(answered.as_ref().unwrap_or(&self.target), vote, last);
    }

    /// Puts this link's connection into the pool of spare connections, for other links to use.
    fn release(&mut self) {
        if let Some(open) = self.open.take() {
            self.network.spare.keep(&self.target, open);
        }
    }

    /// Sends a message, on an existing connection if there is one. Returns the answer, and when the message was sent.
    ///
    /// A connection can die without either side noticing, and waiting for the timeout would cost the leader its
    /// leadership. A message that `needs_no_disk` should be answered quickly. If its answer is overdue, the message is
    /// therefore also sent on a new connection, and the first answer counts.
    async fn exchange(
        &mut self,
        message: Bytes,
        timeout: Duration,
        needs_no_disk: bool,
    ) -> Result<(Bytes, Instant), peer::Error> {
        let Network { client, spare, round_trips, lease_timeout, .. } = &self.network;
        let reused = self.open.take().or_else(|| spare.take(&self.target, &client.identity().hello()));
        let reused = reused.filter(|open| client.peers().is_current(&open.connection.peer));
        // The connection is kept only after a complete answer. Otherwise a late answer could be mistaken for the answer
        // to the next request.
        let send = async |mut open: Box<Introduced>| {
            let sent = Instant::now();
            let answer = open.connection.call(message.clone(), timeout, timeout).await?;
            Ok::<_, peer::Error>((open, answer, sent))
        };
        // Boxed, because most messages don't need it.
        let on_new = || async { send(self.connect().await?).await }.boxed();
        let (open, answer, sent) = match reused {
            None => on_new().await?,
            Some(open) => {
                let overdue = if needs_no_disk {
                    *lease_timeout + 2 * round_trips.of(self.target.id.as_str()).last()
                } else {
                    Duration::MAX
                };
                let mut on_reused = pin!(send(open));
                match tokio::time::timeout(overdue, on_reused.as_mut()).await {
                    Ok(Err(peer::Error::Broken(_))) => on_new().await?,
                    Ok(answered) => answered?,
                    Err(_) => future::select_ok([on_reused.boxed(), on_new()]).await?.0,
                }
            }
        };
        self.open = Some(open);
        Ok((answer, sent))
    }

    /// Sends a request, and waits for its answer for about `timeout`.
    async fn call(&mut self, request: Request, timeout: Duration) -> Result<Answer, RpcError> {
        let term = vote_of(&request).map_or(0, |vote| vote.term);
        let needs_no_disk = match &request {
            Request::Append(append) => append.entries.is_empty(),
            other => matches!(other, Request::PreVote(_)),
        };
        let timeout = timeout * self.patience;
        let (answer, sent) = self.exchange(request.into_bytes(), timeout, needs_no_disk).await.map_err(|error| {
            if matches!(error, peer::Error::Timeout) {
                self.patience = (self.patience * 2).min(PATIENCE_MAX);
            }
            self.network.outages.failed(&self.target.id, &error);
            unreachable(&error)
        })?;
        if sent.elapsed() < timeout / 4 {
            self.patience = self.patience.div_ceil(2);
        }
        if needs_no_disk {
            self.network.round_trips.record(&self.target.id, sent);
        }
        self.network.outages.answered(&self.target.id);
        let answer = proto::Answer::decode(answer).map_err(|error| unreachable(&error))?;
        let answer = answer.kind.ok_or_else(|| unreachable(&peer::Error::Protocol("got an empty answer")))?;
        check_term(vote_in(&answer), term).map_err(|error| unreachable(&error))?;
        Ok(answer)
    }

    /// Tells the target of a commit. If that fails, the next heartbeat or the next entries carry the same commit index.
    async fn announce(&mut self, request: AppendEntriesRequest<TypeConfig>) {
        if let Some(mut open) = self.open.take()
            && open.connection.post(Request::Append(self.append_message(request)).into_bytes()).await.is_ok()
        {
            self.open = Some(open);
        }
    }

    /// Waits for the next request, and meanwhile keeps the target from closing the connection as idle. Writes then go on
    /// while no new connections can be opened.
    async fn next_request<S: Stream + Unpin>(&mut self, requests: &mut S) -> Option<S::Item> {
        loop {
            if let Ok(next) = tokio::time::timeout(peer::server::IDLE_TIMEOUT / 2, requests.next()).await {
                return next;
            }
            let nothing = Request::Read(proto::ReadLog::default()).into_bytes();
            let timeout = self.network.heartbeat_timeout;
            if let Some(mut open) = self.open.take()
                && open.connection.call(nothing, timeout, timeout).await.is_ok()
            {
                self.open = Some(open);
            }
        }
    }

    fn append_message(&self, request: AppendEntriesRequest<TypeConfig>) -> proto::AppendEntries {
        let findings = Some(self.network.attestation.findings_to_send());
        proto::AppendEntries { findings, trouble: self.network.reports.leaders_trouble(), ..request.into() }
    }

    async fn request_vote(&mut self, request: Request) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let answer = self.call(request, VOTE_TIMEOUTS * self.network.heartbeat_timeout).await?;
        // Release the connection now, so that the next step of the election can reuse it. openraft takes that step
        // before it drops this link.
        self.release();
        match answer {
            Answer::Vote(answer) => VoteResponse::try_from(answer).map_err(|error| unreachable(&error)),
            _ => Err(unexpected()),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let vote = request.vote.clone();
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(previous);
        let message = self.append_message(request);
        let bytes = message.entries.iter().map(Message::encoded_len).sum::<usize>() as u64;
        let timeout = APPEND_TIMEOUTS * self.network.heartbeat_timeout + Duration::from_nanos(bytes * NANOS_PER_BYTE);
        let answer = self.call(Request::Append(message), timeout).await?;
        let Answer::Append(answer) = answer else { return Err(unexpected()) };
        self.network.reports.record(&self.target.id, Report::read(&answer, &vote.leader_id.voted_for));
        let answer = answer.result(previous, last).map_err(|error| unreachable(&error))?;
        let acknowledgements = &self.network.acknowledgements;
        match answer {
            Ok(_) => self.note_acknowledged(&vote, last),
            Err(AppendError::Conflict { .. }) if acknowledgements.has_lost_entries(&self.target, &vote, previous) => {
                let text = "it has lost entries that it had acknowledged; remove it, then let it join with an empty data \
                            directory";
                self.network.client.peers().refused(self.target.id.as_str(), text);
                self.network.snapshots.world.chaos.note(Event::MemberKeptOut);
                return Err(RPCError::Unreachable(Unreachable::from_string(text)));
            }
            _ => {}
        }
        Ok(answer)
    }

    /// Sends the requests one after the other.
    ///
    /// After each commit, openraft sends a request without entries that only announces the new commit index. If the
    /// next entry waited for the answer to it, a write would take two round trips. So nothing waits for that answer.
    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        // `acknowledged` is the end of the previous request. The first request of a stream always needs its answer,
        // because it may be a heartbeat, or a probe for the follower's last entry.
        let answers = stream::unfold(Some((self, requests, None)), move |state| {
            let option = option.clone();
            async move {
                let (link, mut requests, acknowledged) = state?;
                let mut request = link.next_request(&mut requests).await?;
                while request.entries.is_empty() && acknowledged == Some(request.prev_log_id) {
                    link.announce(request).await;
                    request = link.next_request(&mut requests).await?;
                }
                let answer = link.append_entries(request, option).await;
                let next = if let Ok(Ok(last)) = answer { Some((link, requests, Some(last))) } else { None };
                Some((answer, next))
            }
        });
        future::ok(answers.boxed()).boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(Request::Vote((&request).into())).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let answer = self.request_vote(Request::PreVote((&request).into())).await?;
        if answer.vote_granted && self.network.elections.has_yielded() {
            self.network.snapshots.world.chaos.note(Event::PreVoteYielded);
            return Err(RPCError::Unreachable(Unreachable::from_string("this node has yielded to another candidate")));
        }
        Ok(answer)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<Result<(), TransferLeaderError<TypeConfig>>, RpcError> {
        match self.call(Request::Transfer((&request).into()), VOTE_TIMEOUTS * self.network.heartbeat_timeout).await? {
            Answer::Transfer(answer) if answer.refusal.is_empty() => Ok(Ok(())),
            Answer::Transfer(answer) => Err(RPCError::Unreachable(Unreachable::from_string(answer.refusal))),
            _ => Err(unexpected()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let Network { client, snapshots: source, .. } = &self.network;
        let last = snapshot.meta.last_log_id;
        let sending = source.send(client, &self.target, &self.address, vote.clone(), last, false);
        let answer = tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => sent.map_err(|error| {
                match &error {
                    SendError::Peer(error @ peer::Error::Dial { .. }) => {
                        self.network.outages.failed(&self.target.id, error);
                    }
                    error => tracing::warn!("could not send the whole database to node {}: {error}", self.target.id),
                }
                StreamingError::Unreachable(Unreachable::new(&error))
            }),
        }?;
        if answer.vote == vote {
            self.note_acknowledged(&vote, last);
        }
        Ok(answer)
    }
}

fn unreachable(error: &(impl std::error::Error + 'static)) -> RpcError {
    RPCError::Unreachable(Unreachable::new(error))
}

fn unexpected() -> RpcError {
    unreachable(&peer::Error::Protocol("got the answer to another kind of request"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::log_id;

    #[test]
    fn a_node_that_lost_what_it_acknowledged_is_found() {
        let target = |id: &str, instance: &str| Target { id: NodeId::from(id), instance: instance.into() };
        let a = target("a", "1");
        let b = target("b", "2");
        let term3 = Vote::new_committed(3, a.id.clone());
        let term4 = Vote::new_committed(4, a.id.clone());
        let acknowledgements = Acknowledgements::default();
        assert!(!acknowledgements.has_lost_entries(&b, &term3, None));
        acknowledgements.record(&b, &term3, None);
        acknowledgements.record(&b, &term3, Some(log_id(2, 7)));
        acknowledgements.record(&b, &term3, Some(log_id(1, 5)));
        assert!(acknowledgements.has_lost_entries(&b, &term3, Some(log_id(2, 7))));
        assert!(acknowledgements.has_lost_entries(&b, &term3, Some(log_id(1, 5))));
        assert!(acknowledgements.has_lost_entries(&target("b", ""), &term3, Some(log_id(2, 7))));
        // A node needn't have entries after the last one that it acknowledged.
        assert!(!acknowledgements.has_lost_entries(&b, &term3, Some(log_id(2, 8))));
        assert!(!acknowledgements.has_lost_entries(&a, &term3, Some(log_id(2, 7))));
        // In another term, a leader may have told the node to truncate its log.
        assert!(!acknowledgements.has_lost_entries(&b, &term4, Some(log_id(2, 7))));
        acknowledgements.record(&b, &term4, Some(log_id(2, 3)));
        assert!(!acknowledgements.has_lost_entries(&b, &term4, Some(log_id(2, 7))));
        acknowledgements.forget(&b.id);
        assert!(!acknowledgements.has_lost_entries(&b, &term4, Some(log_id(2, 3))));
        // An answer arrives after the removal, and the node joins with an empty directory.
        acknowledgements.record(&b, &term4, Some(log_id(2, 3)));
        assert!(!acknowledgements.has_lost_entries(&target("b", "3"), &term4, Some(log_id(2, 3))));
    }
}
