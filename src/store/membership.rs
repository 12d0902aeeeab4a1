//! Who belongs to the cluster, and what its members have agreed on: settings, the format version and the version of
//! SQLite.

pub(crate) mod format_version;
pub mod members;
pub mod reap;
pub mod recovery;
pub mod retire;
pub mod settings;
pub mod sqlite_upgrade;
