//! Chooses the backup prefix of this cluster, so that no cluster overwrites the backups of another one that is still
//! running.
//!
//! While a cluster makes backups, its leader periodically rewrites a small object beside them: the *ownership
//! heartbeat*. A cluster that finds the heartbeat of another cluster watches the prefix for a while:
//!
//! ```text
//! no heartbeat, or our own ───────────────────► `NAME` is ours
//! another's ─┬─ a new heartbeat or backup ────► `NAME.CLUSTER` is ours, for ever
//!            └─ nothing new for some time ────► that cluster is lost, and this one takes over `NAME`
//! ```
//!
//! Times of different machines are never compared here, because clocks may be wrong. A cluster that was considered lost
//! may only have been down, and then finds its prefix taken when it returns. The cluster that takes over therefore
//! copies the old cluster's last backup before replacing it (`src/backup/upload.rs`).
//!
//! A node that runs from a copied disk has the same cluster id as the original node, so it can't get a prefix of its
//! own. Two such nodes are called *twins*. A node makes no backups while its twin is writing the heartbeat.

use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use tokio::time::Instant;

use super::failure::Failure;
use super::identity::{CLUSTER, TIME};
use super::publish::{Capabilities, publish, sweep};
use rqlite_base::go;
use rqlite_base::world::World;
use rqlite_objects::{Bucket, Condition, Error, Labels, ObjectInfo, has_time, put_versioned, split};

/// The heartbeat is rewritten as often as backups are made, within these limits.
const HEARTBEAT_INTERVAL_MIN: Duration = Duration::from_secs(1);
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// A cluster counts as lost if its heartbeat stays the same for this long. That is several times
/// [`HEARTBEAT_INTERVAL_MAX`], and longer than a restart or a short outage.
pub(crate) const LOST_AFTER: Duration = Duration::from_secs(5 * 60);

/// Number of changes of a heartbeat that prove that its writer is running. Delayed requests of a process that has died
/// may still change the heartbeat once or twice.
const CHANGES_TO_PROVE_ALIVE: u32 = 3;

/// Label of a heartbeat: the name of the process, and a random number that differs each time.
pub(crate) const NONCE: &str = "rqlite-sign";

/// Returns the name of the process in a [`NONCE`].
pub(crate) fn process_of(nonce: &str) -> &str {
    nonce.get(..nonce.len().saturating_sub(16)).unwrap_or_default()
}

/// Label of a heartbeat: the timeline that the leader writes. If two copies of a disk have run side by side, a recovery
/// takes the timeline that this label names.
pub(crate) const TIMELINE: &str = "rqlite-line";

/// Label of a heartbeat that a restarted node has [touched](Heartbeat::touch): the name of that node's process.
const TOUCHED: &str = "rqlite-touched";

/// Number of heartbeat intervals for which a copy of a disk leaves the prefix to a twin that has restarted. The twin
/// waits two intervals itself, and then needs time to prepare its backup.
const INTERVALS_FOR_RESTART: u32 = 5;

/// Returns how often the heartbeat is rewritten if a backup is made in each `interval`.
pub(crate) fn heartbeat_interval(interval: Duration) -> Duration {
    interval.clamp(HEARTBEAT_INTERVAL_MIN, HEARTBEAT_INTERVAL_MAX)
}

/// The backup prefix of this cluster, and the state that is needed while choosing it.
#[derive(Default)]
pub(crate) struct BackupPrefix {
    /// The name, once it is known.
    name: Option<String>,
    /// The heartbeat that was found under that name.
    found: Option<ObjectInfo>,
    watched: Option<Watched>,
    /// Whether this process has [touched](Heartbeat::touch) the heartbeat.
    has_touched: bool,
    /// The last other process of this cluster that has touched the heartbeat.
    toucher: Option<String>,
    /// When this node has last seen a new touch of such a process, which means that a twin has restarted.
    twin_restarted_at: Option<Instant>,
    /// Whether this leader has written a heartbeat under that name.
    is_claimed: bool,
    /// Whether this cluster has moved to `NAME.CLUSTER` because it saw that the owner of `NAME` is running.
    pub has_seen_owner: bool,
}

/// The heartbeat and the newest backup of another process.
struct Watched {
    labels: Labels,
    backup: Option<String>,
    changes: u32,
    unchanged_since: Instant,
}

/// Returns the name of the heartbeat beside the backups of `name`.
///
/// The heartbeat has a directory of its own. If the object store is a file system, one file holds the labels of all
/// objects in a directory, and not every file system has the locks that protect this file. In the directory of the
/// backups, the frequent writes of the heartbeat could therefore overwrite a backup's labels.
pub(crate) fn heartbeat_name(name: &str) -> String {
    format!("{name}.owner/sign")
}

/// Returns the metadata of a heartbeat or a backup.
pub(crate) async fn head_if_allowed(bucket: &dyn Bucket, name: &str) -> Result<Option<ObjectInfo>, Error> {
    match bucket.head(name).await {
        // The account may not read, or the object doesn't exist: S3 gives the same answer to accounts that may not list
        // objects.
        Err(Error::Forbidden(_)) => Ok(None),
        found => found,
    }
}

/// Returns a value that changes with each backup of `name`: the version of the object, or the last name if the backups
/// are timestamped.
async fn newest(bucket: &dyn Bucket, name: &str) -> Result<Option<String>, Error> {
    if let Some(backup) = head_if_allowed(bucket, name).await? {
        return Ok(Some(backup.version));
    }
    match bucket.names(split(name).0).await {
        // The account may not list objects.
        Err(Error::Forbidden(_)) => Ok(None),
        names => Ok(names?.into_iter().rfind(|found| has_time(name, found))),
    }
}

impl BackupPrefix {
    /// Returns the prefix for the backups of `cluster`, if the settings say `name`. Returns `None` as long as another
    /// cluster may still be using `name`.
    pub(crate) async fn find(
        &mut self,
        bucket: &dyn Bucket,
        name: &str,
        cluster: &str,
    ) -> Result<Option<String>, Error> {
        if self.name.is_some() {
            return Ok(self.name.clone());
        }
        let own = format!("{name}.{cluster}");
        let ours = head_if_allowed(bucket, &heartbeat_name(&own)).await?;
        let there = head_if_allowed(bucket, &heartbeat_name(name)).await?;
        if ours.is_some() {
            return Ok(self.choose(own, ours));
        }
        let is_other = |heartbeat: &&ObjectInfo| heartbeat.labels.get(CLUSTER).is_some_and(|other| other != cluster);
        let Some(heartbeat) = there.as_ref().filter(is_other) else { return Ok(self.choose(name.into(), there)) };
        if head_if_allowed(bucket, &own).await?.is_some() {
            tracing::warn!(
                "another cluster considered this one lost and copied its last backup to {own}, so its backups go there from now on"
            );
            return Ok(self.choose(own, None));
        }
        let other = &heartbeat.labels[CLUSTER];
        // A leader that runs an older release writes no heartbeats, but it makes backups.
        let (changes, silent) = self.watch(&heartbeat.labels, newest(bucket, name).await?);
        if changes > 0 {
            tracing::warn!(
                "cluster {other} makes backups to {name}, so those of this cluster go to {own}; to restore one of them, use that name"
            );
            self.has_seen_owner = true;
            return Ok(self.choose(own, None));
        }
        if silent < LOST_AFTER {
            return Ok(None);
        }
        let silent = go::Duration::from_std(silent);
        tracing::info!("cluster {other} has written no heartbeat for {silent}, so this cluster may take over {name}");
        Ok(self.choose(name.into(), there))
    }

    fn choose(&mut self, name: String, found: Option<ObjectInfo>) -> Option<String> {
        self.name = Some(name);
        self.found = found;
        self.name.clone()
    }

    /// Records the latest heartbeat and newest backup of another process. Returns how often they have changed, and how
    /// long ago the last change was seen.
    fn watch(&mut self, heartbeat: &Labels, backup: Option<String>) -> (u32, Duration) {
        let new = |changes| Watched {
            labels: heartbeat.clone(),
            backup: backup.clone(),
            changes,
            unchanged_since: Instant::now(),
        };
        let watched = self.watched.get_or_insert_with(|| new(0));
        if watched.labels != *heartbeat || backup.is_some() && watched.backup != backup {
            *watched = new(watched.changes + 1);
        }
        (watched.changes, watched.unchanged_since.elapsed())
    }

    /// Fails while a twin may be running: a node with a copy of this node's disk, or with the original disk. A
    /// heartbeat that this node has left before a restart looks like a twin's, so this waits to see whether the
    /// heartbeat still changes. `interval` is the [`heartbeat_interval`].
    ///
    /// Another cluster may be watching the same heartbeat, and would count this wait as part of an outage. The wait
    /// therefore begins with a [touch](Heartbeat::touch), which shows that this cluster is running again.
    ///
    /// A twin may be watching too. If the original node restarts beside a running copy, both wait for the same silence,
    /// and the copy has begun to wait first. A node that knows that it is the copy therefore waits longer after a
    /// touch. Without the touch the copy would take over the backups, so each call tries again until one has succeeded.
    pub(crate) async fn wait_for_twin(
        &mut self,
        bucket: &dyn Bucket,
        heartbeat: &Heartbeat,
        interval: Duration,
        capabilities: Capabilities,
    ) -> Result<(), Failure> {
        if self.is_claimed {
            return Ok(());
        }
        let there = head_if_allowed(bucket, &heartbeat_name(&heartbeat.name)).await.map_err(Failure::Head)?;
        let Some(mut there) = there.filter(|there| heartbeat.is_from_twin(&there.labels)) else { return Ok(()) };
        let toucher = there.labels.get(TOUCHED).filter(|toucher| **toucher != heartbeat.process);
        if toucher.is_some() && toucher != self.toucher.as_ref() {
            self.toucher = toucher.cloned();
            // A touch that is already there at the first look may be of any age.
            self.twin_restarted_at = self.watched.is_some().then(Instant::now);
        }
        if !self.has_touched {
            match heartbeat.touch(bucket, &there, capabilities).await {
                Ok(touched) => {
                    self.has_touched = true;
                    there = touched.unwrap_or(there);
                }
                Err(error) => tracing::debug!("cannot touch the heartbeat of {}: {error}", heartbeat.name),
            }
        }
        // A touch comes from a node that waits like this one, and so doesn't count as a change of the heartbeat.
        let mut labels = there.labels.clone();
        labels.remove(TOUCHED);
        let (changes, silent) = self.watch(&labels, None);
        self.found = Some(there);
        // The heartbeat's writer wasn't this node's previous process if it ran at the same time as this process, or if
        // it wrote a timeline that this node's log doesn't continue.
        let timelines = labels.get(TIMELINE).zip(heartbeat.timeline.as_ref());
        let is_copy = changes > 0 || timelines.is_some_and(|(theirs, ours)| theirs != ours);
        let is_twin_restarting =
            self.twin_restarted_at.is_some_and(|at| at.elapsed() < interval * INTERVALS_FOR_RESTART);
        if silent >= interval * 2 && !(is_copy && is_twin_restarting) {
            return Ok(());
        }
        Err(if changes >= CHANGES_TO_PROVE_ALIVE { Failure::Twin(heartbeat.name.clone()) } else { Failure::Early })
    }

    /// Writes the first heartbeat of this leader. If two clusters take over the prefix of the same lost cluster, one of
    /// them fails.
    pub(crate) async fn claim(
        &mut self,
        bucket: &dyn Bucket,
        heartbeat: &Heartbeat,
        capabilities: Capabilities,
    ) -> Result<(), Error> {
        if self.is_claimed {
            return Ok(());
        }
        sweep(bucket, split(&heartbeat_name(&heartbeat.name)).0, heartbeat.world.clock.now()).await;
        let claimed = heartbeat.write(bucket, heartbeat.content(), self.found.clone(), capabilities).await;
        match claimed {
            // This process keeps renewing the heartbeat of an earlier claim while it prepares a backup. If that takes
            // longer than the heartbeat's interval, the heartbeat has always changed by now.
            Err(Error::Changed) if heartbeat.is_stored(bucket).await? => {}
            Err(Error::Changed) => {
                *self = Self::default();
                return claimed;
            }
            _ => claimed?,
        }
        self.is_claimed = true;
        Ok(())
    }
}

/// The content of an ownership heartbeat.
#[derive(Clone)]
pub(crate) struct Heartbeat {
    pub world: World,
    /// The backup prefix.
    pub name: String,
    pub cluster: String,
    /// Random name of this process.
    pub process: String,
    /// See [`TIMELINE`].
    pub timeline: Option<String>,
}

impl Heartbeat {
    /// Rewrites the heartbeat. Returns false if another cluster has taken the prefix.
    ///
    /// `version` is the object version of this process's last heartbeat, and is set to the new version. If the stored
    /// heartbeat still has that version, one conditional write is enough, and nothing has to be read. If the object
    /// store ignores conditions, the caller must pass `None`.
    pub(crate) async fn renew(&self, bucket: &dyn Bucket, version: &mut Option<String>) -> Result<bool, Error> {
        let name = heartbeat_name(&self.name);
        let (labels, text) = self.content();
        if let Some(last) = version.take() {
            match put_versioned(bucket, &name, &labels, Condition::Matches(last), text.clone()).await {
                Err(Error::Changed) => {}
                written => return written.map(|new| *version = new).map(|()| true),
            }
        }
        let found = head_if_allowed(bucket, &name).await?;
        if found.is_some_and(|found| found.labels.get(CLUSTER).is_some_and(|other| *other != self.cluster)) {
            return Ok(false);
        }
        *version = match put_versioned(bucket, &name, &labels, Condition::None, text).await {
            // The account may only write the backups.
            Err(Error::Forbidden(_)) => None,
            written => written?,
        };
        Ok(true)
    }

    /// Whether another process with the same cluster id has written the heartbeat `there`.
    fn is_from_twin(&self, there: &Labels) -> bool {
        there.get(CLUSTER) == Some(&self.cluster) && !self.has_written(there)
    }

    fn has_written(&self, there: &Labels) -> bool {
        there.get(NONCE).is_some_and(|nonce| process_of(nonce) == self.process)
    }

    /// Whether this process has written the heartbeat that is in the object store now.
    async fn is_stored(&self, bucket: &dyn Bucket) -> Result<bool, Error> {
        let there = head_if_allowed(bucket, &heartbeat_name(&self.name)).await?;
        Ok(there.is_some_and(|there| self.has_written(&there.labels)))
    }

    /// Returns the labels and the body of a new heartbeat.
    fn content(&self) -> (Labels, Bytes) {
        let Self { world, name, cluster, process, timeline } = self;
        let heartbeat = format!("{process}{:016x}", world.entropy.next_u64());
        let labels = [
            (CLUSTER, cluster.clone()),
            (NONCE, heartbeat.clone()),
            (TIME, go::time::rfc3339(Some(world.clock.now()))),
        ]
        .into_iter()
        .chain(timeline.clone().map(|timeline| (TIMELINE, timeline)));
        let labels: Labels = labels.map(|(name, value)| (name.into(), value)).collect();
        // The ETag of an object depends only on its body, so the body contains the nonce too.
        let text = format!(
            "Cluster {cluster} makes backups to {name}. It rewrites this heartbeat periodically, so that no other cluster takes \
             over that prefix while it is running.\n{heartbeat}\n"
        );
        (labels, text.into())
    }

    /// Rewrites the heartbeat `there`, which another process of this cluster has written, with a new [`TOUCHED`] label.
    /// Other clusters see a change, and so know that this cluster is running. All other labels stay, because the other
    /// process may be a twin, and a recovery reads from them which of two twins makes the backups.
    ///
    /// Returns the heartbeat as it is stored afterwards, if it can be read and is still that of such a process.
    async fn touch(
        &self,
        bucket: &dyn Bucket,
        there: &ObjectInfo,
        capabilities: Capabilities,
    ) -> Result<Option<ObjectInfo>, Error> {
        let (_, text) = self.content();
        let mut labels = there.labels.clone();
        labels.insert(TOUCHED.into(), self.process.clone());
        self.write(bucket, (labels, text), Some(there.clone()), capabilities).await?;
        let touched = bucket.head(&heartbeat_name(&self.name)).await.ok().flatten();
        Ok(touched.filter(|touched| self.is_from_twin(&touched.labels)))
    }

    async fn write(
        &self,
        bucket: &dyn Bucket,
        (labels, text): (Labels, Bytes),
        before: Option<ObjectInfo>,
        capabilities: Capabilities,
    ) -> Result<(), Error> {
        let size = text.len() as u64;
        let content = stream::iter([Ok(text)]);
        match publish(bucket, &heartbeat_name(&self.name), labels, before, capabilities, size, content).await {
            // The account may only write the backups.
            Err(Error::Forbidden(_)) => Ok(()),
            written => written.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use tokio::time::advance;

    use super::*;
    use rqlite_base::world::UnixTime;
    use rqlite_objects::folder::Folder;
    use rqlite_objects::{Content, Listing, Upload, put};
    use rqlite_os as os;

    fn heartbeat(process: &str) -> Heartbeat {
        Heartbeat {
            world: os::world(),
            name: "db".into(),
            cluster: "production".into(),
            process: process.into(),
            timeline: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_outage_costs_no_cluster_its_prefix() {
        let directory = tempfile::tempdir().unwrap();
        let bucket = Folder::open(&os::world(), directory.path());
        assert_eq!(heartbeat("1").renew(&bucket, &mut None).await, Ok(true));

        let mut prefix = BackupPrefix::default();
        assert_eq!(prefix.find(&bucket, "db", "copy").await, Ok(None));
        advance(Duration::from_secs(200)).await;
        assert_eq!(prefix.find(&bucket, "db", "copy").await, Ok(None));
        advance(Duration::from_secs(100)).await;
        assert_eq!(prefix.find(&bucket, "db", "copy").await, Ok(Some("db".into())));
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_heartbeat_of_another_process_defeats_a_claim() {
        for (writer, outcome) in [("1", Ok(())), ("2", Err(Error::Changed))] {
            let directory = tempfile::tempdir().unwrap();
            let bucket = Folder::open(&os::world(), directory.path());
            let mut prefix = BackupPrefix::default();
            assert_eq!(prefix.find(&bucket, "db", "production").await, Ok(Some("db".into())));
            assert_eq!(heartbeat(writer).renew(&bucket, &mut None).await, Ok(true));
            assert_eq!(prefix.claim(&bucket, &heartbeat("1"), Capabilities::USUAL).await, outcome);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_copied_disk_never_takes_the_prefix_of_its_original() {
        let directory = tempfile::tempdir().unwrap();
        let bucket = Folder::open(&os::world(), directory.path());
        let interval = HEARTBEAT_INTERVAL_MIN;
        let original = heartbeat("1");
        let copy = heartbeat("2");
        let mut prefix = BackupPrefix::default();
        for _ in 0..=CHANGES_TO_PROVE_ALIVE {
            assert_eq!(original.renew(&bucket, &mut None).await, Ok(true));
            assert_eq!(prefix.find(&bucket, "db", "production").await, Ok(Some("db".into())));
            let early = prefix.wait_for_twin(&bucket, &copy, interval, Capabilities::USUAL).await;
            let changes = prefix.watched.as_ref().unwrap().changes;
            assert_eq!(matches!(early, Err(Failure::Early)), changes < CHANGES_TO_PROVE_ALIVE, "{early:?}");
        }
        assert!(matches!(
            prefix.wait_for_twin(&bucket, &copy, interval, Capabilities::USUAL).await,
            Err(Failure::Twin(_))
        ));

        // The original node is lost. Only the copy has to wait: the original would recognise its own heartbeat.
        let mut prefix = BackupPrefix::default();
        assert!(matches!(
            prefix.wait_for_twin(&bucket, &copy, interval, Capabilities::USUAL).await,
            Err(Failure::Early)
        ));
        assert!(BackupPrefix::default().wait_for_twin(&bucket, &original, interval, Capabilities::USUAL).await.is_ok());
        advance(interval * 2).await;
        assert!(prefix.wait_for_twin(&bucket, &copy, interval, Capabilities::USUAL).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_waits_for_a_twin_shows_other_clusters_that_it_is_running() {
        let directory = tempfile::tempdir().unwrap();
        let bucket = Folder::open(&os::world(), directory.path());
        let interval = HEARTBEAT_INTERVAL_MAX;
        let before_restart = Heartbeat { timeline: Some("timeline".into()), ..heartbeat("1") };
        assert_eq!(before_restart.renew(&bucket, &mut None).await, Ok(true));
        let stored_labels = async || bucket.head(&heartbeat_name("db")).await.unwrap().unwrap().labels;
        let written = stored_labels().await;
        let mut neighbour = BackupPrefix::default();
        assert_eq!(neighbour.find(&bucket, "db", "test").await, Ok(None));

        // The node is back just before its cluster would count as lost.
        advance(LOST_AFTER - interval).await;
        let mut restarted = BackupPrefix::default();
        let waited = restarted.wait_for_twin(&bucket, &heartbeat("2"), interval, Capabilities::USUAL).await;
        assert!(matches!(waited, Err(Failure::Early)));
        advance(interval).await;
        assert_eq!(neighbour.find(&bucket, "db", "test").await, Ok(Some("db.test".into())));
        let touched = stored_labels().await;
        assert!(written.iter().all(|(label, value)| touched[label] == *value), "{written:?} became {touched:?}");

        // Neither the node's own touch nor that of a copy of its disk makes the wait longer.
        let mut copy = BackupPrefix::default();
        assert!(copy.wait_for_twin(&bucket, &heartbeat("3"), interval, Capabilities::USUAL).await.is_err());
        advance(interval).await;
        assert!(restarted.wait_for_twin(&bucket, &heartbeat("2"), interval, Capabilities::USUAL).await.is_ok());
        assert_eq!(restarted.claim(&bucket, &heartbeat("2"), Capabilities::USUAL).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_running_copy_leaves_the_prefix_to_an_original_that_restarts() {
        let interval = HEARTBEAT_INTERVAL_MAX;
        let on = |process: &str, timeline: &str| Heartbeat { timeline: Some(timeline.into()), ..heartbeat(process) };
        // The copy knows what it is either from its timeline, or from a heartbeat that was written while it ran.
        for (copy, has_seen_heartbeat) in [(on("copy", "other"), false), (heartbeat("copy"), true)] {
            let directory = tempfile::tempdir().unwrap();
            let bucket = Folder::open(&os::world(), directory.path());
            let may_claim = async |prefix: &mut BackupPrefix, heartbeat: &Heartbeat| {
                prefix.wait_for_twin(&bucket, heartbeat, interval, Capabilities::USUAL).await.is_ok()
            };
            let original = on("original", "first");
            assert_eq!(original.renew(&bucket, &mut None).await, Ok(true));
            let mut of_copy = BackupPrefix::default();
            assert!(!may_claim(&mut of_copy, &copy).await);
            if has_seen_heartbeat {
                assert_eq!(original.renew(&bucket, &mut None).await, Ok(true));
                assert!(!may_claim(&mut of_copy, &copy).await);
            }

            advance(interval).await;
            let restarted = on("restarted", "first");
            let mut of_restarted = BackupPrefix::default();
            assert!(!may_claim(&mut of_restarted, &restarted).await);
            assert!(!may_claim(&mut of_copy, &copy).await);
            advance(interval * 2).await;
            assert!(!may_claim(&mut of_copy, &copy).await);
            assert!(may_claim(&mut of_restarted, &restarted).await);

            // If the original is lost before it has claimed the prefix, the copy gets it after all.
            advance(interval * (INTERVALS_FOR_RESTART - 2)).await;
            assert!(may_claim(&mut of_copy, &copy).await);
        }
    }

    /// An object store that can be read, but fails each write.
    struct Unwritable<'a>(&'a Folder);

    #[async_trait]
    impl Bucket for Unwritable<'_> {
        async fn head(&self, name: &str) -> Result<Option<ObjectInfo>, Error> {
            self.0.head(name).await
        }

        async fn read(&self, name: &str) -> Result<(ObjectInfo, Content), Error> {
            self.0.read(name).await
        }

        async fn write(&self, _: &str, _: &Labels, _: Condition, _: u64) -> Result<Box<dyn Upload>, Error> {
            Err(Error::Changed)
        }

        async fn names(&self, prefix: &str) -> Result<Vec<String>, Error> {
            self.0.names(prefix).await
        }

        fn list_under(&self, directory: &str, after: &str) -> Listing {
            self.0.list_under(directory, after)
        }

        async fn remove(&self, name: &str) -> Result<(), Error> {
            self.0.remove(name).await
        }

        async fn remove_unfinished(&self, name: &str, now: UnixTime) -> Result<(), Error> {
            self.0.remove_unfinished(name, now).await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_original_keeps_its_prefix_although_its_first_touch_fails() {
        let directory = tempfile::tempdir().unwrap();
        let bucket = Folder::open(&os::world(), directory.path());
        let interval = HEARTBEAT_INTERVAL_MAX;
        let on = |process: &str, timeline: &str| Heartbeat { timeline: Some(timeline.into()), ..heartbeat(process) };
        let may_claim = async |prefix: &mut BackupPrefix, bucket: &dyn Bucket, heartbeat: &Heartbeat| {
            prefix.wait_for_twin(bucket, heartbeat, interval, Capabilities::USUAL).await.is_ok()
        };
        assert_eq!(on("original", "first").renew(&bucket, &mut None).await, Ok(true));
        let copy = on("copy", "other");
        let mut of_copy = BackupPrefix::default();
        assert!(!may_claim(&mut of_copy, &bucket, &copy).await);

        advance(interval).await;
        let restarted = on("restarted", "first");
        let mut of_restarted = BackupPrefix::default();
        assert!(!may_claim(&mut of_restarted, &Unwritable(&bucket), &restarted).await);
        assert!(!may_claim(&mut of_restarted, &bucket, &restarted).await);
        advance(interval * 2).await;
        assert!(!may_claim(&mut of_copy, &bucket, &copy).await);
        assert!(may_claim(&mut of_restarted, &bucket, &restarted).await);
    }

    #[tokio::test]
    async fn a_new_backup_shows_that_a_cluster_is_running() {
        for backups in [["db", "db"], ["20261122215447_db", "20261122215448_db"]] {
            let directory = tempfile::tempdir().unwrap();
            let bucket = Folder::open(&os::world(), directory.path());
            assert_eq!(heartbeat("1").renew(&bucket, &mut None).await, Ok(true));

            let mut prefix = BackupPrefix::default();
            for (backup, found) in backups.into_iter().zip([None, Some("db.copy".to_string())]) {
                put(&bucket, backup, &Labels::new(), Condition::None, "content".into()).await.unwrap();
                assert_eq!(prefix.find(&bucket, "db", "copy").await, Ok(found));
            }
        }
    }
}
