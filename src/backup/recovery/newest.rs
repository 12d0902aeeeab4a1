//! Turns the verdict of the [rule](crate::lineage) into the objects that a recovery reads, or into its refusal.

use super::full_backup::{self, FullBackup};
use super::restore_error::RestoreError;
use super::target::RecoverySource;
use crate::access::document::{ATTEMPTS_MAX, Document};
use crate::access::identity::{self, Origin};
use crate::archive::timelines;
use crate::archive::view::tail::TimelineEnd;
use crate::config::Restore;
use crate::leader::prefix::last_change;
use crate::lineage::evidence::Evidence;
use crate::lineage::history::Writes;
use crate::lineage::record::{Record, Source, Status};
use crate::lineage::rule::{Verdict, decide};
use rqlite_objects::{Bucket, Labels};
use rqlite_store::ids::ClusterId;
use rqlite_store::points::{EntryId, TimelineEntry};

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
    /// The cluster whose state it is, and its last entry.
    end: Option<(ClusterId, EntryId)>,
    /// What the choice was made from.
    pub record: Record,
}

impl Newest {
    /// Finds the state that a recovery with these `settings` takes. Fails unless that is known to be the newest one.
    pub(crate) async fn find(bucket: &dyn Bucket, settings: &Restore) -> Result<Self, RestoreError> {
        let is_chosen = !settings.cluster.is_empty();
        let settings = &shared_settings(bucket, settings).await?;
        let name = settings.location.name();
        let mut evidence = Evidence::gather_settled(bucket, settings).await?;
        let mut warnings = evidence.doubts(settings)?;
        if settings.copy {
            if let Verdict::Incomplete(source) = evidence.verdict(settings) {
                warnings.push(format!(
                    "this copy of the store is incomplete: {}; copy it again",
                    evidence.loss(name, source)
                ));
            }
            for source in &mut evidence.record.sources {
                source.reached = source.reached.min(source.found.as_ref().map(|found| found.last));
            }
        }
        let record = &evidence.record;
        let source = match evidence.verdict(settings) {
            Verdict::Take(source) => source,
            Verdict::Ask(sources) => return Err(RestoreError::Undecided(evidence.question(bucket, &sources).await)),
            Verdict::Incomplete(source) => {
                let advice =
                    "If this is a copy of the store that was made while the cluster wrote, \"copy\": true accepts it";
                return Err(RestoreError::damaged(format!("{}. {advice}", evidence.loss(name, source))));
            }
            Verdict::Empty if !is_chosen && record.sources.iter().any(|source| source.reached.is_some()) => {
                let why = "the cluster that was promoted has uploaded nothing; choose an earlier state with \"at\"";
                return Err(RestoreError::Ambiguous(why.into()));
            }
            Verdict::Empty => {
                let Evidence { hidden_backup: backup, record, .. } = evidence;
                return Ok(Self { backup, warnings, record, ..Self::default() });
            }
        };
        let mut newest = Self::of(&evidence, source, warnings);
        if is_chosen {
            if let Some(successor) = record.successor(source) {
                return Err(RestoreError::Undecided(format!(
                    "\"cluster\": \"{}\" is stale, because cluster {} has followed that one. Remove the setting to get the \
                     newest state. The older one is\n  {}",
                    source.cluster,
                    successor.cluster,
                    evidence.describe(bucket, source, &[successor.uploaded()], true).await
                )));
            }
            newest.origin.chosen = Some(source.cluster.clone());
            newest.origin.passed_over =
                record.beyond(&newest.writes).iter().map(|source| source.cluster.clone()).collect();
        }
        Ok(newest)
    }

    /// Returns the state of `source`, which the rule has chosen.
    fn of(evidence: &Evidence, source: &Source, mut warnings: Vec<String>) -> Self {
        let writes = source.restorable().expect("the rule takes only a source that has objects");
        let is_timeline = source.timeline().is_some();
        // A successor that no client has written to may have only one of the two sources yet.
        let others = evidence.record.sources.iter().filter(|other| {
            let is_kin = other.cluster == source.cluster || other.uploaded().contains(&writes);
            is_kin
                && other.timeline().is_some() != is_timeline
                && other.found.is_some()
                && writes.contains(&other.uploaded())
        });
        let other = others.max_by_key(|other| (other.cluster == source.cluster, other.reached));
        let are_equal = other.and_then(Source::restorable).is_some_and(|other| other.contains(&source.uploaded()));
        let both = || [source].into_iter().chain(other);
        let backup = both().find_map(|source| evidence.backup_of(source)).cloned();
        let tail = both().find_map(|source| evidence.tail_of(source)).cloned();
        // The unreadable segment begins before the last entry of the full backup, so it probably has no later writes.
        if let (Some(backup), Some(TimelineEnd { last: Err(why), written, .. }), false) = (&backup, &tail, is_timeline)
            && backup.labels.as_ref().and_then(identity::time).unwrap_or_default() < *written
        {
            warnings.push(format!("a few writes after {} may be lost: {why}", backup.name));
        }
        let origin = Origin {
            sha256: backup.as_ref().and_then(FullBackup::sha256).unwrap_or_default(),
            end: tail.as_ref().map(|tail| TimelineEntry { timeline: tail.timeline.name.clone(), index: tail.end() }),
            marks: source.marks(),
            ..Origin::default()
        };
        // A full backup needs no replay.
        let is_readable = tail.as_ref().is_some_and(|tail| tail.last.is_ok());
        let has_same = are_equal && is_readable && other.is_some_and(|other| other.cluster == source.cluster);
        let kind = if is_timeline && !has_same { RecoverySource::Archive } else { RecoverySource::Backup };
        let end = source.found.as_ref().map(|found| (source.cluster.clone(), found.last));
        Self { backup, tail, source: kind, are_equal, writes, origin, warnings, end, record: evidence.record.clone() }
    }

    /// Says which writes this state lacks by the record of an orderly stop. They still exist, so a person has to give
    /// them up.
    pub(crate) fn left_behind(&self) -> Option<String> {
        self.record.left_behind(self.end.as_ref().map(|(cluster, _)| cluster), &self.writes)
    }

    /// Returns the refusal for [`Self::left_behind`], with the way to overrule it.
    pub(crate) fn refusal(&self) -> Option<RestoreError> {
        const FLAGS: &str = "(for that, -backup STORE has to be written as -auto-backup STORE -auto-restore STORE)";
        let way = match (&self.origin.end, self.source) {
            _ if self.end.is_none() => "start with -auto-backup instead of -backup".into(),
            (Some(end), RecoverySource::Archive) => format!("add -at {}/{} {FLAGS}", end.timeline, end.index),
            _ => format!("add -at backup {FLAGS}"),
        };
        Some(RestoreError::Undecided(format!("{}. To do without them, {way}", self.left_behind()?)))
    }

    /// Says which changes this state lacks, as far as the record or the labels of the `heartbeat` tell.
    pub(crate) fn known_loss(&self, heartbeat: &Labels) -> Option<String> {
        let (cluster, end) = self.end.as_ref()?;
        let announced = self.record.sources_of(cluster).filter(|source| source.status == Status::Open);
        let announced = announced.map(Source::announced).filter(|writes| !self.writes.contains(writes));
        let is_own = heartbeat.get(identity::CLUSTER).is_some_and(|holder| *holder == *cluster);
        let beaten = last_change(heartbeat).filter(|_| is_own).map(|(change, _)| change.index);
        let known = announced.filter_map(|writes| Some(writes.last?.entry.index)).chain(beaten).max()?;
        (known > end.index).then(|| {
            format!(
                "the changes of cluster {cluster} after log entry {}, up to entry {known} at least, have not reached the store",
                end.index
            )
        })
    }
}

impl Evidence {
    /// Gathers the evidence, and again if it shows a conflict although the record has changed meanwhile. Beside a running
    /// cluster, the objects can be newer than the record that was read, which then can't explain them.
    async fn gather_settled(bucket: &dyn Bucket, settings: &Restore) -> Result<Self, RestoreError> {
        let record = Record::name(settings.location.name());
        let mut retries = 1..ATTEMPTS_MAX;
        loop {
            let evidence = Self::gather(bucket, settings).await?;
            let is_outdated = matches!(evidence.verdict(settings), Verdict::Ask(_))
                && evidence.version.is_some()
                && bucket.head(&record).await?.map(|found| found.version) != evidence.version;
            if !is_outdated || retries.next().is_none() {
                return Ok(evidence);
            }
        }
    }

    /// Applies the rule to the sources among which the `settings` let a recovery choose.
    pub(crate) fn verdict(&self, settings: &Restore) -> Verdict<'_> {
        if settings.cluster.is_empty() {
            return decide(self.record.open());
        }
        let is_set_aside = self.record.is_set_aside(&settings.cluster);
        decide(
            self.record
                .sources_of(&settings.cluster)
                .filter(|source| is_set_aside || source.status != Status::SetAside),
        )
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
            let backups = self.record.sources.iter().filter_map(|source| self.backup_of(source)?.labels.as_ref());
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
            && self.record.open().any(|source| source.found.is_some())
        {
            let why = format!("the account may not read {name}, which may be newer than the rest of the store");
            if !self.has_archive {
                return Err(RestoreError::Ambiguous(why));
            }
            warnings.push(why);
        }
        Ok(warnings)
    }

    /// Says which objects of `source` are missing. `name` is that of the settings.
    fn loss(&self, name: &str, source: &Source) -> String {
        let Some(timeline) = source.timeline() else {
            let newest = full_backup::name_in(name, source, source.backups.first().map_or("", |stamp| stamp));
            return format!("the newest full backup, {newest}, is missing");
        };
        let directory = format!("{}{}/{timeline}/", timelines::root_of(name), source.cluster);
        match self.tail_of(source) {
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
