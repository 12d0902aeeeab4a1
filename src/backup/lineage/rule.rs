//! The rule by which a recovery chooses its line, and what it means for a running cluster.

use serde::Serialize;

use super::history::Writes;
use super::record::{Line, Record, Status};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict<'a> {
    Take(&'a Line),
    /// This line has had all writes, but its newest objects are missing.
    Incomplete(&'a Line),
    /// Each of these lines has writes that the others lack.
    Ask(Vec<&'a Line>),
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

/// Applies the rule to `lines`.
pub(crate) fn decide<'a>(lines: impl Iterator<Item = &'a Line>) -> Verdict<'a> {
    let mut lines: Vec<&Line> = lines.filter(|line| line.reached.is_some()).collect();
    // Of several lines with all writes, any would do. The last cluster has the newest keys, and its full backup needs no
    // replay.
    let clusters: Vec<_> = lines.iter().map(|line| &line.cluster).collect();
    lines.sort_by_key(|line| {
        (clusters.iter().position(|cluster| **cluster == line.cluster), line.reached, line.timeline().is_none())
    });
    let has_all = |writes: Writes| lines.iter().all(|line| writes.contains(&line.uploaded()));
    if let Some(line) = lines.iter().rfind(|line| line.restorable().is_some_and(has_all)) {
        return Verdict::Take(line);
    }
    match ends(lines) {
        ends if ends.is_empty() => Verdict::Empty,
        ends if ends.len() == 1 => Verdict::Incomplete(ends[0]),
        ends => Verdict::Ask(ends),
    }
}

/// Returns those `lines` that no other one contains. Of equal lines, a timeline is preferred, which says more about its
/// writes.
pub(crate) fn ends(mut lines: Vec<&Line>) -> Vec<&Line> {
    lines.sort_by_key(|line| (line.found.is_none(), line.timeline().is_none()));
    let mut ends: Vec<&Line> = Vec::new();
    for line in lines {
        if !ends.iter().any(|end| end.uploaded().contains(&line.uploaded())) {
            ends.retain(|end| !line.uploaded().contains(&end.uploaded()));
            ends.push(line);
        }
    }
    ends
}

impl Record {
    /// Returns the open lines that have a write which `writes` lack.
    pub(crate) fn beyond(&self, writes: &Writes) -> Vec<&Line> {
        self.open().filter(|line| !writes.contains(&line.uploaded())).collect()
    }

    /// Returns the role of `cluster`, whose database has these `writes`.
    pub(crate) fn role(&self, cluster: &str, writes: &Writes) -> Role {
        // Copies of a disk share the id, so a line is this cluster's own only if the database has its writes.
        if self.lines_of(cluster).any(|line| line.status == Status::SetAside && writes.contains(&line.announced())) {
            return Role::SetAside;
        }
        match ends(self.beyond(writes))[..] {
            [] => Role::Current,
            [other] if other.uploaded().contains(writes) => Role::Behind,
            _ => Role::Conflict,
        }
    }

    /// Returns the line that makes the choice of `line`'s cluster stale: one that has followed it, or was promoted over
    /// it.
    pub(crate) fn successor(&self, line: &Line) -> Option<&Line> {
        let writes = line.uploaded();
        let others =
            self.lines.iter().filter(|other| other.cluster != line.cluster && other.status != Status::SetAside);
        others.filter(|other| other.reached.is_some()).rfind(|other| {
            let has_more = other.uploaded().contains(&writes) && !writes.contains(&other.uploaded());
            has_more || other.chosen.as_ref() == Some(&line.cluster) || line.status != Status::Open
        })
    }
}
