//! Where backups are stored, as the `sub` section of a configuration file says.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::azure::{self, Azure};
use super::encrypted::{Encrypted, Keys};
use super::folder::Folder;
use super::gcs::{self, Gcs};
use super::s3::{self, S3};
use super::{Bucket, Error, Http};
use rqlite_base::world::Disk;

/// A location in an object store: the object store, and the name of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    S3(s3::Settings),
    Gcs(gcs::Settings),
    Azure(azure::Settings),
    Folder {
        directory: PathBuf,
        name: String,
    },
    /// Another location, whose objects are encrypted.
    Encrypted(Box<Location>, Keys),
}

impl Location {
    /// Returns the object's name.
    pub fn name(&self) -> &str {
        match self {
            Self::S3(settings) => &settings.path,
            Self::Gcs(settings) => &settings.name,
            Self::Azure(settings) => &settings.path,
            Self::Folder { name, .. } => name,
            Self::Encrypted(inner, _) => inner.name(),
        }
    }

    /// Returns the location of another object in the same object store.
    pub fn with_name(&self, name: &str) -> Self {
        match self.clone() {
            Self::S3(settings) => Self::S3(s3::Settings { path: name.into(), ..settings }),
            Self::Gcs(settings) => Self::Gcs(gcs::Settings { name: name.into(), ..settings }),
            Self::Azure(settings) => Self::Azure(azure::Settings { path: name.into(), ..settings }),
            Self::Folder { directory, .. } => Self::Folder { directory, name: name.into() },
            Self::Encrypted(inner, keys) => Self::Encrypted(Box::new(inner.with_name(name)), keys),
        }
    }

    /// Returns the public keys with which new objects are encrypted, sorted.
    pub fn encrypt_to(&self) -> Vec<String> {
        let Self::Encrypted(_, keys) = self else { return Vec::new() };
        keys.encrypt_to.iter().cloned().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Whether objects that are encrypted to these public keys can be read.
    pub fn can_decrypt(&self, disk: &dyn Disk, encrypt_to: &[String]) -> bool {
        encrypt_to.is_empty() || matches!(self, Self::Encrypted(_, keys) if keys.open_one_of(disk, encrypt_to))
    }

    /// Returns the same location without encryption.
    pub fn unencrypted(&self) -> &Self {
        if let Self::Encrypted(inner, _) = self { inner } else { self }
    }

    /// Returns the location for a restore, which gives up when the object store has been unavailable for `timeout`.
    pub fn for_restore(self, timeout: Duration) -> Self {
        let restore_timeout = Some(timeout);
        match self {
            Self::S3(settings) => Self::S3(s3::Settings { restore_timeout, ..settings }),
            Self::Gcs(settings) => Self::Gcs(gcs::Settings { restore_timeout, ..settings }),
            Self::Azure(settings) => Self::Azure(azure::Settings { restore_timeout, ..settings }),
            Self::Folder { .. } => self,
            Self::Encrypted(inner, keys) => Self::Encrypted(Box::new(inner.for_restore(timeout)), keys),
        }
    }

    /// Opens the object store. The first call checks the settings; see [`super::accounts`].
    pub fn open(&self, http: &Http) -> Result<Box<dyn Bucket>, Error> {
        Ok(match self {
            Self::S3(settings) => Box::new(S3::open(http, settings)?),
            Self::Gcs(settings) => Box::new(Gcs::open(http, settings)?),
            Self::Azure(settings) => Box::new(Azure::open(http, settings)?),
            Self::Folder { directory, .. } => Box::new(Folder::open_with(http, directory)),
            Self::Encrypted(inner, keys) => {
                Box::new(Encrypted::new(http.world().disk.clone(), inner.open(http)?, keys))
            }
        })
    }

    /// Checks the settings before the first backup, without asking the object store.
    pub fn check(&self, http: &Http) -> Result<(), Error> {
        match self {
            Self::Encrypted(inner, keys) => Encrypted::new(http.world().disk.clone(), inner.open(http)?, keys).check(),
            _ => self.open(http).map(drop),
        }
    }

    /// Returns the directory, if the object store is one.
    pub fn directory(&self) -> Option<&Path> {
        if let Self::Folder { directory, .. } = self.unencrypted() { Some(directory) } else { None }
    }

    /// If backups go to a directory, checks that it can be written to, and `creates` it if that is allowed. This blocks.
    pub fn prepare(&self, disk: &dyn Disk, creates: bool) -> Result<(), Error> {
        self.directory().map_or(Ok(()), |directory| Folder::prepare(disk, directory, creates))
    }

    /// Returns rqlite's name for the label that holds the index of a backup.
    pub fn index_label(&self) -> &'static str {
        match self {
            Self::S3(_) => "x-rqlite-auto-backup-id",
            Self::Gcs(_) | Self::Azure(_) => "rqlite-auto-backup-id",
            Self::Folder { .. } => "id",
            Self::Encrypted(inner, _) => inner.index_label(),
        }
    }
}

/// Formats the location as rqlite does in /status and in the log.
impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The value may be a secret in the wrong place.
            Self::S3(s3::Settings { bucket, .. }) | Self::Gcs(gcs::Settings { bucket, .. })
                if crate::checks::name("bucket", bucket).is_err() =>
            {
                f.write_str("an invalid bucket")
            }
            Self::S3(s3::Settings { endpoint, bucket, path, .. }) if endpoint.is_empty() => {
                write!(f, "s3://{bucket}/{path}")
            }
            Self::S3(s3::Settings { endpoint, bucket, path, .. }) => {
                write!(f, "{}/{bucket}/{path}", endpoint.shown())
            }
            Self::Gcs(gcs::Settings { bucket, name, .. }) => write!(f, "gs://{bucket}/{name}"),
            Self::Azure(settings) => {
                write!(f, "{}/{}/{}", settings.service().shown(), settings.container, settings.path)
            }
            Self::Folder { directory, name } => write!(f, "dir:{}, file:{name}", directory.display()),
            Self::Encrypted(inner, _) => write!(f, "{inner}"),
        }
    }
}
