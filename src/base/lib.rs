//! The traits for everything outside a node ([`world`]), and small pieces that all crates share.

pub mod column_names;
pub mod encoding;
pub mod escape;
pub mod format_version;
pub mod go;
pub mod metrics;
pub mod phrases;
pub mod point_name;
pub mod progress;
pub mod reload;
pub mod secret;
pub mod spelling;
pub mod sql;
pub mod trust;
pub mod typed_time;
mod unix_time;
pub mod version;
pub mod world;
