//! Opens the store, and starts the tasks that work on it.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep};

use super::shutdown::SHUTDOWN_TIMEOUT;
use super::{Error, FULL_DISK_EXITS, backups, directory, ignored_flags, memory, stop_requested};
use crate::auth::{Auth, Credentials};
use crate::backup::Inheritance;
use crate::backup::auto_restore::Restore;
use crate::backup::standby::Standby;
use crate::backup::{self, Auto};
use crate::cluster;
use crate::cluster::cdc::{Cdc, Delivery};
use crate::cluster::queue::Queue;
use crate::config::Config;
use crate::db::database::Paths;
use crate::db::readers::PoolLimits;
use crate::http::state::{Api, Open};
use crate::reload::Reloaded;
use crate::store::{
    self, Store, attest, checkpoint, leader, maintenance, members, reap, retire, settings, sqlite_upgrade, timing,
};
use crate::world::disk::{FREE_MIN, shortage};
use crate::world::{World, spawn};

/// Minimum disk space, in bytes, for the old pages that long reads and transactions still need. On a large disk, the
/// limit is a quarter of the free space instead, because the whole database can change during a read.
const KEPT_BYTES: u64 = 1 << 30;

/// The settings of the optional parts of a node.
pub(super) struct Services {
    pub auto: Option<Auto>,
    pub backups: Option<Reloaded<backups::Settings>>,
    pub cdc: Option<Cdc>,
    pub follow: Option<backup::standby::Settings>,
    pub query_log: Option<store::query_log::QueryLog>,
}

/// Waits until the store is `opened`. Returns `None` if the node is asked to stop before that.
///
/// A node that `may_owe_writes` to the log archive goes on for a while after that request, because only an open store
/// can tell whether an earlier process has left writes that the archive lacks.
pub(super) async fn unless_stopped<T>(
    api: &Api,
    opened: impl Future<Output = Result<T, Error>>,
    stop: &watch::Receiver<bool>,
    may_owe_writes: bool,
) -> Result<Option<T>, Error> {
    let Api { world, config, .. } = api;
    let given_up = async {
        stop_requested(stop.clone()).await;
        sleep(if may_owe_writes { SHUTDOWN_TIMEOUT } else { Duration::ZERO }).await;
    };
    tokio::select! {
        biased;
        opened = opened => opened.map(Some).map_err(|error| blame_full_disk(world, config, error)),
        // The node hasn't acknowledged anything yet, and the next start completes whatever this one has begun.
        () = given_up => {
            // The node may be applying a slow entry. The next start must not count that as a crash.
            let _ = world.disk.remove(&Paths::new(&config.data_dir).applying());
            cluster::leave::without_store(&config.node_id, config.leave)?;
            let unknown = "the log archive may lack writes: the node was stopped before it could look";
            if may_owe_writes { Err(backups::unarchived(config, unknown)) } else { Ok(None) }
        }
    }
}

/// Turns the `error` of a failed open into [`Error::DiskFull`] if the disk is short of space.
fn blame_full_disk(world: &World, config: &Config, error: Error) -> Error {
    let paths = Paths::new(&config.data_dir);
    let is_short = || shortage(&*world.disk, &paths.directory(), &paths.temporary()).is_some();
    // A permanent error, such as corruption, isn't reported as a full disk, because a restart with more space wouldn't
    // fix it.
    let is_lasting = matches!(&error, Error::Store(error) if error.is_permanent());
    if !is_lasting && is_short() { Error::DiskFull(error.to_string()) } else { error }
}

/// Waits for disk space, for about a minute at most, if this node's process has ended on a full disk at least twice in
/// a row.
pub(super) async fn wait_for_space(world: &World, config: &Config, api: &Api) {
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

/// Opens the store in the directory `own`, and starts its tasks. Also returns the restore, if the cluster is to begin
/// with a backup.
pub(super) async fn open(
    world: &World,
    nodes: &World,
    config: &Config,
    api: &Arc<Api>,
    own: &mut directory::Own,
    Services { auto, backups, cdc, follow, query_log }: Services,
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
        query_log,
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

/// Starts a `task` of a cluster's member. On a standby, it begins with the promotion.
fn spawn_as_member(store: &Store, task: impl Future<Output = ()> + Send + 'static) {
    let (database, task) = (store.standby().clone(), task.boxed());
    spawn(async move {
        database.wait_for_promotion().await;
        task.await
    });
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
