//! Turns the verdict of the [rule](crate::lineage) into the objects that a recovery reads, or into its refusal.

use super::full_backup::{self, FullBackup};
use super::tail::TimelineEnd;
use crate::archive::timelines;
use crate::config::Restore;
use crate::document::Document;
use crate::error::RestoreError;
use crate::identity::{self, Origin};
use crate::lineage::evidence::Evidence;
use crate::lineage::history::Writes;
use crate::lineage::record::{Line, Record, Status};
use crate::lineage::rule::{Verdict, decide};
use crate::target::RecoverySource;
use rqlite_objects::Bucket;
use rqlite_store::points::TimelineEntry;

/// The newest state, and the two sources of the cluster that has it.
#[derive(Default)]
pub(crate) struct Newest {
    pub backup: Option<FullBackup>,
    pub tail: Option<TimelineEnd>,
    /// Which of the two a recovery takes.
    pub source: RecoverySource,
    /// Whether both have all writes.
    pub are_equal: bool,
    pub writes: Writes,
    /// The origin of a cluster that begins with this state.
    pub origin: Origin,
    /// See [`super::Recovered::warnings`].
    pub warnings: Vec<String>,
}

impl Newest {
    /// Finds the state that a recovery with these `settings` takes. Fails unless that is known to be the newest one.
    pub(crate) async fn find(bucket: &dyn Bucket, settings: &Restore) -> Result<Self, RestoreError> {
        let is_chosen = !settings.cluster.is_empty();
        let settings = &shared_settings(bucket, settings).await?;
        let name = settings.location.name();
        let mut evidence = Evidence::gather(bucket, settings).await?;
        let mut warnings = evidence.doubts(settings)?;
        if settings.copy {
            if let Verdict::Incomplete(line) = evidence.verdict(settings) {
                warnings.push(format!(
                    "this copy of the store is incomplete: {}; copy it again",
                    evidence.loss(name, line)
                ));
            }
            for line in &mut evidence.record.lines {
                line.reached = line.reached.min(line.found.as_ref().map(|found| found.last));
            }
        }
        let record = &evidence.record;
        let line = match evidence.verdict(settings) {
            Verdict::Take(line) => line,
            Verdict::Ask(lines) => return Err(RestoreError::Undecided(evidence.question(bucket, &lines).await)),
            Verdict::Incomplete(line) => {
                let advice =
                    "If this is a copy of the store that was made while the cluster wrote, \"copy\": true accepts it";
                return Err(RestoreError::damaged(format!("{}. {advice}", evidence.loss(name, line))));
            }
            Verdict::Empty if !is_chosen && record.lines.iter().any(|line| line.reached.is_some()) => {
                let why = "the cluster that was promoted has uploaded nothing; choose an earlier state with \"at\"";
                return Err(RestoreError::Ambiguous(why.into()));
            }
            Verdict::Empty => return Ok(Self { backup: evidence.hidden_backup, warnings, ..Self::default() }),
        };
        let mut newest = Self::of(&evidence, line, warnings);
        if is_chosen {
            if let Some(successor) = record.successor(line) {
                return Err(RestoreError::Undecided(format!(
                    "\"cluster\": \"{}\" is stale, because cluster {} has followed that one. Remove the setting to get the \
                     newest state. The older one is\n  {}",
                    line.cluster,
                    successor.cluster,
                    evidence.describe(bucket, line, &[successor.uploaded()], true).await
                )));
            }
            newest.origin.chosen = Some(line.cluster.clone());
            newest.origin.passed_over = record.beyond(&newest.writes).iter().map(|line| line.cluster.clone()).collect();
        }
        Ok(newest)
    }

    /// Returns the state of `line`, which the rule has chosen.
    fn of(evidence: &Evidence, line: &Line, mut warnings: Vec<String>) -> Self {
        let writes = line.restorable().expect("the rule takes only a line that has objects");
        let is_timeline = line.timeline().is_some();
        // A successor that no client has written to may have only one of the two sources yet.
        let others = evidence.record.lines.iter().filter(|other| {
            let is_kin = other.cluster == line.cluster || other.uploaded().contains(&writes);
            is_kin
                && other.timeline().is_some() != is_timeline
                && other.found.is_some()
                && writes.contains(&other.uploaded())
        });
        let other = others.max_by_key(|other| (other.cluster == line.cluster, other.reached));
        let are_equal = other.and_then(Line::restorable).is_some_and(|other| other.contains(&line.uploaded()));
        let both = || [line].into_iter().chain(other);
        let backup = both().find_map(|line| evidence.backup_of(line)).cloned();
        let tail = both().find_map(|line| evidence.tail_of(line)).cloned();
        // The unreadable segment begins before the last entry of the full backup, so it probably has no later writes.
        if let (Some(backup), Some(TimelineEnd { last: Err(why), written, .. }), false) = (&backup, &tail, is_timeline)
            && backup.labels.as_ref().and_then(identity::time).unwrap_or_default() < *written
        {
            warnings.push(format!("a few writes after {} may be lost: {why}", backup.name));
        }
        let origin = Origin {
            sha256: backup.as_ref().and_then(FullBackup::sha256).unwrap_or_default(),
            end: tail.as_ref().map(|tail| TimelineEntry { timeline: tail.timeline.name.clone(), index: tail.end() }),
            marks: line.marks(),
            ..Origin::default()
        };
        // A full backup needs no replay.
        let is_readable = tail.as_ref().is_some_and(|tail| tail.last.is_ok());
        let has_same = are_equal && is_readable && other.is_some_and(|other| other.cluster == line.cluster);
        let source = if is_timeline && !has_same { RecoverySource::Archive } else { RecoverySource::Backup };
        Self { backup, tail, source, are_equal, writes, origin, warnings }
    }
}

impl Evidence {
    /// Applies the rule to the lines among which the `settings` let a recovery choose.
    pub(crate) fn verdict(&self, settings: &Restore) -> Verdict<'_> {
        if settings.cluster.is_empty() {
            return decide(self.record.open());
        }
        let is_set_aside = self.record.is_set_aside(&settings.cluster);
        decide(self.record.lines_of(&settings.cluster).filter(|line| is_set_aside || line.status != Status::SetAside))
    }

    /// Returns warnings about what the account can't see. Fails if that is known to have later writes.
    fn doubts(&self, settings: &Restore) -> Result<Vec<String>, RestoreError> {
        let mut warnings = Vec::new();
        if let Some(error) = &self.hidden_archive {
            let why = format!("cannot look for a log archive in {}: {error}", timelines::root(&settings.location));
            if settings.has_archive || self.has_archive {
                return Err(RestoreError::Ambiguous(format!(
                    "{why}. It has later writes than the full backup; to do without them, set \"at\": \"backup\""
                )));
            }
            let backups = self.record.lines.iter().filter_map(|line| self.backup_of(line)?.labels.as_ref());
            if backups
                .into_iter()
                .any(|labels| identity::state(labels).is_some() && identity::has_archive(labels).is_none())
            {
                warnings.push(format!(
                    "{why}; the full backup is of an earlier release, and doesn't say whether there is one"
                ));
            }
        }
        // Only releases that keep a record give their backups this label.
        let has_lost_record = self.version.is_none()
            && self.manifest.backups.values().any(|backup| identity::written(&backup.labels).is_some());
        if has_lost_record || self.has_archive && self.unread.is_some() {
            let missing = format!("{} is missing", Record::name(settings.location.name()));
            let why = self.unread.as_ref().map_or(missing, ToString::to_string);
            warnings.push(format!("{why}; without it, the newest state is inferred from the other objects"));
        }
        if let Some(FullBackup { name, .. }) = &self.hidden_backup
            && self.record.open().any(|line| line.found.is_some())
        {
            let why = format!("the account may not read {name}, which may be newer than the rest of the store");
            if !self.has_archive {
                return Err(RestoreError::Ambiguous(why));
            }
            warnings.push(why);
        }
        Ok(warnings)
    }

    /// Says which objects of `line` are missing. `name` is that of the settings.
    fn loss(&self, name: &str, line: &Line) -> String {
        let Some(timeline) = line.timeline() else {
            let newest = full_backup::name_in(name, line, line.backups.first().map_or("", |stamp| stamp));
            return format!("the newest full backup, {newest}, is missing");
        };
        let directory = format!("{}{}/{timeline}/", timelines::root_of(name), line.cluster);
        match self.tail_of(line) {
            Some(tail) if tail.timeline.bases.is_empty() => timelines::no_base(&directory),
            Some(tail) => timelines::missing(&directory, tail.end() + 1),
            None => format!("the log archive in {directory}, which has the newest writes, is missing"),
        }
    }
}

/// Returns the settings with which the record and the log archive are found. If the settings name the backup
/// `NAME.CLUSTER`, these are still under `NAME`.
async fn shared_settings(bucket: &dyn Bucket, settings: &Restore) -> Result<Restore, RestoreError> {
    if let Some((name, cluster)) = settings.location.name().rsplit_once('.')
        && cluster.len() >= 16
        && full_backup::find(bucket, settings).await?.is_some_and(|backup| *backup.maker() == *cluster)
    {
        return Ok(Restore {
            location: settings.location.with_name(name),
            cluster: cluster.into(),
            ..settings.clone()
        });
    }
    Ok(settings.clone())
}
