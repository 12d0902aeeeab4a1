//! What the tasks of a standby share.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::heartbeat::Heartbeat;
use super::sightings::Sightings;
use crate::access::store_errors;
use crate::config::{self, Restore};
use crate::leader::prefix::heartbeat_name;
use crate::recovery::restore_error::{Cause, RestoreError};
use crate::recovery::target::Target;
use rqlite_base::world::World;
use rqlite_objects::{self as objects, Bucket, Http, answered, folder};
use rqlite_store::Store;
use rqlite_store::standby::Position;

/// The object store that `-follow` names.
#[derive(Clone)]
pub struct Settings {
    path: PathBuf,
    pub restore: Restore,
    http: Http,
}

impl Settings {
    pub fn read(world: &World, path: &Path) -> Result<Self, Cause> {
        let settings = Self { path: path.into(), restore: config::recovery_of(world, path)?, http: Http::new(world)? };
        if settings.restore.at != Target::Latest {
            return Err("a standby follows the newest state, so remove the setting \"at\"".into());
        }
        settings.bucket()?;
        Ok(settings)
    }

    pub(super) fn bucket(&self) -> Result<Arc<dyn Bucket>, objects::Error> {
        Ok(self.restore.location.open(&self.http)?.into())
    }
}

pub struct Standby {
    pub(super) world: World,
    pub(super) store: Store,
    pub(super) delay: Duration,
    /// Whether the node has settings for backups, which begin with the promotion.
    has_backups: bool,
    settings: Mutex<Settings>,
    pub(super) known: Mutex<Known>,
    /// Held by the task that changes the database. `turn_wanted` asks the follower to let go of it.
    pub(super) turn: tokio::sync::Mutex<()>,
    pub(super) turn_wanted: Notify,
    /// Held during a promotion, so that only one at a time waits for its turn.
    pub(super) promoting: tokio::sync::Mutex<()>,
}

/// What this process has found out.
#[derive(Default)]
pub(super) struct Known {
    pub position: Option<Position>,
    pub heartbeat: Option<Heartbeat>,
    pub sightings: Sightings,
    /// Why the last request for the heartbeat has failed, and why the follower's last round has.
    pub outage: Option<String>,
    pub failure: Option<String>,
    /// How far the download of a base backup has got.
    pub download: Option<String>,
    /// The last entry after which production had the same digest, and the first one after which it had another.
    pub checked_index: u64,
    pub differs_at: Option<u64>,
    /// The base backup with which the last repair began. If that has led to a difference again, it always will.
    pub repaired_from: Option<String>,
}

impl Standby {
    pub fn new(world: &World, store: &Store, settings: Settings, delay: Duration, has_backups: bool) -> Self {
        Self {
            world: world.clone(),
            store: store.clone(),
            delay,
            has_backups,
            settings: Mutex::new(settings),
            known: Mutex::default(),
            turn: Default::default(),
            turn_wanted: Notify::new(),
            promoting: Default::default(),
        }
    }

    pub(super) fn settings(&self) -> Settings {
        self.settings.lock().clone()
    }

    /// Reads the file of settings again, which may have new credentials or keys.
    pub(super) async fn reload(&self) {
        let (world, old) = (self.world.clone(), self.settings());
        let read = folder::call(&self.world, move |_| {
            let has_changed = config::recovery_of(&world, &old.path).is_ok_and(|new| new != old.restore);
            Ok(has_changed.then(|| Settings::read(&world, &old.path).ok()).flatten())
        });
        if let Ok(Some(new)) = read.await {
            *self.settings.lock() = new;
        }
    }

    /// Says why the node would make no backups as production, if that is so.
    pub(super) async fn backup_warning(&self) -> Option<String> {
        if self.has_backups {
            return None;
        }
        let (world, path) = (self.world.clone(), self.settings().path);
        Some(match folder::call(&self.world, move |_| Ok(config::backup(&world, &path))).await {
            Ok(Err(why)) => format!("this node makes no backups: {why}"),
            _ => "this node makes no backups until it is restarted".into(),
        })
    }

    pub(super) fn explain(&self, error: RestoreError) -> String {
        store_errors::explain(&self.settings().restore.location, error).to_string()
    }

    /// Asks for the heartbeat. The error says why the object store can't be reached.
    pub(super) async fn read_heartbeat(&self) -> Result<(), String> {
        let settings = self.settings();
        let location = &settings.restore.location;
        let reading = async { settings.bucket()?.head(&heartbeat_name(location.name())).await };
        let read = answered(reading).await.map_err(|error| self.explain(error.into()));
        let mut known = self.known.lock();
        known.outage = read.as_ref().err().cloned();
        let labels = read?.map(|found| found.labels).unwrap_or_default();
        if known.heartbeat.as_ref().is_none_or(|last| last.labels != labels) {
            known.heartbeat = Some(Heartbeat::new(labels, self.world.clock.now()));
        }
        Ok(())
    }
}

impl Known {
    /// Returns the heartbeat, if production had no write then that the database lacks.
    pub(super) fn confirmation(&self) -> Option<&Heartbeat> {
        let position = self.position.as_ref()?;
        self.heartbeat.as_ref().filter(|heartbeat| heartbeat.confirms(&position.timeline, position.index()))
    }
}
