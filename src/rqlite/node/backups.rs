//! Runs the automatic backups, whose settings can change meanwhile, and finishes them when the node stops.

use std::path::Path;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::Instant;

use super::Error;
use crate::backup::backups::AutoBackups;
use crate::backup::config::{self, Backup};
use crate::backup::{Cause, Inheritance};
use crate::config::Config;
use crate::http::state::{Api, Open};
use crate::metrics::Metrics;
use crate::objects::Http;
use crate::reload::Reloaded;
use crate::store::Store;
use crate::world::{World, spawn};

/// The content of the configuration file, ready for use.
pub struct Settings {
    /// A client for the object store that the file names.
    pub http: Http,
    pub backup: Backup,
}

/// Reloads the configuration file at `path` whenever it changes. `now` is its current content.
pub fn reload(world: &World, path: &Path, now: Settings) -> Reloaded<Settings> {
    let inside = world.clone();
    let file = path.to_path_buf();
    let first = now.backup.location.to_string();
    let parse =
        move |contents: &[Vec<u8>]| parse(&inside, &file, &contents[0], &first).map_err(|error| error.to_string());
    // A URL has no file that could change.
    let files = Vec::from_iter(config::is_file(world, path).then(|| path.into()));
    let settings = Reloaded::parsed(&*world.disk, files, now, parse);
    spawn(settings.clone().watch(world.clone()));
    settings
}

/// Prepares the store unless it is the `first` one, with which the node has started. That one may just be away.
fn parse(world: &World, path: &Path, content: &[u8], first: &str) -> Result<Settings, Cause> {
    let backup = config::backup_in(world, path, content)?;
    let http = Http::new(world)?;
    backup.location.check(&http)?;
    if backup.location.to_string() != first {
        backup.location.prepare(&*world.disk, backup.creates_directory)?;
    }
    Ok(Settings { http, backup })
}

/// Waits until the node may stop as far as the log archive is concerned, but not beyond the `deadline`.
pub async fn finish(api: &Api, deadline: Instant) -> Result<(), Error> {
    let Open { store, cluster, backups, .. } = api.open.get().expect("the store is open");
    if !store.archive().is_wanted() || store.is_standby() {
        return Ok(());
    }
    // The backups of a node that has just started may not have begun yet.
    let backups = backups.clone().wait_for(Option::is_some).await.ok().and_then(|backups| backups.clone());
    let Some(archiver) = backups.as_ref().and_then(|backups| backups.archiver()) else { return Ok(()) };
    Box::pin(archiver.finish(cluster, deadline)).await.map_err(|why| unarchived(&api.config, &why))
}

/// Adds to the message about writes that the log archive `lacks` where they are, and what to do.
pub fn unarchived(config: &Config, lacks: &str) -> Error {
    Error::Unarchived(format!(
        "{lacks}. They are on the disk of node {}, in {}. Keep that directory, and start the cluster again: \
         it uploads them once it has a leader and its store",
        config.node_id,
        config.data_dir.display()
    ))
}

/// Makes backups forever. `running` publishes the current [`AutoBackups`] for /status. `begins_with` is the location of
/// the backup that the node started from.
pub async fn run(
    world: World,
    store: Store,
    metrics: Arc<Metrics>,
    settings: Reloaded<Settings>,
    running: watch::Sender<Option<Arc<AutoBackups>>>,
    begins_with: String,
    inheritance: Inheritance,
) {
    let mut now = settings.get();
    loop {
        let Settings { http, backup } = &*now;
        let backups = Arc::new(AutoBackups::new(&world, &store, http, backup, &metrics, &begins_with, &inheritance));
        running.send_replace(Some(backups.clone()));
        let next = tokio::select! {
            biased;
            next = changed_settings(&settings, &now) => next,
            () = reload_on_request(&world, &settings, &backups) => unreachable!("requests are served forever"),
            () = backups.clone().watch() => unreachable!("backups are made forever"),
        };
        // Uploads with the old settings are cut off as in a crash. The new publisher finds what they have left in the
        // object store.
        store.archive().set_archives(next.backup.history.is_some()).await;
        now = next;
    }
}

/// Rereads the configuration file at once when a backup is requested, so that the backup uses the current settings.
/// Never returns.
async fn reload_on_request(world: &World, settings: &Reloaded<Settings>, backups: &AutoBackups) {
    let requests = &backups.job.reloads;
    loop {
        requests.wanted().await;
        let asked = requests.count();
        settings.refresh_now(world).await;
        if settings.get().backup == backups.job.settings {
            requests.serve(asked);
        }
    }
}

/// Waits until the settings differ from `now`. A changed comment in the file doesn't count.
async fn changed_settings(settings: &Reloaded<Settings>, now: &Arc<Settings>) -> Arc<Settings> {
    let mut next = settings.changed(now).await;
    while next.backup == now.backup {
        next = settings.changed(&next).await;
    }
    next
}
