//! What a publisher knows about the results of its duties. Health, `/status` and the keeper of the manifest read it.

use std::time::Duration;

use super::prefix::Heartbeat;
use super::publish::Capabilities;

/// Longest wait for a quorum, or for the end of a load.
pub(crate) const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);

/// What a publisher does beside its uploads. Each has its own last result, so that one's failure neither hides nor outlasts another's.
#[derive(Clone, Copy)]
pub enum Duty {
    /// Reading objects back, and looking for gaps.
    Check,
    /// Retention.
    Removal,
}

/// The status that both jobs share. Times are since 1970.
#[derive(Clone, Default)]
pub(crate) struct Health {
    /// When this node began to publish, if it leads now.
    pub begun: Option<Duration>,
    /// When the store was last known to have everything.
    pub complete_at: Option<Duration>,
    /// Why the last upload has failed.
    pub error: Option<String>,
    /// Whether it has failed because the store is full.
    pub is_full: bool,
    /// The same as `error` for each [`Duty`].
    pub duty_errors: [Option<String>; 2],
    /// Whether the store enforces the conditions of all kinds of writes. `None` until they have been tried.
    pub enforces_conditions: Option<bool>,
    /// Whether this leader has seen that another cluster owns the prefix, and is running.
    pub has_seen_owner: bool,
    /// `None` until the store was tested.
    pub capabilities: Option<Capabilities>,
    /// Names of the newest objects in the store, as long as this node leads.
    pub newest: Vec<String>,
    /// The ownership heartbeat beside them, if there is one.
    pub heartbeat: Option<Heartbeat>,
}

impl Health {
    /// Checks after each round that a node that doesn't lead monitors nothing: what it remembers belongs to an earlier term. In
    /// production, stopping the node would do more harm than this mistake.
    pub(crate) fn check(&self) {
        let is_idle = self.newest.is_empty() && self.heartbeat.is_none();
        debug_assert!(self.begun.is_some() || is_idle, "a node that doesn't publish monitors {:?}", self.newest);
    }
}
