//! Restores a recovery point, without any node.

pub(crate) mod log_reader;
pub(crate) mod prefetch;
pub(crate) mod recovery_point;
pub mod restore;
