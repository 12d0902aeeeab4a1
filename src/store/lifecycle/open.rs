//! Opens the store: reads the log and the database, recovers the node if an operator asks for that, and starts Raft.

use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;

use super::fatal::Fatal;
use super::parts::{Opened, Parts};
use super::standby;
use super::takeover::{self, Takeover};
use crate::membership::recovery;
use crate::statements::memory;
use crate::upkeep::suspect;
use crate::{Error, Options, Store, draw_id};
use rqlite_base::format_version;
use rqlite_base::version::{RELEASE, RQLITE_VERSION};
use rqlite_base::world::{Lane, World};
use rqlite_db::database::Paths;
use rqlite_db::past::RecentPast;
use rqlite_db::readers::Readers;
use rqlite_db::{fingerprint, setup};
use rqlite_peer::{self as peer, Hello, Identity};
use rqlite_raft::Raft;
use rqlite_raft::consensus::StartOptions;
use rqlite_raft::log::{self, Log};
use rqlite_raft::machine::{Attempt, Machine};
use rqlite_raft::own_name::OwnName;
use rqlite_raft::state_machine::OnFatal;
use rqlite_raft::types::Membership;

impl Store {
    /// Opens the log and the database in the data directory, and starts Raft. The caller has locked the directory and
    /// created its subdirectories.
    pub fn open(world: &World, options: Options) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move {
            let paths = Paths::new(&options.data_dir);
            setup::initialize(&paths.temporary());
            let fatal = Fatal::default();
            let on_fatal = fatal.callback();
            // Reading the whole log and the database blocks, so it runs on a lane.
            let lane = Lane::start(&*world.lanes, "open", ());
            let Data { log, machine, past } = read(&lane, world, &options, on_fatal.clone()).await?;
            let client = client(world, &options, &machine);
            let (log, machine) = recover(&lane, world, &options, &client, log, machine).await?;
            if let Some(suspect) = machine.suspect() {
                suspect::report(&log, suspect, options.memory, &options.startup_blocker).await;
            }

            let readers = Readers::new(world, &paths, machine.current().clone(), options.readers);
            let observed = machine.observed().clone();
            let last = log.last();
            let standby = standby::first_reads(&machine);
            let pins = machine.pins().clone();
            let outcomes = machine.outcomes().clone();
            let start = StartOptions {
                world,
                name: own_name(world, &options)?,
                heartbeat_timeout: options.timing.heartbeat_timeout,
                election_timeout: options.timing.election_timeout,
                lease_timeout: options.timing.leader_lease_timeout,
                client: client.clone(),
                compresses: options.compresses_snapshots,
                log,
                machine,
                on_fatal,
            };
            let raft = Raft::start(start).await?;
            let membership = raft.membership().await?;
            let membership = membership.membership();
            check_is_no_copy(&client, &options, membership).await?;
            // A sole voter commits an entry as soon as the entry is in its log. Clients may therefore have seen entries
            // beyond the saved commit index, and the whole log must be applied again before reads are answered.
            let ready_at = if raft.name.votes_alone_in(membership) { last } else { raft.log.saved_committed() };
            let ready_at = ready_at.max(takeover::ready_at(&options));
            let opened = Opened { raft, client, readers, pins, past, observed, outcomes, fatal, ready_at, standby };
            Ok(Self { parts: Arc::new(Parts::new(world, options, opened)), author: None })
        })
    }
}

fn own_name(world: &World, options: &Options) -> Result<OwnName, Error> {
    let was_recovered = recovery::has_run(&*world.disk, &options.data_dir.join("raft"))?;
    Ok(OwnName {
        id: options.node_id.as_str().into(),
        instance: options.node.instance.clone(),
        may_be_unnamed: !options.began_with_instance || options.takeover.is_some() || was_recovered,
    })
}

/// What a node has in its data directory.
struct Data {
    log: Log,
    machine: Machine,
    past: Arc<RecentPast>,
}

/// Reads the log and the database.
async fn read(lane: &Lane<()>, world: &World, options: &Options, on_fatal: OnFatal) -> Result<Data, Error> {
    let world = world.clone();
    let paths = Paths::new(&options.data_dir);
    let directory = options.data_dir.join("raft");
    let skipped = options.skipped_entries.clone();
    let metrics = options.metrics.clone();
    let changes_max = options.changes_max;
    let recent_past = options.recent_past;
    let instance = options.node.instance.clone();
    let options = options.clone();
    let reading = lane.call(move |()| {
        let settings = log::Options { sync: metrics.times.log_sync.clone(), ..Default::default() };
        let log = Log::open(&world, &directory, settings, move |why| on_fatal(why))?;
        let mut machine = Machine::open(&world, &paths, metrics)?;
        takeover::begin(&world, &options, &mut machine)?;
        standby::begin(&options, &log, &mut machine)?;
        check_log_reaches_database(&log, &machine, &directory)?;
        let past = machine.keep_past(recent_past);
        log.keep_purged(past.clone());
        if let Some(most) = changes_max {
            machine.limit_changes(most);
        }
        machine.set_instance(&instance);
        machine.skip(&skipped).map_err(|fault| Error::Stopped(fault.to_string()))?;
        match Attempt::open(&*world.disk, &paths.applying()) {
            Ok(attempt) => machine.track_attempts(attempt),
            Err(error) => tracing::warn!(
                "cannot open {}: {error}; the node runs, but if a log entry makes it crash, the next start can't name \
                 that entry",
                paths.applying().display()
            ),
        }
        log.discard_memberships(machine.applied().recovered);
        Ok(Data { log, machine, past })
    });
    reading.await
}

/// Fails if entries are missing between the end of the database and the beginning of the log.
fn check_log_reaches_database(log: &Log, machine: &Machine, directory: &Path) -> Result<(), Error> {
    let next = machine.applied().last_applied.map_or(0, |id| id.index + 1);
    match log.stats().first {
        Some(first) if first > next => Err(Error::Incomplete { directory: directory.into(), first, next }),
        _ => Ok(()),
    }
}

/// Creates the client for calls to other nodes, which introduces this node to them.
fn client(world: &World, options: &Options, machine: &Machine) -> peer::Client {
    let introduction = Hello {
        node_id: options.node_id.clone(),
        raft_addr: options.node.raft_addr.clone(),
        http_addr: options.node.http_addr.clone(),
        https: options.https,
        version: RQLITE_VERSION.into(),
        release: RELEASE.into(),
        sqlite_version: setup::sqlite_version().into(),
        fingerprint: world.chaos.engine(fingerprint::sqlite_fingerprint()),
        instance: options.node.instance.clone(),
        cdc: options.delivers_changes,
        format_version: world.chaos.level(format_version::LATEST),
        foreign_keys: Some(options.foreign_keys),
        stream_foreign_keys: options.stream_foreign_keys,
        lease_ms: Some(options.timing.leader_lease_timeout.as_millis() as u64),
        statement_bytes: Some(memory::for_statement(options.memory)),
        run: draw_id(world),
        takeover_incarnation: options.takeover.as_ref().map_or("", Takeover::incarnation).into(),
        ..Hello::default()
    };
    let identity = Arc::new(Identity::new(introduction, machine.cluster().clone()));
    peer::Client::new(world.net.clone(), identity, Arc::default(), options.connect_timeout)
}

/// Recovers the node if an operator has written `raft/peers.json`.
async fn recover(
    lane: &Lane<()>,
    world: &World,
    options: &Options,
    client: &peer::Client,
    log: Log,
    mut machine: Machine,
) -> Result<(Log, Machine), Error> {
    let directory = options.data_dir.join("raft");
    if options.takeover.is_some() && machine.applied().last_applied.is_none() && log.last().is_none() {
        recovery::check_without_database(&*world.disk, &directory)?;
    }
    let name = own_name(world, options)?;
    recovery::check_cluster_is_down(&*world.disk, &directory, client, &name, machine.applied(), &log).await?;
    let disk = world.disk.clone();
    let metrics = options.metrics.clone();
    let node = (options.node_id.clone(), options.node.clone());
    let recovering = lane.call(move |()| {
        if recovery::run(&*disk, &directory, &mut machine, log.last(), &node)? {
            metrics.store.num_recoveries.increment();
        }
        log.discard_memberships(machine.applied().recovered);
        Ok((log, machine))
    });
    recovering.await
}

/// Fails if this directory was copied from a node that is still running. The original would answer at the address in
/// the membership, so that address is probed. This happens before other nodes can reach this node.
async fn check_is_no_copy(client: &peer::Client, options: &Options, membership: &Membership) -> Result<(), Error> {
    let Some(known) = membership.get_node(&options.node_id.as_str().into()) else { return Ok(()) };
    let has_moved = known.raft_addr != options.node.raft_addr;
    if has_moved && client.is_in_use(&options.node_id, &client.identity().process(), &known.raft_addr).await {
        return Err(Error::InUse { id: options.node_id.clone(), address: known.raft_addr.clone() });
    }
    Ok(())
}
