//! Makes a starting node part of a cluster. Whether the node joins a cluster, forms a new one or stays in its own
//! depends on the command line, and on whether the node is already a member.
//!
//! Source: `docs/reference/server.md`.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::bootstrap;
use super::client::Client;
use super::discovery::{self, Discovery};
use super::join::{self, Joining};
use super::proto::Join;
use super::wait;
use rqlite_base::world::{World, spawn};
use rqlite_store::{Node, Store, members};

/// How long to wait for an HTTP response from a join address. A correct address is a Raft port, which sends no HTTP
/// response.
const PROBE_TIMEOUT: Duration = rqlite_peer::client::PROBE_TIMEOUT;

/// How long a member waits for its leader if it can't reach the nodes that it joined through.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Time between two attempts to rejoin, for a node that had left the rqlite cluster before the takeover.
const REJOIN_INTERVAL: Duration = Duration::from_secs(1);

/// What the command line says about the cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct Options {
    /// `-join`
    pub join: Vec<String>,
    pub join_attempts: u64,
    pub join_interval: Duration,
    /// `-bootstrap-expect`; 0 if it isn't set.
    pub expect: usize,
    pub expect_timeout: Duration,
    /// Whether a new member gets a vote: false with `-raft-non-voter`.
    pub voter: bool,
    /// `-disco-mode`
    pub discovery: Option<discovery::Options>,
}

/// Why the node is not part of a cluster. The process ends with this error.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("join address {0} appears to be serving HTTP when it should be Raft")]
    ServesHttp(String),
    #[error("cannot create a new non-voting node without joining it to an existing cluster")]
    LonelyNonVoter,
    #[error("node is the only node in a single-node cluster, joining other clusters not supported")]
    OnlyNode,
    #[error("failed to join cluster: {0}")]
    Join(#[from] join::Failed),
    #[error(transparent)]
    Boot(#[from] bootstrap::Failed),
    #[error(transparent)]
    Members(#[from] members::Error),
}

/// Returns the way in which this node discovers the nodes to form a cluster with; `None` if the node uses no discovery.
pub fn discovery(world: &World, options: &Options) -> Result<Option<Discovery>, discovery::Error> {
    match &options.discovery {
        Some(discovery) => Discovery::new(world, discovery).map(Some),
        None if options.expect > 0 && !options.join.is_empty() => Ok(Some(Discovery::fixed(options.join.clone()))),
        None => Ok(None),
    }
}

/// Returns the error message for a node that is stopped before it is part of a cluster.
pub fn canceled(options: &Options) -> &'static str {
    if options.expect > 0 || options.discovery.is_some() {
        "boot canceled"
    } else {
        "failed to join cluster: join operation canceled"
    }
}

/// Makes the node part of a cluster. A node that already belongs to one stays in it.
pub fn form<'a>(
    world: &'a World,
    store: &'a Store,
    client: &'a Client,
    options: &'a Options,
    discovery: Option<&'a Discovery>,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        if !options.join.is_empty() {
            tracing::debug!("checking that `-join` has Raft addresses, not HTTP addresses");
            for address in &options.join {
                if serves_http(world, address).await {
                    return Err(Error::ServesHttp(address.clone()));
                }
            }
        }
        let has_peers = store.members().has_peers().await?;
        let joining = joining(store, options, has_peers);
        if has_peers {
            if !options.voter && store.leadership().is_voter() {
                tracing::warn!(
                    "-raft-non-voter has no effect: this node is a voter. To make it a read replica, type .demote {} in the shell",
                    store.id()
                );
            }
            store.members().campaign_if_alone().await?;
        }
        if let Some(registry) = discovery.and_then(Discovery::registry).cloned() {
            if has_peers {
                tracing::info!("preexisting node configuration detected, not registering with discovery service");
                let registry = registry.clone();
                let store = store.clone();
                let client = client.clone();
                spawn(async move { registry.join_again(&store, &client, &joining).await });
            } else if registry.register(store, client, &joining).await? {
                form_alone(store).await?;
            }
            let store = store.clone();
            spawn(async move { registry.report_leader(&store).await });
            return Ok(());
        }
        if let Some(discovery) = discovery {
            return Ok(bootstrap::run(world, store, client, discovery, &joining, options.expect_timeout).await?);
        }
        if !options.join.is_empty() {
            if store.members().is_alone().await? {
                return Err(Error::OnlyNode);
            }
            let joined = tokio::select! {
                biased;
                joined = joining.run(client, &options.join) => joined,
                never = warn_if_not_contacted(store) => never,
            };
            // The nodes through which a member once joined may be gone. That is no error if a leader contacts this
            // node: a leader only calls its members, so this node is still a member.
            if has_peers
                && matches!(joined, Err(join::Failed::Unreachable))
                && wait::for_leader(store, LEADER_TIMEOUT).await
            {
                return Ok(());
            }
            return Ok(joined?);
        }
        if has_peers {
            return Ok(());
        }
        if !options.voter {
            return Err(Error::LonelyNonVoter);
        }
        if options.expect > 1 {
            tracing::warn!("`-bootstrap-expect` has no effect without `-join`, so this node doesn't wait for others");
        }
        form_alone(store).await
    })
}

/// Waits for the database during a takeover from rqlite, on a node whose own rqlite data wasn't chosen. Until the
/// database arrives, this node knows no members, and [`form`] would create a new cluster.
///
/// If no leader calls, the cluster may have removed this node, or may have been recovered without it. The node then
/// joins again, provided that the command line has `-join` or a discovery mode. It asks `members`, which are the
/// addresses at the time of the takeover, and the addresses of `-join`, because a recovery can change all addresses.
/// `has_left` means that the removal is already known, so there is no need to wait for a leader's call first.
pub fn await_takeover<'a>(
    store: &'a Store,
    client: &'a Client,
    options: &'a Options,
    members: &'a [String],
    has_left: bool,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        let joining = joining(store, options, false);
        if has_left {
            tracing::info!("this node had left the cluster of rqlite, and joins again");
        }
        let is_other = |address: &&String| !members.contains(address) && *address != store.members().raft_addr();
        let addresses: Vec<String> = members.iter().chain(options.join.iter().filter(is_other)).cloned().collect();
        let mut asked = Instant::now();
        while !store.members().has_peers().await? {
            sleep(Duration::from_millis(50)).await;
            let is_called = store.leadership().last_contact().is_some_and(|age| age < LEADER_TIMEOUT);
            if is_called || asked.elapsed() < if has_left { REJOIN_INTERVAL } else { LEADER_TIMEOUT } {
                continue;
            }
            let is_explained = store.members().follow_later_incarnation(&addresses).await? || has_left;
            if !is_explained && joining.logged.is_new("takeover", "") {
                tracing::warn!(
                    "no leader has sent the database to this node for {LEADER_TIMEOUT:?}; start the other nodes. If they are \
                     running, this node has a new address or was removed: start it with -join"
                );
            }
            if !options.join.is_empty() || options.discovery.is_some() {
                joining.round(client, &addresses).await?;
            }
            asked = Instant::now();
        }
        Ok(())
    })
}

async fn form_alone(store: &Store) -> Result<(), Error> {
    tracing::info!("forming a new cluster, which has only this node so far");
    Ok(store.members().bootstrap(BTreeMap::from([store.members().node()])).await?)
}

fn joining(store: &Store, options: &Options, has_peers: bool) -> Joining {
    let (id, Node { raft_addr, http_addr, instance, .. }) = store.members().node();
    let voter = options.voter;
    let fingerprint = store.members().identity().fingerprint().into();
    let run = store.members().identity().hello().run;
    let join = Join { id, raft_addr, http_addr, voter, fingerprint, is_empty: !has_peers, instance, run };
    Joining {
        store: store.clone(),
        join,
        attempts: options.join_attempts,
        interval: options.join_interval,
        logged: Default::default(),
        began: Instant::now(),
    }
}

/// Warns if no leader has called this node after some time. The warning matters because a leader that can't reach a
/// joining node waits for ten minutes before it refuses the node. Never returns.
async fn warn_if_not_contacted<T>(store: &Store) -> T {
    sleep(LEADER_TIMEOUT).await;
    if store.leadership().last_contact().is_none() {
        tracing::warn!(
            "no leader has called this node for {LEADER_TIMEOUT:?}; if the nodes of -join are running, check that they can reach \
             this one at {} (-raft-adv-addr)",
            store.members().raft_addr()
        );
    }
    pending().await
}

/// Whether the server at `address` answers a plain HTTP request. An HTTPS server does so too.
async fn serves_http(world: &World, address: &str) -> bool {
    let probe = async {
        let mut stream = world.net.connect(address).await.ok()?;
        let request = format!("GET /status HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut start = [0; 5];
        stream.read_exact(&mut start).await.ok()?;
        Some(&start == b"HTTP/")
    };
    timeout(PROBE_TIMEOUT, probe).await.ok().flatten().unwrap_or(false)
}
