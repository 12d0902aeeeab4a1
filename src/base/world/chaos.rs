//! Hooks for the simulation in a running node. It takes rare paths more often, and checks the node after each applied
//! entry.

use std::ops::RangeInclusive;

/// Returns the term in which a node would now answer a weak read without asking the others.
pub type LeaseTerm = Box<dyn Fn() -> Option<u64> + Send + Sync>;

/// How a node came to the state after an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// It has applied the entry.
    Applied,
    /// A start has found the state on the disk, or it has come from another node.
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

    /// Called instead of [`Chaos::applied`] during point-in-time recovery, which doesn't change the node's own database.
    fn restored(&self, _look: &Look<'_>) {}

    /// Called before an entry is appended to the log; `previous` is the term of the one before it.
    fn appended(&self, _index: u64, _term: u64, _previous: Option<u64>, _payload: &[u8]) {}

    /// Called after a batch of changes to the log. A start must now find its end in `next`: all durable entries, and none that weren't written.
    fn logged(&self, _next: RangeInclusive<u64>) {}

    /// Called at each start, with the means to look at the read lease at any time.
    fn opened(&self, _lease: LeaseTerm) {}

    /// Called when something rare has just happened. `sim/src/reached.rs` lists what must happen at least once in a
    /// long sweep.
    fn reached(&self, _what: &'static str) {}

    /// Returns the fingerprint of this node's SQLite. `real` is the one of the process.
    fn engine(&self, real: String) -> String {
        real
    }

    /// Returns the highest format version that this node knows. `real` is the one of the process.
    fn level(&self, real: u32) -> u32 {
        real
    }

    /// Called when this node finds that it leads in `term`.
    fn leads(&self, _term: u64) {}
}
