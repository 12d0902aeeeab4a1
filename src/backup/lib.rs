//! Automatic backups to an object store, point-in-time recovery (PITR), and clusters that start from a backup.
//!
//! | directory | what it does |
//! |---|---|
//! | [`full`], [`archive`] | make, check and remove the full backups, and the log archive |
//! | [`leader`] | runs both while this node leads |
//! | [`manifest`], [`lineage`] | record which backups exist, and decide whose a recovery takes |
//! | [`recovery`] | makes a database from the object store, and starts a cluster with it |
//! | [`standby`] | keeps a database up to date from the log archive, and makes it production |
//! | [`past`], [`operator`] | answer clients about the past, and operators about the backups |
//! | [`access`] | reads and writes single objects |

mod access;
pub mod archive;
pub mod config;
mod full;
mod leader;
mod lineage;
pub mod manifest;
mod operator;
mod past;
pub mod recovery;
pub mod standby;

// The groups only order the files. Other crates name a module without its group.
pub use access::store_errors;
pub use full::backups;
pub use operator::{named_points, overview, settings_test};
pub use past::{time_travel, writes};
pub use recovery::auto_restore;

use std::path::Path;

use tokio::sync::watch;

use rqlite_base::world::World;
use rqlite_objects::{self as objects, Http};

pub use archive::pages::Inheritance;
pub use lineage::candidates::Candidate;
pub use recovery::restore_error::{Cause, RestoreError};

/// The configuration files of `-auto-backup` and `-auto-restore`, read and checked before the node does anything else.
pub struct Auto {
    pub http: Http,
    pub backup: Option<config::Backup>,
    pub restore: Option<config::Restore>,
    /// The location of the backups, if this start has prepared its directory.
    pub prepared: Option<String>,
    /// Receives what the restore has recovered.
    pub recovered: watch::Sender<Option<recovery::Recovered>>,
}

/// Why the node can't start. The messages are rqlite's.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to start auto-backups: {0}")]
    Backup(#[source] config::Error),
    #[error("failed to start auto-backups: {0}")]
    Client(#[source] objects::Error),
    #[error("failed to download auto-restore file: {0}")]
    Restore(#[source] config::Error),
}

impl Auto {
    /// Reads the configuration files, and finds the errors in their settings without asking an object store. Returns `None`
    /// if neither file is given.
    pub fn read(world: &World, backup: Option<&Path>, restore: Option<&Path>) -> Result<Option<Self>, Error> {
        if backup.is_none() && restore.is_none() {
            return Ok(None);
        }
        let backup = backup.map(|path| config::backup(world, path)).transpose().map_err(Error::Backup)?;
        let restore = restore.map(|path| config::restore(world, path)).transpose().map_err(Error::Restore)?;
        let http = Http::new(world).map_err(Error::Client)?;
        if let Some(backup) = &backup {
            backup.location.check(&http).map_err(config::invalid(config::BACKUP_FILE)).map_err(Error::Backup)?;
        }
        if let Some(restore) = &restore {
            restore.location.open(&http).map_err(config::invalid(config::RESTORE_FILE)).map_err(Error::Restore)?;
        }
        Ok(Some(Self { http, backup, restore, prepared: None, recovered: watch::Sender::new(None) }))
    }

    /// If the backups go to a directory, checks that it can be written to, and creates it if the settings allow that.
    pub async fn prepare(&mut self, world: &World) -> Result<(), Error> {
        let Some(backup) = self.backup.as_ref().filter(|it| it.location.directory().is_some()) else { return Ok(()) };
        let source = self.restore.as_ref().and_then(|restore| restore.location.directory()).map(Path::to_path_buf);
        // The restore would take a directory that was created here, for a volume that isn't mounted, for an empty store.
        if let Some(source) = source.filter(|_| backup.creates_directory)
            && objects::folder::call(world, move |disk| objects::folder::check_root(disk, &source)).await.is_err()
        {
            return Ok(());
        }
        let unusable = |why: objects::Error| {
            if backup.creates_directory {
                config::invalid(config::BACKUP_FILE)(why)
            } else {
                config::Error::Url { url: store_errors::backup_path(&backup.location), source: why.into() }
            }
        };
        backup.prepare(world).await.map_err(unusable).map_err(Error::Backup)?;
        self.prepared = Some(backup.location.to_string());
        Ok(())
    }
}
