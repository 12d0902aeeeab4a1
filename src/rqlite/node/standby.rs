//! What `-follow` adds to the start of a node.

use std::path::Path;

use super::Error;
use crate::backup::config;
use crate::backup::standby::Settings;
use crate::backup::{self, Auto};
use crate::config::Config;
use crate::objects::Http;
use crate::takeover::files::{self, Owner};
use crate::world::World;

pub(super) fn read_settings(world: &World, config: &Config, path: &Path) -> Result<Settings, Error> {
    if matches!(files::owner(&*world.disk, &config.data_dir), Ok(Owner::Rqlite | Owner::Changing)) {
        return Err(Error::Restore("-follow needs an empty data directory, but this one is rqlite's".into()));
    }
    Settings::read(world, path).map_err(|why| Error::Restore(format!("-follow: {why}")))
}

/// Lets the backups after a promotion go to the store that the standby follows, unless `-auto-backup` names another.
/// The store isn't [prepared](Auto::prepare), because it may be read-only.
pub(super) fn default_backups(world: &World, config: &mut Config) -> Result<Option<Auto>, Error> {
    let Some(path) = &config.follow else { return Ok(None) };
    read_settings(world, config, path)?;
    let warn = |why: &_| tracing::warn!("after a promotion, this node makes no backups: {why}");
    let Ok(backup) = config::backup(world, path).inspect_err(warn) else { return Ok(None) };
    config.auto_backup = Some(path.clone());
    let http = Http::new(world).map_err(backup::Error::Client)?;
    Ok(Some(Auto { http, backup: Some(backup), restore: None, prepared: None, recovered: Default::default() }))
}
