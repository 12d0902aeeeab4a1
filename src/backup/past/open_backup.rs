//! Downloads an automatic backup for a client that wants to query it.

use std::io;

use crate::access::identity;
use crate::access::unpack;
use crate::full::memory::AutoBackups;
use rqlite_base::world::UnixTime;
use rqlite_db::temporary::TemporaryFile;
use rqlite_objects::has_time;

/// The name with which a client asks for the newest backup of this cluster.
pub(crate) const LATEST: &str = "latest";

/// A decompressed backup.
pub struct Downloaded {
    pub file: TemporaryFile,
    /// Describes the object and the cluster that has made it.
    pub description: String,
    /// Time up to which the backup has all writes, if its labels say so.
    pub time: Option<UnixTime>,
}

impl AutoBackups {
    /// Downloads the backup with the name `wanted`, or the [`LATEST`]. Clients can't download any other object of the
    /// bucket. The inner error is a message for the client. Only the leader knows which backup is the newest.
    pub async fn download(&self, wanted: &str) -> Result<Result<Downloaded, String>, unpack::Error> {
        // A cluster that began as a copy of another one uses the prefix `NAME.CLUSTER` instead of the configured name.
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
        let labels = unpack::unpack(&self.world, &*bucket, &name, Some(file.path()), &mut 0).await?;
        let description = format!("{name}, {}", identity::describe(&self.location, &labels));
        Ok(Ok(Downloaded { file, description, time: identity::time(&labels) }))
    }
}
