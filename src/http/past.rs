//! The endpoints for earlier states of the database: the list of writes, time travel, comparisons and undo. `backup/time_travel` opens the
//! states.

pub(crate) mod compare;
pub(crate) mod log;
pub(crate) mod open;
pub(crate) mod restore;
pub(crate) mod time_travel;
