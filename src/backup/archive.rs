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
//! - [`timelines`], [`pages`] and [`names`] define the objects.
//! - [`writing`] uploads them, and [`restoring`] makes a database from them.
//! - [`view`] finds out which of them exist. From that, [`checks`] report what is lost, and [`retention`] plans what to
//!   remove.

pub(crate) mod checks;
pub mod names;
pub mod pages;
pub(crate) mod restoring;
pub(crate) mod retention;
pub mod settings;
pub mod timelines;
pub(crate) mod view;
pub(crate) mod writing;

pub use checks::{prove, restorable};
pub use restoring::restore;
pub use retention::prune;
pub use view::ranges;
pub use writing::archiver;
