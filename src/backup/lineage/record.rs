//! The record of all sources. `docs/reference/archive-format.md` describes how it is stored.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::history::{History, Writes};
use rqlite_store::ids::{ClusterId, ProcessId, RunId, TimelineId};
use rqlite_store::origin::Origin;
use rqlite_store::points::{EntryId, Mark};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// In the order in which they began.
    #[serde(rename = "lines")]
    pub sources: Vec<Source>,
    /// The highest sequence number of a full backup.
    pub number: u64,
    /// The clusters that have had backups in this location, and have found all of them gone.
    pub began_anew: BTreeSet<ClusterId>,
    /// The clusters that have seen another cluster make the full backups.
    pub ran_beside: BTreeSet<ClusterId>,
    /// Whether the cluster that has last made the full backups had `adopt` set. For the next cluster, that setting is
    /// then a leftover, and no decision.
    pub has_adopted: bool,
    /// The clusters whose own `adopt` is a leftover, because they have made the full backups with it.
    pub adopters: BTreeSet<ClusterId>,
    /// For each cluster, the last stop that has begun while the log archive lacked writes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub stops: BTreeMap<ClusterId, Stop>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Source {
    pub cluster: ClusterId,
    pub place: Place,
    pub status: Status,
    pub history: History,
    /// The process that has recorded the history.
    #[serde(deserialize_with = "rqlite_store::ids::unchecked")]
    pub writer: ProcessId,
    /// A change that the object store has had. If the objects end before it, some are lost.
    pub reached: Option<EntryId>,
    /// What the names of the newest full backup and of the next one begin with: the digits of a time, or nothing.
    pub backups: Vec<String>,
    /// The cluster that a person has chosen as the predecessor of this one.
    pub chosen: Option<ClusterId>,
    /// What the object store has now.
    #[serde(skip)]
    pub found: Option<Found>,
}

/// What the last leader of a cluster has had when it stopped.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Stop {
    /// The id of that node.
    pub node: String,
    /// The last write of a client, and the entry with which the last segment ends.
    pub write: Option<Mark>,
    pub end: EntryId,
}

/// Where the objects of a source are.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Place {
    Timeline(TimelineId),
    /// Full backups under the name that the settings give.
    Backups,
    /// Full backups under `NAME.CLUSTER`.
    SideBackups,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Status {
    Open,
    /// A later source has all its writes, so nobody looks at its objects. Its cluster opens it again before an upload.
    Closed,
    SetAside,
}

/// The end of a source's objects.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Found {
    pub last: EntryId,
    /// The checksum of a full backup.
    pub sha256: Option<String>,
}

impl Source {
    pub(crate) fn new(cluster: ClusterId, place: Place) -> Self {
        Self {
            history: History::unknown(RunId::from(&cluster)),
            cluster,
            place,
            status: Status::Open,
            writer: ProcessId::default(),
            reached: None,
            backups: Vec::new(),
            chosen: None,
            found: None,
        }
    }

    pub(crate) fn timeline(&self) -> Option<&TimelineId> {
        if let Place::Timeline(timeline) = &self.place { Some(timeline) } else { None }
    }

    /// Notes that this source isn't from the log of the node that runs now, so that their indexes are never compared. A
    /// recorded source needs no such note, because its runs show that. Returns whether anything has changed.
    pub(crate) fn mark_as_of_other_log(&mut self) -> bool {
        let is_due = self.writer.is_empty() && self.history.log.stands_for(&self.cluster);
        if is_due {
            self.history.log = RunId::parse(&format!("{}other", self.cluster)).expect("these are letters and digits");
        }
        is_due
    }

    /// Returns the writes that were uploaded, even if their objects are lost.
    pub(crate) fn uploaded(&self) -> Writes {
        self.reached.map_or_else(Writes::default, |entry| self.history.at(entry))
    }

    /// Returns the writes that were uploaded, or may be on their way.
    pub(crate) fn announced(&self) -> Writes {
        self.history.at(self.history.known.max(self.reached.unwrap_or_default()))
    }

    /// Returns the writes that a recovery would get from this source.
    pub(crate) fn restorable(&self) -> Option<Writes> {
        Some(self.history.at(self.found.as_ref()?.last))
    }

    /// Returns the [`Origin::marks`] of a cluster that is recovered from this source.
    pub(crate) fn marks(&self) -> Vec<Mark> {
        self.found.as_ref().map_or_else(Vec::new, |found| self.history.marks(found.last))
    }
}

impl Record {
    pub(crate) fn open(&self) -> impl DoubleEndedIterator<Item = &Source> + Clone {
        self.sources.iter().filter(|source| source.status == Status::Open)
    }

    pub(crate) fn sources_of(&self, cluster: &ClusterId) -> impl DoubleEndedIterator<Item = &Source> + Clone {
        self.sources.iter().filter(move |source| source.cluster == *cluster)
    }

    /// Whether `cluster` has sources, and a person has set all of them aside.
    pub(crate) fn is_set_aside(&self, cluster: &ClusterId) -> bool {
        let mut sources = self.sources_of(cluster).peekable();
        sources.peek().is_some() && sources.all(|source| source.status == Status::SetAside)
    }

    /// Returns the last source that has had full backups under the name in the settings.
    pub(crate) fn last_named(&self) -> Option<&Source> {
        self.sources.iter().rfind(|source| source.place == Place::Backups && source.reached.is_some())
    }

    pub(crate) fn source_of(&self, timeline: &TimelineId) -> Option<&Source> {
        self.sources.iter().find(|source| source.timeline() == Some(timeline))
    }

    pub(crate) fn position(&self, cluster: &ClusterId, place: &Place) -> Option<usize> {
        self.sources.iter().rposition(|source| source.cluster == *cluster && source.place == *place)
    }

    /// Returns the writes with which a cluster of this `origin` has begun.
    pub(crate) fn inherited(&self, origin: &Origin) -> Writes {
        let mut writes = if origin.marks.is_empty() { self.look_up(origin) } else { Writes::up_to(&origin.marks) };
        for source in self.sources.iter().rev() {
            let uploaded = source.uploaded();
            if uploaded.last.is_some() && writes.contains(&uploaded) {
                writes.absorb(&uploaded);
            }
        }
        writes
    }

    /// Finds the state that an origin names only by a recovery point, or by the checksum of a file.
    fn look_up(&self, origin: &Origin) -> Writes {
        let of_point = origin.end.as_ref().and_then(|end| {
            let source = self.source_of(&end.timeline)?;
            Some(source.history.at(EntryId { term: source.reached?.term, index: end.index }))
        });
        let is_file = |found: &Found| found.sha256.as_ref() == Some(&origin.sha256);
        let of_file =
            self.sources.iter().find(|source| source.found.as_ref().is_some_and(is_file)).and_then(Source::restorable);
        match (of_point, of_file) {
            (Some(point), Some(file)) if !point.contains(&file) => file,
            (Some(writes), _) | (None, Some(writes)) => writes,
            // Data from elsewhere counts as a write, so that no cluster without it is taken instead.
            (None, None) => {
                let (name, index) =
                    origin.end.as_ref().map_or((origin.sha256.as_str(), 0), |end| (end.timeline.as_str(), end.index));
                let run = RunId::parse(&name.chars().filter(char::is_ascii_alphanumeric).take(16).collect::<String>());
                Writes::up_to(run.map(|run| Mark { run, entry: EntryId { term: 0, index } }).as_slice())
            }
        }
    }
}
