//! The phases of a node whose store is open: as a standby, while it joins its cluster, and as a member. Each phase
//! only returns why the node has to end, and `src/rqlite/node/shutdown.rs` then ends it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::shutdown::Ending;
use super::{ignored_flags, stop_requested};
use crate::backup::auto_restore::{self, Restore};
use crate::backup::standby::Standby;
use crate::cluster;
use crate::cluster::service::{BATCH_PERMITS, ClusterService};
use crate::descriptors::Shares;
use crate::http::routes::router;
use crate::http::serve;
use crate::http::state::{Api, Open};
use crate::peer::server::{Server, Service};
use crate::peer::{self, Purpose};
use crate::store::Store;
use crate::world::{Listener, spawn};

/// How long a member that is to leave its cluster waits for the answer to its own request to join.
const JOIN_ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Follows the log archive until the standby is promoted.
pub(super) async fn follow(store: &Store, standby: &Standby, stop: &watch::Receiver<bool>) -> Result<(), Ending> {
    tokio::select! {
        biased;
        why = store.failed() => Err(Ending::Failed(why)),
        () = stop_requested(stop.clone()) => Err(Ending::StoppedAsStandby),
        () = standby.run() => Ok(()),
    }
}

/// Begins to answer the other nodes, and to look for them. Returns the sender that ends their requests.
pub(super) fn serve_peers(api: &Arc<Api>, peers: Box<dyn Listener>, shares: Shares) -> watch::Sender<bool> {
    let Open { store, cluster: client, .. } = api.open.get().expect("the store is open");
    let closing = watch::Sender::new(false);
    spawn(peer::server::serve(peers, server(api, store, client, closing.clone()), shares.peers));
    spawn(cluster::find_leader::watch(store.clone(), client.clone(), api.config.cluster.join.clone()));
    spawn(ignored_flags::watch_join(api.clone(), store.clone()));
    closing
}

/// Builds the server for other nodes: it answers Raft's messages, and all other requests between nodes.
fn server(api: &Arc<Api>, store: &Store, client: &cluster::Client, closing: watch::Sender<bool>) -> Server {
    let Api { world, config, .. } = &**api;
    let waiting = Arc::new(cluster::WaitingNodes::new(world, &config.data_dir, config.cluster.expect, client.clone()));
    let cluster = ClusterService {
        store: store.clone(),
        waiting,
        api: serve::for_nodes(router(api)),
        auth: api.auth.clone(),
        metrics: api.metrics.clone(),
        batch_permits: Semaphore::new(BATCH_PERMITS),
        closing,
    };
    let services =
        [(Purpose::Raft, Arc::new(store.raft_service()) as Arc<dyn Service>), (Purpose::Cluster, Arc::new(cluster))];
    Server { client: store.members().client().clone(), services: services.into_iter().collect() }
}

/// What has become of a member's request to join.
pub(super) enum Join {
    /// The request was answered, or the node stops and doesn't need the answer.
    Settled,
    /// The node stops and leaves its cluster, but a request that is still on its way may add it again.
    Unanswered,
}

/// Forms or joins a cluster. After a takeover, `others` has the addresses of the other members, and whether this node
/// had left them.
pub(super) async fn join(
    api: &Api,
    others: Option<(Vec<String>, bool)>,
    stop: &watch::Receiver<bool>,
) -> Result<Join, Ending> {
    let Api { world, config, .. } = api;
    let Open { store, cluster: client, .. } = api.open.get().expect("the store is open");
    let mut forming = Box::pin(async {
        if let Some((others, has_left)) = others {
            cluster::form::await_takeover(store, client, &config.cluster, &others, has_left).await?;
        }
        cluster::form::form(world, store, client, &config.cluster, api.discovery.as_ref()).await
    });
    let formed = tokio::select! {
        biased;
        formed = &mut forming => formed,
        why = store.failed() => return Err(Ending::Failed(why)),
        () = stop_requested(stop.clone()) => {
            let has_found_leader = store.is_leader() || store.leadership().last_contact().is_some();
            if !has_found_leader || !store.leadership().is_member() {
                return Err(Ending::StoppedBeforeJoining);
            }
            // A restarted member serves clients, and may even lead, before its request to join is answered. It
            // therefore stops like any other member. A removal has to wait for that answer, though, because a request
            // to join that arrived after the removal would add the node again. If the join fails, the node must not ask
            // for a removal at all: the reason may be that another running node has the same id.
            if !config.leave.remove {
                return Ok(Join::Settled);
            }
            let Ok(formed) = timeout(JOIN_ANSWER_TIMEOUT, &mut forming).await else { return Ok(Join::Unanswered) };
            formed
        }
    };
    formed.map(|()| Join::Settled).map_err(|error| Ending::NoCluster(error.to_string()))
}

/// Runs the `restore`, if there is one, and waits until the node is asked to stop. If the restore fails,
/// `describe_failure` writes the message.
pub(super) async fn until_stopped(
    store: &Store,
    restore: Option<Restore>,
    describe_failure: fn(&auto_restore::Error) -> String,
    stop: &watch::Receiver<bool>,
) -> Result<(), Ending> {
    let without_backup = async {
        if let Some(restore) = restore
            && let Err(error) = restore.run().await
        {
            return describe_failure(&error);
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        why = store.failed() => Err(Ending::Failed(why)),
        () = stop_requested(stop.clone()) => Ok(()),
        why = without_backup => Err(Ending::NoBackup(why)),
    }
}
