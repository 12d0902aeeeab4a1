//! Four ways to name an entry of the log: with its time, with its term, with its timeline, and with its run.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::ids::{InvalidId, RunId, TimelineId};
use rqlite_base::world::UnixTime;

/// A log entry, and when it was proposed. Values are ordered by their index first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DatedEntry {
    pub index: u64,
    pub time: UnixTime,
}

/// The id of a log entry. As in Raft, the entry with the later term is the later one, whatever the indexes are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct EntryId {
    pub term: u64,
    pub index: u64,
}

/// An entry of a timeline in the log archive. The default has an empty name, and stands for no timeline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TimelineEntry {
    pub timeline: TimelineId,
    pub index: u64,
}

impl TimelineEntry {
    /// Returns this entry, unless it stands for no timeline.
    pub fn known(&self) -> Option<Self> {
        (!self.timeline.is_empty()).then(|| self.clone())
    }
}

/// An entry of a run. It is stored as `RUN-TERM-INDEX`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Mark {
    pub run: RunId,
    pub entry: EntryId,
}

impl Mark {
    pub fn parse(text: &str) -> Option<Self> {
        let (run, entry) = text.split_once('-')?;
        let (term, index) = entry.split_once('-')?;
        Some(Self { run: RunId::parse(run)?, entry: EntryId { term: term.parse().ok()?, index: index.parse().ok()? } })
    }

    /// Whether a log with this entry has the `other` one too. Neither terms nor indexes ever decrease in a log.
    pub fn includes(&self, other: &Self) -> bool {
        self.run == other.run && self.entry.term >= other.entry.term && self.entry.index >= other.entry.index
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.run, self.entry.term, self.entry.index)
    }
}

impl TryFrom<String> for Mark {
    type Error = InvalidId;

    fn try_from(text: String) -> Result<Self, InvalidId> {
        Self::parse(&text).ok_or(InvalidId)
    }
}

impl From<Mark> for String {
    fn from(mark: Mark) -> Self {
        mark.to_string()
    }
}
