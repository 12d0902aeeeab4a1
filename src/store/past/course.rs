//! The replays of an undo. They leave out the last requests of an entry, or the writes that the undo has selected, or
//! they are watched.

use std::path::Path;

use super::archive::Archived;
use super::narrowing::Narrower;
use super::replay::Replay;
use super::watching::Watched;
use crate::Error;
use rqlite_base::world::World;
use rqlite_db::command::{first_requests, needs_file};
use rqlite_db::database::Fault;
use rqlite_db::past::DatabaseFile;

pub use super::narrowing::{Narrowed, Narrowing};
pub use super::watching::Watch;

/// The first `requests` of the queued requests that share the entry at `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartOfEntry {
    pub index: u64,
    pub requests: usize,
}

/// How a replay differs from an ordinary one. By default, it doesn't.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Course {
    /// The part of its last entry with which the replay ends.
    pub part: Option<PartOfEntry>,
    pub narrowing: Option<Narrowing>,
    pub watch: Option<Watch>,
}

impl Course {
    /// Returns the last state with which a replay up to the entry at `end` may begin.
    pub fn latest_start(&self, end: u64) -> u64 {
        let first = self.narrowing.as_ref().map(|narrowing| narrowing.first.index).or(self.part.map(|part| part.index));
        let first = first.or(self.watch.as_ref().map(|watch| watch.first));
        first.map_or(end, |first| end.min(first.saturating_sub(1)))
    }

    /// Lets a `replay` that works in `directory` take this course.
    pub fn steer(&self, world: &World, directory: &Path, replay: Replay) -> Steered {
        let way = match (self.narrowing.clone(), self.watch.clone()) {
            (Some(narrowing), _) => Way::Narrowed(Box::new(Narrower::new(world, directory, narrowing, replay))),
            (None, Some(watch)) => Way::Watched(Watched::new(replay, watch)),
            (None, None) => Way::Straight(replay),
        };
        Steered { way, part: self.part }
    }
}

/// A replay on its course.
pub struct Steered {
    way: Way,
    /// `None` once that entry was reached.
    part: Option<PartOfEntry>,
}

enum Way {
    Straight(Replay),
    Narrowed(Box<Narrower>),
    Watched(Watched),
}

impl Steered {
    /// Whether the replay ends early, before `entry`. A watched one does at a load that it can't apply. Another replay
    /// can then begin with the state after that load.
    pub fn ends_before(&self, entry: &Archived) -> bool {
        matches!(&self.way, Way::Watched(watched) if entry.index >= watched.watch.first)
            && entry.command.as_ref().is_some_and(needs_file)
    }

    pub async fn apply(&mut self, mut entry: Archived) -> Result<(), Error> {
        if let Some(part) = self.part.filter(|part| part.index == entry.index)
            && let Some(command) = entry.command.clone().and_then(|command| first_requests(command, part.requests))
        {
            entry.command = Some(command);
            self.part = None;
        }
        match &mut self.way {
            Way::Straight(replay) => replay.apply(entry).await,
            Way::Narrowed(narrower) => narrower.apply(entry).await,
            Way::Watched(watched) => Box::pin(watched.apply(entry)).await,
        }
    }

    /// Ends the replay, and returns the database.
    pub async fn finish(self) -> Result<(DatabaseFile, Option<Narrowed>), Error> {
        if let Some(PartOfEntry { index, .. }) = self.part {
            return Err(Error::Replay(Fault(format!(
                "the requests in log entry {index} can't be told apart any more"
            ))));
        }
        match self.way {
            Way::Straight(replay) => Ok((replay.finish().await?, None)),
            Way::Narrowed(narrower) => narrower.finish().await.map(|(file, narrowed)| (file, Some(narrowed))),
            Way::Watched(watched) => Ok((Box::pin(watched.finish()).await?, None)),
        }
    }
}
