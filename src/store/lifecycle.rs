//! Opens the store, builds its parts, reports its state, and closes it.

pub(crate) mod close;
pub(crate) mod core;
pub(crate) mod fatal;
pub(crate) mod open;
pub(crate) mod parts;
pub mod standby;
pub mod status;
pub mod takeover;
