//! A replay that tells somebody how its entries change rows.

use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;

use super::archive::Archived;
use super::replay::Replay;
use crate::Error;
use rqlite_db::changes::Change;
use rqlite_db::past::DatabaseFile;

/// The changes are passed on after this many entries, or this many bytes of commands.
const ENTRIES_MAX: usize = 1024;
const BYTES_MAX: usize = 4 << 20;

/// Takes the changes of rows that a replay makes.
pub(crate) trait Watcher: Send + Sync {
    /// Takes some `changes`, all of which belong to these `entries`. Both are in the order of the log.
    fn see<'a>(&'a self, entries: &'a [Archived], changes: Vec<Change>) -> BoxFuture<'a, Result<(), Error>>;
}

/// Who watches a replay, and from which entry on.
#[derive(Clone)]
pub struct Watch {
    pub(crate) first: u64,
    pub(crate) watcher: Arc<dyn Watcher>,
}

impl PartialEq for Watch {
    fn eq(&self, other: &Self) -> bool {
        self.first == other.first && Arc::ptr_eq(&self.watcher, &other.watcher)
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a watch from entry {}", self.first)
    }
}

pub(super) struct Watched {
    replay: Replay,
    pub watch: Watch,
    /// The entries whose changes haven't been passed on, and the size of their commands.
    entries: Vec<Archived>,
    bytes: usize,
}

impl Watched {
    pub(super) fn new(replay: Replay, watch: Watch) -> Self {
        Self { replay, watch, entries: Vec::new(), bytes: 0 }
    }

    pub(super) async fn apply(&mut self, entry: Archived) -> Result<(), Error> {
        if entry.index == self.watch.first {
            self.replay.watch_changes().await?;
        }
        if entry.index >= self.watch.first {
            self.bytes += entry.command.as_ref().map_or(0, |command| command.len());
            self.entries.push(entry.clone());
        }
        self.replay.apply(entry).await?;
        if self.entries.len() < ENTRIES_MAX && self.bytes < BYTES_MAX { Ok(()) } else { self.pass_on().await }
    }

    async fn pass_on(&mut self) -> Result<(), Error> {
        while !self.entries.is_empty() {
            match self.replay.watched_changes().await? {
                changes if changes.is_empty() => (self.entries, self.bytes) = (Vec::new(), 0),
                changes => self.watch.watcher.see(&self.entries, changes).await?,
            }
        }
        Ok(())
    }

    pub(super) async fn finish(mut self) -> Result<DatabaseFile, Error> {
        self.pass_on().await?;
        self.replay.finish().await
    }
}
