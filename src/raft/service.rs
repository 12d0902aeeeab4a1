//! Answers the Raft requests of other nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{Instant, timeout};

use super::Raft;
use super::attestation::Attestation;
use super::network::elsewhere;
use super::observed::Published;
use super::rpc::{Answer, Request, check_term, vote_of};
use super::snapshot::receiver::Receiver;
use super::state_machine::OnFatal;
use super::types::{LogId, Vote, proto};
use crate::peer_refusal::PeerRefusal;
use rqlite_base::world::Event;
use rqlite_base::world::net::BoxFuture;
use rqlite_db::damage::DamageReport;
use rqlite_peer::identity::is_new;
use rqlite_peer::server::{IDLE_TIMEOUT, Service};
use rqlite_peer::weight::structure_bytes;
use rqlite_peer::{Connection, Error, Hello};

/// If this node applies nothing for this long while the leader waits for it to stage a load, it answers that it can't
/// stage the load yet. The node may need a snapshot first.
const STAGE_STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The shorter timeout that applies if this node has applied nothing since it last gave that answer. Otherwise a node
/// with a full disk would delay every load by the full timeout.
const STAGE_STALLED_AGAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum size of a request in bytes, without the commands in its entries.
const STRUCTURE_MAX: usize = 256 << 10;

/// Location of the commands in a request, as field numbers of `src/raft/rpc.proto`: `append`, `entries`, `command`.
const COMMANDS: [u32; 3] = [1, 4, 2];

/// Serves Raft's connections on the port for other nodes.
pub struct RaftService {
    pub raft: Raft,
    pub receiver: Receiver,
    /// Returns the number of bytes that this node can still write.
    pub free_bytes: Arc<dyn Fn() -> u64 + Send + Sync>,
    pub observed: Published,
    pub damage: DamageReport,
    /// Called with the reason if this node can't go on.
    pub on_fatal: OnFatal,
    /// Why this node can't follow the leader, as it was last logged.
    pub refusal: Mutex<Option<PeerRefusal>>,
    /// The last applied entry at the time when staging a load last timed out. The outer `None` means that staging has
    /// never timed out.
    pub stalled_at: Mutex<Option<Option<LogId>>>,
}

impl Service for RaftService {
    fn serve(self: Arc<Self>, mut connection: Connection) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            // The leader's incarnation and skipped entries are adopted once per connection. They come from the
            // handshake, so they can't change later.
            let mut is_adopted = connection.peer.incarnation.is_empty() && connection.peer.skipped.is_empty();
            loop {
                let next = timeout(IDLE_TIMEOUT, connection.next_request()).await.map_err(|_| Error::Timeout)?;
                let Some(message) = next? else { return Ok(()) };
                // Taken when the request arrives, not when it is answered: with a slow disk, this node's state would
                // otherwise look fresher than it is.
                let arrived = Instant::now();
                let reply = match self.decode(message) {
                    Ok(Request::Snapshot(request)) => {
                        let answer = self.receiver.receive(&mut connection, request).await?;
                        // This node may decline the snapshot because its log has the same entries. The leader then
                        // assumes that those entries are durable on this node, so sync the log before answering.
                        let synced = connection.with_keep_alives(self.raft.log.sync()).await?;
                        synced.map_err(text).and(answer)
                    }
                    Ok(Request::Recovered(file)) => self.receiver.receive_recovered(&mut connection, file).await?,
                    Ok(Request::Stage(request)) => self.stage(&mut connection, &request).await?,
                    Ok(Request::Vote(_) | Request::PreVote(_)) if self.lacks_data(&connection.peer) => {
                        Err(PeerRefusal::NoData.to_string())
                    }
                    Ok(request) => {
                        let adopts = !is_adopted && matches!(request, Request::Append(_));
                        let answer = self.answer(request, arrived, adopts.then_some(&connection.peer)).await;
                        is_adopted |= adopts && answer.is_ok();
                        answer
                    }
                    Err(text) => Err(text),
                };
                connection.reply(reply).await?;
            }
        })
    }
}

impl RaftService {
    /// Whether `candidate` was recovered with `raft/peers.json`, and this node has no data. The first leader after a
    /// recovery needs the votes of all members, because any one of them may have the last writes. A member that comes
    /// back empty has lost such writes, so its vote must not count.
    fn lacks_data(&self, candidate: &Hello) -> bool {
        let lacks = !candidate.incarnation.is_empty() && is_new(&self.raft.network.client.identity().hello());
        if lacks && self.refusal.lock().replace(PeerRefusal::NoData) != Some(PeerRefusal::NoData) {
            tracing::warn!("this node can't vote for node {}: {}", candidate.node_id, PeerRefusal::NoData);
        }
        lacks
    }

    /// Adopts the incarnation and the skipped entries of `leader`, whose log this node will follow. From then on, this
    /// node refuses nodes of other incarnations.
    async fn adopt(&self, leader: &Hello) -> Result<(), String> {
        let ours = self.raft.network.client.identity().hello();
        let is_known = leader.incarnation.is_empty() || leader.incarnation == ours.incarnation;
        if is_known && leader.skipped.iter().all(|index| ours.skipped.contains(index)) {
            // There is nothing new to adopt, so don't use the writer's lane. That lane may be busy with a long
            // statement, and heartbeats must not wait for it.
            return Ok(());
        }
        let incarnation = leader.incarnation.clone();
        let skipped = leader.skipped.clone();
        let adopted = self.raft.machine.call(move |machine| machine.adopt_incarnation(&incarnation, &skipped)).await;
        adopted
            .map_err(|fault| {
                (self.on_fatal)(fault.0);
                "this node is stopping".to_string()
            })?
            .map_err(|reason| {
                // Log the reason only once, because the leader retries several times a second.
                if self.refusal.lock().replace(reason) != Some(reason) {
                    tracing::warn!("this node can't follow node {}, which leads: {reason}", leader.node_id);
                }
                reason.to_string()
            })
    }

    /// Answers a request that arrived at `arrived`. If it is an append, the incarnation of `leader` is adopted first.
    async fn answer(&self, request: Request, arrived: Instant, leader: Option<&Hello>) -> Result<Bytes, String> {
        let answer = match request {
            Request::Append(mut request) => {
                let findings = request.findings.take();
                let trouble = request.trouble.take();
                let request = AppendEntriesRequest::try_from(request).map_err(text)?;
                if let Some(leader) = leader {
                    self.adopt(leader).await?;
                }
                let commit_index = request.leader_commit.map_or(0, |id| id.index);
                let (cannot_call, unreachable) = self.raft.contact.unreachable(&request.vote);
                let mut answer = proto::AppendAnswer::from(self.raft.core.append_entries(request).await.map_err(text)?);
                let disk = self.raft.log.disk_speed();
                answer.sync_ms = disk.syncs.longest().max(disk.busy_for).as_millis() as u64;
                answer.cannot_call = cannot_call;
                answer.unreachable = unreachable;
                answer.quorum_call_ms = self.raft.contact.quorum_call().map(|time| time.as_millis() as u64);
                answer.applied = Some(self.raft.state().applied().map_or(0, |id| id.index));
                answer.free_bytes = (self.free_bytes)();
                answer.is_waiting = !self.observed.get().database.is_current();
                answer.is_damaged = self.damage.is_damaged();
                if !matches!(answer.refusal, Some(proto::append_answer::Refusal::HigherVote(_))) {
                    self.attestation().receive_findings(findings.unwrap_or_default());
                    answer.digest = self.attestation().wanted().map(Into::into);
                    self.raft.contact.heard(arrived, commit_index);
                    if trouble.is_some() {
                        self.raft.log.measure_disk();
                    }
                    self.raft.network.reports.set_leaders_trouble(trouble);
                }
                Answer::Append(answer)
            }
            Request::Vote(request) => {
                let request = request.convert(&self.vote().await?).map_err(text)?;
                Answer::Vote((&self.raft.core.vote(request).await.map_err(text)?).into())
            }
            Request::PreVote(request) => {
                let request = request.convert(&self.vote().await?).map_err(text)?;
                let rival_log = request.last_log_id;
                let rival = request.vote.leader_id.voted_for.clone();
                let answer = self.raft.core.pre_vote(request).await.map_err(text)?;
                if answer.vote_granted {
                    let ours = (answer.last_log_id, self.raft.core.node_id());
                    self.raft.network.elections.consider_yielding(ours, (rival_log, &rival));
                } else {
                    self.receiver.world.chaos.note(Event::PreVoteRefused);
                }
                Answer::Vote((&answer).into())
            }
            Request::Transfer(request) => {
                let request = TransferLeaderRequest::try_from(request).map_err(text)?;
                let is_for_another = request.to_node_id() != self.raft.core.node_id();
                let accepted = self.raft.core.handle_transfer_leader(request).await.map_err(text)?;
                if is_for_another && accepted.is_ok() {
                    self.raft.network.elections.yield_to_successor();
                }
                let refusal = accepted.err().map_or_else(String::new, text);
                Answer::Transfer(proto::TransferAnswer { refusal })
            }
            Request::Read(request) => elsewhere::answer(&self.raft.log, &request).await.map_err(text)?,
            Request::Snapshot(_) | Request::Stage(_) | Request::Recovered(_) => {
                unreachable!("`serve` answers these requests itself")
            }
        };
        Ok(answer.into_bytes())
    }

    async fn vote(&self) -> Result<Vote, String> {
        self.raft.core.with_raft_state(|state| state.vote_ref().clone()).await.map_err(text)
    }

    fn attestation(&self) -> &Attestation {
        &self.raft.network.attestation
    }

    fn decode(&self, message: Bytes) -> Result<Request, String> {
        if structure_bytes(&message, &COMMANDS) > STRUCTURE_MAX {
            return Err("the request has too many fields".into());
        }
        let request = proto::Request::decode(message).map_err(text)?;
        let request = request.kind.ok_or("this version doesn't know the request")?;
        let ours = self.raft.core.metrics().borrow_watched().vote.leader_id.term;
        check_term(vote_of(&request), ours).map_err(text)?;
        Ok(request)
    }

    /// Waits until this node has applied all chunks of a load, then prepares the load for its commit. Both can take
    /// long.
    async fn stage(
        &self,
        connection: &mut Connection,
        request: &proto::StageLoad,
    ) -> Result<Result<Bytes, String>, Error> {
        let load_id = request.load_id;
        let index = Some(request.index);
        let staging = async {
            let applied = || self.raft.state().applied();
            let mut before = applied();
            let wait = || {
                let has_stalled = *self.stalled_at.lock() == Some(applied());
                self.raft.core.wait(Some(if has_stalled { STAGE_STALLED_AGAIN_TIMEOUT } else { STAGE_STALL_TIMEOUT }))
            };
            while let Err(error) = wait().applied_index_at_least(index, "a load's chunks").await {
                let now = applied();
                if now == before {
                    *self.stalled_at.lock() = Some(now);
                    return Err(text(error));
                }
                before = now;
            }
            // A node with a damaged database still stages the load. If all voters are damaged, a load is the only way
            // to repair them.
            if self.observed.get().database.passes_over() {
                return Err("this node waits until the cluster requires its SQLite".into());
            }
            Ok(self.raft.machine.call(move |machine| machine.stage(load_id)).await)
        };
        // If this node hasn't applied the chunks yet, it answers with an error instead of a refusal. Unlike a refusal,
        // an error doesn't keep the leader from committing the load.
        let staged = connection.with_keep_alives(staging).await?;
        let refusal = staged.map(|staged| staged.err().map_or_else(String::new, text));
        Ok(refusal.map(|refusal| Answer::Stage(proto::StageAnswer { refusal }).into_bytes()))
    }
}

fn text(error: impl ToString) -> String {
    error.to_string()
}
