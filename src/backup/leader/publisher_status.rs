//! The latest results of a publisher's work. The health checks, `/status` and the manifest's `Keeper` read them.

use std::time::Duration;

use crate::access::pending_object::Capabilities;
use rqlite_base::world::UnixTime;

/// Longest wait for a quorum, or for the end of a load.
pub(crate) const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);

/// What a publisher does besides uploading. The last result of each duty is kept separately, so that the result of one
/// duty can neither hide nor prolong the failure of another.
#[derive(Clone, Copy)]
pub enum Upkeep {
    /// Reading objects back, and looking for gaps.
    Check,
    /// Looking for gaps in earlier timelines, which the newest state doesn't depend on.
    EarlierCheck,
    /// Removing what has expired (retention).
    Removal,
}

/// The status of a publisher, which has the same fields for full backups and for the log archive.
#[derive(Clone, Default)]
pub(crate) struct PublisherStatus {
    /// When this node began to publish, if it leads now.
    pub begun: Option<UnixTime>,
    /// When the object store was last known to have all writes.
    pub complete_at: Option<UnixTime>,
    /// Why the last upload has failed.
    pub error: Option<UploadError>,
    /// Whether the last upload has failed because the object store is full.
    pub is_full: bool,
    /// Whether somebody has removed one of the newest objects, and no round has succeeded since.
    pub has_lost_objects: bool,
    /// For each [`Upkeep`], why it has failed the last time.
    pub upkeep_errors: [Option<String>; 3],
    /// Whether the object store enforces the conditions of all kinds of writes. `None` until they have been tried.
    pub enforces_conditions: Option<bool>,
    /// `None` until the object store was tested.
    pub capabilities: Option<Capabilities>,
    /// Names of the newest objects in the object store, as long as this node leads.
    pub newest: Vec<String>,
}

/// Why an upload has failed, or doesn't make progress.
#[derive(Clone)]
pub(crate) struct UploadError {
    pub text: String,
    /// Whether a transfer is waiting for an unavailable object store. Such an error ends with the wait.
    pub is_outage: bool,
}

impl PublisherStatus {
    /// Whether this node leads, and its last round has succeeded.
    pub(crate) fn is_up_to_date(&self) -> bool {
        !self.newest.is_empty() && self.error.is_none()
    }

    /// Asserts after each round that a node that isn't the leader monitors no objects, because what it remembers
    /// belongs to an earlier term. This is only a debug assertion: in production, stopping the node would do more harm
    /// than the mistake.
    pub(crate) fn check(&self) {
        let is_idle = self.newest.is_empty();
        debug_assert!(self.begun.is_some() || is_idle, "a node that doesn't publish monitors {:?}", self.newest);
    }
}
