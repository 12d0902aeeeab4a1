//! Starts a new cluster from a backup. Whichever node leads while the database is still empty downloads the backup and
//! loads it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::catalogue::Catalogue;
use super::history::ranges::{ends, ranges};
use super::history::restore::{Moment, restore};
use super::{config, fetch, identity};
use crate::cluster;
use crate::db::temporary::{TemporaryDirectory, TemporaryFile};
use crate::go;
use crate::metrics::Metrics;
use crate::objects::{self, Bucket, Error, Found, Http};
use crate::store::members::Member;
use crate::store::{self, Store};
use crate::world::World;

/// How often to check whether this node leads.
const LOOK: Duration = Duration::from_millis(100);

/// Longest wait for an answer of the leader.
const ANSWER: Duration = Duration::from_secs(10);

/// Pause before a failed download is tried again. It doubles after each failure.
const PAUSE: Duration = Duration::from_millis(500);

/// What there is to restore.
enum Source {
    /// The object with this name.
    Backup(String),
    Moment(Moment),
}

/// Everything that an automatic restore needs.
pub struct Restore {
    pub world: World,
    pub store: Store,
    pub http: Http,
    pub settings: config::Restore,
    pub metrics: Arc<Metrics>,
    pub client: cluster::Client,
    pub node_id: String,
}

impl Restore {
    /// Returns when the cluster has started, with the backup or without it. An error means that the restore has failed
    /// and the settings forbid this node to go on without the backup.
    pub async fn run(&self) -> Result<(), String> {
        let place = &self.settings.place;
        let mut asked = None;
        loop {
            if self.store.was_written() {
                return Ok(());
            }
            if !self.store.has_read_lease() {
                let leader =
                    self.store.leader().filter(|leader| !self.store.is_leader() && asked.as_ref() != Some(&leader.id));
                if let Some(leader) = leader {
                    self.ask_to_lead(&leader).await;
                    asked = Some(leader.id);
                }
                sleep(LOOK).await;
                continue;
            }
            tracing::info!("this node is now leader, auto-restoring from {place}");
            let file = match self.download().await {
                Ok(file) => file,
                // Another node leads now, and restores the backup.
                Err(_) if !self.store.is_leader() => continue,
                Err(why) => return self.fail(&format!("failed to download auto-restore file: {why}")),
            };
            match self.store.begin_with(file).await {
                Ok(()) => {
                    tracing::info!("node auto-restored successfully from {place}");
                    self.metrics.store.num_auto_restores.increment();
                    return Ok(());
                }
                // Either the database isn't empty any more, or the backup has to be loaded once more, maybe by another
                // leader. The next round finds out.
                Err(error @ (store::Error::Changed | store::Error::LoadUnknown(_))) => {
                    tracing::warn!("auto-restore from {place}: {error}; trying again if the database is still empty");
                    sleep(LOOK).await;
                }
                Err(error) if error.is_refusal() || matches!(error, store::Error::LoadAlreadyInProgress) => {
                    sleep(LOOK).await;
                }
                Err(store::Error::InvalidData(why)) => {
                    return self.fail(&format!(
                        "failed to preload auto-restore data: {place} is not a valid SQLite file: {why}"
                    ));
                }
                Err(error) => return self.fail(&format!("failed to auto-restore from {place}: {error}")),
            }
        }
    }

    /// Has the leader hand leadership to this node, unless it restores the backup itself.
    async fn ask_to_lead(&self, leader: &Member) {
        let (address, id) = (&leader.node.raft_addr, &leader.id);
        let asking = async {
            if !self.client.describe(address, ANSWER).await?.is_empty {
                tracing::info!("node {id} leads, and restores the backup");
                return Ok(());
            }
            tracing::info!("node {id} leads without -auto-restore; asking it to let this node lead");
            self.client.step_down(address, Some(&self.node_id), ANSWER).await
        };
        if let Err(error) = asking.await {
            tracing::warn!("node {id} may begin without the backup ({error}): start all nodes with -auto-restore");
        }
    }

    fn fail(&self, why: &str) -> Result<(), String> {
        self.metrics.store.num_auto_restores_failed.increment();
        if !self.settings.continue_on_failure {
            return Err(why.into());
        }
        tracing::error!("{why}; the cluster starts with an empty database, because continue_on_failure is set");
        self.store.begin_empty();
        Ok(())
    }

    /// Downloads and unpacks the backup. Tries again until, for the time that the settings allow, no attempt has
    /// received more bytes than all earlier ones.
    async fn download(&self) -> Result<TemporaryFile, fetch::Error> {
        let (started, mut pause) = (Instant::now(), PAUSE);
        let (mut advanced, mut furthest) = (started, 0);
        tracing::info!("auto-restore requested, initiating download");
        loop {
            let file = TemporaryFile::new(self.world.disk.clone(), self.store.temporary("backup"));
            let mut bytes = 0;
            let error = match self.fetch(&file, &mut bytes).await {
                Ok(()) => {
                    self.metrics.downloader.num_downloads_ok.increment();
                    self.metrics.downloader.download_bytes.add(bytes as usize);
                    let took = go::Duration::from_std(started.elapsed());
                    tracing::info!("auto-restore file downloaded in {took}");
                    return Ok(file);
                }
                Err(error) => error,
            };
            self.metrics.downloader.num_downloads_fail.increment();
            if bytes > furthest {
                (furthest, advanced, pause) = (bytes, Instant::now(), PAUSE);
            }
            if advanced.elapsed() + pause >= self.settings.timeout {
                return Err(error);
            }
            tracing::warn!("auto-restore: {error}; trying again");
            sleep(pause).await;
            pause *= 2;
        }
    }

    async fn fetch(&self, file: &TemporaryFile, received: &mut u64) -> Result<(), fetch::Error> {
        let (world, place) = (&self.world, &self.settings.place);
        let bucket = place.open(&self.http)?;
        let source = match self.settings.at.clone() {
            Some(moment) => Source::Moment(moment),
            None => self.source(&*bucket).await?,
        };
        let moment = match source {
            Source::Backup(name) => {
                return fetch::fetch(world, &*bucket, &name, Some(file.path()), received).await.map(drop);
            }
            Source::Moment(moment) => moment,
        };
        let directory = TemporaryDirectory::new(world.disk.clone(), self.store.temporary("restore"));
        let tell = &mut |line: &str| tracing::info!("auto-restore: {line}");
        let restored = restore(world, place, &moment, directory.path(), received, tell).await;
        let restored = restored.map_err(fetch::Error::Moment)?;
        world.disk.rename(&restored.path, file.path()).map_err(|error| fetch::Error::Disk(error.to_string()))
    }

    /// Returns what to restore: the newest backup, or else the end of the history.
    async fn source(&self, bucket: &dyn Bucket) -> Result<Source, fetch::Error> {
        let config::Restore { place, latest, .. } = &self.settings;
        if let Some((name, found)) = newest_backup(bucket, &self.settings).await? {
            if let Some(found) = found {
                tracing::info!("auto-restore: {name} is {}", identity::describe(place, &found.labels));
            }
            return Ok(Source::Backup(name));
        }
        let (_, ranges, _) = ranges(&self.world, place).await?;
        match &ends(&ranges)[..] {
            [] if *latest => Err(objects::Error::Failed(format!("there is no {place} with a time in its name")).into()),
            // The store's own error follows.
            [] => Ok(Source::Backup(place.name().into())),
            [end] => {
                tracing::info!("auto-restore: there is no {place} yet, but a history: {}", end.moments());
                Ok(Source::Moment(Moment::Entry { line: end.line.name.clone(), index: end.last.0 }))
            }
            ends => {
                let ends = ends.iter().map(|end| format!("\n{}", end.moments())).collect::<String>();
                Err(fetch::Error::Moment(format!(
                    "there is no {place}, but several histories; choose a moment with \"at\":{ends}"
                )))
            }
        }
    }
}

/// Looks for the backup that the settings mean, or for the newest one of those with a time in their names. If the account may not look,
/// nobody knows whether the backup is there.
pub async fn newest_backup(
    bucket: &dyn Bucket,
    settings: &config::Restore,
) -> Result<Option<(String, Option<Found>)>, fetch::Error> {
    let config::Restore { place, latest, cluster, .. } = settings;
    if !latest {
        match bucket.look(place.name()).await {
            Err(Error::Forbidden(_)) => return Ok(Some((place.name().into(), None))),
            found => {
                if let Some(found) = found? {
                    return Ok(Some((place.name().into(), Some(found))));
                }
            }
        }
    }
    let mut catalogue = Catalogue::default();
    catalogue.complete(bucket, place.name()).await?;
    let cluster = Some(cluster.as_str()).filter(|cluster| !cluster.is_empty());
    let Some(newest) = catalogue.newest(cluster).map_err(fetch::Error::Moment)? else { return Ok(None) };
    let found = bucket.look(newest).await?;
    Ok(found.map(|found| (newest.into(), Some(found))))
}
