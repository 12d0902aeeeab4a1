//! Runs one node: [`run`] opens everything in order, waits until the node has to stop, and closes everything in order.

pub mod drill;

mod backups;
mod directory;
mod http_api;
mod ignored_flags;
mod inputs;
mod opening;
mod running;
mod shutdown;
mod standby;
mod summary;

use std::fmt::Display;
use std::io;

use tokio::sync::watch;

pub use directory::{rebuild_options, takeover_node};
use inputs::Inputs;
pub use inputs::{check_inputs, check_ports};
use opening::Services;
use running::Join;
use shutdown::{Ending, Shutdown, canceled};

use crate::backup::auto_restore;
use crate::backup::{self, Auto};
use crate::cluster;
use crate::config::Config;
use crate::data_dir;
use crate::db::database::Paths;
use crate::descriptors::Shares;
use crate::extensions;
use crate::store;
use crate::world::net::BoxFuture;
use crate::world::{World, spawn};

/// Name of an environment variable: how many times in a row this node's process has ended because the disk was full.
pub const FULL_DISK_EXITS: &str = "RQLITED_ENDS_ON_FULL_DISK";

/// Why a node could not start, or had to stop. Each message is one line.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to listen on {address}: listen tcp {address}: {error}")]
    ListenRaft { address: String, error: io::Error },
    #[error("failed to start HTTP server: listen tcp {address}: {error}")]
    Listen { address: String, error: io::Error },
    #[error("failed to open store: {0}")]
    DataDir(#[from] data_dir::Error),
    #[error("failed to open store: {0}")]
    Store(#[from] store::Error),
    #[error("clustering failure: {0}")]
    Clustering(String),
    #[error("failed to start HTTP server: {0}")]
    HttpTls(String),
    #[error("failed to start node mux: failed to create node-to-node mux: cannot create cert monitor: {0}")]
    NodeTls(String),
    #[error("failed to get credential store: {0}")]
    Auth(String),
    #[error(transparent)]
    Auto(#[from] backup::Error),
    #[error("failed to create CDC Service: {0}")]
    Cdc(String),
    #[error("failed to start OTLP metrics: {0}")]
    Otlp(String),
    #[error("cannot use -query-log: {0}; give it stderr, or a file of settings")]
    QueryLog(String),
    #[error("failed to load extensions: {0}")]
    Extensions(String),
    /// The cluster was to start from a backup (`-auto-restore`), and the backup could not be restored.
    #[error("{0}")]
    Restore(String),
    #[error(transparent)]
    Leave(#[from] cluster::leave::Failed),
    /// The node has stopped as asked, but the log archive may lack acknowledged writes.
    #[error("{0}")]
    Unarchived(String),
    /// The node was asked to stop while it was joining or forming a cluster.
    #[error("clustering failure: {0}")]
    Canceled(&'static str),
    /// A failed fsync, a disk error while an entry was applied, or a stopped Raft. Continuing could lose data.
    #[error("node stopped: {0}")]
    Fatal(String),
    /// The disk was full. The node can be started again.
    #[error("{0}")]
    DiskFull(String),
    /// The database is corrupt in a way that a restart repairs.
    #[error("{0}")]
    Restart(String),
}

/// Returns a function that puts the message of an error into `variant`. [`Error`] is a stable interface, so its
/// variants hold strings instead of the error types of the lower layers, which may change.
fn reported<E: Display>(variant: fn(String) -> Error) -> impl Fn(E) -> Error {
    move |error| variant(error.to_string())
}

/// Runs a node until `stop` becomes true, or until the node can't go on. Calls `announce` with the address of the HTTP
/// API once the node is part of a cluster.
///
/// Start: lock the data directory, serve HTTP, open the log and the database, replay the log, form or join a cluster.
/// Stop: let open transactions finish, close HTTP, write what is queued, hand over leadership, leave the cluster if the
/// flags say so, answer the last requests, finish the log archive, make a last checkpoint, stop Raft.
///
/// The future is a trait object, so that the compiler generates its code once, and not again in each program that runs
/// nodes.
pub fn run(
    world: World,
    mut config: Config,
    stop: watch::Receiver<bool>,
    announce: Box<dyn FnOnce(&str) + Send>,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let auto = match inputs::read_auto(&world, &mut config).await? {
            None => standby::default_backups(&world, &mut config)?,
            given => given,
        };
        run_with(world, config, auto, auto_restore::Error::to_string, stop, announce).await
    })
}

/// Like [`run`], with the settings for automatic backups and restores in `auto`. If the restore fails,
/// `describe_failure` writes the message.
async fn run_with(
    world: World,
    mut config: Config,
    auto: Option<Auto>,
    describe_failure: fn(&auto_restore::Error) -> String,
    stop: watch::Receiver<bool>,
    announce: Box<dyn FnOnce(&str) + Send>,
) -> Result<(), Error> {
    // Read the files that the flags name.
    let node_id = directory::node_id(&world, &config);
    let inputs = Inputs::read(&world, &Config { node_id: node_id.clone(), ..config.clone() }, auto.as_ref())?;
    inputs.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    if let Some(reporter) = &inputs.reporter {
        spawn(reporter.clone().watch());
    }
    let health = inputs.health();
    let query_log = inputs.query_log;
    let Inputs { backups, cdc, follow, metrics, reporter, https, nodes, auth, discovery, extensions, .. } = inputs;

    // Lock the data directory, and serve HTTP.
    let locked = tokio::select! {
        biased;
        locked = directory::lock(&world, &mut config, &extensions) => locked?,
        () = stop_requested(stop.clone()) => return Ok(cluster::leave::without_store(&node_id, config.leave)?),
    };
    load_extensions(&world, &config)?;
    let (mut peers, clients) = inputs::listen(&world, &nodes, &config).await?;
    let clients = http_api::with_tls(clients, https, &metrics);
    let shares = shares(&world, &config);
    let api = http_api::state(&world, &config, &*clients, shares, http_api::Parts { auth, metrics, discovery, health });
    let port = http_api::start(&api, clients, shares, &stop);
    let shutdown = Shutdown::prepare(&api, port, &stop);

    // Open the store.
    let summary = summary::lines(&config, &api.auth, auto.as_ref().and_then(|auto| auto.backup.as_ref()));
    let archives = backups.as_ref().is_some_and(|settings| settings.get().backup.history.is_some());
    let may_owe_writes = archives && follow.is_none() && directory::has_data(&world, &config);
    let mut directory = None;
    let opened = async {
        opening::wait_for_space(&world, &config, &api).await;
        let own = directory.insert(locked.take_over(&nodes, &config, &mut *peers, &api).await?);
        let services = Services { auto, backups, cdc, follow, query_log };
        opening::open(&world, &nodes, &config, &api, own, services, shares.reads).await
    };
    let Some((store, restore)) = opening::unless_stopped(&api, opened, &stop, may_owe_writes).await? else {
        return Ok(());
    };
    if may_owe_writes && *stop.borrow() {
        return shutdown.early(Ending::StoppedWhileOpening).await;
    }

    // A standby follows the log archive until it is promoted.
    let mut announce = Some(announce);
    let mut announce = || announce.take().into_iter().for_each(|announce| announce(&config.http_adv));
    if let Some(standby) = api.standby() {
        announce();
        let [_, access] = &summary;
        tracing::info!("this node is a standby, which answers only reads until it is promoted");
        tracing::info!("{access}");
        if let Err(ending) = running::follow(&store, standby, &stop).await {
            return shutdown.early(ending).await;
        }
    }

    // Form or join a cluster, and be its member until the node is asked to stop.
    let closing = running::serve_peers(&api, peers, shares);
    let others = directory.as_ref().and_then(|own| own.others(&config.node_id));
    let join = match running::join(&api, others, &stop).await {
        Ok(join) => join,
        Err(ending) => return shutdown.early(ending).await,
    };
    announce();
    summary.iter().for_each(|line| tracing::info!("{line}"));
    if let Err(ending) = running::until_stopped(&store, restore, describe_failure, &stop).await {
        return shutdown.early(ending).await;
    }

    shutdown.in_order(closing).await?;
    if let Some(reporter) = reporter {
        reporter.finish().await;
    }
    drop(directory);
    match join {
        Join::Settled => Ok(()),
        Join::Unanswered => Err(canceled(&config)),
    }
}

fn load_extensions(world: &World, config: &Config) -> Result<(), Error> {
    if !config.extensions.is_empty() {
        let directory = config.data_dir.join("extensions");
        let temporary = Paths::new(&config.data_dir).temporary();
        extensions::load(world, &config.extensions, &directory, &temporary).map_err(reported(Error::Extensions))?;
    }
    Ok(())
}

/// Returns how many bytes of memory the node may use.
fn memory(world: &World, config: &Config) -> u64 {
    config.memory.unwrap_or_else(|| world.host.memory())
}

/// Returns how many of the process's file descriptors clients and other nodes may use.
fn shares(world: &World, config: &Config) -> Shares {
    let descriptors = world.host.descriptors();
    let shares = Shares::of(descriptors);
    if config.readers_max.is_some_and(|wanted| wanted > shares.reads) {
        let Shares { connections, reads, .. } = shares;
        tracing::warn!(
            "the limit of {descriptors} open files allows only {reads} reads and {connections} client connections at the \
             same time; for more, raise the hard limit (`ulimit -Hn`)"
        );
    }
    shares
}

/// Waits until the node is asked to stop.
async fn stop_requested(mut stop: watch::Receiver<bool>) {
    // If the sender is dropped, a stop can never be requested.
    if stop.wait_for(|stop| *stop).await.is_err() {
        std::future::pending().await
    }
}
