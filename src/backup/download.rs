//! Downloads an automatic backup for a client that wants to query it.

use std::io;
use std::time::Duration;

use super::backup_state::Backups;
use super::{fetch, identity};
use rqlite_net::objects::has_time;
use rqlite_storage::db::temporary::TemporaryFile;

/// Stands for the newest backup of this cluster.
pub(crate) const LATEST: &str = "latest";

/// A decompressed backup.
pub struct Downloaded {
    pub file: TemporaryFile,
    /// Names the object and its cluster.
    pub description: String,
    /// Time up to which the backup has all writes, if its labels say so.
    pub time: Option<Duration>,
}

impl Backups {
    /// Downloads the backup with the name `wanted`, or the [`LATEST`]. Other objects of the store aren't offered. The inner error is for
    /// the client. Only the leader knows the newest backup.
    pub async fn download(&self, wanted: &str) -> Result<Result<Downloaded, String>, fetch::Error> {
        // A cluster that began as a copy of another one has a prefix that differs from its settings.
        let prefixes = [self.location.name().to_string(), self.backup_status().name.clone()];
        let is_ours = |prefix: &String| !prefix.is_empty() && (wanted == prefix || has_time(prefix, wanted));
        let name = if wanted == LATEST {
            let Some(newest) = self.health().newest.first().cloned() else {
                return Ok(Err("this leader knows of no automatic backup yet".into()));
            };
            newest
        } else if prefixes.iter().any(is_ours) {
            wanted.into()
        } else {
            return Ok(Err(format!("backup must be {LATEST}, or the name of a backup in {}", self.location)));
        };
        let bucket = self.bucket()?;
        let Some(found) = bucket.head(&name).await? else { return Ok(Err(format!("there is no backup {name}"))) };
        let size = identity::digest(&found.labels).map_or(0, |digest| digest.size);
        let full = || io::Error::new(io::ErrorKind::StorageFull, "insufficient disk space");
        let path = self.store.backups().path_for_copy(size).ok_or_else(full)?;
        let file = TemporaryFile::new(self.world.disk.clone(), path);
        let labels = fetch::fetch(&self.world, &*bucket, &name, Some(file.path()), &mut 0).await?;
        let description = format!("{name}, {}", identity::describe(&self.location, &labels));
        Ok(Ok(Downloaded { file, description, time: identity::time(&labels) }))
    }
}
