//! Starts a new cluster from a backup. The node that leads while the database is still empty downloads the backup and
//! [installs](Attempt) it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::restore_error::RestoreError;
use crate::access::unpack;
use crate::archive::pages::Inheritance;
use crate::config;
use crate::leader::prefix::find_survivor;
use crate::recovery::{self, Recovered};
use rqlite_base::go;
use rqlite_base::metrics::Metrics;
use rqlite_base::world::World;
use rqlite_cluster as cluster;
use rqlite_objects::{self as objects, Http};
use rqlite_store::load::Attempt;
use rqlite_store::members::Member;
use rqlite_store::{self as store, Store};

/// How often a leader checks whether it may load the backup.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Longest pause before a leader that hasn't handed over is asked again.
const ASK_INTERVAL_MAX: Duration = Duration::from_secs(60);

const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause before a failed download is tried again. It doubles after each failure.
const BACKOFF_MIN: Duration = Duration::from_millis(500);

/// The beginning of the error message if the backup can't be downloaded. The wording is rqlite's.
pub const DOWNLOAD_FAILED: &str = "failed to download auto-restore file: ";

/// Why the cluster can't start from its backup. The messages begin like rqlite's.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{DOWNLOAD_FAILED}{0}")]
    Download(#[source] RestoreError),
    #[error("failed to preload auto-restore data: {from} is not a valid SQLite file: {why}")]
    InvalidData { from: String, why: String },
    #[error("failed to auto-restore from {from}: {source}")]
    Load { from: String, source: store::Error },
}

/// The outcome when a follower with `-auto-restore` asks the leader to transfer leadership to it.
enum Asked {
    /// The leader restores the backup itself, already has data, or was right to begin empty.
    Restores,
    /// The followers know the leader, but it doesn't act as a leader until a quorum has answered it.
    HasNoQuorum,
    SteppedDown,
}

pub struct Restore {
    pub world: World,
    pub store: Store,
    pub http: Http,
    pub settings: config::Restore,
    pub metrics: Arc<Metrics>,
    pub client: cluster::Client,
    pub recovered: watch::Sender<Option<Recovered>>,
    pub node_id: String,
    pub inheritance: Inheritance,
    /// Whether this cluster is meant to take the place of the one that has made the backups.
    pub is_replacement: bool,
}

impl Restore {
    /// Returns when the cluster has started, with the backup or without it. An error means that the restore has failed
    /// and the settings forbid this node to continue without the backup.
    pub fn run(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let location = &self.settings.location;
            let mut restorer = None;
            loop {
                if self.store.consistency().was_written() {
                    return Ok(());
                }
                if !self.store.is_leader() {
                    self.follow(&mut restorer).await;
                    continue;
                }
                let Ok(attempt) = Attempt::begin(&self.store).await else {
                    sleep(POLL_INTERVAL).await;
                    continue;
                };
                tracing::info!("this node is now leader, auto-restoring from {location}");
                let overtaken = async {
                    while !attempt.is_overtaken() {
                        sleep(POLL_INTERVAL).await;
                    }
                };
                let recovered = tokio::select! {
                    biased;
                    () = overtaken => {
                        attempt.give_up().await;
                        continue;
                    }
                    recovered = self.recover(&attempt) => recovered,
                };
                let mut recovered = match recovered {
                    Ok(Some(recovered)) => recovered,
                    Ok(None) => {
                        attempt.give_up().await;
                        tracing::warn!("{location} has no backup, so the cluster starts empty");
                        self.metrics.store.num_auto_restores_skipped.increment();
                        self.store.consistency().begin_empty();
                        return Ok(());
                    }
                    // Another node leads now, and restores the backup.
                    Err(_) if !self.store.is_leader() => continue,
                    Err(error) => return self.fail(&attempt, Error::Download(error)).await,
                };
                for warning in recovered.warnings.iter().chain(&recovered.loss) {
                    tracing::warn!("recovery (auto-restore): {warning}");
                }
                self.keep_for_archiver(&attempt, &mut recovered);
                self.recovered.send_replace(Some(recovered.clone()));
                match attempt.install(&recovered.path, recovered.provenance, &recovered.origin).await {
                    Ok(()) => {
                        tracing::info!("node auto-restored successfully from {location}");
                        self.metrics.store.num_auto_restores.increment();
                        return Ok(());
                    }
                    // Either the database isn't empty any more, or the backup has to be loaded once more, maybe by
                    // another leader. The next round finds out.
                    Err(error @ (store::Error::Changed | store::Error::LoadUnknown(_))) => {
                        tracing::warn!(
                            "recovery (auto-restore) from {location}: {error}; trying again if the database is still empty"
                        );
                        sleep(POLL_INTERVAL).await;
                    }
                    Err(error) if error.is_refusal() || matches!(error, store::Error::LoadAlreadyInProgress) => {
                        sleep(POLL_INTERVAL).await;
                    }
                    Err(store::Error::InvalidData(why)) => {
                        return self.fail(&attempt, Error::InvalidData { from: location.to_string(), why }).await;
                    }
                    Err(_) if !self.store.is_leader() => attempt.give_up().await,
                    Err(source) => {
                        return self.fail(&attempt, Error::Load { from: location.to_string(), source }).await;
                    }
                }
            }
        })
    }

    async fn has_nothing_to_restore(&self) -> bool {
        self.settings.if_exists && matches!(recovery::is_empty(&self.http, &self.settings).await, Ok(true))
    }

    /// Waits until this node leads, its leader changes, or the database has data. Meanwhile asks the leader to transfer
    /// leadership to this node. `restorer` is the id of the last leader that was found to restore the backup itself,
    /// which isn't asked again.
    async fn follow(&self, restorer: &mut Option<String>) {
        let asking = async {
            let is_to_ask = |leader: &Member| leader.id != self.node_id && restorer.as_ref() != Some(&leader.id);
            if let Some(leader) = self.store.leader().filter(is_to_ask)
                && self.keep_asking(&leader).await
            {
                *restorer = Some(leader.id);
            }
        };
        tokio::select! {
            biased;
            () = self.store.wait_for_leadership() => {}
            () = self.store.consistency().wait_until_written() => {}
            // `wait_for_role_change` is polled first, so it also sees a change that happens during the request.
            _ = join(self.store.wait_for_role_change(), asking) => {}
        }
    }

    /// Keeps asking `leader` to transfer leadership, for as long as it leads an empty database. Returns whether that
    /// leader restores the backup itself.
    async fn keep_asking(&self, leader: &Member) -> bool {
        let id = &leader.id;
        let mut pause = POLL_INTERVAL;
        while self.store.leader().is_some_and(|now| now.id == *id) && !self.store.consistency().was_written() {
            match self.ask_to_lead(leader).await {
                Ok(Asked::Restores) => return true,
                // A leader that has stepped down may be elected again.
                Ok(Asked::HasNoQuorum | Asked::SteppedDown) => {}
                Err(error) => {
                    tracing::warn!(
                        "node {id} may begin without the backup ({error}): start all nodes with -auto-restore"
                    );
                }
            }
            tokio::select! {
                biased;
                () = self.store.wait_for_role_change() => {}
                () = sleep(pause) => pause = ASK_INTERVAL_MAX.min(pause * 2),
            }
        }
        false
    }

    /// Asks the leader to transfer leadership to this node, unless the leader restores the backup itself.
    async fn ask_to_lead(&self, leader: &Member) -> Result<Asked, cluster::client::Error> {
        let address = &leader.node.raft_addr;
        let id = &leader.id;
        let description = self.client.describe(address, LEADER_TIMEOUT).await?;
        if description.is_empty && self.has_nothing_to_restore().await {
            Ok(Asked::Restores)
        } else if description.is_empty {
            tracing::info!("node {id} leads without -auto-restore; asking it to let this node lead");
            self.client.step_down(address, Some(&self.node_id), LEADER_TIMEOUT).await?;
            Ok(Asked::SteppedDown)
        } else if description.members.is_empty() {
            Ok(Asked::HasNoQuorum)
        } else {
            tracing::info!("node {id} leads, and recovers the database");
            Ok(Asked::Restores)
        }
    }

    /// Leaves the downloaded base backup to the archiver. Without it, the first base backup just takes longer.
    fn keep_for_archiver(&self, attempt: &Attempt, recovered: &mut Recovered) {
        let past = self.store.archive().recent_past().clone();
        let downloaded = recovered.downloaded.take().and_then(Arc::into_inner).zip(recovered.file.replayed.take());
        let last = downloaded.filter(|_| self.store.archive().is_wanted()).and_then(|(downloaded, replayed)| {
            downloaded
                .keep(Arc::new(move || past.scratch_path()), Arc::unwrap_or_clone(replayed), attempt.number())
                .ok()
        });
        *self.inheritance.0.lock() = last;
    }

    async fn fail(&self, attempt: &Attempt, error: Error) -> Result<(), Error> {
        // If the object store is only away, the next start continues the download.
        let is_interrupted = matches!(
            error,
            Error::Download(RestoreError::Read(unpack::Error::Store(
                objects::Error::Failed(_) | objects::Error::Unavailable(_)
            )))
        );
        if !is_interrupted || self.settings.continue_on_failure {
            attempt.give_up().await;
        }
        self.inheritance.0.lock().take();
        self.metrics.store.num_auto_restores_failed.increment();
        if !self.settings.continue_on_failure {
            return Err(error);
        }
        tracing::error!("{error}; the cluster starts with an empty database, because continue_on_failure is set");
        self.store.consistency().begin_empty();
        Ok(())
    }

    /// Recovers the state that the settings ask for. If that fails and `continue_on_failure` is set, tries older
    /// states, which are better than an empty database. Returns `None` if the object store has no backup and
    /// `if_exists` allows that.
    async fn recover(&self, attempt: &Attempt) -> Result<Option<Recovered>, RestoreError> {
        tracing::info!("auto-restore requested, initiating download");
        let why = match self.download(attempt, &self.settings).await {
            // An older state is no answer to a disk that is too small.
            Err(why @ RestoreError::Read(unpack::Error::Disk(_))) => return Err(why),
            Err(why) if self.store.is_leader() => why,
            downloaded => return downloaded,
        };
        let alternatives = recovery::alternatives(&self.world, &self.http, &self.settings).await;
        let acceptable = if self.settings.continue_on_failure { &alternatives[..] } else { &[] };
        for alternative in acceptable {
            tracing::error!(
                "recovery (auto-restore): {why}; trying an older state, because continue_on_failure is set: {alternative}"
            );
            match self
                .download(attempt, &config::Restore { at: alternative.target.clone(), ..self.settings.clone() })
                .await
            {
                Err(why) => tracing::warn!("recovery (auto-restore): {why}"),
                downloaded => return downloaded,
            }
        }
        Err(recovery::advise(why, &alternatives))
    }

    /// Downloads and decompresses the backup. Failed downloads are retried until there has been no progress for the
    /// settings' `timeout`. A download counts as progress if it has come further than all earlier ones.
    async fn download(&self, attempt: &Attempt, settings: &config::Restore) -> Result<Option<Recovered>, RestoreError> {
        let started = Instant::now();
        let mut backoff = BACKOFF_MIN;
        let mut advanced = started;
        let mut furthest = 0;
        loop {
            let mut bytes = 0;
            let error = match self.fetch(settings, attempt, &mut bytes).await {
                Ok(None) => return Ok(None),
                Ok(Some(recovered)) => {
                    self.metrics.downloader.num_downloads_ok.increment();
                    self.metrics.downloader.download_bytes.add(bytes as usize);
                    let took = go::Duration::from_std(started.elapsed());
                    tracing::info!("auto-restore file downloaded in {took}");
                    return Ok(Some(recovered));
                }
                Err(error) => error,
            };
            self.metrics.downloader.num_downloads_fail.increment();
            if bytes > furthest {
                furthest = bytes;
                advanced = Instant::now();
                backoff = BACKOFF_MIN;
            }
            let left = self.settings.timeout.saturating_sub(advanced.elapsed());
            if left.is_zero() || matches!(error, RestoreError::Undecided(_)) {
                return Err(error);
            }
            attempt.report_failure(&format!("{error}; trying again").replace('\n', " "));
            sleep(backoff.min(left)).await;
            backoff *= 2;
        }
    }

    /// The first node of a grown cluster may have no `-join`. If it alone loses its disk, its usual command must not make a
    /// second database that looks like the real one.
    async fn refuse_beside_survivors(&self) -> Result<(), RestoreError> {
        let location = &self.settings.location;
        if self.is_replacement
            && self.store.members().list().len() == 1
            && let Some(address) = find_survivor(&*location.open(&self.http)?, location.name(), &self.store).await?
        {
            return Err(RestoreError::Undecided(format!(
                "the cluster of these backups is still running at {address}. Add -join {address} to become a part of it, \
             or use -auto-restore instead of -backup for a second database"
            )));
        }
        Ok(())
    }

    async fn fetch(
        &self,
        settings: &config::Restore,
        attempt: &Attempt,
        received: &mut u64,
    ) -> Result<Option<Recovered>, RestoreError> {
        let is_empty = settings.if_exists && recovery::is_empty(&self.http, settings).await?;
        self.refuse_beside_survivors().await?;
        if is_empty {
            return Ok(None);
        }
        let directory = attempt.directory().await?;
        let on_progress = &mut |message: &str| attempt.report(message);
        let recovered = recovery::recover(&self.world, &self.http, settings, &directory, received, on_progress).await;
        // After a failed fsync, the cache may have pages that the disk lacks, so such a file must not be used again.
        if let Err(RestoreError::Replay(_)) = &recovered {
            attempt.give_up().await;
        }
        recovered.map(Some)
    }
}
