//! Background work that keeps a node healthy: checkpoints, VACUUM, watching the disk, and detecting and repairing
//! corruption.

pub mod attest;
pub mod checkpoint;
pub mod damage;
pub mod free_space;
pub mod maintenance;
pub mod optimize;
pub(crate) mod recovery_check;
pub mod schedule;
pub(crate) mod sharing;
pub(crate) mod suspect;
