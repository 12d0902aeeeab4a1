//! The list of writes, time travel and undo.

pub(crate) mod compare;
pub(crate) mod log;
pub(crate) mod named_points;
pub(crate) mod recovery_point;
pub(crate) mod time_travel;
pub(crate) mod undo;
