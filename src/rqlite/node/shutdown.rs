//! The ways in which a node ends: as a member of its cluster, before it is one, or because it can't go on.
//!
//! Source: `docs/reference/clusters.md#steps-of-a-shutdown`.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::OptionFuture;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Error, backups, directory, stop_requested};
use crate::cluster;
use crate::config::Config;
use crate::http::state::{Api, Open};
use crate::world::net::BoxFuture;
use crate::world::spawn;

/// How long a graceful shutdown may take. Only the log archive, the last checkpoint and a removal from the cluster get
/// more time.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(9);

/// How long after the signal a node gives up on the last upload to the log archive. The program ends by force after 50
/// seconds, and the files in `packaging` allow a minute.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(45);

/// How long a shutdown waits for requests that other nodes have forwarded, such as a backup that is being sent.
const FORWARDED_TIMEOUT: Duration = Duration::from_secs(5);

/// The port for clients.
pub struct HttpPort {
    /// Dropping this closes the port.
    pub open: oneshot::Sender<()>,
    pub serving: BoxFuture<'static, ()>,
}

impl HttpPort {
    /// Closes the port at once. The future ends with the last request.
    fn close(self) -> BoxFuture<'static, ()> {
        drop(self.open);
        self.serving
    }
}

/// Why a node with an open store ends, other than as a member that is asked to stop.
pub enum Ending {
    /// The store can't go on.
    Failed(String),
    StoppedWhileOpening,
    StoppedAsStandby,
    StoppedBeforeJoining,
    /// The node could neither form nor join a cluster.
    NoCluster(String),
    /// The backup with which the cluster was to begin could not be restored.
    NoBackup(String),
}

/// Ends a node whose store is open.
pub struct Shutdown {
    api: Arc<Api>,
    port: HttpPort,
    stop: watch::Receiver<bool>,
    /// Returns the time at which the node was asked to stop.
    signalled: JoinHandle<Instant>,
}

impl Shutdown {
    pub fn prepare(api: &Arc<Api>, port: HttpPort, stop: &watch::Receiver<bool>) -> Self {
        let signalled = spawn(stop_requested(stop.clone()).map(|()| Instant::now()));
        Self { api: api.clone(), port, stop: stop.clone(), signalled }
    }

    /// Stops a member of a cluster. `closing` ends the requests of other nodes, each of which holds a receiver.
    pub async fn in_order(self, closing: watch::Sender<bool>) -> Result<(), Error> {
        let Self { api, port, signalled, .. } = self;
        stop_member(&api, port, closing, archive_deadline(signalled).await).await
    }

    /// Ends the node in any other case.
    pub async fn early(self, ending: Ending) -> Result<(), Error> {
        let Self { api, port, stop, signalled } = self;
        let config = &api.config;
        let Open { store, .. } = api.open.get().expect("the store is open");
        match ending {
            Ending::Failed(why) => only_read(&api, stop, why).await,
            Ending::StoppedWhileOpening => {
                let archived = stop_without_cluster(&api, port, archive_deadline(signalled).await).await;
                archived.and(cluster::leave::without_store(&config.node_id, config.leave).map_err(Error::from))
            }
            Ending::StoppedAsStandby => {
                port.close().await;
                store.close().await;
                Ok(())
            }
            Ending::StoppedBeforeJoining => {
                let archived = stop_without_cluster(&api, port, archive_deadline(signalled).await).await;
                archived.and(Err(canceled(config)))
            }
            Ending::NoCluster(why) => {
                store.close().await;
                Err(Error::Clustering(why))
            }
            Ending::NoBackup(why) => {
                store.close().await;
                Err(Error::Restore(why))
            }
        }
    }
}

async fn archive_deadline(signalled: JoinHandle<Instant>) -> Instant {
    signalled.await.unwrap_or_else(|_| Instant::now()) + ARCHIVE_TIMEOUT
}

async fn stop_member(
    api: &Api,
    port: HttpPort,
    closing: watch::Sender<bool>,
    archive_deadline: Instant,
) -> Result<(), Error> {
    let config = &api.config;
    let Open { store, queue, cluster: client, .. } = api.open.get().expect("the store is open");
    let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
    store.archive().begin_stop();
    let restriction = store.members().finish_open_work().await;
    tracing::info!("closing HTTP service on {}", api.bound);
    let serving = port.close().shared();
    // A leader that will transfer leadership doesn't wait for its running requests here, because they may be waiting
    // for its successor.
    let restriction = Some(restriction).filter(|_| config.leave.hands_over(store));
    if restriction.is_none() {
        serving.clone().await;
    }
    queue.close().await;
    // A successor writes the heartbeat anew, so it is released first. A single node releases it only when the store has
    // everything, because a standby may then be promoted at once.
    let has_others = store.members().list().len() > 1;
    if let Some(backups) = api.backups().filter(|_| has_others) {
        backups.release_name().await;
    }
    store.archive().flush_briefly().await;
    let left = cluster::leave::leave(store, client, config.leave, deadline).await;
    let has_successor = restriction.is_some() && store.leader().is_some_and(|leader| leader.id != store.id());
    drop(restriction);
    closing.send_replace(true);
    let forwarded = timeout(FORWARDED_TIMEOUT, closing.closed());
    let dispensable = OptionFuture::from(has_successor.then(|| cluster::leave::wait_until_dispensable(store, client)));
    let _ = timeout_at(deadline, async { tokio::join!(serving, forwarded, dispensable) }).await;
    let archived = backups::finish(api, archive_deadline).await;
    if let Some(backups) = api.backups().filter(|_| archived.is_ok()) {
        backups.release_name().await;
    }
    store.close_by(deadline).await;
    archived.and(left.map_err(Error::from))
}

/// Stops a node that hasn't found its cluster yet.
async fn stop_without_cluster(api: &Api, port: HttpPort, archive_deadline: Instant) -> Result<(), Error> {
    let Open { store, queue, .. } = api.open.get().expect("the store is open");
    store.archive().begin_stop();
    // Even without a leader, the node may have accepted requests from clients. Let those finish.
    port.close().await;
    queue.close().await;
    let archived = backups::finish(api, archive_deadline).await;
    store.close().await;
    archived
}

/// Returns the error of a node that stops without knowing whether it has joined a cluster. Also logs a warning if the
/// node was meant to leave.
pub fn canceled(config: &Config) -> Error {
    if config.leave.remove {
        cluster::leave::warn_of_membership(&config.node_id);
    }
    Error::Canceled(cluster::form::canceled(&config.cluster))
}

/// Ends a node that can't continue. If the disk is full, the node first serves reads until there is space again, or
/// until it is asked to stop.
async fn only_read(api: &Api, stop: watch::Receiver<bool>, why: String) -> Result<(), Error> {
    let config = &api.config;
    let Open { store, cluster: client, .. } = api.open.get().expect("the store is open");
    if store.damage().needs_restart() {
        return Err(Error::Restart(why));
    }
    let Some(shortage) = store.free_space().disk_shortage() else { return Err(Error::Fatal(why)) };
    let text =
        format!("disk full: {} takes no more data ({shortage}), and {why}; free some space", config.data_dir.display());
    tracing::error!("{text}; the node answers only reads until then, and goes on by itself");
    store.enter_read_only_mode().await;
    api.not_ready_reason.set(Some(text));
    let freed = async {
        while store.free_space().disk_shortage().is_some() {
            sleep(directory::SPACE_CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = stop_requested(stop) => {}
        () = freed => return Err(Error::DiskFull("the disk has space again".into())),
    }
    // This node's Raft has stopped, so there is no leadership to hand over. The other nodes can still remove it.
    let options = cluster::leave::Options { step_down: false, ..config.leave };
    let signalled = Instant::now();
    store.archive().begin_stop();
    let left = cluster::leave::leave(store, client, options, signalled + SHUTDOWN_TIMEOUT).await;
    backups::finish(api, signalled + ARCHIVE_TIMEOUT).await.and(left.map_err(Error::from))
}
