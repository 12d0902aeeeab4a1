//! Error messages that name an object store.

use super::unpack;
use crate::recovery::restore_error::RestoreError;
use rqlite_objects::Location;

/// Returns the path or the URL of the full backup.
pub(crate) fn backup_path(location: &Location) -> String {
    match location.unencrypted() {
        Location::Folder { directory, name } => directory.join(name).display().to_string(),
        other => other.to_string(),
    }
}

/// Returns the error for an object store without a log archive.
pub fn no_archive(location: &Location) -> RestoreError {
    RestoreError::NotFound(format!(
        "there is no log archive in {}",
        crate::archive::timelines::root_of(&backup_path(location))
    ))
}

/// Adds the location to an error from reading the object store.
pub fn explain(location: &Location, error: RestoreError) -> RestoreError {
    match error {
        RestoreError::Read(error @ unpack::Error::Store(_)) if !error.to_string().contains(location.name()) => {
            RestoreError::context(format!("cannot read from {}", backup_path(location)), error)
        }
        error => error,
    }
}
