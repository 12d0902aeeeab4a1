//! Earlier states of the database, without copies of its file.
//!
//! An earlier state is an [image](super::files::image) of a checkpoint, from the node's recent past or from a base
//! backup. The log entries after that checkpoint are replayed into a layer over the image.

mod file;
pub(crate) mod present;
mod recent;
mod run;
mod versions;

pub use file::DatabaseFile;
pub use recent::{Changes, Describe, Point, RecentPast};
pub(crate) use recent::{Overwrite, Replaced};
pub use versions::Versions;
