//! Hooks through which the simulation reaches into a running node. The simulation uses them to make the node take rare
//! code paths more often, and to check the node after each applied entry.

use std::ops::RangeInclusive;

use super::Event;

/// A callback that returns the term in which the node would now answer a weak read from its lease; `None` if it has no
/// valid lease.
pub type LeaseTerm = Box<dyn Fn() -> Option<u64> + Send + Sync>;

/// How a node came to the state after an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// It has applied the entry.
    Applied,
    /// The node found the state on its disk at startup, or received it from another node.
    Restored,
}

/// What the simulation can see of a node right after a log entry was applied.
pub struct Look<'a> {
    pub index: u64,
    pub origin: Origin,
    /// The writer's connection, only for reading.
    pub connection: &'a rusqlite::Connection,
    /// Encodes the replicated state that isn't in the database, as in `db.state`.
    pub state: &'a dyn Fn() -> Vec<u8>,
    /// Id of the load in progress, if there is one.
    pub open_load: Option<u64>,
}

/// The hooks. They do nothing in production.
pub trait Chaos: Send + Sync {
    /// Whether to take the rare path `name` this time. The node must work correctly either way.
    fn should_inject(&self, name: &'static str) -> bool;

    /// Called on the writer's lane after an entry was applied. Also called when a start or a snapshot restores the
    /// state after an entry.
    fn applied(&self, _look: &Look<'_>) {}

    /// Called instead of [`Chaos::applied`] during point-in-time recovery, which doesn't change the node's own
    /// database.
    fn restored(&self, _look: &Look<'_>) {}

    /// Called before an entry is appended to the log. `previous` is the term of the preceding entry.
    fn appended(&self, _index: u64, _term: u64, _previous: Option<u64>, _payload: &[u8]) {}

    /// Called with the ids of all members when a leader knows that the entry at `index`, which changes them, is
    /// committed. That may be long before any node has applied it.
    fn committed_members(&self, _index: u64, _ids: &[&str]) {}

    /// Called after a batch of changes to the log. If the node restarted now, the index after its last entry would have
    /// to be in `next`: the log must have all durable entries, and no entry that wasn't written.
    fn logged(&self, _next: RangeInclusive<u64>) {}

    /// Called at each start, with a callback that reports the read lease.
    fn opened(&self, _lease: LeaseTerm) {}

    /// Called with the [name](Event::name) of a rare event that has just happened. The node calls it only through
    /// [`Chaos::note`].
    fn reached(&self, _what: &'static str) {}

    /// Reports that a rare `event` has just happened.
    fn note(&self, event: Event) {
        self.reached(event.name());
    }

    /// Returns the fingerprint of this node's SQLite. `real` is the program's real fingerprint, which the simulation
    /// may replace.
    fn engine(&self, real: String) -> String {
        real
    }

    /// Returns the highest format version that this node knows. `real` is the program's real version, which the
    /// simulation may replace.
    fn level(&self, real: u32) -> u32 {
        real
    }

    /// Called when this node finds that it leads in `term`.
    fn leads(&self, _term: u64) {}
}
