//! The log archive, for point-in-time recovery (PITR): all writes, in the object store beside the full backups. From
//! it, the database can be restored as of any log entry.
//!
//! ```text
//! NAME.history/CLUSTER/TIMELINE/
//!     base/INDEX.TIME.LATEST.root.gz  the database after entry INDEX, with the replicated state as metadata
//!     base/INDEX.sqlite.gz            the same as one object, before format version 6
//!     pages/INDEX-RANDOM              the pages that roots refer to
//!     log/FIRST.gz                    applied entries from FIRST on
//!     proof/INDEX.txt                 a replay up to INDEX was equal to the base backup there
//!     kept/…, retired/…               older roots: those that stay, and those that are about to be removed
//! NAME.history/names/POINT.point      the base backup that a name stands for
//! ```
//!
//! A *base backup* is a state of the whole database, and a *log segment* is an object with consecutive log entries. A
//! *timeline* is one unbroken sequence of base backups and log segments. Applying an entry is deterministic, so a base
//! backup and the entries after it give the database at every later recovery point.
//!
//! A leader continues a timeline only if the cluster's log has the timeline's last entry, byte for byte. Otherwise it
//! begins a new timeline, so two clusters that run from copies of one disk never mix their entries.
//!
//! - [`timelines`] defines the names of the objects, and reads them.
//! - [`archiver`] writes the objects, on the leader: [`position`] finds out where to continue, and [`segments`] and
//!   [`base_backups`] upload.
//! - [`ranges`] finds out where each timeline begins and ends, and [`spans`] where it has gaps. The leader ([`gaps`])
//!   and `-history` ([`restorable`]) both look for gaps.
//! - [`restore`] restores a recovery point without any node, and [`prove`] verifies that a replay has the same result
//!   as the cluster had.
//! - [`pages`] is the format of base backups, and [`soundness`] checks their objects for loss and corruption.
//! - [`scan`] runs retention on the leader: [`expiry`], [`tiers`] and [`names`] decide which base backups stay,
//!   [`needed`] decides which pages stay, and [`garbage`] removes the rest. [`prune`] removes old timelines when an
//!   operator asks.
//! - [`writes`] reads the archived entries, the newest first.

pub(crate) mod ancestry;
pub mod archiver;
mod base_backups;
mod expiry;
pub(crate) mod gaps;
mod garbage;
pub mod names;
mod needed;
pub mod pages;
mod position;
mod prefetch;
pub mod prove;
pub mod prune;
pub mod ranges;
pub(crate) mod recovery_point;
pub mod restorable;
pub mod restore;
pub(crate) mod retention;
pub(crate) mod scan;
pub(crate) mod scrub;
mod segments;
mod shadow;
mod soundness;
mod spans;
pub(crate) mod tiers;
pub mod timelines;
pub(crate) mod view;
pub mod writes;

use std::time::Duration;

/// Settings of the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// How often the leader uploads what was written.
    pub(crate) every: Duration,
    /// Retention period of recovery points. `None`: nothing is ever removed.
    pub keep: Option<Duration>,
    /// Which base backups are kept although they are older than `keep`.
    pub(crate) tiers: tiers::Tiers,
    /// Time between two base backups, while the database changes.
    pub(crate) base_every: Duration,
    /// A new base backup doesn't share objects that are older than this, but uploads their pages again.
    pub(crate) renew_after: Duration,
}
