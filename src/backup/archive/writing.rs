//! Writes the archive, on the leader. The [`archiver`] runs the rounds, [`position`] finds out where to continue, and
//! [`segments`] and [`base_backups`] upload. [`stop`] finishes the archive when the node stops.

pub mod archiver;
pub(crate) mod base_backups;
pub(crate) mod position;
pub(crate) mod segments;
mod stop;
