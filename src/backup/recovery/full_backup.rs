//! Finds the newest full backup.

use crate::catalogue::Catalogue;
use crate::config::Restore;
use crate::error::RestoreError;
use crate::manifest::{BackupRecord, Manifest};
use crate::{embedded, identity};
use rqlite_objects::{Bucket, Error, Labels, Location};
use rqlite_store::backup::DatabaseState;

#[derive(Clone)]
pub(crate) struct FullBackup {
    pub name: String,
    /// Size of the object.
    size: u64,
    /// `None`: the account may not read the metadata, so the backup may or may not exist.
    pub labels: Option<Labels>,
}

impl From<&BackupRecord> for FullBackup {
    fn from(record: &BackupRecord) -> Self {
        Self { name: record.name.clone(), size: record.size, labels: Some(record.labels.clone()) }
    }
}

impl FullBackup {
    pub(crate) fn record(&self) -> BackupRecord {
        let labels = self.labels.clone().unwrap_or_default();
        BackupRecord { name: self.name.clone(), size: self.size, labels, ..BackupRecord::default() }
    }

    /// Takes the labels from the `manifest` if the object has lost its metadata. This is needed for uncompressed
    /// backups, because only a compressed backup has the labels in its body too.
    pub(crate) fn with_recorded_labels(self, manifest: &Manifest) -> Self {
        let record = manifest.backups.values().find(|record| record.name == self.name && record.size == self.size);
        record.filter(|_| self.labels.as_ref().is_some_and(Labels::is_empty)).map_or(self, Self::from)
    }

    /// Whether somebody else has replaced the object: its labels name no cluster, although the `manifest` records a
    /// backup with its name.
    pub(crate) fn was_replaced(&self, manifest: &Manifest) -> bool {
        self.labels.is_some()
            && self.state().is_none()
            && manifest.backups.values().any(|record| record.name == self.name)
    }

    /// Whether its sequence number shows that it was made before a backup with another name that the `manifest`
    /// records.
    pub(crate) fn precedes(&self, manifest: &Manifest) -> bool {
        let number = self.labels.as_ref().map_or(0, identity::number);
        let is_later = |record: &BackupRecord| {
            record.name != self.name && !record.is_copy && identity::number(&record.labels) > number
        };
        number > 0 && manifest.backups.values().any(is_later)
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

/// Returns the newest full backup of `cluster`: the one that was `found` by its name, or the one in the `manifest`. If
/// the cluster has none, returns the one that was found.
pub(crate) async fn newest_of(
    bucket: &dyn Bucket,
    manifest: &Manifest,
    cluster: &str,
    found: Option<FullBackup>,
) -> Result<Option<FullBackup>, RestoreError> {
    let changed =
        |backup: &FullBackup| backup.state().filter(|state| state.cluster_id == cluster).map(|state| state.changed);
    let is_better = |record: &&BackupRecord| {
        found
            .as_ref()
            .is_none_or(|found| found.name != record.name && changed(found) < changed(&FullBackup::from(*record)))
    };
    let Some(record) = manifest.backups.get(cluster).filter(is_better) else { return Ok(found) };
    let recorded = head(bucket, &record.name).await?.map(|recorded| recorded.with_recorded_labels(manifest));
    Ok(recorded.filter(|recorded| recorded.labels.is_none() || changed(recorded).is_some()).or(found))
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
    let newest = if cluster.is_empty() { catalogue.newest()? } else { catalogue.newest_of(cluster) };
    // If the account may not read a backup, only its name shows whether it is older.
    if let Some(name) = unreadable.filter(|name| Some(name.as_str()) > newest) {
        return Ok(Some(FullBackup { name, size: 0, labels: None }));
    }
    let Some(newest) = newest else { return Ok(None) };
    head(bucket, newest).await
}

async fn head(bucket: &dyn Bucket, name: &str) -> Result<Option<FullBackup>, RestoreError> {
    match embedded::head(bucket, name).await {
        Ok(found) => {
            Ok(found.map(|found| FullBackup { name: name.into(), size: found.size, labels: Some(found.labels) }))
        }
        Err(Error::Forbidden(_)) => Ok(Some(FullBackup { name: name.into(), size: 0, labels: None })),
        Err(error) => Err(error.into()),
    }
}
