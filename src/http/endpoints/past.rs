//! The endpoints for earlier states of the database: the list of writes, time-travel queries, comparisons and undo. The
//! earlier states are opened by `src/backup/past/time_travel.rs`.

pub(crate) mod compare;
pub(crate) mod log;
pub(crate) mod open;
pub(crate) mod restore;
pub(crate) mod time_travel;
