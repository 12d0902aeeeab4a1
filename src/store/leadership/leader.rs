//! What a node does when it becomes leader: it proposes settings that the cluster has not agreed on yet. While it
//! leads, it also aborts abandoned loads, which are open in the log but which no node is sending any more.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use crate::lifecycle::parts::Parts;
use crate::{Error, Store, draw_id};
use rqlite_db::command::{Capture, Kind, LoadAbort, Settings};

/// Timeout of each step in [`prepare_to_lead`]. After a timeout, all steps are tried again.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How often a leader checks whether an open load is abandoned, and whether changes still have to be recorded.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Prepares this node to lead in each term in which it is elected, and aborts abandoned loads while it leads. Returns
/// when Raft stops.
pub async fn watch(store: Store) {
    tokio::join!(report(&store.parts), lead(&store.parts));
}

/// Notes in which terms this node leads, and tells the simulation which members it has committed. Unlike [`lead`], this
/// never waits, so it misses no term.
async fn report(parts: &Parts) {
    let mut changes = parts.core.raft.watch_role();
    let mut reported = None;
    loop {
        let led = changes.led_term();
        if let Some(term) = led.filter(|_| led != reported) {
            parts.leadership.led_term.store(term, Ordering::Relaxed);
            parts.core.world.chaos.leads(term);
        }
        reported = led;
        let members = changes.committed_members();
        if let Some(entry) = led.and(*members.log_id()) {
            let ids: Vec<&str> = members.nodes().map(|(id, _)| id.as_str()).collect();
            parts.core.world.chaos.committed_members(entry.index, &ids);
        }
        if !changes.next().await {
            return;
        }
    }
}

async fn lead(parts: &Parts) {
    let mut changes = parts.core.raft.watch_role();
    let mut prepared = None;
    loop {
        let led = changes.led_term();
        if let Some(term) = led
            && prepared != led
        {
            match prepare_to_lead(parts, term).await {
                Ok(()) => {
                    prepared = led;
                    parts.core.metrics.store.leader_changes_observed.increment();
                }
                Err(error) => {
                    tracing::debug!(%error, "this node was elected, but can't lead yet");
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
            }
        }
        let is_running = if led.is_some() {
            if let Err(error) = abort_abandoned_load(parts).await {
                tracing::debug!(%error, "could not abort a load that nobody sends any more");
            }
            if let Err(error) = stop_capturing(parts).await {
                tracing::debug!(%error, "could not stop the recording of changes");
            }
            tokio::select! {
                biased;
                is_running = changes.next() => is_running,
                () = wait_for_next_check(parts) => true,
            }
        } else {
            changes.next().await
        };
        if !is_running {
            return;
        }
    }
}

/// Waits until there is something to check, and then for one interval.
async fn wait_for_next_check(parts: &Parts) {
    parts.core.observed.wait_until(|observed| observed.has_open_load || observed.applied.captures).await;
    sleep(CHECK_INTERVAL).await;
}

async fn prepare_to_lead(parts: &Parts, term: u64) -> Result<(), Error> {
    // Compare the settings with the state at the start of this term. That state includes the whole log, since a new
    // leader also commits entries that were not committed before.
    parts.consistency.read_index(PREPARE_TIMEOUT).await?;
    parts.core.raft.wait_applied(parts.core.raft.log.last().map(|id| id.index), PREPARE_TIMEOUT).await?;
    if !parts.core.observed.get().database.is_current() {
        // A node that waits for another node's database can neither read nor write. It gives way.
        return Err(Error::LeaderNotFound);
    }
    parts.leadership.lease.grant(term);
    let applied = parts.core.raft.machine.call(|machine| machine.applied().clone()).await;
    tracing::info!("this node (ID={}) is now Leader", parts.core.options.node_id);
    let (mut settings, _no_joins) = parts.settings.next_settings();
    if applied.cluster_id.is_empty() {
        settings.cluster_id = Some(draw_id(&parts.core.world));
    }
    if applied.fingerprint.is_empty() {
        let fingerprint = parts.members.identity().fingerprint().to_string();
        tracing::debug!("the new cluster requires this version of SQLite: {fingerprint}");
        settings.fingerprint = Some(fingerprint);
    }
    if !applied.timeline.is_empty() && !parts.core.options.archives.load(Ordering::Relaxed) {
        tracing::warn!("the log archive ends here: this node has neither -backup, nor -auto-backup with history");
        settings.timeline = Some(String::new());
    }
    if settings.foreign_keys_default.is_none() && applied.foreign_keys_default && !applied.foreign_keys {
        tracing::warn!(
            "foreign keys are off in spite of -fk, because a client has switched them off; PRAGMA foreign_keys=ON, sent to \
             /db/execute, enforces them again"
        );
    }
    if settings != Settings::default() {
        parts.proposer.propose(Kind::Settings(settings)).await?;
    }
    // If the cluster has changed its SQLite, point-in-time recovery works again only from the next base backup on.
    parts.archive.wake();
    if let Some(on) = parts.recorded_changes.should_capture(applied.captures) {
        let index = parts.proposer.propose(Kind::Capture(Capture { on })).await?.index;
        tracing::info!(
            "changes of rows are {} recorded from log entry {index} on",
            if on { "now" } else { "no longer" }
        );
    }
    Ok(())
}

/// Aborts the open load, unless this process is sending it. All load entries of earlier leaders have been applied here
/// by now.
///
/// Comparing terms would not be enough, because the abandoned load may be this node's own. The node may have been
/// unable to abort the load without a quorum, or may have given up before the load's first entry was committed.
async fn abort_abandoned_load(parts: &Parts) -> Result<(), Error> {
    if let Some(load_id) = parts.core.raft.machine.call(|machine| machine.foreign_load()).await {
        let reason = "nobody sends it any more".into();
        parts.proposer.propose(Kind::LoadAbort(LoadAbort { load_id, reason })).await?;
    }
    Ok(())
}

/// Stops recording changes of rows if no voter would deliver them.
async fn stop_capturing(parts: &Parts) -> Result<(), Error> {
    let captures = parts.core.observed.get().applied.captures;
    if parts.recorded_changes.should_capture(captures) == Some(false) {
        let (recorded, delivered) = parts.recorded_changes.recorded_and_delivered();
        tracing::warn!(
            "changes of rows are no longer recorded, because no voter has -cdc-config; {} that were not delivered yet are \
             removed",
            recorded - delivered
        );
        parts.proposer.propose(Kind::Capture(Capture { on: false })).await?;
    }
    Ok(())
}
