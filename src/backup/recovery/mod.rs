//! Recovers a database from an object store. `-auto-restore`, `-restore-from` and `-drill` all call [`recover`], so they can't disagree.
//!
//! ```text
//! newest whole backup ─► its cluster ─► that cluster's successor, if it has one ─► newest timeline
//!          └───────────────────────► whichever has the later log entry ◄─────────────────┘
//! ```
//!
//! A recovery never settles for an older state by itself: a cluster that has taken writes on top of it can't get the newer one back.
//! It fails, names the object that it needs, and says what else there is ([`alternatives`]).

mod clusters;
mod newest;
mod timeline;
mod whole;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;

use super::config::Restore;
use super::error::RestoreError;
use super::fetch::fetch;
use super::history::restorable::Restorable;
use super::history::restore::{self, Moment, Restored, Tell};
use super::identity::{self, Origin};
pub use super::target::{Source, Target};
use newest::Newest;
use rqlite_base::world::World;
use rqlite_base::world::disk::remove_all;
use rqlite_net::objects::{Bucket, Http};
use timeline::Timeline;
use whole::WholeBackup;

/// A database that was recovered.
#[derive(Clone, Debug)]
pub struct Recovered {
    pub path: PathBuf,
    pub source: Source,
    /// Describes the state for people.
    pub state: String,
    /// Everything that was written before this time, since 1970, is in the database. `None`: a backup of rqlite doesn't say it.
    pub until: Option<Duration>,
    /// What a cluster that begins with this database continues. `None`: the file's own checksum tells.
    pub(crate) origin: Option<Origin>,
    /// Reasons why the store may have a newer state all the same.
    pub doubts: Vec<String>,
}

/// Recovers the state that `settings` ask for. Works in `directory`, which is empty or doesn't exist yet. Reports progress to `tell`, and
/// adds the number of bytes that came from the store to `received`.
pub fn recover<'a>(
    world: &'a World,
    http: &'a Http,
    settings: &'a Restore,
    directory: &'a Path,
    received: &'a mut u64,
    tell: Tell<'a>,
) -> BoxFuture<'a, Result<Recovered, RestoreError>> {
    Box::pin(async move {
        let bucket: Arc<dyn Bucket> = settings.place.open(http)?.into();
        let mut recovery = Recovery { world, bucket: &bucket, settings, directory, received, tell };
        let only = match &settings.at {
            Target::Moment(moment) => return recovery.moment(moment).await,
            Target::Only(Source::Backup) => {
                return recovery.backup(whole::find(&*bucket, settings).await?.as_ref()).await;
            }
            Target::Only(source) => Some(*source),
            Target::Latest => None,
        };
        let newest = Newest::find(&*bucket, settings, &mut *recovery.tell).await?;
        let Newest { backup, timeline, .. } = &newest;
        let recovered = match (only.unwrap_or(newest.source), timeline) {
            (Source::Archive, None) => return Err(RestoreError::NotFound("there is none".into())),
            (Source::Archive, Some(timeline)) => recovery.archive(timeline).await?,
            (Source::Backup, _) => match (recovery.backup(backup.as_ref()).await, timeline) {
                (Err(why), Some(timeline)) if newest.are_equal => {
                    (recovery.tell)(&format!("{why}; the log archive has the same state"));
                    remove_all(&*world.disk, directory)?;
                    let context = format!("{why}; and from the log archive");
                    recovery.archive(timeline).await.map_err(|error| RestoreError::context(context, error))?
                }
                (recovered, _) => recovered?,
            },
        };
        let sha256 = backup.as_ref().and_then(WholeBackup::sha256).unwrap_or_default();
        let origin = timeline
            .as_ref()
            .map(|timeline| Origin { sha256, end: Some((timeline.line.name.clone(), timeline.end())) });
        Ok(Recovered { origin, doubts: newest.doubts, ..recovered })
    })
}

/// Whether the store has a log archive that a recovery would consider.
pub async fn has_archive(http: &Http, settings: &Restore) -> Result<bool, RestoreError> {
    let bucket = settings.place.open(http)?;
    Ok(Newest::find(&*bucket, settings, &mut |_| ()).await?.timeline.is_some())
}

/// An older state that may be recovered if the newest one can't.
pub struct Alternative {
    pub(crate) target: Target,
    /// The value of `at` that asks for it, and what it is.
    at: String,
    state: String,
}

impl fmt::Display for Alternative {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"at\": \"{}\" gives {}", self.at, self.state)
    }
}

/// Returns what else the store has after a recovery of the newest state has failed, the newest first.
pub fn alternatives<'a>(world: &'a World, http: &'a Http, settings: &'a Restore) -> BoxFuture<'a, Vec<Alternative>> {
    Box::pin(async move {
        let (Target::Latest, Ok(bucket)) = (&settings.at, settings.place.open(http)) else { return Vec::new() };
        let bucket: Arc<dyn Bucket> = bucket.into();
        let newest = Newest::find(&*bucket, settings, &mut |_| ()).await.ok();
        let mut found = Vec::new();
        if newest.as_ref().is_none_or(|newest| newest.source == Source::Archive)
            && let Ok(Some(backup)) = whole::find(&*bucket, settings).await
            && backup.labels.is_some()
        {
            let index = backup.state().map_or(0, |state| state.changed.1);
            let state = backup.describe(&settings.place);
            found.push((index, Alternative { target: Target::Only(Source::Backup), at: "backup".into(), state }));
        }
        if let Some(Newest { timeline: Some(timeline), source, .. }) = &newest
            && let Ok(restorable) = Restorable::find(world, &bucket, &timeline.line).await
            && let Some((index, time)) = restorable.stretches.last().map(|stretch| stretch.last)
            && (*source == Source::Backup || index < timeline.highest)
        {
            let line = timeline.line.name.clone();
            let (at, state) =
                (format!("{line}/{index}"), format!("the state of {}", rqlite_base::go::time::rfc3339(Some(time))));
            found.push((index, Alternative { target: Target::Moment(Moment::Entry { line, index }), at, state }));
        }
        found.sort_by_key(|(index, _)| std::cmp::Reverse(*index));
        found.into_iter().map(|(_, alternative)| alternative).collect()
    })
}

/// Adds to the reason for a failure what the operator can do.
pub fn advise(error: RestoreError, alternatives: &[Alternative]) -> RestoreError {
    if alternatives.is_empty() {
        return error;
    }
    let alternatives = alternatives.iter().map(Alternative::to_string).collect();
    RestoreError::WithAlternatives { source: Box::new(error), alternatives }
}

struct Recovery<'a> {
    world: &'a World,
    bucket: &'a Arc<dyn Bucket>,
    settings: &'a Restore,
    directory: &'a Path,
    received: &'a mut u64,
    tell: Tell<'a>,
}

impl Recovery<'_> {
    async fn backup(&mut self, backup: Option<&WholeBackup>) -> Result<Recovered, RestoreError> {
        let Restore { place, latest, cluster, .. } = self.settings;
        let missing = |which: &str| Err(RestoreError::NotFound(format!("there is no {place} {which}")));
        let name = match backup {
            Some(backup) => &backup.name,
            None if !cluster.is_empty() => return missing(&format!("of cluster {cluster}")),
            None if *latest => return missing("with a time in its name"),
            // The store's own error follows.
            None => place.name(),
        };
        if let Some(labels) = backup.and_then(|backup| backup.labels.as_ref()) {
            (self.tell)(&format!("{name} is {}", identity::describe(place, labels)));
        }
        self.world.disk.create_dir(self.directory)?;
        let path = self.directory.join("backup.sqlite");
        let fetched = fetch(self.world, &**self.bucket, name, Some(&path), self.received).await;
        let labels = fetched.map_err(|error| match backup {
            Some(_) => error.into(),
            None => RestoreError::context(format!("there is no {place}"), error),
        })?;
        let state = format!("{name}, {}", identity::describe(place, &labels));
        let until = identity::time(&labels);
        Ok(Recovered { path, source: Source::Backup, state, until, origin: None, doubts: Vec::new() })
    }

    /// Recovers the end of a timeline.
    async fn archive(&mut self, timeline: &Timeline) -> Result<Recovered, RestoreError> {
        let (line, index) = (&timeline.line, timeline.last.clone()?.index);
        (self.tell)(&format!("the log archive of cluster {} reaches to {}/{index}", timeline.cluster, line.name));
        let restored = restore::replay(self.world, self.bucket, line, index, self.directory, self.received, self.tell);
        restored.await.map(from_archive)
    }

    async fn moment(&mut self, moment: &Moment) -> Result<Recovered, RestoreError> {
        let place = &self.settings.place;
        restore::restore_from(self.world, self.bucket, place, moment, self.directory, self.received, self.tell)
            .await
            .map(from_archive)
    }
}

fn from_archive(Restored { path, line, index, time }: Restored) -> Recovered {
    let state = format!("the state of line {line} after log entry {index}");
    Recovered { path, source: Source::Archive, state, until: Some(time), origin: None, doubts: Vec::new() }
}
