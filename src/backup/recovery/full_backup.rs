//! Finds the newest full backup.

use crate::catalogue::Catalogue;
use crate::config::Restore;
use crate::error::RestoreError;
use crate::identity;
use crate::publish::insist_on_head;
use rqlite_net::objects::{Bucket, Error, Labels, Location};
use rqlite_store::backup::DatabaseState;

pub(crate) struct FullBackup {
    pub name: String,
    /// `None`: the account may not read the metadata, so the backup may or may not exist.
    pub labels: Option<Labels>,
}

impl FullBackup {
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
    // A backup without a time is from before `timestamp` was set.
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
        // The backups of a cluster are here if another one has its name.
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
        return Ok(Some(FullBackup { name, labels: None }));
    }
    let Some(newest) = newest else { return Ok(None) };
    head(bucket, newest).await
}

async fn head(bucket: &dyn Bucket, name: &str) -> Result<Option<FullBackup>, RestoreError> {
    match insist_on_head(bucket, name).await {
        Ok(found) => Ok(found.map(|found| FullBackup { name: name.into(), labels: Some(found.labels) })),
        Err(Error::Forbidden(_)) => Ok(Some(FullBackup { name: name.into(), labels: None })),
        Err(error) => Err(error.into()),
    }
}
