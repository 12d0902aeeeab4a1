//! Automatic backups to an object store, point-in-time recovery (PITR), and clusters that start from a backup.
//!
//! ```text
//! config ─► backups ─► upload ──► objects        at each interval, on the leader
//!        ├► archive ────────────► objects        every few seconds, on the leader
//!        └► restore ─► recovery ► objects        once, on the leader of an empty cluster
//! ```
//!
//! One [`publisher`] uploads the full backups, and a second one writes the log archive. [`publish`] writes an object
//! conditionally. The labels (object metadata) of a backup say which state of which cluster it holds ([`identity`]).
//! With them, the leader avoids uploading an unchanged database again, and overwriting the backups of another cluster.
//! [`prefix`] chooses the name under which a cluster's backups are stored. The [`manifest`] records which backups
//! exist, and [`lineage`] decides whose a recovery takes.

pub mod archive;
mod backup_state;
pub mod backups;
pub mod config;
mod document;
mod download;
mod duties;
mod embedded;
mod error;
mod failure;
mod fetch;
mod identity;
mod lineage;
pub mod manifest;
pub mod named_points;
mod on_demand;
mod pace;
pub mod probe;
mod promotion;
pub mod recovery;
mod requests;
pub mod restore;
mod scheduled;
pub mod store_errors;
mod target;
pub mod time_travel;

mod catalogue;
mod examine;
mod prefix;
mod publish;
mod publisher;
mod retention;
mod status;
mod upload;

use std::path::Path;

use tokio::sync::watch;

use rqlite_base::world::World;
use rqlite_objects::{self as objects, Http};

pub use error::{Cause, RestoreError};
pub use lineage::candidates::Candidate;

/// The configuration files of `-auto-backup` and `-auto-restore`, read and checked before the node does anything else.
pub struct Auto {
    pub http: Http,
    pub backup: Option<config::Backup>,
    pub restore: Option<config::Restore>,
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
    /// Reads the configuration files, and opens their object stores once to find errors in the settings. Returns `None`
    /// if neither file is given.
    pub fn read(world: &World, backup: Option<&Path>, restore: Option<&Path>) -> Result<Option<Self>, Error> {
        if backup.is_none() && restore.is_none() {
            return Ok(None);
        }
        let backup = backup.map(|path| config::backup(world, path)).transpose().map_err(Error::Backup)?;
        let restore = restore.map(|path| config::restore(world, path)).transpose().map_err(Error::Restore)?;
        let http = Http::new(world).map_err(Error::Client)?;
        // Preparing a directory creates it. The restore would then take a volume that isn't mounted for an empty store.
        let is_unmounted = restore.as_ref().is_some_and(|restore| store_errors::is_missing(world, &restore.location));
        if let Some(backup) = &backup
            && !(is_unmounted && store_errors::is_missing(world, &backup.location))
        {
            let prepared = store_errors::prepare(world, &http, &backup.location);
            prepared.map_err(config::invalid(config::BACKUP_FILE)).map_err(Error::Backup)?;
        }
        if let Some(restore) = &restore {
            restore.location.open(&http).map_err(config::invalid(config::RESTORE_FILE)).map_err(Error::Restore)?;
        }
        Ok(Some(Self { http, backup, restore, recovered: watch::Sender::new(None) }))
    }
}
