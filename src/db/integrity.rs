//! Finds out whether a database is sound: checks of files before a load, checksums of pages, and digests by which nodes
//! compare their data.

pub(crate) mod auto_vacuum;
pub mod check;
pub mod checksums;
pub mod damage;
pub mod digest;
