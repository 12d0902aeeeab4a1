//! Moves whole databases out of the cluster and into it: backups, loads and uploaded files.

pub mod backup;
pub mod load;
pub(crate) mod temporaries;
pub mod upload;
