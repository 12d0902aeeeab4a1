//! Forms a new cluster from nodes that discover each other (`-bootstrap-expect`). Each node tells all others that it is
//! waiting for a cluster. A node that has heard from enough waiting nodes forms a cluster of all of them. Several nodes
//! may do so at the same time, with the same members.
//!
//! A node that finds an existing cluster doesn't announce that it is waiting. It joins that cluster as soon as the
//! cluster has a leader. Otherwise a member that comes back without its data could form a second cluster beside its
//! own.
//!
//! Source: `docs/reference/server.md`.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::client::{Client, Error};
use super::discovery::Discovery;
use super::join::{self, Joining, is_absent};
use super::promise::Promise;
use super::proto::Notify;
use super::wait;
use rqlite_base::world::{Lane, World};
use rqlite_peer as peer;
use rqlite_store::{Node, Store, members};

/// The first round begins almost at once. Each later round waits for `ROUND_INTERVAL`, plus a jitter of up to the same
/// length.
const FIRST_ROUND_DELAY: Duration = Duration::from_millis(2);
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// How long a node may take to answer whether it belongs to a cluster.
pub(crate) const DESCRIBE_TIMEOUT: Duration = rqlite_peer::client::PROBE_TIMEOUT;

/// How long another node may take to acknowledge that this node is waiting.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// The waiting nodes that this node has heard from.
pub struct WaitingNodes {
    /// Number of nodes required to form a cluster; 0 means never.
    expect: usize,
    nodes: Mutex<BTreeMap<String, Node>>,
    promise: Lane<Promise>,
    client: Client,
}

/// Why this node is not part of a cluster.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    /// The node wasn't part of a cluster before the timeout.
    #[error("boot timeout")]
    TimedOut,
    #[error(transparent)]
    Join(#[from] join::Failed),
}

/// Why this node refuses the message of a waiting node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotifyError {
    #[error(transparent)]
    Members(#[from] members::Error),
    #[error("failed to resolve {address}: {source}")]
    Resolve { address: String, source: io::Error },
    #[error("node {0} is already part of a cluster")]
    AlreadyMember(String),
    #[error("node {0} is about to form a cluster with other nodes")]
    AlreadyPromised(String),
    #[error("cannot read or write forming.json: {0}")]
    PromiseFile(#[source] io::Error),
}

impl WaitingNodes {
    /// Creates an empty list. `expect` is the number of nodes required to form a cluster, and `client` calls the other
    /// nodes. This node's [`Promise`] to form a cluster is stored in `data_dir`.
    pub fn new(world: &World, data_dir: &Path, expect: usize, client: Client) -> Self {
        let promise = Promise::new(world.disk.clone(), data_dir);
        let promise = Lane::serial_queue(&*world.lanes, "promise", promise);
        Self { expect, nodes: Mutex::default(), promise, client }
    }

    /// Handles a notification from a waiting node. If enough nodes are waiting now, this node forms the cluster.
    pub(crate) async fn notified(&self, store: &Store, notify: Notify) -> Result<(), NotifyError> {
        if !notify.forming.is_empty() {
            return self.agree(store, notify).await;
        }
        if self.expect == 0 || store.leader().is_some() || store.members().has_peers().await? {
            return Ok(());
        }
        if let Err(source) = store.members().resolve(&notify.raft_addr).await {
            return Err(NotifyError::Resolve { address: notify.raft_addr, source });
        }
        self.add(notify).await?;
        let Some(nodes) = self.enough() else { return Ok(()) };
        let began = Instant::now();
        if !self.promise(nodes.iter().map(|(id, node)| (id, &node.instance))).await? {
            return Ok(());
        }
        // A different node with one of these ids may be waiting elsewhere, so all nodes first have to agree on the
        // members.
        if let Err(error) = self.propose(store, &nodes).await {
            tracing::info!(
                "not forming a cluster yet, because not all waiting nodes have agreed: {error}; trying again soon"
            );
            return Ok(());
        }
        // If this process has stalled since it began asking, the promises of the other nodes may be about to expire.
        if began.elapsed() > NOTIFY_TIMEOUT {
            return Ok(());
        }
        let ids: Vec<_> = nodes.keys().cloned().collect();
        tracing::info!("enough nodes are waiting: forming a cluster of {}", ids.join(", "));
        if let Err(error) = store.members().bootstrap(nodes).await {
            tracing::error!("could not form the cluster: {error}");
        }
        Ok(())
    }

    /// Handles the proposal of a node that is about to form a cluster, and records the proposed members. From then on,
    /// this node refuses any other node that uses a member's id, as long as that member still answers.
    async fn agree(&self, store: &Store, notify: Notify) -> Result<(), NotifyError> {
        // This node's cluster may be the proposed one, which another node has formed at the same time. Refusing is
        // harmless then, because the proposing node will hear from that cluster too.
        if store.members().has_peers().await? {
            return Err(NotifyError::AlreadyMember(store.id().into()));
        }
        let (own, Node { raft_addr, instance, .. }) = store.members().node();
        for node in &notify.forming {
            if node.id == own && node.instance != instance {
                return Err(members::Error::InUse { id: own, address: raft_addr }.into());
            }
            // Record the node even if this proposal is refused below, so that this node's later proposals include all
            // nodes.
            self.add(node.clone()).await?;
        }
        if !self.promise(notify.forming.iter().map(|node| (&node.id, &node.instance))).await? {
            return Err(NotifyError::AlreadyPromised(own));
        }
        Ok(())
    }

    /// Promises to form a cluster only with the nodes that have these ids and instances; see [`Promise::make`].
    async fn promise(&self, nodes: impl Iterator<Item = (&String, &String)>) -> Result<bool, NotifyError> {
        let nodes = nodes.map(|(id, instance)| (id.clone(), instance.clone())).collect();
        self.promise.call(move |promise| promise.make(nodes)).await.map_err(NotifyError::PromiseFile)
    }

    /// Asks all other nodes whether they know the same nodes under these ids. Forgets the nodes that can't be reached:
    /// a node that is still waiting will announce itself again.
    async fn propose(&self, store: &Store, nodes: &BTreeMap<String, Node>) -> Result<(), Error> {
        let forming: Vec<Notify> = nodes.iter().map(|(id, node)| notify(id, node)).collect();
        let others = nodes.iter().filter(|(id, _)| *id != store.id());
        let asked = others.map(|(id, node)| {
            let notify = Notify { forming: forming.clone(), ..notify(id, node) };
            async move {
                let result = self.client.notify(&node.raft_addr, notify, NOTIFY_TIMEOUT).await;
                if matches!(result, Err(Error::Peer(peer::Error::Dial { .. }))) {
                    self.nodes.lock().remove(id);
                }
                result
            }
        });
        // Wait for all calls instead of returning at the first error. Otherwise an early refusal would cancel the call
        // that detects that another node is gone.
        join_all(asked).await.into_iter().collect()
    }

    /// Adds a waiting node.
    ///
    /// Errors: [`members::Error::InUse`] if another node with the same id is still waiting.
    async fn add(&self, notify: Notify) -> Result<(), members::Error> {
        let Notify { id, raft_addr, http_addr, instance, .. } = notify;
        let known = self.nodes.lock().get(&id).cloned();
        if let Some(known) = known.filter(|known| known.instance != instance)
            && let Some(hello) = self.client.peer.probe(&known.raft_addr).await
            && (hello.node_id == id && hello.instance == known.instance)
        {
            let error = members::Error::InUse { id, address: known.raft_addr };
            tracing::warn!("{error}, but the node waiting at {raft_addr} has the same id; give each its own -node-id");
            return Err(error);
        }
        self.nodes.lock().insert(id, Node { raft_addr, http_addr, wants_vote: true, instance });
        Ok(())
    }

    /// Returns all waiting nodes, once there are enough.
    fn enough(&self) -> Option<BTreeMap<String, Node>> {
        let nodes = self.nodes.lock();
        (nodes.len() >= self.expect).then(|| nodes.clone())
    }
}

fn notify(id: &str, node: &Node) -> Notify {
    let Node { raft_addr, http_addr, instance, .. } = node.clone();
    Notify { id: id.into(), raft_addr, http_addr, instance, forming: Vec::new() }
}

/// Runs until this node is part of a new or an existing cluster. Fails after `limit`.
pub(crate) async fn run(
    world: &World,
    store: &Store,
    client: &Client,
    discovery: &Discovery,
    joining: &Joining,
    limit: Duration,
) -> Result<(), Failed> {
    let deadline = Instant::now() + limit;
    let mut pause = FIRST_ROUND_DELAY;
    loop {
        if wait::for_membership(store, client, pause).await {
            tracing::debug!("this node is part of a cluster that has a leader");
            return Ok(());
        }
        if Instant::now() >= deadline {
            return store.leader().map(drop).ok_or(Failed::TimedOut);
        }
        let jitter = Duration::from_millis(store.random() % ROUND_INTERVAL.as_millis() as u64);
        pause = (ROUND_INTERVAL + jitter).min(deadline.saturating_duration_since(Instant::now()));
        let targets = match discovery.look_up(world).await {
            Ok(targets) if !targets.is_empty() => targets,
            Ok(_) => {
                joining.log_wait("addresses", "there are no addresses of other nodes yet; trying again");
                continue;
            }
            Err(error) => {
                let text = format!("cannot look up the addresses of the other nodes: {error}; trying again");
                joining.log_wait("addresses", &text);
                continue;
            }
        };
        // An existing member that hears from its leader needn't wait for calls to unreachable nodes. A new node must
        // finish the join, which makes it a voter.
        let hears_leader = async {
            if joining.join.is_empty {
                pending::<()>().await;
            }
            while !wait::for_membership(store, client, ROUND_INTERVAL).await {}
        };
        let joined = tokio::select! {
            biased;
            joined = joining.round(client, &targets) => joined?,
            () = hears_leader => continue,
        };
        if joined {
            return Ok(());
        }
        if joining.join.voter && !finds_cluster(client, joining, &targets).await {
            notify_all(client, joining, &targets).await;
        }
    }
}

/// Whether one of the nodes at `targets` belongs to a cluster.
async fn finds_cluster(client: &Client, joining: &Joining, targets: &[String]) -> bool {
    let described = targets.iter().map(|target| client.describe(target, DESCRIBE_TIMEOUT));
    let described = join_all(described).await;
    let member = targets.iter().zip(described).find(|(_, result)| match result {
        Ok(node) => node.is_member,
        Err(error) => matches!(error, Error::Peer(error) if error.is_of_rqlite()),
    });
    if let Some((target, _)) = member
        && joining.logged.is_new("cluster", target)
    {
        tracing::info!(
            "the node at {target} already belongs to a cluster: this node forms no new one, and keeps trying to join"
        );
    }
    member.is_some()
}

async fn notify_all(client: &Client, joining: &Joining, targets: &[String]) {
    let join = &joining.join;
    let notify = Notify {
        id: join.id.clone(),
        raft_addr: join.raft_addr.clone(),
        http_addr: join.http_addr.clone(),
        instance: join.instance.clone(),
        forming: Vec::new(),
    };
    let results = join_all(targets.iter().map(|target| client.notify(target, notify.clone(), NOTIFY_TIMEOUT))).await;
    for (target, result) in targets.iter().zip(results) {
        let topic = format!("waiting {target}");
        match result {
            Ok(()) => tracing::debug!("told {target} that this node waits to form a cluster"),
            Err(error) if is_absent(&error) => {
                joining.log_wait(&topic, &format!("waiting for the node at {target} to form a cluster: {error}"));
            }
            Err(error) if joining.logged.is_new(&topic, &error.to_string()) => {
                tracing::warn!("could not tell {target} that this node waits to form a cluster: {error}; trying again");
            }
            Err(_) => {}
        }
    }
}
