//! Derives a manifest for an object store that has none, from its listings, its metadata and the times in its objects.
//!
//! Every cluster that ever had these settings has left its log archive there: predecessors, test copies, and the
//! successor of a lost cluster, which makes its first full backup only after five minutes. The newest full backup
//! identifies the current cluster. Another cluster counts as current instead only if it was recovered from that
//! cluster's very last state. Every doubtful case becomes an open claim, so that a recovery asks the operator.
//!
//! Times come from the nodes' clocks wherever possible. The object store's times are less reliable: in a copy of a
//! bucket, they only say when each object was copied, which happens in any order.

use std::collections::BTreeMap;

use futures::TryStreamExt;

use super::{BackupRecord, Line, Manifest, Standing};
use crate::archive::timelines::{self, Timeline};
use crate::config::Restore;
use crate::error::RestoreError;
use crate::fetch::Error;
use crate::identity::{self, CLUSTER, Origin};
use crate::prefix::{self, LOST_AFTER, NONCE, TIMELINE, heartbeat_name};
use crate::recovery::full_backup::{self, FullBackup};
use crate::recovery::newest::Newest;
use crate::recovery::tail::{self, TimelineEnd};
use rqlite_base::world::UnixTime;
use rqlite_objects::{self as objects, Bucket, split};
use rqlite_store::archive::BaseBackup;
use rqlite_store::points::TimelineEntry;

/// A cluster that has left something in the object store. Its objects may be unreadable.
struct Cluster {
    id: String,
    timelines: Vec<Timeline>,
    /// The ends of the timelines that may be the cluster's newest. There are several if copies of one disk have run
    /// side by side.
    ends: Vec<TimelineEnd>,
    /// Whether another cluster owns the prefix, so that this one's full backups go to `NAME.CLUSTER`.
    has_moved: bool,
    /// The oldest readable base backup in the cluster's first timeline, which shows what the cluster started from.
    first_base: Result<BaseBackup, Error>,
}

/// Returns the manifest that the leaders would have written for the backups that `settings` name.
pub(crate) async fn derive(bucket: &dyn Bucket, settings: &Restore) -> Result<Manifest, RestoreError> {
    let name = settings.location.name();
    let backup = match full_backup::find(bucket, settings).await {
        // The recovery reports these errors itself, when it looks for the full backup.
        Err(RestoreError::Ambiguous(_) | RestoreError::Read(Error::Store(objects::Error::Forbidden(_)))) => None,
        backup => backup?,
    };
    let (mut clusters, heartbeat) = match timelines::list(bucket, &timelines::root_of(name)).await {
        Err(Error::Store(objects::Error::Forbidden(_))) if !settings.has_archive => Default::default(),
        listed => {
            let heartbeat = StoredHeartbeat::read(bucket, name).await?;
            (Cluster::all(bucket, name, listed?, &heartbeat).await?, heartbeat)
        }
    };
    let mut manifest = Manifest::default();
    let maker = backup.as_ref().and_then(FullBackup::state).map(|state| state.cluster_id);
    let has_archive = |id: &String| clusters.iter().any(|cluster| cluster.id == *id);
    let owner = maker.clone().or(heartbeat.cluster.clone().filter(has_archive));
    if let Some((owner, backup)) = owner.as_ref().zip(backup.as_ref()) {
        // If the object's labels name no cluster, the record is left empty, so that it doesn't match the object. A
        // recovery then concludes that the backup was replaced.
        let record = if maker.is_some() {
            backup.record()
        } else {
            BackupRecord { name: backup.name.clone(), ..BackupRecord::default() }
        };
        manifest.backups.insert(owner.clone(), record);
    }
    let is_owner_known = owner.is_some();
    let oldest =
        || clusters.iter().find(|cluster| !cluster.has_moved).or(clusters.first()).map(|cluster| cluster.id.clone());
    let Some(first) = owner.or_else(oldest) else { return Ok(manifest) };
    let first = match clusters.iter().position(|cluster| cluster.id == first) {
        Some(at) => clusters.remove(at),
        None => Cluster::without_archive(first),
    };
    let mut lineage = vec![first];
    let newest = loop {
        let last = lineage.last().expect("it begins with one");
        let newest = Newest::of(backup.clone(), last.ends.last().cloned());
        // A cluster that began while the previous cluster was still running is a test copy, and not a successor.
        let succeeds = |other: &Cluster| {
            let base = other.first_base.as_ref().ok().filter(|_| !other.has_moved);
            base.is_some_and(|base| base.time >= heartbeat.of(&last.id) && newest.is_origin(base.origin()))
        };
        match clusters.iter().position(succeeds) {
            Some(at) if clusters.iter().filter(|other| succeeds(other)).count() == 1 => {
                lineage.push(clusters.remove(at))
            }
            _ => break newest,
        }
    };
    let current = lineage.pop().expect("it begins with one");
    let backup_time = backup.as_ref().and_then(|backup| identity::time(backup.labels.as_ref()?)).unwrap_or_default();
    let alive = heartbeat.of(&current.id).max(backup_time).max(current.ended());
    let written = newest.tail.as_ref().map_or(alive, |tail| tail.written);
    for other in &clusters {
        let standing = if is_owner_known || other.has_moved {
            other.standing(&current, alive, written)
        } else {
            Standing::Claiming
        };
        other.add_lines(&mut manifest, standing, false);
    }
    for (at, former) in lineage.iter().enumerate() {
        former.add_lines(&mut manifest, Standing::Former, at == 0 && is_owner_known);
    }
    current.add_lines(&mut manifest, Standing::Current, lineage.is_empty() && is_owner_known);
    Ok(manifest)
}

impl Cluster {
    fn without_archive(id: String) -> Self {
        let first_base = Err(Error::Damaged(format!("cluster {id} has no log archive")));
        Self { id, timelines: Vec::new(), ends: Vec::new(), has_moved: false, first_base }
    }

    /// Returns the clusters that have written the `listed` timelines, the oldest first. `name` is the name of the full
    /// backups.
    async fn all(
        bucket: &dyn Bucket,
        name: &str,
        listed: Vec<Timeline>,
        heartbeat: &StoredHeartbeat,
    ) -> Result<Vec<Self>, Error> {
        let archive = timelines::root_of(name);
        let mut by_cluster: BTreeMap<String, Vec<Timeline>> = BTreeMap::new();
        for timeline in listed {
            let ids = timeline.directory[archive.len()..].trim_end_matches('/').split_once('/');
            if let Some((cluster, _)) =
                ids.filter(|(cluster, name)| timelines::is_id(cluster) && timelines::is_id(name))
            {
                by_cluster.entry(cluster.into()).or_default().push(timeline.clone());
            }
        }
        let mut found = Vec::new();
        for (id, mut timelines) in by_cluster {
            timelines.sort_by_key(|timeline| timeline.bases.first().map_or(u64::MAX, |base| base.index));
            let first_base = match timelines[0].beginning(bucket).await {
                Err(error) if !error.affects_one_object() => return Err(error),
                first_base => first_base,
            };
            let ends = tail::newest(bucket, &id, &timelines, heartbeat.timeline.as_deref()).await?;
            let has_moved = StoredHeartbeat::written(bucket, &format!("{name}.{id}")).await?.is_some();
            found.push(Self { id, timelines, ends, has_moved, first_base });
        }
        found.sort_by_key(|cluster| cluster.first_base.as_ref().map_or(cluster.written(), |base| base.time));
        Ok(found)
    }

    /// Returns the time of its last entry, or 0 if that can't be read.
    fn ended(&self) -> UnixTime {
        self.ends.iter().map(TimelineEnd::ended).max().unwrap_or_default()
    }

    /// Returns when its last object was written, by the object store's clock.
    fn written(&self) -> UnixTime {
        self.ends.iter().map(|end| end.written).max().unwrap_or_default()
    }

    fn origin(&self) -> &str {
        self.first_base.as_ref().map_or("", BaseBackup::origin)
    }

    /// Decides whether this cluster may have replaced the `current` one. `alive` is the last time at which the current
    /// cluster is known to have run, and `written` is when its last object was written, by the object store's clock.
    fn standing(&self, current: &Self, alive: UnixTime, written: UnixTime) -> Standing {
        let ended = self.ended();
        let fork = Origin::parse(current.origin()).end;
        if let Some(TimelineEntry { timeline, index }) =
            fork.filter(|fork| self.timelines.iter().any(|own| own.name == fork.timeline))
        {
            // This cluster is the predecessor of the current one. It may only have been down temporarily, and have kept
            // running after the cluster that was recovered from it had ended.
            let has_gone_on = self.ends.iter().any(|end| end.timeline.name != timeline || end.highest > index);
            return if has_gone_on && ended > alive { Standing::Claiming } else { Standing::Former };
        }
        let began_later = match &self.first_base {
            _ if self.has_moved => false,
            Ok(base) => base.time > alive,
            Err(_) => ended > alive || ended.is_epoch() && self.written() >= written,
        };
        match () {
            () if began_later => Standing::Claiming,
            () if ended > alive + LOST_AFTER => Standing::Outlived,
            () => Standing::Answered,
        }
    }

    /// Adds a line for each of its timelines. The newest one gets this `standing`.
    fn add_lines(&self, manifest: &mut Manifest, standing: Standing, has_owned: bool) {
        let was_current = matches!(standing, Standing::Current | Standing::Former);
        let line = |standing| Line {
            cluster: self.id.clone(),
            standing,
            origin: self.origin().into(),
            was_current,
            has_owned,
            ended_ms: self.ended().as_millis(),
            ..Line::default()
        };
        let mut lines = Vec::new();
        for timeline in &self.timelines {
            let end = self.ends.iter().position(|end| end.timeline.name == timeline.name);
            let standing = match end {
                Some(at) if at + 1 == self.ends.len() => standing,
                Some(_) if standing == Standing::Current => Standing::Claiming,
                _ if was_current => Standing::Former,
                _ => Standing::Answered,
            };
            let line =
                Line { timeline: timeline.name.clone(), roots: timeline.root_names().collect(), ..line(standing) };
            lines.push((end, line));
        }
        if self.ends.is_empty() {
            lines.push((Some(0), line(standing)));
        }
        lines.sort_by_key(|(end, _)| *end);
        manifest.lines.extend(lines.into_iter().map(|(_, line)| line));
    }
}

/// What the ownership heartbeat beside the backups says.
#[derive(Default)]
pub(crate) struct StoredHeartbeat {
    pub cluster: Option<String>,
    pub timeline: Option<String>,
    /// Differs each time that the heartbeat is written.
    pub nonce: Option<String>,
    time: Option<UnixTime>,
}

impl StoredHeartbeat {
    /// Reads the heartbeat beside the backups of `name`, without listing objects.
    pub(crate) async fn head(bucket: &dyn Bucket, name: &str) -> Result<Self, Error> {
        let mut labels =
            prefix::head_if_allowed(bucket, &heartbeat_name(name)).await?.map(|found| found.labels).unwrap_or_default();
        let time = identity::time(&labels);
        Ok(Self {
            cluster: labels.remove(CLUSTER),
            timeline: labels.remove(TIMELINE),
            nonce: labels.remove(NONCE),
            time,
        })
    }

    async fn read(bucket: &dyn Bucket, name: &str) -> Result<Self, Error> {
        let mut heartbeat = Self::head(bucket, name).await?;
        // Older releases put no time into the heartbeat, so the object store's time is used.
        if heartbeat.cluster.is_some() && heartbeat.time.is_none() {
            heartbeat.time = Self::written(bucket, name).await?;
        }
        Ok(heartbeat)
    }

    /// Returns when the heartbeat was written, by the object store's clock, if there is one.
    async fn written(bucket: &dyn Bucket, name: &str) -> Result<Option<UnixTime>, Error> {
        let heartbeat = heartbeat_name(name);
        let listed: Vec<_> = match bucket.list_under(split(&heartbeat).0, "").try_collect().await {
            // The account may list only the log archive.
            Err(objects::Error::Forbidden(_)) => Vec::new(),
            listed => listed?,
        };
        Ok(listed.into_iter().find(|object| object.name == heartbeat).map(|object| object.written))
    }

    /// Returns when `cluster` was last known to be running, or 0.
    fn of(&self, cluster: &str) -> UnixTime {
        self.time.filter(|_| self.cluster.as_deref() == Some(cluster)).unwrap_or_default()
    }
}
