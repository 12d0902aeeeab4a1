//! What a node does when it becomes leader: it proposes settings that the cluster has not agreed on yet. While it
//! leads, it also aborts loads that nobody sends any more.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Error, Store, draw_id};
use rqlite_storage::command::{Capture, Kind, Limits, LoadAbort, Settings};

/// Timeout of each step in [`prepare_to_lead`]. After a timeout, all steps are tried again.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between two attempts.
const RETRY: Duration = Duration::from_millis(100);

/// How often a leader looks for a load that nobody sends any more.
const LOOK: Duration = Duration::from_secs(1);

/// Prepares this node to lead in each term in which it is elected, and aborts abandoned loads while it leads. Returns
/// when Raft stops.
pub async fn watch(store: Store) {
    tokio::join!(tell(&store), lead(&store));
}

/// Tells the simulation in which terms this node leads. This doesn't wait for anything, as the preparations do.
async fn tell(store: &Store) {
    let (mut changes, mut told) = (store.raft.changes(), None);
    loop {
        let led = changes.led_term();
        if let Some(term) = led.filter(|_| led != told) {
            store.world.chaos.leads(term);
        }
        told = led;
        if !changes.next().await {
            return;
        }
    }
}

async fn lead(store: &Store) {
    let mut changes = store.raft.changes();
    let mut prepared = None;
    loop {
        let led = changes.led_term();
        if let Some(term) = led
            && prepared != led
        {
            match prepare_to_lead(store, term).await {
                Ok(()) => {
                    prepared = led;
                    store.metrics.store.leader_changes_observed.increment();
                }
                Err(error) => {
                    tracing::debug!(%error, "this node was elected, but can't lead yet");
                    sleep(RETRY).await;
                    continue;
                }
            }
        }
        if led.is_some()
            && let Err(error) = abort_abandoned_load(store).await
        {
            tracing::debug!(%error, "could not abort a load that nobody sends any more");
        }
        if led.is_some()
            && let Err(error) = stop_capturing(store).await
        {
            tracing::debug!(%error, "could not stop the recording of changes");
        }
        if timeout(LOOK, changes.next()).await == Ok(false) {
            return;
        }
    }
}

async fn prepare_to_lead(store: &Store, term: u64) -> Result<(), Error> {
    // Compare the settings with the state at the start of this term. That state includes the whole log, since a new
    // leader also commits entries that were not committed before.
    store.read_index(TIMEOUT).await?;
    store.raft.wait_applied(store.raft.log.last().map(|id| id.index), TIMEOUT).await?;
    if store.is_waiting() {
        // It can neither read nor write; `engine` hands leadership over.
        return Err(Error::LeaderNotFound);
    }
    store.consistency.lease.grant(term);
    let applied = store.machine.call(|machine| machine.applied().clone()).await;
    tracing::info!("this node (ID={}) is now Leader", store.options.node_id);
    let (mut settings, _no_joins) = store.next_settings();
    if applied.cluster_id.is_empty() {
        settings.cluster_id = Some(draw_id(&store.world));
    }
    if applied.engine.is_empty() {
        let engine = store.identity().engine().to_string();
        tracing::info!("the cluster now requires this version of SQLite: {engine}");
        settings.engine = Some(engine);
    }
    if !applied.line.is_empty() && !store.options.archives.load(Ordering::Relaxed) {
        tracing::warn!(
            "the history ends here: the configuration file of -auto-backup on this node doesn't ask for one"
        );
        settings.line = Some(String::new());
    }
    if settings.foreign_keys_default.is_none() && applied.foreign_keys_default && !applied.foreign_keys {
        tracing::warn!(
            "foreign keys are off in spite of -fk, because a client has switched them off; PRAGMA foreign_keys=ON, sent to \
             /db/execute, enforces them again"
        );
    }
    if settings != Settings::default() {
        store.propose(Kind::Settings(settings), Limits::default()).await?;
    }
    // If the cluster has changed its SQLite, moments can be restored again only from the next base on.
    store.archive_wanted.notify_one();
    if let Some(on) = store.should_capture(applied.captures) {
        let index = store.propose(Kind::Capture(Capture { on }), Limits::default()).await?.index;
        tracing::info!(
            "changes of rows are {} recorded from log entry {index} on",
            if on { "now" } else { "no longer" }
        );
    }
    Ok(())
}

/// Aborts the open load, unless this process is sending it. The loads of earlier leaders are all applied here by now.
/// The term doesn't tell who began a load, and the load may also be this node's own: it could not abort the load
/// without a quorum, or it gave up before the load's first entry was committed.
async fn abort_abandoned_load(store: &Store) -> Result<(), Error> {
    if let Some(load_id) = store.machine.call(|machine| machine.foreign_load()).await {
        let reason = "nobody sends it any more".into();
        store.propose(Kind::LoadAbort(LoadAbort { load_id, reason }), Limits::default()).await?;
    }
    Ok(())
}

/// Changes are no longer recorded if no voter would deliver them.
async fn stop_capturing(store: &Store) -> Result<(), Error> {
    let captures = store.observed.lock().captures;
    if store.should_capture(captures) == Some(false) {
        let (recorded, delivered) = store.recorded_and_delivered();
        tracing::warn!(
            "changes of rows are no longer recorded, because no voter has -cdc-config; {} that were not delivered yet are \
             removed",
            recorded - delivered
        );
        store.propose(Kind::Capture(Capture { on: false }), Limits::default()).await?;
    }
    Ok(())
}
