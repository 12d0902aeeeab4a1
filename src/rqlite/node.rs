//! Runs one node: [`run`] opens everything in order, waits until the node has to stop, and closes everything in order.

pub mod drill;

mod backups;
mod directory;
mod ignored_flags;
mod inputs;
mod shutdown;
mod standby;
mod summary;

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::select;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SetOnce, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

pub use directory::{rebuild_options, takeover_node};
use inputs::Inputs;
pub use inputs::{check_inputs, check_ports};
use shutdown::{ARCHIVE_TIMEOUT, HttpPort, SHUTDOWN_TIMEOUT, canceled, only_read};

use crate::auth::{Auth, Credentials};
use crate::backup::Inheritance;
use crate::backup::auto_restore::{self, Restore};
use crate::backup::standby::Standby;
use crate::backup::{self, Auto};
use crate::cluster;
use crate::cluster::cdc::{Cdc, Delivery};
use crate::cluster::queue::Queue;
use crate::cluster::service::{BATCH_PERMITS, ClusterService};
use crate::config::Config;
use crate::data_dir;
use crate::db::database::Paths;
use crate::db::readers::PoolLimits;
use crate::descriptors::Shares;
use crate::extensions;
use crate::http::health::{self, memory::Health};
use crate::http::hour;
use crate::http::memory::Memory;
use crate::http::routes::router;
use crate::http::serve::{self, serve};
use crate::http::state::{Api, Open};
use crate::net::tls;
use crate::peer::server::{Server, Service};
use crate::peer::{self, Purpose};
use crate::reload::Reloaded;
use crate::store::{
    self, Store, attest, checkpoint, leader, maintenance, members, reap, retire, settings, sqlite_upgrade, timing,
};
use crate::world::disk::{FREE_MIN, shortage};
use crate::world::net::BoxFuture;
use crate::world::{World, spawn};

/// Minimum disk space, in bytes, for the old pages that long reads and transactions still need. On a large disk, the
/// limit is a quarter of the free space instead, because the whole database can change during a read.
const KEPT_BYTES: u64 = 1 << 30;

/// How long a member that is to leave its cluster waits for the answer to its own request to join.
const JOIN_ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The answer to plain HTTP on a port with HTTPS.
///
/// Source: Go `net/http/server.go`.
const HTTPS_ONLY: &[u8] = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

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
    let node_id = directory::node_id(&world, &config);
    let Inputs {
        backups,
        cdc,
        follow,
        metrics,
        reporter,
        https,
        nodes,
        node_rejection,
        auth,
        discovery,
        extensions,
        warnings,
    } = Inputs::read(&world, &Config { node_id: node_id.clone(), ..config.clone() }, auto.as_ref())?;
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    if let Some(reporter) = &reporter {
        spawn(reporter.clone().watch());
    }
    let rejections = [
        auth.rejection(),
        https.as_ref().map(Reloaded::rejection),
        node_rejection,
        backups.as_ref().map(Reloaded::rejection),
    ];
    let health = Health::new(rejections.into_iter().flatten().collect());
    let locked = tokio::select! {
            biased;
            locked = directory::lock(&world, &mut config, &extensions) => locked?,
    () = stop_requested(stop.clone()) => return Ok(cluster::leave::without_store(&node_id, config.leave)?),
        };
    if !config.extensions.is_empty() {
        let directory = config.data_dir.join("extensions");
        let temporary = Paths::new(&config.data_dir).temporary();
        extensions::load(&world, &config.extensions, &directory, &temporary).map_err(reported(Error::Extensions))?;
    }
    let (mut peers, listener) = inputs::listen(&world, &nodes, &config).await?;
    let listener = match https {
        Some(configs) => {
            let metrics = metrics.clone();
            let count = Arc::new(move || metrics.http.tls_cert_fetched.increment());
            Box::new(tls::Port::new(listener, configs, HTTPS_ONLY, count))
        }
        None => listener,
    };
    let shares = shares(&world, &config);
    let api = Arc::new(Api {
        world: world.clone(),
        config: config.clone(),
        started: world.clock.now(),
        bound: listener.local_addr().map_or_else(|_| config.http_addr.clone(), |address| address.to_string()),
        served_by: config.http_adv.parse().ok(),
        auth,
        metrics,
        requests: Default::default(),
        hour: Default::default(),
        last_backup: Mutex::default(),
        streams: Default::default(),
        memory: Memory::of_node(memory(&world, &config)),
        transfers: Arc::new(Semaphore::new(shares.transfers.min(store::memory::transfers(memory(&world, &config))))),
        discovery,
        time_travel: Default::default(),
        not_ready_reason: Default::default(),
        health,
        open: SetOnce::new(),
    });
    let (http_open, http_closed) = oneshot::channel::<()>();
    let serving = spawn(serve(
        listener,
        router(&api),
        shares.connections,
        config.http_tls.is_some(),
        Box::pin(http_closed.map(drop)),
    ));
    // Serving ends in bounded time. The result could only report a panic, and a panic ends the process.
    let port = HttpPort { open: http_open, serving: Box::pin(serving.map(drop)) };

    // Report the start to the service manager as soon as HTTP is served. Opening the store may take long or wait for
    // other nodes, and a rolling restart shouldn't have to wait for that.
    world.host.report_started();
    spawn(hour::record_samples(api.clone()));
    // The health check ends when a stop is requested, so that a stopping node doesn't log that it isn't ready.
    spawn(select(Box::pin(stop_requested(stop.clone())), health::watch(api.clone())));

    let signalled = spawn(stop_requested(stop.clone()).map(|()| Instant::now()));
    let archive_deadline = async { signalled.await.unwrap_or_else(|_| Instant::now()) + ARCHIVE_TIMEOUT };

    let summary = summary::lines(&config, &api.auth, auto.as_ref().and_then(|auto| auto.backup.as_ref()));
    let archives = backups.as_ref().is_some_and(|settings| settings.get().backup.history.is_some());
    let may_owe_writes = archives && follow.is_none() && directory::has_data(&world, &config);
    let mut directory = None;
    let opened = async {
        wait_for_space(&world, &config, &api).await;
        let own = directory.insert(locked.take_over(&nodes, &config, &mut *peers, &api).await?);
        open(&world, &nodes, &config, &api, own, Services { auto, backups, cdc, follow }, shares.reads).await
    };
    // Only an open store can tell whether an earlier process has left writes that the log archive lacks.
    let open_given_up = async {
        stop_requested(stop.clone()).await;
        sleep(if may_owe_writes { SHUTDOWN_TIMEOUT } else { Duration::ZERO }).await;
    };
    let (store, restore) = tokio::select! {
        biased;
        opened = opened => opened.map_err(|error| {
            let paths = Paths::new(&config.data_dir);
            let is_short = || shortage(&*world.disk, &paths.directory(), &paths.temporary()).is_some();
            // A permanent error, such as corruption, isn't reported as a full disk, because a restart with more space
            // wouldn't fix it.
            let is_lasting = matches!(&error, Error::Store(error) if error.is_permanent());
            if !is_lasting && is_short() { Error::DiskFull(error.to_string()) } else { error }
        })?,
        // The node hasn't acknowledged anything yet, and the next start completes whatever this one has begun.
        () = open_given_up => {
            // The node may be applying a slow entry. The next start must not count that as a crash.
            let _ = world.disk.remove(&Paths::new(&config.data_dir).applying());
            cluster::leave::without_store(&config.node_id, config.leave)?;
            let unknown = "the log archive may lack writes: the node was stopped before it could look";
            return if may_owe_writes { Err(backups::unarchived(&config, unknown)) } else { Ok(()) };
        }
    };
    let Open { cluster: client, .. } = api.open.get().expect("the store is open");
    if may_owe_writes && *stop.borrow() {
        let archived = shutdown::early(&api, port, archive_deadline.await).await;
        return archived.and(cluster::leave::without_store(&config.node_id, config.leave).map_err(Error::from));
    }
    let mut announce = Some(announce);
    let mut announce = || announce.take().into_iter().for_each(|announce| announce(&config.http_adv));
    if let Some(standby) = api.standby() {
        announce();
        let [_, access] = &summary;
        tracing::info!("this node is a standby, which answers only reads until it is promoted");
        tracing::info!("{access}");
        tokio::select! {
            biased;
            why = store.failed() => return only_read(&api, &config, stop_requested(stop), why).await,
            () = stop_requested(stop.clone()) => {
                port.close().await;
                store.close().await;
                return Ok(());
            }
            () = standby.run() => {}
        }
    }
    let closing = watch::Sender::new(false);
    spawn(peer::server::serve(peers, server(&world, &store, client, &config, &api, closing.clone()), shares.peers));
    spawn(cluster::find_leader::watch(store.clone(), client.clone(), config.cluster.join.clone()));
    spawn(ignored_flags::watch_join(api.clone(), store.clone()));
    let others = directory.as_ref().and_then(|own| own.others(&config.node_id));
    let mut forming = Box::pin(async {
        if let Some((others, has_left)) = others {
            cluster::form::await_takeover(&store, client, &config.cluster, &others, has_left).await?;
        }
        cluster::form::form(&world, &store, client, &config.cluster, api.discovery.as_ref()).await
    });
    let mut is_join_unanswered = false;
    let formed = tokio::select! {
        biased;
        formed = &mut forming => formed,
        why = store.failed() => {
            drop(forming);
            return only_read(&api, &config, stop_requested(stop), why).await;
        }
        () = stop_requested(stop.clone()) => {
            let has_found_leader = store.is_leader() || store.leadership().last_contact().is_some();
            if !has_found_leader || !store.leadership().is_member() {
                drop(forming);
                return shutdown::early(&api, port, archive_deadline.await).await.and(Err(canceled(&config)));
            }
            // A restarted member serves clients, and may even lead, before its request to join is answered. It
            // therefore stops like any other member. A removal has to wait for that answer, though, because a request
            // to join that arrived after the removal would add the node again. If the join fails, the node must not ask
            // for a removal at all: the reason may be that another running node has the same id.
            if config.leave.remove {
                let answer = timeout(JOIN_ANSWER_TIMEOUT, &mut forming).await;
                is_join_unanswered = answer.is_err();
                answer.unwrap_or(Ok(()))
            } else {
                Ok(())
            }
        }
    };
    drop(forming);
    if let Err(error) = formed {
        store.close().await;
        return Err(Error::Clustering(error.to_string()));
    }
    announce();
    summary.iter().for_each(|line| tracing::info!("{line}"));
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
        why = store.failed() => return only_read(&api, &config, stop_requested(stop), why).await,
        () = stop_requested(stop.clone()) => {}
        why = without_backup => {
            store.close().await;
            return Err(Error::Restore(why));
        }
    }
    shutdown::as_member(&api, &config, port, closing, archive_deadline.await).await?;
    if let Some(reporter) = reporter {
        reporter.finish().await;
    }
    drop(directory);
    if is_join_unanswered { Err(canceled(&config)) } else { Ok(()) }
}

/// Waits for disk space, for about a minute at most, if this node's process has ended on a full disk at least twice in
/// a row.
async fn wait_for_space(world: &World, config: &Config, api: &Api) {
    let ends = world.host.env(FULL_DISK_EXITS).and_then(|ends| ends.parse::<u32>().ok()).unwrap_or(0);
    let Some(more) = ends.checked_sub(2) else { return };
    let free = || world.disk.free_space(&config.data_dir).unwrap_or(0);
    let wait = Duration::from_secs(1 << more.min(6));
    let before = free();
    let text = format!(
        "disk full: {} has {} MB free; free some space, at least {} MB more",
        config.data_dir.display(),
        before >> 20,
        FREE_MIN >> 20
    );
    tracing::error!("{text}; the node then starts by itself");
    api.not_ready_reason.set(Some(text));
    let began = Instant::now();
    while began.elapsed() < wait && free() < before + FREE_MIN {
        sleep(directory::SPACE_CHECK_INTERVAL).await;
    }
    api.not_ready_reason.set(None);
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

/// Builds the server for other nodes: it answers Raft's messages, and all other requests between nodes.
fn server(
    world: &World,
    store: &Store,
    client: &cluster::Client,
    config: &Config,
    api: &Arc<Api>,
    closing: watch::Sender<bool>,
) -> Server {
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

/// Returns the credentials that this node presents to others (`-join-as`).
fn credentials(config: &Config, auth: &Auth) -> Option<Credentials> {
    let username = config.join_as.as_deref()?;
    match auth.credentials(username) {
        Ok(credentials) => Some(credentials),
        Err(why) => {
            tracing::warn!("cannot use -join-as {username}: {why}; this node joins without credentials");
            None
        }
    }
}

/// The settings of the optional parts of a node.
struct Services {
    auto: Option<Auto>,
    backups: Option<Reloaded<backups::Settings>>,
    cdc: Option<Cdc>,
    follow: Option<backup::standby::Settings>,
}

/// Starts a `task` of a cluster's member. On a standby, it begins with the promotion.
fn spawn_as_member(store: &Store, task: impl Future<Output = ()> + Send + 'static) {
    let (database, task) = (store.standby().clone(), task.boxed());
    spawn(async move {
        database.wait_for_promotion().await;
        task.await
    });
}

async fn open(
    world: &World,
    nodes: &World,
    config: &Config,
    api: &Arc<Api>,
    own: &mut directory::Own,
    Services { auto, backups, cdc, follow }: Services,
    reads_max: usize,
) -> Result<(Store, Option<Restore>), Error> {
    let takeover = own.takeover();
    let data_dir = &mut own.data_dir;
    let start = if data_dir.is_preexisting || takeover.is_some() {
        "starting with the data in"
    } else {
        "starting as a new node in"
    };
    tracing::info!("{start} {}", config.data_dir.display());
    let restore = auto.as_ref().and_then(|auto| auto.restore.clone());
    let awaits_backup = match &restore {
        Some(restore) if takeover.is_none() => data_dir.begin_with(
            world,
            &restore.location.to_string(),
            config.restore_at.as_deref().unwrap_or_default(),
        )?,
        _ => false,
    };
    if let Some(location) = auto.as_ref().and_then(|auto| auto.prepared.as_ref()) {
        data_dir.note_prepared_store(world, location);
    }
    let memory = memory(world, config);
    let reads = store::memory::for_reads(memory);
    let wanted = config.readers_max.unwrap_or(usize::MAX);
    let most = store::memory::readers(reads);
    if wanted > most && config.readers_max.is_some() {
        tracing::info!("the node has memory for {most} reads at the same time, not for {wanted}");
    }
    let readers = wanted.min(most);
    let options = store::Options {
        data_dir: config.data_dir.clone(),
        node_id: config.node_id.clone(),
        node: store::Node {
            raft_addr: config.raft_adv.clone(),
            http_addr: config.http_adv.clone(),
            wants_vote: config.cluster.voter,
            instance: data_dir.instance().into(),
        },
        began_with_instance: data_dir.began_with_instance(),
        https: config.http_tls.is_some(),
        foreign_keys: config.foreign_keys,
        stream_foreign_keys: config.stream_foreign_keys,
        archives: Arc::new(backups.as_ref().is_some_and(|settings| settings.get().backup.history.is_some()).into()),
        delivers_changes: cdc.is_some(),
        changes_max: cdc.as_ref().map(|cdc| cdc.settings.disk_bytes),
        memory,
        readers: PoolLimits {
            readers: readers.min(reads_max).min(Semaphore::MAX_PERMITS),
            kept_bytes: KEPT_BYTES.max(world.disk.free_space(&config.data_dir).unwrap_or(0) / 4),
            memory: reads,
        },
        checkpoint: checkpoint::Options {
            entries: config.snapshot.entries,
            wal_bytes: config.snapshot.wal_bytes.unwrap_or(0),
            interval: config.snapshot.interval,
            away_after: config.snapshot.away_after,
        },
        recent_past: config.recent_past,
        maintenance: maintenance::Options {
            optimize: config.optimize_interval,
            vacuum: config.vacuum_interval,
            attest: config.attest_interval,
        },
        timing: config.raft.clone(),
        write_lock: config.write_lock,
        compresses_snapshots: config.compresses_snapshots,
        connect_timeout: config.connect_timeout,
        reap: config.reap.clone(),
        skipped_entries: config.skipped_entries.clone(),
        awaits_backup,
        follows: follow.is_some(),
        takeover,
        startup_blocker: api.not_ready_reason.clone(),
        metrics: api.metrics.clone(),
    };
    let store = Store::open(nodes, options).await?;
    // This is early enough: no other node can reach this node yet, so it has neither voted nor acknowledged anything.
    own.complete(world, &config.data_dir)?;
    // A node that has restored its backup doesn't need it again.
    let awaits_backup = awaits_backup && !store.consistency().was_written();
    if restore.is_some() && !awaits_backup && !config.has_backup_flag {
        let directory = config.data_dir.display();
        tracing::info!("auto-restore requested, but data already exists in {directory}, skipping");
        api.metrics.store.num_auto_restores_skipped.increment();
    }
    if let Some(request) = auto.as_ref().and_then(|auto| ignored_flags::RestoreRequest::of(config, auto, own)) {
        spawn(request.watch(api.clone(), store.clone()));
    }
    spawn_as_member(&store, leader::watch(store.clone()));
    spawn_as_member(&store, sqlite_upgrade::watch(store.clone()));
    spawn(timing::send_heartbeats(store.clone()));
    spawn(timing::hold_elections(store.clone()));
    spawn(store::give_way::watch(store.clone()));
    spawn(store::reach::watch(store.clone()));
    spawn(members::promote::promote(store.clone()));
    spawn_as_member(&store, settings::watch(store.clone()));
    spawn(reap::watch(store.clone()));
    if config.retires {
        spawn_as_member(&store, retire::watch(store.clone()));
    }
    spawn(checkpoint::watch(store.clone()));
    spawn_as_member(&store, store.schedule().clone().watch());
    spawn_as_member(&store, maintenance::watch(store.clone()));
    spawn_as_member(&store, attest::watch(store.clone()));
    spawn(store::damage::watch(store.clone()));
    spawn(store::backup::watch(store.clone()));
    let client = cluster::Client::new(store.members().client().clone(), credentials(config, &api.auth));
    let options = config.write_queue.clone();
    let first = api.started.since_epoch().as_nanos() as i64;
    let queue = Queue::start(store.clone(), client.clone(), options, first, api.metrics.clone());
    let cdc = cdc.map(|cdc| Arc::new(Delivery::new(world, &store, cdc, &config.node_id, &api.metrics)));
    let (running, shown) = watch::channel(None);
    let standby =
        follow.map(|settings| Arc::new(Standby::new(world, &store, settings, config.follow_delay, backups.is_some())));
    let open = Open { store: store.clone(), queue, cluster: client.clone(), cdc: cdc.clone(), backups: shown, standby };
    assert!(api.open.set(open).is_ok(), "the store is opened once");
    if let Some(cdc) = cdc {
        spawn_as_member(&store, cdc.watch());
    }
    let inheritance = Inheritance::default();
    if let Some(settings) = backups {
        let world = world.clone();
        let store = store.clone();
        let metrics = api.metrics.clone();
        let begins_with = own.data_dir.begins_with().into();
        spawn_as_member(
            &store.clone(),
            backups::run(world, store, metrics, settings, running, begins_with, inheritance.clone()),
        );
    }
    let Some(Auto { http, recovered, .. }) = auto else { return Ok((store, None)) };
    let restore = restore.filter(|_| awaits_backup).map(|settings| {
        let world = world.clone();
        let store = store.clone();
        let metrics = api.metrics.clone();
        Restore {
            world,
            store,
            http,
            settings,
            metrics,
            client,
            recovered,
            inheritance,
            is_replacement: config.has_backup_flag,
            node_id: config.node_id.clone(),
        }
    });
    Ok((store, restore))
}
