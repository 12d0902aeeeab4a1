//! The rule by which a recovery chooses its source, and what it means for a running cluster.

use serde::Serialize;

use super::history::Writes;
use super::record::{Record, Source, Status};
use rqlite_store::ids::ClusterId;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict<'a> {
    Take(&'a Source),
    /// This source has had all writes, but its newest objects are missing.
    Incomplete(&'a Source),
    /// Each of these sources has writes that the others lack.
    Ask(Vec<&'a Source>),
    /// Nothing was uploaded.
    Empty,
}

/// What a recovery would do with the writes of a running cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    /// It has every write that the store has.
    Current,
    /// Another cluster has all its writes, and more.
    Behind,
    /// A recovery would refuse to choose.
    Conflict,
    SetAside,
}

/// Applies the rule to `sources`.
pub(crate) fn decide<'a>(sources: impl Iterator<Item = &'a Source>) -> Verdict<'a> {
    let mut sources: Vec<&Source> = sources.filter(|source| source.reached.is_some()).collect();
    // Of several sources with all writes, any would do. The last cluster has the newest keys, and its full backup needs
    // no replay.
    let clusters: Vec<_> = sources.iter().map(|source| &source.cluster).collect();
    sources.sort_by_key(|source| {
        (clusters.iter().position(|cluster| **cluster == source.cluster), source.reached, source.timeline().is_none())
    });
    let has_all = |writes: Writes| sources.iter().all(|source| writes.contains(&source.uploaded()));
    if let Some(source) = sources.iter().rfind(|source| source.restorable().is_some_and(has_all)) {
        return Verdict::Take(source);
    }
    match ends(sources) {
        ends if ends.is_empty() => Verdict::Empty,
        ends if ends.len() == 1 => Verdict::Incomplete(ends[0]),
        ends => Verdict::Ask(ends),
    }
}

/// Returns those `sources` that no other one contains. Of equal sources, a timeline is preferred, which says more about
/// its writes.
pub(crate) fn ends(mut sources: Vec<&Source>) -> Vec<&Source> {
    sources.sort_by_key(|source| (source.found.is_none(), source.timeline().is_none()));
    let mut ends: Vec<&Source> = Vec::new();
    for source in sources {
        if !ends.iter().any(|end| end.uploaded().contains(&source.uploaded())) {
            ends.retain(|end| !source.uploaded().contains(&end.uploaded()));
            ends.push(source);
        }
    }
    ends
}

impl Record {
    /// Returns the open sources that have a write which `writes` lack.
    pub(crate) fn beyond(&self, writes: &Writes) -> Vec<&Source> {
        self.open().filter(|source| !writes.contains(&source.uploaded())).collect()
    }

    /// Returns the role of `cluster`, whose database has these `writes`.
    pub(crate) fn role(&self, cluster: &ClusterId, writes: &Writes) -> Role {
        // Copies of a disk share the id, so a source is this cluster's own only if the database has its writes.
        if self
            .sources_of(cluster)
            .any(|source| source.status == Status::SetAside && writes.contains(&source.announced()))
        {
            return Role::SetAside;
        }
        match ends(self.beyond(writes))[..] {
            [] => Role::Current,
            [other] if other.uploaded().contains(writes) => Role::Behind,
            _ => Role::Conflict,
        }
    }

    /// Returns the source that makes the choice of `source`'s cluster stale: one that has followed it, or was promoted
    /// over it.
    pub(crate) fn successor(&self, source: &Source) -> Option<&Source> {
        let writes = source.uploaded();
        let others =
            self.sources.iter().filter(|other| other.cluster != source.cluster && other.status != Status::SetAside);
        others.filter(|other| other.reached.is_some()).rfind(|other| {
            let has_more = other.uploaded().contains(&writes) && !writes.contains(&other.uploaded());
            has_more || other.chosen.as_ref() == Some(&source.cluster) || source.status != Status::Open
        })
    }
}
