//! Finds full backups, and tells whose they are.

use futures::TryStreamExt;
use sha2::{Digest, Sha256};

use super::restore_error::RestoreError;
use crate::access::document;
use crate::access::embedded;
use crate::access::identity;
use crate::config::Restore;
use crate::full::catalogue::Catalogue;
use crate::lineage::history::Writes;
use crate::lineage::record::{Place, Record, Source};
use crate::manifest::{BackupRecord, Manifest};
use rqlite_objects::{Bucket, Error, Labels, Location, ObjectInfo, TIME_DIGITS, has_time, split};
use rqlite_store::backup::DatabaseState;
use rqlite_store::ids::{ClusterId, RunId};
use rqlite_store::points::{EntryId, Mark};

/// A backup that names no cluster counts as the only one of a cluster whose id begins like this.
const FOREIGN: &str = "foreign";

/// Number of timestamped backups after the last recorded one whose labels are read.
const UNRECORDED_MAX: usize = 16;

#[derive(Clone)]
pub(crate) struct FullBackup {
    pub name: String,
    /// Size of the object.
    pub size: u64,
    /// `None`: the account may not read the metadata, so the backup may or may not exist.
    pub labels: Option<Labels>,
}

impl From<&BackupRecord> for FullBackup {
    fn from(record: &BackupRecord) -> Self {
        Self { name: record.name.clone(), size: record.size, labels: Some(record.labels.clone()) }
    }
}

impl FullBackup {
    pub(crate) fn new(name: String, found: &ObjectInfo) -> Self {
        Self { name, size: found.size, labels: Some(found.labels.clone()) }
    }

    /// Takes the labels from the `manifest` if the object has lost its metadata. This is needed for uncompressed
    /// backups, because only a compressed backup has the labels in its body too.
    pub(crate) fn with_recorded_labels(self, manifest: &Manifest) -> Self {
        let record = manifest.backups.values().find(|record| record.name == self.name && record.size == self.size);
        if self.labels.as_ref().is_some_and(Labels::is_empty) { record.map_or(self, Self::from) } else { self }
    }

    /// Returns the cluster that has made the backup.
    pub(crate) fn maker(&self) -> ClusterId {
        self.state().and_then(|state| ClusterId::parse(&state.cluster_id)).unwrap_or_else(|| {
            // Each kind of object store has its own name for the label with rqlite's index.
            let index =
                self.labels.iter().flatten().find(|(label, _)| label.ends_with("id")).map_or("", |(_, index)| index);
            let digest = Sha256::digest(format!("{} {} {index}", split(&self.name).1, self.size));
            ClusterId::parse(&format!("{FOREIGN}{digest:.12x}")).expect("these are letters and digits")
        })
    }

    /// Returns the last change that the backup has.
    pub(crate) fn entry(&self) -> EntryId {
        self.state().map_or(EntryId { term: 0, index: 1 }, |state| state.changed)
    }

    /// Returns what the backup itself says about its writes; see `Origin::marks`.
    pub(crate) fn marks(&self) -> Vec<Mark> {
        let end = Mark { run: RunId::from(&self.maker()), entry: self.entry() };
        [end].into_iter().chain(self.labels.as_ref().and_then(identity::written)).collect()
    }

    pub(crate) fn writes(&self) -> Writes {
        Writes::up_to(&self.marks())
    }

    /// Whether the history of `source` has led to this backup, as far as that is recorded.
    pub(crate) fn belongs_to(&self, source: &Source) -> bool {
        let (recorded, own) = (source.history.at(self.entry()), self.writes());
        let last_run = source.history.runs.iter().rfind(|run| run.written > 0 && recorded.of_run(&run.id).is_some());
        let has_run = last_run.is_none_or(|run| own.of_run(&run.id).is_some());
        // A backup is announced before its upload. One from a later term is that of another copy of the disk.
        let is_later = (1..self.entry().term).contains(&source.history.known.term);
        let is_explained = source.writer.is_empty() || recorded.contains(&own) && has_run && !is_later;
        self.labels.is_some() && self.maker() == source.cluster && is_explained
    }

    /// Returns the digits of the time in its name, if it has any that the settings' `name` lacks.
    pub(crate) fn stamp(&self, name: &str) -> String {
        let last = if self.name.starts_with(name) { "" } else { split(&self.name).1 };
        last.get(..TIME_DIGITS).unwrap_or_default().into()
    }

    pub(crate) fn state(&self) -> Option<DatabaseState> {
        identity::state(self.labels.as_ref()?)
    }

    pub(crate) fn sha256(&self) -> Option<String> {
        Some(identity::digest(self.labels.as_ref()?)?.sha256)
    }

    pub(crate) fn describe(&self, location: &Location) -> String {
        format!("{}, {}", self.name, identity::describe(location, &self.labels.clone().unwrap_or_default()))
    }
}

/// Whether rqlite or another program has made the backups of `source`.
pub(crate) fn is_foreign(source: &Source) -> bool {
    source.cluster.starts_with(FOREIGN)
}

/// Returns `name` with the digits of a time in it, if `stamp` has any.
pub(crate) fn stamped(name: &str, stamp: &str) -> String {
    let (directory, last) = split(name);
    let digits: String = stamp.chars().filter(char::is_ascii_digit).collect();
    if digits.is_empty() { name.into() } else { format!("{directory}{digits}_{last}") }
}

/// Returns the name of a backup of `source`, if the settings say `name`.
pub(crate) fn name_in(name: &str, source: &Source, stamp: &str) -> String {
    let name = stamped(name, stamp);
    if source.place == Place::SideBackups { format!("{name}.{}", source.cluster) } else { name }
}

/// Returns the backups that may have been made since the last recorded one, which has `stamp`. `was_used` says that one
/// of our clusters has used the location.
pub(crate) async fn since(
    bucket: &dyn Bucket,
    settings: &Restore,
    stamp: Option<&str>,
    was_used: bool,
) -> Result<Vec<FullBackup>, Error> {
    let name = settings.location.name();
    let is_timed = settings.latest || settings.timestamp || stamp.is_some_and(|stamp| !stamp.is_empty());
    let plain = if settings.latest || is_timed && stamp.is_some() { None } else { head(bucket, name).await? };
    if !is_timed && (plain.is_some() || stamp.is_some()) {
        return Ok(Vec::from_iter(plain));
    }
    let mut names = match timed_after(bucket, name, stamp.unwrap_or_default()).await {
        // The account may not list objects.
        Err(Error::Forbidden(_)) => Vec::new(),
        names => names?,
    };
    let mut found = head_all(bucket, &names).await?;
    // Without a record, only the labels of all backups show which is the newest of an earlier release.
    if stamp.is_none() && (was_used || found.iter().any(|backup| backup.state().is_some())) && !found.is_empty() {
        let mut catalogue = Catalogue::default();
        catalogue.complete_readable(bucket, name).await?;
        names = catalogue.clusters().iter().filter_map(|id| catalogue.newest_of(id)).map(String::from).collect();
        let last = found.pop().filter(|last| last.state().is_none());
        found = head_all(bucket, &names).await?;
        // Backups that name their writes are left to the rule.
        if let Ok(newest) = catalogue.newest() {
            let names_writes = |backup: &FullBackup| backup.labels.as_ref().and_then(identity::written).is_some();
            found.retain(|backup| Some(&*backup.name) == newest || names_writes(backup));
        }
        found.extend(last);
    }
    // Each backup of rqlite has the writes of the one before.
    let last_foreign = found.iter().rfind(|backup| backup.state().is_none()).map(|backup| backup.name.clone());
    found.retain(|backup| backup.state().is_some() || Some(&backup.name) == last_foreign.as_ref());
    Ok(if found.is_empty() { Vec::from_iter(plain) } else { found })
}

/// Returns the last names of the backups of `name` whose time comes after `stamp`.
async fn timed_after(bucket: &dyn Bucket, name: &str, stamp: &str) -> Result<Vec<String>, Error> {
    let directory = split(name).0;
    let mut names = if stamp.is_empty() {
        bucket.names(directory).await?
    } else {
        // The colon sorts right after the digits.
        let end = format!("{directory}:");
        let listed = bucket.list_under(directory, &stamped(name, stamp)).map_ok(|object| object.name);
        listed.try_take_while(|found| std::future::ready(Ok(*found < end))).try_collect().await?
    };
    names.retain(|found| has_time(name, found));
    Ok(names.split_off(names.len().saturating_sub(UNRECORDED_MAX)))
}

async fn head_all(bucket: &dyn Bucket, names: &[String]) -> Result<Vec<FullBackup>, Error> {
    let mut found = Vec::new();
    for name in names {
        found.extend(head(bucket, name).await?);
    }
    Ok(found)
}

/// Looks for the backup that the settings name, and for the newest one of those with a time in their names.
pub(crate) async fn find(bucket: &dyn Bucket, settings: &Restore) -> Result<Option<FullBackup>, RestoreError> {
    let Restore { latest, timestamp, .. } = settings;
    if !latest
        && !timestamp
        && let Some(backup) = named(bucket, settings).await?
    {
        return Ok(Some(backup));
    }
    let timed = timed(bucket, settings).await;
    // There is no timestamped backup yet, but there may be a backup from before `timestamp` was set.
    if !latest && *timestamp && matches!(timed, Ok(None)) { named(bucket, settings).await } else { timed }
}

async fn named(
    bucket: &dyn Bucket,
    Restore { location, cluster, .. }: &Restore,
) -> Result<Option<FullBackup>, RestoreError> {
    let backup = head(bucket, location.name()).await?;
    let is_wanted = |backup: &FullBackup| {
        cluster.is_empty()
            || backup.labels.is_none()
            || backup.state().is_some_and(|state| state.cluster_id == *cluster)
    };
    match backup {
        Some(backup) if is_wanted(&backup) => Ok(Some(backup)),
        _ if cluster.is_empty() => Ok(None),
        // If another cluster owns the prefix `NAME`, the backup of the wanted cluster is `NAME.CLUSTER`.
        _ => Ok(head(bucket, &format!("{}.{cluster}", location.name())).await?.filter(is_wanted)),
    }
}

async fn timed(
    bucket: &dyn Bucket,
    Restore { location, cluster, .. }: &Restore,
) -> Result<Option<FullBackup>, RestoreError> {
    let mut catalogue = Catalogue::default();
    let unreadable = catalogue.complete_readable(bucket, location.name()).await?;
    // The listing may lag behind the record.
    let record = match document::read::<Record>(bucket, location.name()).await {
        Err(error) if error.affects_one_object() => None,
        read => read?,
    };
    for source in record.iter().flat_map(|record| record.content.open()).filter(|source| source.place == Place::Backups)
    {
        for stamp in source.backups.iter().filter(|stamp| !stamp.is_empty()) {
            let found = head(bucket, &stamped(location.name(), stamp)).await?;
            if let Some(FullBackup { name, labels: Some(labels), .. }) = found {
                catalogue.add(name, &labels);
            }
        }
    }
    let newest = if cluster.is_empty() { catalogue.newest()? } else { catalogue.newest_of(cluster) };
    // If the account may not read a backup, only its name shows whether it is older.
    if let Some(name) = unreadable.filter(|name| Some(name.as_str()) > newest) {
        return Ok(Some(FullBackup { name, size: 0, labels: None }));
    }
    let Some(newest) = newest else { return Ok(None) };
    Ok(head(bucket, newest).await?)
}

pub(crate) async fn head(bucket: &dyn Bucket, name: &str) -> Result<Option<FullBackup>, Error> {
    match embedded::head(bucket, name).await {
        Err(Error::Forbidden(_)) => Ok(Some(FullBackup { name: name.into(), size: 0, labels: None })),
        found => Ok(found?.map(|found| FullBackup::new(name.into(), &found))),
    }
}
