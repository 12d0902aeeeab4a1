//! The part `history` of the settings.

use std::time::Duration;

use super::retention::tiers::Tiers;

/// Settings of the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveSettings {
    /// How often the leader uploads what was written.
    pub every: Duration,
    /// Retention period of recovery points. `None`: nothing is ever removed.
    pub keep: Option<Duration>,
    /// Which base backups are kept although they are older than `keep`.
    pub(crate) tiers: Tiers,
    /// Time between two base backups, while the database changes.
    pub(crate) base_every: Duration,
    /// A new base backup doesn't share objects that are older than this, but uploads their pages again.
    pub(crate) renew_after: Duration,
}
