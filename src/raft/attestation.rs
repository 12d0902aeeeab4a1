//! Lets the nodes of a cluster verify that they have the same data (`docs/design/attestation.md`).
//!
//! Each node keeps a running digest over the result of every statement, and over the content of the pages that the
//! leader asks it to inspect. The digest is part of the replicated state, so checkpoints and snapshots include it. If
//! an entry has a different effect on two nodes, their digests differ from that entry on. The leader asks all nodes for
//! their digest after the same entry, and compares the answers. The results of this comparison are the leader's
//! *findings*, which it sends to the followers with each append.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use super::response::Response;
use super::types::proto;
use rqlite_db::value::StatementResult;

pub use proto::Findings;

/// SHA-256 of everything that a node has computed.
pub type Digest = [u8; 32];

/// The first format version that has digests.
pub const FORMAT_VERSION_MIN: u32 = 3;

/// The first format version in which the digest is reset when a load or a boot replaces the database.
pub(crate) const FORMAT_VERSION_OF_RESTARTS: u32 = 8;

/// The digest before the first entry that is covered.
pub const INITIAL_DIGEST: Digest = [0; 32];

/// Number of recent entries whose digests are kept. A history is needed because a node may already have applied later
/// entries when the leader asks for a digest.
const RECENT_MAX: usize = 1024;

/// The digest after the entry at `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexedDigest {
    pub index: u64,
    pub digest: Digest,
}

/// The latest digests of this node, and the leader's findings. Cloning is cheap.
#[derive(Clone, Default)]
pub struct Attestation(Arc<Mutex<Digests>>);

#[derive(Default)]
struct Digests {
    recent: VecDeque<IndexedDigest>,
    /// The digest that the leader asks for.
    wanted: Option<IndexedDigest>,
    findings: Findings,
    /// Whether this node has given up its damaged database.
    needs_database: bool,
}

impl Attestation {
    /// Records digests of this node, in the order of their entries.
    pub(crate) fn record(&self, marks: &[IndexedDigest]) {
        let mut state = self.state();
        let index = state.findings.wanted;
        state.wanted = marks.iter().find(|mark| mark.index == index).copied().or(state.wanted);
        let excess = (state.recent.len() + marks.len()).saturating_sub(RECENT_MAX).min(state.recent.len());
        state.recent.drain(..excess);
        state.recent.extend(marks);
    }

    /// Forgets all recorded digests, because they belong to a database that has been replaced.
    pub(crate) fn restart(&self) {
        let mut state = self.state();
        state.recent.clear();
        state.wanted = None;
    }

    /// The latest digest.
    pub fn last(&self) -> Option<IndexedDigest> {
        self.state().recent.back().copied()
    }

    /// The oldest digest that is still known, from the entry at `index` on.
    pub fn first_from(&self, index: u64) -> Option<IndexedDigest> {
        self.state().recent.iter().find(|mark| mark.index >= index).copied()
    }

    /// The digest that the leader asks for, if this node has it.
    pub fn wanted(&self) -> Option<IndexedDigest> {
        let state = self.state();
        state.wanted.filter(|mark| mark.index == state.findings.wanted)
    }

    /// Returns the result of the leader's comparisons.
    pub fn findings(&self) -> Findings {
        self.state().findings.clone()
    }

    /// Returns the findings that this node sends to its followers while it leads.
    pub(crate) fn findings_to_send(&self) -> Findings {
        let state = self.state();
        Findings { needs_database: state.needs_database, ..state.findings.clone() }
    }

    pub(crate) fn set_needs_database(&self, needs_database: bool) {
        self.state().needs_database = needs_database;
    }

    /// Stores the findings from a message of the leader. A restarted leader hasn't compared anything yet, so earlier
    /// results are kept where the message has none.
    pub(crate) fn receive_findings(&self, findings: Findings) {
        self.update(|known| {
            let before = std::mem::replace(known, findings);
            if known.equal_index == 0 {
                known.equal_index = before.equal_index;
                known.equal_ms = before.equal_ms;
                if known.different.is_empty() && before.undecided_since > 0 {
                    known.different = before.different;
                    known.undecided_since = before.undecided_since;
                }
            }
            if known.inspected_index == 0 {
                known.inspected_index = before.inspected_index;
                known.inspected_ms = before.inspected_ms;
            }
        });
    }

    /// Changes the findings. Only the leader does this.
    pub fn update(&self, change: impl FnOnce(&mut Findings)) {
        let mut state = self.state();
        let before = state.findings.wanted;
        change(&mut state.findings);
        let wanted = state.findings.wanted;
        if wanted != before {
            state.wanted = state.recent.iter().find(|mark| mark.index == wanted).copied();
        }
    }

    fn state(&self) -> parking_lot::MutexGuard<'_, Digests> {
        self.0.lock()
    }
}

/// Returns the digest after the entry at `index`, whose outcome is `response`. `loaded` is the checksum of the file
/// that was loaded last.
///
/// The digest doesn't include error messages, because another release may word them differently. It doesn't include
/// timings either.
pub(crate) fn after_entry(before: &Digest, index: u64, response: &Response, loaded: &str) -> Digest {
    let mut sha256 = Sha256::new_with_prefix(before);
    sha256.update(index.to_le_bytes());
    let Response::Executed(executed) = response else {
        if let Response::Vacuumed(vacuumed) = response {
            // Include the page counts, because two files with the same rows may still differ in their pages.
            let numbers = vacuumed.as_ref().map_or([0; 2], |vacuumed| [vacuumed.pages, vacuumed.free]);
            sha256.update(numbers.map(u32::to_le_bytes).as_flattened());
        }
        sha256.update(loaded);
        return sha256.finalize().into();
    };
    // The counts in the individual results aren't used. Their rowid can be left over from an earlier request, which a
    // node forgets when it restarts, so it may differ between healthy nodes.
    sha256.update(executed.counts.map(i64::to_le_bytes).as_flattened());
    sha256.update([u8::from(executed.error.is_some())]);
    let kind = |result: &StatementResult| match result {
        StatementResult::Write { .. } => b'w',
        StatementResult::Rows { .. } => b'r',
        StatementResult::Error(_) | StatementResult::ReadError(_) => b'e',
    };
    sha256.update(executed.results.iter().map(kind).collect::<Vec<_>>());
    sha256.finalize().into()
}

/// Extends the digest `before` by the content of a page.
pub(crate) fn with_page(before: &Digest, page: &[u8]) -> Digest {
    Sha256::new_with_prefix(before).chain_update(page).finalize().into()
}

impl From<IndexedDigest> for proto::Mark {
    fn from(mark: IndexedDigest) -> Self {
        Self { index: mark.index, digest: mark.digest.to_vec().into() }
    }
}

/// Shows the digest as hexadecimal digits.
impl fmt::Display for IndexedDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.digest.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl IndexedDigest {
    /// Converts another node's message; `None` if its digest has the wrong length.
    pub(crate) fn read(message: &proto::Mark) -> Option<Self> {
        Some(Self { index: message.index, digest: message.digest.as_ref().try_into().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use rqlite_db::execute::Executed;
    use rqlite_db::vacuum::Vacuumed;

    fn mark(index: u64) -> IndexedDigest {
        IndexedDigest { index, digest: [index as u8; 32] }
    }

    #[test]
    fn a_node_answers_with_the_digest_that_is_wanted() {
        let attestation = Attestation::default();
        attestation.record(&[mark(3), mark(4)]);
        assert_eq!((attestation.last(), attestation.wanted()), (Some(mark(4)), None));
        let want = |wanted| attestation.receive_findings(Findings { wanted, ..Findings::default() });
        want(3);
        assert_eq!(attestation.wanted(), Some(mark(3)));
        want(6);
        assert_eq!(attestation.wanted(), None);
        // The leader asks for an entry before this node has applied it, and many more follow at once.
        attestation.record(&[mark(5), mark(6)]);
        attestation.record(&(7..2000).map(mark).collect::<Vec<_>>());
        assert_eq!(attestation.wanted(), Some(mark(6)));
        assert_eq!(attestation.state().recent.len(), 1993);
        attestation.record(&[mark(2000)]);
        assert_eq!(attestation.state().recent.len(), RECENT_MAX);
        attestation.restart();
        assert_eq!((attestation.last(), attestation.wanted()), (None, None));
    }

    #[test]
    fn each_difference_changes_the_digest() {
        let write =
            |ms| StatementResult::Write { last_insert_id: 1, rows_affected: 1, elapsed: Duration::from_millis(ms) };
        let after = |index, counts, results: Vec<_>, error: Option<&str>| {
            let executed = Executed { results, error: error.map(Into::into), counts, ..Executed::default() };
            after_entry(&INITIAL_DIGEST, index, &Response::Executed(executed), "")
        };
        let usual = after(7, [1, 1], vec![write(0)], None);
        assert_eq!(after(7, [1, 1], vec![write(5)], None), usual);
        for (what, other) in [
            ("index", after(8, [1, 1], vec![write(0)], None)),
            ("rows", after(7, [2, 1], vec![write(0)], None)),
            ("id", after(7, [1, 2], vec![write(0)], None)),
            ("error", after(7, [1, 1], vec![StatementResult::Error("full".into())], None)),
            ("error of the request", after(7, [1, 1], vec![write(0)], Some("full"))),
            ("number", after(7, [1, 1], vec![write(0), write(0)], None)),
            ("before", after_entry(&[1; 32], 7, &Response::Executed(Executed::default()), "")),
        ] {
            assert_ne!(other, usual, "{what}");
        }
        let loaded = |sha256| after_entry(&INITIAL_DIGEST, 7, &Response::Done, sha256);
        assert_ne!(loaded("ab"), loaded("cd"));
        let vacuumed = |pages| {
            let vacuumed = Vacuumed { pages, ..Vacuumed::default() };
            after_entry(&INITIAL_DIGEST, 7, &Response::Vacuumed(Some(vacuumed)), "")
        };
        assert_ne!(vacuumed(7), vacuumed(8));
        let text = |text: &str| after(7, [0, 0], vec![StatementResult::Error(text.into())], None);
        assert_eq!(text("database is full"), text("the database is full"));
    }
}
