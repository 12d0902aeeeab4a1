//! Finds the clusters that have used a backup prefix.
//!
//! Times come from the nodes' clocks wherever possible. Those of the store say when an object was copied there, in any order.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::TryStreamExt;

use super::tail::{self, TimelineEnd};
use crate::archive::timelines::{self, Timeline};
use crate::fetch::Error;
use crate::identity::{self, CLUSTER};
use crate::prefix::{self, TIMELINE, heartbeat_name};
use rqlite_net::objects::{Bucket, split};
use rqlite_store::archive::BaseBackup;

/// The timelines in a store, by their clusters.
pub(crate) type Archives = BTreeMap<String, Vec<Timeline>>;

pub(crate) async fn archives(bucket: &dyn Bucket, root: &str) -> Result<Archives, Error> {
    let mut archives = Archives::new();
    for timeline in timelines::list(bucket, root).await? {
        let cluster = timeline.directory[root.len()..].split('/').next().unwrap_or_default().to_string();
        archives.entry(cluster).or_default().push(timeline);
    }
    Ok(archives)
}

/// A cluster that has a log archive, but didn't make the newest full backup. Its objects may be unreadable.
pub(crate) struct OtherCluster {
    pub id: String,
    /// Whether another cluster owns the prefix, so that this one's full backups go to `NAME.CLUSTER`.
    pub has_moved: bool,
    pub first_base: Result<BaseBackup, Error>,
    pub newest: Option<TimelineEnd>,
}

impl OtherCluster {
    /// Returns all clusters in `archives` but `owner`, the oldest first. `name` is that of the full backups.
    pub(crate) async fn all(
        bucket: &dyn Bucket,
        name: &str,
        archives: &Archives,
        owner: Option<&str>,
    ) -> Result<Vec<Self>, Error> {
        let mut found = Vec::new();
        for (id, timelines) in archives.iter().filter(|(id, _)| Some(id.as_str()) != owner) {
            found.push(Self {
                id: id.clone(),
                has_moved: StoredHeartbeat::written(bucket, &format!("{name}.{id}")).await?.is_some(),
                first_base: first_base(bucket, timelines).await,
                newest: tail::newest(bucket, id, timelines, None).await.ok().flatten(),
            });
        }
        found.sort_by_key(|other| other.first_base.as_ref().map_or(other.written(), |base| base.time));
        Ok(found)
    }

    /// Returns the time of its last entry, or 0 if that can't be read.
    pub(crate) fn ended(&self) -> Duration {
        self.newest.as_ref().map_or(Duration::ZERO, TimelineEnd::ended)
    }

    /// Returns when its last object was written, by the store's clock.
    pub(crate) fn written(&self) -> Duration {
        self.newest.as_ref().map_or(Duration::ZERO, |tail| tail.written)
    }
}

/// Describes the oldest readable base backup in a cluster's first timeline, which shows what the cluster started from.
pub(crate) async fn first_base(bucket: &dyn Bucket, timelines: &[Timeline]) -> Result<BaseBackup, Error> {
    let oldest = timelines.iter().min_by_key(|timeline| timeline.bases.first().map_or(u64::MAX, |(index, _)| *index));
    oldest.expect("a cluster is known by its timelines").beginning(bucket).await
}

/// What the ownership heartbeat beside the backups says.
#[derive(Default)]
pub(crate) struct StoredHeartbeat {
    pub cluster: Option<String>,
    pub timeline: Option<String>,
    time: Option<Duration>,
}

impl StoredHeartbeat {
    /// Reads the heartbeat beside the backups of `name`, without listing objects.
    pub(crate) async fn head(bucket: &dyn Bucket, name: &str) -> Result<Self, Error> {
        let mut labels =
            prefix::head_if_allowed(bucket, &heartbeat_name(name)).await?.map(|found| found.labels).unwrap_or_default();
        Ok(Self { time: identity::time(&labels), cluster: labels.remove(CLUSTER), timeline: labels.remove(TIMELINE) })
    }

    pub(crate) async fn read(bucket: &dyn Bucket, name: &str) -> Result<Self, Error> {
        let mut heartbeat = Self::head(bucket, name).await?;
        // Older versions note no time.
        if heartbeat.cluster.is_some() && heartbeat.time.is_none() {
            heartbeat.time = Self::written(bucket, name).await?;
        }
        Ok(heartbeat)
    }

    /// Returns when the heartbeat was written, by the store's clock, if there is one.
    async fn written(bucket: &dyn Bucket, name: &str) -> Result<Option<Duration>, Error> {
        let heartbeat = heartbeat_name(name);
        let listed: Vec<_> = bucket.list_under(split(&heartbeat).0, "").try_collect().await?;
        Ok(listed.into_iter().find(|object| object.name == heartbeat).map(|object| object.written))
    }

    /// Returns when `cluster` was last known to be running, or 0.
    pub(crate) fn of(&self, cluster: &str) -> Duration {
        self.time.filter(|_| self.cluster.as_deref() == Some(cluster)).unwrap_or_default()
    }
}
