//! Error messages about an object store: its name, and what is wrong with it if it is a directory.

use std::io::ErrorKind;

use super::unpack;
use crate::recovery::restore_error::RestoreError;
use rqlite_base::world::World;
use rqlite_objects::{Error, Http, Location};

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

/// Prepares the object store for backups; see [`Location::prepare`].
pub fn prepare(world: &World, http: &Http, location: &Location) -> Result<(), Error> {
    location.prepare(http).map_err(|error| match is_directory(world, location) {
        Some((path, Ok(false))) => Error::Failed(not_a_directory(&path)),
        _ => error,
    })
}

/// Whether the object store is a directory that doesn't exist.
pub(crate) fn is_missing(world: &World, location: &Location) -> bool {
    matches!(is_directory(world, location), Some((_, Err(ErrorKind::NotFound))))
}

/// Adds the likely cause to an error from reading the object store. Without this, a volume that isn't mounted would
/// look like an object store without backups.
pub fn explain(world: &World, location: &Location, error: RestoreError) -> RestoreError {
    match (is_directory(world, location), error) {
        (Some((path, Ok(false))), _) => RestoreError::NotFound(not_a_directory(&path)),
        (Some((path, Err(ErrorKind::NotFound))), _) => RestoreError::NotFound(format!(
            "the store's directory {path} doesn't exist; check sub.dir, and that its volume is mounted"
        )),
        (_, RestoreError::Read(error @ unpack::Error::Store(_))) if !error.to_string().contains(location.name()) => {
            RestoreError::context(format!("cannot read from {}", backup_path(location)), error)
        }
        (_, error) => error,
    }
}

/// Returns the path of an object store in the file system, and whether a directory is there.
fn is_directory(world: &World, location: &Location) -> Option<(String, Result<bool, ErrorKind>)> {
    let Location::Folder { directory, .. } = location.unencrypted() else { return None };
    let found = world.disk.stat(directory).map(|stat| stat.is_dir).map_err(|error| error.kind());
    Some((directory.display().to_string(), found))
}

fn not_a_directory(path: &str) -> String {
    format!("sub.dir must be a directory, but {path} is a file")
}
