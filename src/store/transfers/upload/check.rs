//! Checks an uploaded database file, and rebuilds the data that another version of SQLite has computed differently,
//! such as indexes. This happens once, before anything is proposed, so all nodes get the same bytes.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Received, Uploads, measure};
use crate::Error;
use rqlite_base::world::Lane;
use rqlite_db::check::{self, CheckError, Findings};

/// A file that has passed the check.
pub(crate) struct Checked {
    /// What was rebuilt, which constraints don't hold in this SQLite, and what the schema lacks here. Each is a
    /// sentence for the client.
    pub warnings: Vec<String>,
    was_changed: bool,
}

impl Uploads {
    /// Checks whether the temporary file at `path` can become the database, and changes it as a load would. `permit` is
    /// held until the work has ended, even if the caller gives up before that.
    pub async fn check(&self, path: &Path, permit: impl Send + 'static) -> Result<(), Error> {
        self.check_and_rebuild(path, Arc::new(Mutex::new(permit))).await.map(drop)
    }

    /// Does the same as [`Uploads::check`] for a file that goes through the log, and returns the warnings. If the file
    /// is changed, `received` gets the new length and CRC32C, but keeps the original SHA-256, because a cluster uses
    /// that to recognize the backup that it was loaded from.
    pub(crate) async fn check_received(
        &self,
        path: &Path,
        received: &mut Received,
        permit: impl Clone + Send + 'static,
    ) -> Result<Vec<String>, Error> {
        let checked = self.check_and_rebuild(path, permit).await?;
        if checked.was_changed {
            let Received { length, crc32c, .. } = self.measure(path).await?;
            received.length = length;
            received.crc32c = crc32c;
        }
        Ok(checked.warnings)
    }

    pub(crate) async fn check_and_rebuild(
        &self,
        path: &Path,
        permit: impl Clone + Send + 'static,
    ) -> Result<Checked, Error> {
        let mut findings = self.find(path, permit.clone()).await?;
        let was_changed = findings.needs_rebuild();
        let mut warnings = Vec::new();
        if was_changed {
            let disk = self.core.world.disk.clone();
            let file = path.to_path_buf();
            let lane = Lane::background(&*self.core.world.lanes, "check", permit.clone());
            warnings =
                lane.call_cancellable(move |_| check::rebuild(&*disk, &file, &findings)).await.map_err(refusal)?;
            findings = self.find(path, permit).await?;
            findings.refuse_stale().map_err(refusal)?;
        }
        warnings.append(&mut findings.warnings);
        for warning in &warnings {
            tracing::warn!("check of a database file: {warning}");
        }
        Ok(Checked { warnings, was_changed })
    }

    /// Rebuilds what another SQLite has computed differently, in a file that is known to be as that SQLite wrote it.
    pub(crate) async fn rebuild_intact(&self, path: &Path) -> Result<(), Error> {
        let (disk, path) = (self.core.world.disk.clone(), path.to_path_buf());
        let lane = Lane::background(&*self.core.world.lanes, "check", ());
        for warning in lane.call(move |()| check::adapt(&*disk, &path, true)).await.map_err(refusal)? {
            tracing::warn!("check of a database file: {warning}");
        }
        Ok(())
    }

    async fn find(&self, path: &Path, permit: impl Clone + Send + 'static) -> Result<Findings, Error> {
        check::check_on_lanes(&self.core.world, path, permit).await.map_err(refusal)
    }

    /// Returns the length and the checksums of a file.
    pub(crate) async fn measure(&self, path: &Path) -> Result<Received, Error> {
        let disk = self.core.world.disk.clone();
        let path = path.to_path_buf();
        let measured =
            Lane::background(&*self.core.world.lanes, "load", ()).call(move |()| measure(&*disk, &path)).await;
        measured.map_err(Error::io("reading the file to load"))
    }
}

fn refusal(error: CheckError) -> Error {
    match error {
        CheckError::Invalid(why) => Error::InvalidData(why),
        CheckError::Unreadable(why) => Error::database("checking the file to load")(why),
    }
}
