//! Checks whether a node's own state is fresh enough for a read.
//!
//! Source: `docs/reference/http.md`; rqlite `store/store.go` `isStaleRead`.

use std::time::Duration;

use super::consistency::Consistency;
use rqlite_base::world::UnixTime;

/// The maximum staleness that a client accepts, from its parameters `freshness` and `freshness_strict`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    pub max_age: Duration,
    pub is_strict: bool,
}

/// What a node that doesn't lead knows about the age of its own state.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Age {
    /// Time since the node last heard from its leader; `None` if it never has.
    pub silent: Option<Duration>,
    /// Whether the node knows of committed entries that it has not applied yet.
    pub is_behind: bool,
    /// When the last entry was proposed, by the leader's clock, and when it was applied, by this node's clock. Both
    /// count from 1970.
    pub proposed_at: Option<UnixTime>,
    pub applied_at: Option<UnixTime>,
}

impl Age {
    /// Whether the state is older than the client allows.
    pub(crate) fn is_stale(&self, freshness: Freshness) -> bool {
        if self.silent.is_none_or(|silent| silent > freshness.max_age) {
            return true;
        }
        match (freshness.is_strict && self.is_behind, self.proposed_at, self.applied_at) {
            (true, Some(proposed), Some(applied)) => applied.since(proposed) > freshness.max_age,
            _ => false,
        }
    }
}

impl Consistency {
    /// Whether this node's own state is older than the client allows. A node with a valid read lease is never stale. A
    /// leader without a lease counts from the last time that a quorum answered it. That doesn't hold while it transfers
    /// leadership, because another node may already lead and have accepted writes.
    pub fn is_stale(&self, freshness: Freshness) -> bool {
        if freshness.max_age.is_zero() || self.leadership.has_read_lease() {
            return false;
        }
        if let Some(reads) = *self.standby.borrow() {
            return self.core.world.clock.now().since(reads.current_at) > freshness.max_age;
        }
        let is_behind = {
            let state = self.core.raft.state();
            state.applied() < state.cluster_committed()
        };
        let (proposed_at, applied_at) = {
            let observed = self.core.observed.get();
            (observed.proposed_at, observed.applied_at)
        };
        Age {
            silent: self.leadership.confirmed_ago().or_else(|| self.leadership.last_contact()),
            is_behind,
            proposed_at,
            applied_at,
        }
        .is_stale(freshness)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_as_fresh_as_was_asked_for() {
        let ms = Duration::from_millis;
        let at = UnixTime::from_millis;
        let near = Age { silent: Some(ms(50)), ..Age::default() };
        let behind = Age { is_behind: true, proposed_at: Some(at(1_000)), applied_at: Some(at(1_300)), ..near };
        check(Age::default(), 1_000_000, false, true);
        check(near, 100, false, false);
        check(near, 50, false, false);
        check(near, 49, false, true);
        check(near, 100, true, false);
        check(behind, 100, false, false);
        check(behind, 100, true, true);
        check(behind, 300, true, false);
        check(Age { is_behind: false, ..behind }, 100, true, false);
        // This node's clock is behind the leader's.
        check(Age { applied_at: Some(at(900)), ..behind }, 100, true, false);

        #[track_caller]
        fn check(age: Age, most_ms: u64, is_strict: bool, want: bool) {
            let freshness = Freshness { max_age: Duration::from_millis(most_ms), is_strict };
            assert_eq!(age.is_stale(freshness), want, "{age:?} {freshness:?}");
        }
    }
}
