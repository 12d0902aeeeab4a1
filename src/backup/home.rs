//! Decides where the backups of this cluster go, so that no cluster takes the place of another one that still lives.
//!
//! While a cluster makes backups, its leader rewrites a small object beside them again and again: the *sign of life*. A cluster
//! that finds the sign of another one watches the place for a while:
//!
//! ```text
//! no sign, or our own ─────────────────────► the place is ours
//! another's ─┬─ another sign or backup ────► `NAME.CLUSTER` is ours, for ever
//!            └─ nothing new for some time ─► that cluster is lost, and this one may go on with its backups
//! ```
//!
//! Times are never compared with those of other machines here, because clocks may be wrong. A cluster that was only down for longer comes
//! back and finds its place taken. So whoever replaces its last backup keeps a copy (`upload`).
//!
//! A node that runs from a copied disk has the same cluster id as its original, and would need another one to get a place of its own.
//! So it makes no backups while the other one lives.

use std::time::Duration;

use futures::stream;
use tokio::time::Instant;

use super::failure::Failure;
use super::identity::{CLUSTER, TIME};
use super::publish::{Abilities, publish, sweep};
use rqlite_base::go;
use rqlite_base::world::World;
use rqlite_net::objects::{Bucket, Error, Found, Labels, has_time, split};

/// The sign is rewritten as often as backups are made, within these limits.
const EVERY_MIN: Duration = Duration::from_secs(1);
const EVERY_MAX: Duration = Duration::from_secs(60);

/// A cluster is lost if its sign stays the same for this long. That is several times [`EVERY_MAX`], and longer than a restart or a short
/// outage takes, whatever the interval is.
pub(crate) const LOST: Duration = Duration::from_secs(5 * 60);

/// A sign that has changed this often is rewritten by somebody who lives. Requests of a dead process may change it once or twice.
const ALIVE: u32 = 3;

/// Label of a sign: something that differs each time. It begins with the name of the process.
const SIGN: &str = "rqlite-sign";

/// Label of a sign: the timeline that the leader writes. If two copies of a disk have run side by side, a recovery takes this one.
pub(crate) const LINE: &str = "rqlite-line";

/// Returns how often the sign is rewritten if a backup is made in each `interval`.
pub(crate) fn every(interval: Duration) -> Duration {
    interval.clamp(EVERY_MIN, EVERY_MAX)
}

/// Where the backups of this cluster go.
#[derive(Default)]
pub(crate) struct Home {
    /// The name, once it is known.
    name: Option<String>,
    /// The sign that was found there.
    found: Option<Found>,
    /// Somebody else's sign and newest backup, how often they have changed, and since when they are the same.
    watched: Option<(Labels, Option<String>, u32, Instant)>,
    /// Whether this leader has left a sign there.
    is_claimed: bool,
}

/// Returns the name of the sign beside the backups of `name`.
///
/// It is in a directory of its own. In a store that is a directory, one file has the labels of all objects beside each other. Not
/// every file system has the locks that protect this file, and signs are written often.
pub(crate) fn sign_of(name: &str) -> String {
    format!("{name}.owner/sign")
}

/// Looks for a sign or a backup.
async fn look(bucket: &dyn Bucket, name: &str) -> Result<Option<Found>, Error> {
    match bucket.look(name).await {
        // The account may not read, or there is no such object: S3 doesn't tell accounts that may not list objects.
        Err(Error::Forbidden(_)) => Ok(None),
        found => found,
    }
}

/// Returns what changes with each backup of `name`: the version of the object, or the last name if each backup has its own.
async fn newest(bucket: &dyn Bucket, name: &str) -> Result<Option<String>, Error> {
    if let Some(backup) = look(bucket, name).await? {
        return Ok(Some(backup.version));
    }
    match bucket.names(split(name).0).await {
        // The account may not list objects.
        Err(Error::Forbidden(_)) => Ok(None),
        names => Ok(names?.into_iter().rfind(|found| has_time(name, found))),
    }
}

impl Home {
    /// Returns the name for the backups of `cluster`, if the settings say `name`. Returns `None` as long as another cluster may
    /// still live there.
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
        let (ours, there) = (look(bucket, &sign_of(&own)).await?, look(bucket, &sign_of(name)).await?);
        if ours.is_some() {
            return Ok(self.settle(own, ours));
        }
        let is_other = |sign: &&Found| sign.labels.get(CLUSTER).is_some_and(|other| other != cluster);
        let Some(sign) = there.as_ref().filter(is_other) else { return Ok(self.settle(name.into(), there)) };
        if look(bucket, &own).await?.is_some() {
            tracing::warn!(
                "another cluster took this one for lost and copied its last backup to {own}, so its backups go there from now on"
            );
            return Ok(self.settle(own, None));
        }
        let other = &sign.labels[CLUSTER];
        // If some nodes of that cluster run an older version, their leader may leave no signs, but it makes backups.
        let (changes, silent) = self.watch(&sign.labels, newest(bucket, name).await?);
        if changes > 0 {
            tracing::warn!(
                "cluster {other} makes backups to {name}, so those of this cluster go to {own}; to restore one of them, use that name"
            );
            return Ok(self.settle(own, None));
        }
        if silent < LOST {
            return Ok(None);
        }
        let silent = go::Duration::from_std(silent);
        tracing::info!("cluster {other} has given no sign of life for {silent}, so this cluster may go on with {name}");
        Ok(self.settle(name.into(), there))
    }

    fn settle(&mut self, name: String, found: Option<Found>) -> Option<String> {
        (self.name, self.found) = (Some(name), found);
        self.name.clone()
    }

    /// Returns how often the sign and the newest backup of somebody else have changed, and for how long they haven't.
    fn watch(&mut self, sign: &Labels, backup: Option<String>) -> (u32, Duration) {
        let new = || (sign.clone(), backup.clone(), 0, Instant::now());
        let (labels, before, changes, since) = self.watched.get_or_insert_with(new);
        if *labels != *sign || backup.is_some() && *before != backup {
            (*labels, *before, *changes, *since) = (sign.clone(), backup, *changes + 1, Instant::now());
        }
        (*changes, since.elapsed())
    }

    /// Fails while a node may live that runs from a copy of this node's disk, or from the original. A sign of this node's last
    /// process looks the same, but doesn't change any more. `every`: see [`every`].
    pub(crate) async fn wait_for_twin(
        &mut self,
        bucket: &dyn Bucket,
        sign: &Sign,
        every: Duration,
    ) -> Result<(), Failure> {
        if self.is_claimed {
            return Ok(());
        }
        let there = look(bucket, &sign_of(&sign.name)).await.map_err(Failure::Look)?;
        let Some(there) = there.filter(|there| sign.is_of_twin(&there.labels)) else { return Ok(()) };
        let (changes, silent) = self.watch(&there.labels, None);
        self.found = Some(there);
        match () {
            () if silent >= every * 2 => Ok(()),
            () if changes >= ALIVE => Err(Failure::Twin(sign.name.clone())),
            () => Err(Failure::Early),
        }
    }

    /// Leaves the first sign of this leader. Of two clusters that go on with the backups of the same lost one, one fails.
    pub(crate) async fn claim(&mut self, bucket: &dyn Bucket, sign: &Sign, abilities: Abilities) -> Result<(), Error> {
        if self.is_claimed {
            return Ok(());
        }
        sweep(bucket, split(&sign_of(&sign.name)).0, sign.world.clock.unix_now()).await;
        let claimed = sign.write(bucket, self.found.clone(), abilities).await;
        match claimed {
            Err(Error::Changed) => *self = Self::default(),
            _ => self.is_claimed = claimed.is_ok(),
        }
        claimed
    }
}

/// What a sign of life says.
#[derive(Clone)]
pub(crate) struct Sign {
    pub world: World,
    /// The name that the backups have, or that a time is added to.
    pub name: String,
    pub cluster: String,
    /// Random name of this process.
    pub process: String,
    /// See [`LINE`].
    pub line: Option<String>,
}

impl Sign {
    /// Rewrites the sign. Returns false if another cluster has taken the place.
    pub(crate) async fn renew(&self, bucket: &dyn Bucket) -> Result<bool, Error> {
        let found = look(bucket, &sign_of(&self.name)).await?;
        if found.is_some_and(|found| found.labels.get(CLUSTER).is_some_and(|other| *other != self.cluster)) {
            return Ok(false);
        }
        // Nobody else has written the sign a moment ago, so another look isn't worth a request.
        self.write(bucket, None, Abilities { is_conditional: false, may_read: false }).await?;
        Ok(true)
    }

    /// Whether another process has left the sign `there`, with the same cluster id.
    fn is_of_twin(&self, there: &Labels) -> bool {
        let is_ours = there.get(SIGN).is_some_and(|sign| sign.starts_with(&self.process));
        there.get(CLUSTER) == Some(&self.cluster) && !is_ours
    }

    async fn write(&self, bucket: &dyn Bucket, before: Option<Found>, abilities: Abilities) -> Result<(), Error> {
        let Self { world, name, cluster, process, line } = self;
        let sign = format!("{process}{:016x}", world.entropy.next_u64());
        let labels =
            [(CLUSTER, cluster.clone()), (SIGN, sign), (TIME, go::time::rfc3339(Some(world.clock.unix_now())))]
                .into_iter()
                .chain(line.clone().map(|line| (LINE, line)));
        let labels: Labels = labels.map(|(name, value)| (name.into(), value)).collect();
        let text = format!(
            "Cluster {cluster} makes backups to {name}. It rewrites this object all the time, so that no other cluster takes that \
             place while it lives.\n"
        );
        let (size, content) = (text.len() as u64, stream::iter([Ok(text.into())]));
        match publish(bucket, &sign_of(name), labels, before, abilities, size, content).await {
            // The account may only write the backups.
            Err(Error::Forbidden(_)) => Ok(()),
            written => written.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use rqlite_net::objects::folder::Folder;
    use rqlite_net::objects::{Condition, put};
    use rqlite_os as os;

    fn sign(process: &str) -> Sign {
        Sign {
            world: os::world(),
            name: "db".into(),
            cluster: "production".into(),
            process: process.into(),
            line: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_outage_costs_no_cluster_its_place() {
        let directory = tempfile::tempdir().unwrap();
        let bucket = Folder::open(&os::world(), directory.path());
        assert_eq!(sign("1").renew(&bucket).await, Ok(true));

        let mut home = Home::default();
        assert_eq!(home.find(&bucket, "db", "copy").await, Ok(None));
        advance(Duration::from_secs(200)).await;
        assert_eq!(home.find(&bucket, "db", "copy").await, Ok(None));
        advance(Duration::from_secs(100)).await;
        assert_eq!(home.find(&bucket, "db", "copy").await, Ok(Some("db".into())));
    }

    #[tokio::test(start_paused = true)]
    async fn a_copied_disk_never_takes_the_place_of_its_original() {
        let directory = tempfile::tempdir().unwrap();
        let (bucket, every) = (Folder::open(&os::world(), directory.path()), EVERY_MIN);
        let (original, copy) = (sign("1"), sign("2"));
        let mut home = Home::default();
        for _ in 0..=ALIVE {
            assert_eq!(original.renew(&bucket).await, Ok(true));
            assert_eq!(home.find(&bucket, "db", "production").await, Ok(Some("db".into())));
            let early = home.wait_for_twin(&bucket, &copy, every).await;
            assert_eq!(matches!(early, Err(Failure::Early)), home.watched.as_ref().unwrap().2 < ALIVE, "{early:?}");
        }
        assert!(matches!(home.wait_for_twin(&bucket, &copy, every).await, Err(Failure::Twin(_))));

        // The original is lost. It would know its own sign.
        let mut home = Home::default();
        assert!(matches!(home.wait_for_twin(&bucket, &copy, every).await, Err(Failure::Early)));
        assert!(Home::default().wait_for_twin(&bucket, &original, every).await.is_ok());
        advance(every * 2).await;
        assert!(home.wait_for_twin(&bucket, &copy, every).await.is_ok());
    }

    #[tokio::test]
    async fn a_new_backup_shows_that_a_cluster_lives() {
        for backups in [["db", "db"], ["20261122215447_db", "20261122215448_db"]] {
            let directory = tempfile::tempdir().unwrap();
            let bucket = Folder::open(&os::world(), directory.path());
            assert_eq!(sign("1").renew(&bucket).await, Ok(true));

            let mut home = Home::default();
            for (backup, found) in backups.into_iter().zip([None, Some("db.copy".to_string())]) {
                put(&bucket, backup, &Labels::new(), Condition::None, "content".into()).await.unwrap();
                assert_eq!(home.find(&bucket, "db", "copy").await, Ok(found));
            }
        }
    }
}
