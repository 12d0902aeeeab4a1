//! Formats of Go's libraries that users of rqlite can see: durations, times, quoted text, `host:port`, sizes.
//!
//! These functions use nothing else of the crate, so every layer can use them: the command line, query parameters and
//! configuration files do.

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
