//! What a store tells about the clusters that have used a name.
//!
//! Times come from the nodes' clocks wherever possible. Those of the store say when an object was copied there, in any order.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::TryStreamExt;

use super::timeline::{self, Timeline};
use crate::fetch::Error;
use crate::history::lines::{self, Line};
use crate::home::{LINE, sign_of};
use crate::identity::{self, CLUSTER};
use rqlite_net::objects::{self, Bucket, split};
use rqlite_store::history::Base;

/// The timelines in a store, by their clusters.
pub(crate) type Archives = BTreeMap<String, Vec<Line>>;

pub(crate) async fn archives(bucket: &dyn Bucket, root: &str) -> Result<Archives, Error> {
    let mut archives = Archives::new();
    for line in lines::lines(bucket, root).await? {
        let cluster = line.directory[root.len()..].split('/').next().unwrap_or_default().to_string();
        archives.entry(cluster).or_default().push(line);
    }
    Ok(archives)
}

/// A cluster that has a log archive, but didn't make the newest whole backup. Its objects may be unreadable.
pub(crate) struct Other {
    pub id: String,
    /// Whether it has given way to another cluster, so that its whole backups go to `NAME.CLUSTER`.
    pub has_moved: bool,
    pub first_base: Result<Base, Error>,
    pub newest: Option<Timeline>,
}

impl Other {
    /// Returns all clusters in `archives` but `owner`, the oldest first. `name` is that of the whole backups.
    pub(crate) async fn all(
        bucket: &dyn Bucket,
        name: &str,
        archives: &Archives,
        owner: Option<&str>,
    ) -> Result<Vec<Self>, Error> {
        let mut found = Vec::new();
        for (id, lines) in archives.iter().filter(|(id, _)| Some(id.as_str()) != owner) {
            found.push(Self {
                id: id.clone(),
                has_moved: Heartbeat::written(bucket, &format!("{name}.{id}")).await?.is_some(),
                first_base: first_base(bucket, lines).await,
                newest: timeline::newest(bucket, id, lines, None).await.ok().flatten(),
            });
        }
        found.sort_by_key(|other| other.first_base.as_ref().map_or(other.written(), |base| base.time));
        Ok(found)
    }

    /// Returns the time of its last entry, or 0 if that can't be read.
    pub(crate) fn ended(&self) -> Duration {
        self.newest.as_ref().map_or(Duration::ZERO, Timeline::ended)
    }

    /// Returns when its last object was written, by the store's clock.
    pub(crate) fn written(&self) -> Duration {
        self.newest.as_ref().map_or(Duration::ZERO, |timeline| timeline.written)
    }
}

/// Describes the oldest readable base backup in the first timeline of a cluster, which tells what the cluster began with.
pub(crate) async fn first_base(bucket: &dyn Bucket, lines: &[Line]) -> Result<Base, Error> {
    let oldest = lines.iter().min_by_key(|line| line.bases.first().map_or(u64::MAX, |(index, _)| *index));
    oldest.expect("a cluster is known by its timelines").beginning(bucket).await
}

/// What the ownership heartbeat beside the backups says.
#[derive(Default)]
pub(crate) struct Heartbeat {
    pub cluster: Option<String>,
    pub line: Option<String>,
    time: Option<Duration>,
}

impl Heartbeat {
    /// Reads the heartbeat beside the backups of `name`, without listing objects.
    pub(crate) async fn look(bucket: &dyn Bucket, name: &str) -> Result<Self, Error> {
        let mut labels = match bucket.look(&sign_of(name)).await {
            Err(objects::Error::Forbidden(_)) => return Ok(Self::default()),
            found => found?.map(|found| found.labels).unwrap_or_default(),
        };
        Ok(Self { time: identity::time(&labels), cluster: labels.remove(CLUSTER), line: labels.remove(LINE) })
    }

    pub(crate) async fn read(bucket: &dyn Bucket, name: &str) -> Result<Self, Error> {
        let mut heartbeat = Self::look(bucket, name).await?;
        // Older versions note no time.
        if heartbeat.cluster.is_some() && heartbeat.time.is_none() {
            heartbeat.time = Self::written(bucket, name).await?;
        }
        Ok(heartbeat)
    }

    /// Returns when the heartbeat was written, by the store's clock, if there is one.
    async fn written(bucket: &dyn Bucket, name: &str) -> Result<Option<Duration>, Error> {
        let sign = sign_of(name);
        let listed: Vec<_> = bucket.below(split(&sign).0, "").try_collect().await?;
        Ok(listed.into_iter().find(|object| object.name == sign).map(|object| object.written))
    }

    /// Returns when `cluster` was last known to live, or 0.
    pub(crate) fn of(&self, cluster: &str) -> Duration {
        self.time.filter(|_| self.cluster.as_deref() == Some(cluster)).unwrap_or_default()
    }
}
