//! The archive: everything that was ever written, in the object store beside the backups. From it, the database can be
//! restored as it was after any log entry.
//!
//! ```text
//! NAME.history/CLUSTER/LINE/base/INDEX.sqlite.gz    the database after entry INDEX, and the replicated state beside it
//! NAME.history/CLUSTER/LINE/log/FIRST.gz            applied entries from FIRST on
//! NAME.history/CLUSTER/LINE/proof/INDEX.txt         a replay up to INDEX was equal to the base there
//! ```
//!
//! A *line* is one unbroken history. Applying an entry needs nothing but the entry itself, and has the same result each
//! time. So a base and the entries after it give the database at every moment since. A leader goes on with a line only if
//! the cluster's log has the last entry there, to the byte. Otherwise it begins another line, so two clusters that come from
//! copies of one disk never mix their histories.
//!
//! - [`lines`] knows the names, and reads the objects.
//! - [`archiver`] writes them, on the leader: [`position`] finds out where it goes on, and [`packs`] and [`bases`] upload.
//! - [`ranges`] finds out where each line begins and ends, and [`spans`] where it has gaps: for the leader ([`gaps`]), and for those who
//!   ask what can be restored ([`restorable`]).
//! - [`restore`] restores one, without any node, and proves that a replay has the same result.
//! - [`writes`] reads the entries again, the newest first.

pub mod archiver;
mod bases;
pub(crate) mod beginning;
mod gaps;
pub mod lines;
pub(crate) mod moment;
mod packs;
mod position;
mod prefetch;
pub mod ranges;
pub mod restorable;
pub mod restore;
mod spans;
pub mod writes;

use std::time::Duration;

/// Settings of the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// How often the leader uploads what was written.
    pub(crate) every: Duration,
    /// For how long every moment can be restored. `None`: nothing is ever removed.
    pub keep: Option<Duration>,
}
