//! Lets clients read what the object store has: earlier states, the list of writes, and full backups.

pub(crate) mod ancestry;
mod later_writes;
pub(crate) mod open_backup;
pub mod time_travel;
pub mod writes;
