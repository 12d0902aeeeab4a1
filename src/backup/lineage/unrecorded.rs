//! Makes sources of what the record doesn't account for: the objects of earlier releases, of rqlite, and of accounts
//! that may not write the record. Nothing says which of their entries are writes, so all count as such.

use super::evidence::Evidence;
use super::history::History;
use super::record::{Place, Source, Status};
use crate::access::identity::{self, CLUSTER, Origin};
use crate::access::unpack::Error;
use crate::archive::retention::scan::find_copy;
use crate::archive::timelines::{self, Timeline};
use crate::config::Restore;
use crate::leader::prefix::{TIMELINE, head_if_allowed, heartbeat_name};
use crate::manifest::Standing;
use crate::recovery::full_backup::{self, FullBackup};
use rqlite_objects::{self as objects, Bucket, Labels};
use rqlite_store::ids::{ClusterId, RunId, TimelineId};

/// A source that isn't in the record, and what its cluster began with.
type Unrecorded = (Source, Origin);

impl Evidence {
    pub(super) async fn add_unrecorded(&mut self, bucket: &dyn Bucket, settings: &Restore) -> Result<(), Error> {
        let name = settings.location.name();
        let heartbeat =
            head_if_allowed(bucket, &heartbeat_name(name)).await?.map(|found| found.labels).unwrap_or_default();
        self.has_archive = heartbeat.contains_key(TIMELINE);
        let mut origins = Vec::new();
        for (source, origin) in self.in_manifest(name, heartbeat.get(CLUSTER)) {
            origins.push((self.add(bucket, settings, source).await?, origin));
        }
        let known = self.record.sources.len();
        let newest = self.record.last_named();
        // A copy may have only backups from before the recorded one.
        let stamp = newest
            .filter(|source| source.found.is_some() || !settings.copy)
            .and_then(|source| source.backups.first())
            .cloned();
        for backup in full_backup::since(bucket, settings, stamp.as_deref(), !heartbeat.is_empty()).await? {
            let backup = backup.with_recorded_labels(&self.manifest);
            let origin = backup.labels.as_ref().map(identity::origin).unwrap_or_default();
            origins.extend(self.account_for(name, backup).map(|at| (at, origin)));
        }
        // Releases before 0.4.0 show themselves only by their heartbeats and their full backups.
        let is_unknown = heartbeat.get(TIMELINE).is_some_and(|timeline| !self.has_timeline(&timeline.as_str().into()));
        if self.version.is_none() || self.record.sources.len() > known || is_unknown {
            let is_only_rqlite =
                !self.record.sources.is_empty() && self.record.sources.iter().all(full_backup::is_foreign);
            match self.in_archive(bucket, name, &heartbeat).await {
                // rqlite needs no listings, so its accounts and its object stores may have none.
                Err(error) if is_only_rqlite || matches!(error, Error::Store(objects::Error::Forbidden(_))) => {
                    self.hidden_archive = Some(error);
                }
                listed => {
                    for (source, origin) in listed? {
                        origins.push((self.add(bucket, settings, source).await?, origin));
                    }
                }
            }
        }
        // A listing has the clusters in any order, and each round reaches one more generation.
        origins.retain(|(at, _)| *at >= self.recorded);
        for _ in 0..origins.len() {
            let before = self.record.clone();
            origins.iter().for_each(|(at, origin)| self.descend(*at, origin));
            if self.record == before {
                break;
            }
        }
        Ok(())
    }

    /// Notes that the cluster of the source at `at` has begun with `origin`.
    fn descend(&mut self, at: usize, origin: &Origin) {
        let Source { status, history: History { log, .. }, .. } = self.record.sources[at].clone();
        let mut inherited = self.record.inherited(origin);
        inherited.reach.retain(|mark| mark.run != log);
        for source in &mut self.record.sources[self.recorded..] {
            if status == Status::Open && source.history.log == log {
                source.history.inherited.absorb(&inherited);
            }
            // Whatever has replaced a source has replaced its ancestors too.
            let is_ancestor =
                source.timeline().is_some() && source.found.is_some() && inherited.contains(&source.uploaded());
            if status == Status::Closed && source.status == Status::Open && is_ancestor {
                source.status = Status::Closed;
            }
        }
    }

    async fn add(&mut self, bucket: &dyn Bucket, settings: &Restore, mut source: Source) -> Result<usize, Error> {
        if self.record.is_set_aside(&source.cluster) {
            source.status = Status::SetAside;
        }
        self.record.sources.push(source);
        let at = self.record.sources.len() - 1;
        self.find_end(bucket, settings, at).await.map(|()| at)
    }

    fn has_timeline(&self, name: &TimelineId) -> bool {
        self.record.sources.iter().filter_map(Source::timeline).any(|timeline| timeline == name)
    }

    /// Returns the sources that only the manifest has. `owner` is the cluster that makes the full backups.
    fn in_manifest(&self, name: &str, owner: Option<&String>) -> Vec<Unrecorded> {
        let manifest = &self.manifest;
        // A cluster has got the full backups only by continuing its predecessors, or because a person has set `adopt`.
        let settled =
            owner.and_then(|owner| manifest.last_of(&owner.as_str().into())).unwrap_or(manifest.timelines.len());
        let mut sources = Vec::new();
        for (at, listed) in manifest.timelines.iter().enumerate() {
            let Some(cluster) = ClusterId::parse(&listed.cluster) else { continue };
            let is_former = listed.standing == Standing::Former;
            let is_last = manifest.last_of(&cluster) == Some(at);
            let status = if is_former && at < settled { Status::Closed } else { Status::Open };
            let source = |place| Source { status, ..Source::new(cluster.clone(), place) };
            if let Some(timeline) = TimelineId::parse(&listed.timeline).filter(|id| !self.has_timeline(id)) {
                let mut source = source(Place::Timeline(timeline.clone()));
                if listed.standing == Standing::Claiming && !is_last {
                    source.history = History::unknown(RunId::from(&timeline));
                }
                sources.push((source, Origin::parse(&listed.origin)));
            }
            if let Some(recorded) = manifest.backups.get(&cluster)
                && is_last
                && self.record.sources_of(&cluster).all(|source| source.timeline().is_some())
            {
                let backup = FullBackup::from(recorded);
                let is_side = backup.name.ends_with(&format!(".{cluster}")) && backup.name != name;
                let source = source(if is_side { Place::SideBackups } else { Place::Backups });
                let reached = backup.state().map(|state| state.changed);
                sources.push((
                    Source { reached, backups: vec![backup.stamp(name)], ..source },
                    Origin::parse(&listed.origin),
                ));
            }
        }
        sources
    }

    /// Adds a full backup to its source, or begins one for it. Returns the position of that source.
    fn account_for(&mut self, name: &str, backup: FullBackup) -> Option<usize> {
        let Some(labels) = &backup.labels else {
            self.hidden_backup = Some(backup);
            return None;
        };
        self.has_archive |= identity::has_archive(labels) == Some(true);
        let sources = &self.record.sources;
        let known = sources.iter().rposition(|source| source.place == Place::Backups && backup.belongs_to(source));
        let at = known.unwrap_or_else(|| {
            let mut source = Source::new(backup.maker(), Place::Backups);
            if let Some(kin) = self.record.sources_of(&source.cluster).next_back() {
                source.history.inherited = kin.history.inherited.clone();
            }
            if self.record.is_set_aside(&source.cluster) {
                source.status = Status::SetAside;
            }
            // Each backup of rqlite replaces the one before.
            for older in self.record.sources.iter_mut().filter(|older| full_backup::is_foreign(older)) {
                if full_backup::is_foreign(&source) {
                    older.status = Status::Closed;
                }
            }
            self.record.sources.push(source);
            self.record.sources.len() - 1
        });
        self.add_backup(name, at, backup);
        Some(at)
    }

    /// Whether another cluster has replaced the full backups beside `timeline` under release 0.1.0, which kept no copy.
    /// That release numbered no backups, and put no times into the names of base backups.
    fn was_overwritten(&self, timeline: &Timeline, origin: &Origin) -> bool {
        let mut backups = self.record.sources.iter().filter_map(|source| self.backup_of(source)?.labels.as_ref());
        timeline.bases.iter().all(|base| timelines::times(&base.object.name).is_none())
            && backups.any(|labels| {
                identity::number(labels) == 0 && identity::digest(labels).is_some_and(|it| it.sha256 != origin.sha256)
            })
    }

    /// Returns the timelines that only a listing shows. `heartbeat` are the labels of the heartbeat.
    async fn in_archive(&self, bucket: &dyn Bucket, name: &str, heartbeat: &Labels) -> Result<Vec<Unrecorded>, Error> {
        let mut sources = Vec::new();
        let mut forks = Vec::new();
        let listed = timelines::list(bucket, &timelines::root_of(name)).await?;
        for timeline in listed.iter().filter(|timeline| !self.has_timeline(&timeline.name)) {
            let cluster = ClusterId::parse(&timeline.cluster());
            let Some((cluster, id)) = cluster.zip(TimelineId::parse(&timeline.name)) else { continue };
            let first = match timeline.beginning(bucket).await {
                Err(error) if error.affects_one_object() => Default::default(),
                first => first?,
            };
            // If the previous timeline goes on beyond the fork, two copies of a disk have run, and their indexes can't
            // be compared. The copy that doesn't write the heartbeat counts as a log of its own.
            if let Some(previous) = listed.iter().find(|other| other.name == first.previous.timeline)
                && previous.newest_segments(bucket).await?.last().is_some_and(|last| last.index > first.previous.index)
            {
                forks.push(if heartbeat.get(TIMELINE).is_some_and(|named| *named == previous.name) {
                    &timeline.name
                } else {
                    &previous.name
                });
            }
            let mut source = Source::new(cluster, Place::Timeline(id));
            let is_replaced = self.was_overwritten(timeline, &first.origin())
                || find_copy(bucket, name, &source.cluster).await?.is_some();
            if is_replaced && self.record.sources_of(&source.cluster).count() == 0 {
                source.status = Status::Closed;
            }
            sources.push((source, first.origin()));
        }
        for (source, _) in &mut sources {
            if let Some(id) = source.timeline().filter(|id| forks.contains(id)) {
                source.history = History::unknown(RunId::from(id));
            }
        }
        Ok(sources)
    }
}
