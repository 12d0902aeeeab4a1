//! Three ways to name an entry of the log: with its time, with its term, and with its timeline.

use rqlite_base::world::UnixTime;

/// A log entry, and when it was proposed. Values are ordered by their index first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DatedEntry {
    pub index: u64,
    pub time: UnixTime,
}

/// The id of a log entry. As in Raft, the entry with the later term is the later one, whatever the indexes are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    pub term: u64,
    pub index: u64,
}

/// An entry of a timeline in the log archive. The default has an empty name, and stands for no timeline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimelineEntry {
    pub timeline: String,
    pub index: u64,
}

impl TimelineEntry {
    /// Returns this entry, unless it stands for no timeline.
    pub fn known(&self) -> Option<Self> {
        (!self.timeline.is_empty()).then(|| self.clone())
    }
}
