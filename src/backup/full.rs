//! Full backups: each is one SQLite file, which rqlite can read too.

pub mod backups;
pub(crate) mod catalogue;
pub(crate) mod memory;
pub(crate) mod retention;
pub(crate) mod upload;
