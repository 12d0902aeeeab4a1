//! Formats of Go's libraries that users of rqlite can see: durations, times, quoted strings, `host:port`, sizes.
//!
//! These functions depend on nothing else in the crate, so every layer can use them. They are used for the command
//! line, query parameters and configuration files.

pub mod bytes;
pub mod date;
pub mod duration;
pub(crate) mod expand;
pub(crate) mod host_port;
pub mod json;
pub mod json_writer;
pub mod quote;
pub mod time;

pub use duration::Duration;
pub use expand::expand;
pub use host_port::split_host_port;
pub use quote::quote;
