//! Answers the requests of other nodes, except for Raft's own.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::bootstrap::WaitingNodes;
use super::forward::{self, encode};
use super::proto::answer::Kind as Answer;
use super::proto::request::Kind;
use super::proto::{self, Description, Done, Failed, NotLeader, Unauthorized};
use rqlite_auth::{Auth, Permission};
use rqlite_base::metrics::{self, Counter, Metrics};
use rqlite_base::world::net::BoxFuture;
use rqlite_db::command::Author;
use rqlite_peer::server::{IDLE_TIMEOUT, Service};
use rqlite_peer::weight::structure_bytes;
use rqlite_peer::{Connection, Error};
use rqlite_store::Store;
use rqlite_store::members;
use rqlite_store::members::join::{Joined, Joiner};
use rqlite_store::points::DatedEntry;

/// How long a membership change may take. Meanwhile the caller gets keep-alives.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(600);

/// Serves the connections for [`rqlite_peer::Purpose::Cluster`].
pub struct ClusterService {
    pub store: Store,
    pub waiting: Arc<WaitingNodes>,
    /// The API of this node, which answers forwarded requests.
    pub api: forward::Api,
    pub auth: Auth,
    pub metrics: Arc<Metrics>,
    /// Limits how many batches of queued writes from other nodes are in memory at once.
    pub batch_permits: Semaphore,
    /// Becomes true when this node is about to stop. Each connection holds a receiver until its last request is
    /// answered.
    pub closing: watch::Sender<bool>,
}

/// Maximum size of a request in bytes, without the path and the query string of a forwarded request.
const STRUCTURE_MAX: usize = 64 << 10;

/// Location of the field that [`STRUCTURE_MAX`] doesn't count, as field numbers of `src/cluster/cluster.proto`:
/// `path_and_query` inside `forward`.
const FORWARDED_PATH: [u32; 2] = [7, 2];

/// Number of permits in [`ClusterService::batch_permits`].
pub const BATCH_PERMITS: usize = 2;

impl Service for ClusterService {
    fn serve(self: Arc<Self>, mut connection: Connection) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            let mut closing = self.closing.subscribe();
            loop {
                let next = tokio::select! {
                    biased;
                    true = async { closing.wait_for(|closing| *closing).await.is_ok() } => {
                        return connection.refuse_next(encode(self.not_leader())).await;
                    }
                    next = timeout(IDLE_TIMEOUT, connection.next_request()) => next.map_err(|_| Error::Timeout)?,
                };
                let Some(message) = next? else { return Ok(()) };
                if structure_bytes(&message, &FORWARDED_PATH) > STRUCTURE_MAX {
                    return Err(Error::Protocol("the request has too many fields"));
                }
                let request = proto::Request::decode(message);
                let request = request.map_err(|_| Error::Protocol("the request can't be decoded"))?;
                if let Some(counter) = request.kind.as_ref().and_then(|kind| counter(&self.metrics.cluster, kind)) {
                    counter.increment();
                }
                if let Some(Kind::Forward(forward)) = request.kind {
                    forward::serve(&mut connection, forward, &self.api).await?;
                    continue;
                }
                if let Some(Kind::Write(write)) = request.kind {
                    let given = request.credentials.as_ref();
                    let needed = &[Permission::Execute];
                    let is_allowed = self.auth.check(given, needed).await.is_ok();
                    if !is_allowed {
                        self.metrics.cluster.num_unauthorized_req.increment();
                    }
                    let store =
                        self.store.on_behalf_of(Author::new(self.auth.user(given, needed), write.client.parse().ok()));
                    forward::serve_write(&mut connection, &store, &self.batch_permits, is_allowed).await?;
                    continue;
                }
                let answer = connection.with_keep_alives(self.answer(request)).await?;
                connection.reply(answer).await?;
            }
        })
    }
}

impl ClusterService {
    async fn answer(&self, request: proto::Request) -> Result<Bytes, String> {
        let kind = request.kind.ok_or("this version doesn't know the request")?;
        if self.auth.check(request.credentials.as_ref(), needed(&kind)).await.is_err() {
            self.metrics.cluster.num_unauthorized_req.increment();
            return Ok(encode(Answer::Unauthorized(Unauthorized {})));
        }
        let answer = match kind {
            Kind::Describe(describe) if describe.as_leader => match self.store.consistency().confirmed_index().await {
                Ok(commit_index) => Answer::Description(Description {
                    commit_index,
                    is_stopping: self.store.archive().is_stopping(),
                    lacks_archive: !self.store.archive().is_wanted(),
                    ..Description::default()
                }),
                Err(error) => failed(&error),
            },
            Kind::Describe(_) => {
                self.metrics.cluster.num_get_node_api_resp.increment();
                let members = self.store.members().list();
                let is_leader = self.store.is_leader();
                let liable_for = self.store.archive().liable_for().unwrap_or_default();
                let time_travel = self.store.time_travel();
                let begins = time_travel.recent_past_begins().filter(|_| time_travel.has_recent_past());
                Answer::Description(Description {
                    commit_index: self.store.consistency().acknowledged_index(),
                    leader_raft_addr: self.leader_address(),
                    is_member: !members.is_empty(),
                    is_stopping: false,
                    lacks_archive: false,
                    liable_term: liable_for.term,
                    liable_index: liable_for.index,
                    members: members.into_iter().filter(|_| is_leader).map(|member| member.id).collect(),
                    is_membership_unconfirmed: !is_leader || !self.store.members().is_committed(),
                    recovery: self.store.consistency().recovery_progress(),
                    is_outvoted: self.store.sqlite_upgrade().is_outvoted(),
                    is_empty: is_leader
                        && !self.store.consistency().was_written()
                        && !self.store.consistency().awaits_backup(),
                    recent_past: begins
                        .map(|DatedEntry { index, time }| proto::RecentPast { index, time_ms: time.as_millis() }),
                })
            }
            Kind::Join(join) => self.join(join).await,
            Kind::Notify(notify) => match self.waiting.notified(&self.store, notify).await {
                Ok(()) => Answer::Done(Done::default()),
                Err(error) => failed(&error),
            },
            Kind::Remove(remove) => self.changed(self.store.members().remove(&remove.id, MEMBERSHIP_TIMEOUT).await),
            Kind::Forward(_) | Kind::Write(_) => unreachable!("these requests have a body and are answered above"),
            Kind::StepDown(step_down) => {
                let to = Some(step_down.to.as_str()).filter(|to| !to.is_empty());
                self.changed(self.store.members().step_down(to, MEMBERSHIP_TIMEOUT).await)
            }
        };
        Ok(encode(answer))
    }

    async fn join(&self, join: proto::Join) -> Answer {
        if !self.store.is_leader() {
            return self.not_leader();
        }
        if let Err(error) = self.store.members().resolve(&join.raft_addr).await {
            return failed(&format!("failed to resolve {}: {error}", join.raft_addr));
        }
        let proto::Join { id, raft_addr, http_addr, voter, fingerprint, is_empty, instance, run } = join;
        let votes_later = self.store.consistency().awaits_backup();
        let joiner =
            Joiner { id, raft_addr, http_addr, voter, votes_later, fingerprint, is_empty, instance, run: run.into() };
        let joined = self.store.members().join(&joiner, MEMBERSHIP_TIMEOUT).await;
        let Joiner { id, raft_addr, .. } = &joiner;
        match &joined {
            Ok(Joined::New) => tracing::info!("node {id} at {raft_addr} joined the cluster"),
            Ok(Joined::Again) => tracing::info!("node {id} at {raft_addr} joined the cluster again"),
            Err(error @ members::Error::InUse { .. }) => {
                tracing::warn!("refused to let the node at {raft_addr} join: {error}; give each node its own -node-id")
            }
            Err(error @ members::Error::OtherSuffrage(_)) => {
                tracing::warn!("refused to let the node at {raft_addr} join: {error}")
            }
            _ => {}
        }
        self.changed(joined.map(|_| ()))
    }

    fn changed(&self, result: Result<(), members::Error>) -> Answer {
        match result {
            Ok(()) => Answer::Done(Done::default()),
            Err(members::Error::NotLeader) => self.not_leader(),
            Err(error @ members::Error::InUse { .. }) => {
                Answer::Failed(Failed { text: error.to_string(), in_use: true })
            }
            Err(error) => failed(&error),
        }
    }

    fn not_leader(&self) -> Answer {
        Answer::NotLeader(NotLeader { raft_addr: self.leader_address() })
    }

    fn leader_address(&self) -> String {
        self.store.leader().map_or_else(String::new, |leader| leader.node.raft_addr)
    }
}

/// Returns the permissions that a request needs. Forwarded requests and queued writes are checked elsewhere.
fn needed(kind: &Kind) -> &'static [Permission] {
    match kind {
        Kind::Join(proto::Join { voter: true, .. }) | Kind::Notify(_) => &[Permission::Join],
        Kind::Join(_) => &[Permission::JoinReadOnly],
        Kind::Remove(_) => &[Permission::Remove],
        Kind::StepDown(_) => &[Permission::LeaderOps],
        Kind::Describe(_) | Kind::Forward(_) | Kind::Write(_) => &[],
    }
}

/// Returns the counter for a request, if it has one.
fn counter<'a>(counters: &'a metrics::Cluster, kind: &Kind) -> Option<&'a Counter> {
    Some(match kind {
        Kind::Describe(_) => &counters.num_get_node_api_req,
        Kind::Join(_) => &counters.num_join_req,
        Kind::Notify(_) => &counters.num_notify_req,
        Kind::Remove(_) => &counters.num_remove_node_req,
        Kind::StepDown(_) => &counters.num_stepdown_req,
        Kind::Write(_) => &counters.num_execute_req,
        // The API counts these by their endpoints.
        Kind::Forward(_) => return None,
    })
}

fn failed(error: &dyn std::fmt::Display) -> Answer {
    Answer::Failed(Failed { text: error.to_string(), in_use: false })
}
