//! Makes lines of what the record doesn't account for: the objects of earlier releases, of rqlite, and of accounts that
//! may not write the record. Nothing says which of their entries are writes, so all count as such.

use super::evidence::Evidence;
use super::history::History;
use super::record::{Line, Place, Status};
use crate::archive::scan::find_copy;
use crate::archive::timelines::{self, Timeline};
use crate::config::Restore;
use crate::fetch::Error;
use crate::identity::{self, CLUSTER, Origin};
use crate::manifest::Standing;
use crate::prefix::{TIMELINE, head_if_allowed, heartbeat_name};
use crate::recovery::full_backup::{self, FullBackup};
use rqlite_objects::{self as objects, Bucket, Labels};
use rqlite_store::ids::{ClusterId, RunId, TimelineId};

/// A line that isn't in the record, and what its cluster began with.
type Unrecorded = (Line, Origin);

impl Evidence {
    pub(super) async fn add_unrecorded(&mut self, bucket: &dyn Bucket, settings: &Restore) -> Result<(), Error> {
        let name = settings.location.name();
        let heartbeat =
            head_if_allowed(bucket, &heartbeat_name(name)).await?.map(|found| found.labels).unwrap_or_default();
        self.has_archive = heartbeat.contains_key(TIMELINE);
        let mut origins = Vec::new();
        for (line, origin) in self.in_manifest(name, heartbeat.get(CLUSTER)) {
            origins.push((self.add(bucket, settings, line).await?, origin));
        }
        let known = self.record.lines.len();
        let newest = self.record.last_named();
        // A copy may have only backups from before the recorded one.
        let stamp =
            newest.filter(|line| line.found.is_some() || !settings.copy).and_then(|line| line.backups.first()).cloned();
        for backup in full_backup::since(bucket, settings, stamp.as_deref(), !heartbeat.is_empty()).await? {
            let backup = backup.with_recorded_labels(&self.manifest);
            let origin = backup.labels.as_ref().map(identity::origin).unwrap_or_default();
            origins.extend(self.account_for(name, backup).map(|at| (at, origin)));
        }
        // Releases before 0.4.0 show themselves only by their heartbeats and their full backups.
        let is_unknown = heartbeat.get(TIMELINE).is_some_and(|timeline| !self.has_timeline(timeline));
        if self.version.is_none() || self.record.lines.len() > known || is_unknown {
            let is_only_rqlite = !self.record.lines.is_empty() && self.record.lines.iter().all(full_backup::is_foreign);
            match self.in_archive(bucket, name, &heartbeat).await {
                // rqlite needs no listings, so its accounts and its object stores may have none.
                Err(error) if is_only_rqlite || matches!(error, Error::Store(objects::Error::Forbidden(_))) => {
                    self.hidden_archive = Some(error);
                }
                listed => {
                    for (line, origin) in listed? {
                        origins.push((self.add(bucket, settings, line).await?, origin));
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

    /// Notes that the cluster of the line at `at` has begun with `origin`.
    fn descend(&mut self, at: usize, origin: &Origin) {
        let Line { status, history: History { log, .. }, .. } = self.record.lines[at].clone();
        let mut inherited = self.record.inherited(origin);
        inherited.reach.retain(|mark| mark.run != log);
        for line in &mut self.record.lines[self.recorded..] {
            if status == Status::Open && line.history.log == log {
                line.history.inherited.absorb(&inherited);
            }
            // Whatever has replaced a line has replaced its ancestors too.
            let is_ancestor = line.timeline().is_some() && line.found.is_some() && inherited.contains(&line.uploaded());
            if status == Status::Closed && line.status == Status::Open && is_ancestor {
                line.status = Status::Closed;
            }
        }
    }

    async fn add(&mut self, bucket: &dyn Bucket, settings: &Restore, mut line: Line) -> Result<usize, Error> {
        if self.record.is_set_aside(&line.cluster) {
            line.status = Status::SetAside;
        }
        self.record.lines.push(line);
        let at = self.record.lines.len() - 1;
        self.find_end(bucket, settings, at).await.map(|()| at)
    }

    fn has_timeline(&self, name: &str) -> bool {
        self.record.lines.iter().filter_map(Line::timeline).any(|timeline| **timeline == *name)
    }

    /// Returns the lines that only the manifest has. `owner` is the cluster that makes the full backups.
    fn in_manifest(&self, name: &str, owner: Option<&String>) -> Vec<Unrecorded> {
        let manifest = &self.manifest;
        // A cluster has got the full backups only by continuing its predecessors, or because a person has set `adopt`.
        let settled = owner.and_then(|owner| manifest.last_of(owner)).unwrap_or(manifest.lines.len());
        let mut lines = Vec::new();
        for (at, listed) in manifest.lines.iter().enumerate() {
            let Some(cluster) = ClusterId::parse(&listed.cluster) else { continue };
            let is_former = listed.standing == Standing::Former;
            let is_last = manifest.last_of(&cluster) == Some(at);
            let status = if is_former && at < settled { Status::Closed } else { Status::Open };
            let line = |place| Line { status, ..Line::new(cluster.clone(), place) };
            if let Some(timeline) = TimelineId::parse(&listed.timeline).filter(|id| !self.has_timeline(id)) {
                let mut line = line(Place::Timeline(timeline.clone()));
                if listed.standing == Standing::Claiming && !is_last {
                    line.history = History::unknown(RunId::from(&timeline));
                }
                lines.push((line, Origin::parse(&listed.origin)));
            }
            if let Some(recorded) = manifest.backups.get(&*cluster)
                && is_last
                && self.record.lines_of(&cluster).all(|line| line.timeline().is_some())
            {
                let backup = FullBackup::from(recorded);
                let is_side = backup.name.ends_with(&format!(".{cluster}")) && backup.name != name;
                let line = line(if is_side { Place::SideBackups } else { Place::Backups });
                let reached = backup.state().map(|state| state.changed);
                lines
                    .push((Line { reached, backups: vec![backup.stamp(name)], ..line }, Origin::parse(&listed.origin)));
            }
        }
        lines
    }

    /// Adds a full backup to its line, or begins one for it. Returns the position of that line.
    fn account_for(&mut self, name: &str, backup: FullBackup) -> Option<usize> {
        let Some(labels) = &backup.labels else {
            self.hidden_backup = Some(backup);
            return None;
        };
        self.has_archive |= identity::has_archive(labels) == Some(true);
        let lines = &self.record.lines;
        let known = lines.iter().rposition(|line| line.place == Place::Backups && backup.belongs_to(line));
        let at = known.unwrap_or_else(|| {
            let mut line = Line::new(backup.maker(), Place::Backups);
            if let Some(kin) = self.record.lines_of(&line.cluster).next_back() {
                line.history.inherited = kin.history.inherited.clone();
            }
            if self.record.is_set_aside(&line.cluster) {
                line.status = Status::SetAside;
            }
            // Each backup of rqlite replaces the one before.
            for older in self.record.lines.iter_mut().filter(|older| full_backup::is_foreign(older)) {
                if full_backup::is_foreign(&line) {
                    older.status = Status::Closed;
                }
            }
            self.record.lines.push(line);
            self.record.lines.len() - 1
        });
        self.add_backup(name, at, backup);
        Some(at)
    }

    /// Whether another cluster has replaced the full backups beside `timeline` under release 0.1.0, which kept no copy.
    /// That release numbered no backups, and put no times into the names of base backups.
    fn was_overwritten(&self, timeline: &Timeline, origin: &Origin) -> bool {
        let mut backups = self.record.lines.iter().filter_map(|line| self.backup_of(line)?.labels.as_ref());
        timeline.bases.iter().all(|base| timelines::times(&base.object.name).is_none())
            && backups.any(|labels| {
                identity::number(labels) == 0 && identity::digest(labels).is_some_and(|it| it.sha256 != origin.sha256)
            })
    }

    /// Returns the timelines that only a listing shows. `heartbeat` are the labels of the heartbeat.
    async fn in_archive(&self, bucket: &dyn Bucket, name: &str, heartbeat: &Labels) -> Result<Vec<Unrecorded>, Error> {
        let mut lines = Vec::new();
        let mut forks = Vec::new();
        let listed = timelines::list(bucket, &timelines::root_of(name)).await?;
        for timeline in listed.iter().filter(|timeline| !self.has_timeline(&timeline.name)) {
            let cluster =
                timelines::split_directory(&timeline.directory).1.split('/').next().and_then(ClusterId::parse);
            let Some((cluster, id)) = cluster.zip(TimelineId::parse(&timeline.name)) else { continue };
            let first = match timeline.beginning(bucket).await {
                Err(error) if error.affects_one_object() => Default::default(),
                first => first?,
            };
            // If the previous timeline goes on beyond the fork, two copies of a disk have run, and their indexes can't be
            // compared. The copy that doesn't write the heartbeat counts as a log of its own.
            if let Some(previous) = listed.iter().find(|other| other.name == first.previous.timeline)
                && previous.newest_segments(bucket).await?.last().is_some_and(|last| last.index > first.previous.index)
            {
                forks.push(if heartbeat.get(TIMELINE) == Some(&previous.name) {
                    &timeline.name
                } else {
                    &previous.name
                });
            }
            let mut line = Line::new(cluster, Place::Timeline(id));
            let is_replaced = self.was_overwritten(timeline, &first.origin())
                || find_copy(bucket, name, &line.cluster).await?.is_some();
            if is_replaced && self.record.lines_of(&line.cluster).count() == 0 {
                line.status = Status::Closed;
            }
            lines.push((line, first.origin()));
        }
        for (line, _) in &mut lines {
            if let Some(id) = line.timeline().filter(|id| forks.iter().any(|fork| ***id == ***fork)) {
                line.history = History::unknown(RunId::from(id));
            }
        }
        Ok(lines)
    }
}
