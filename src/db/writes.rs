//! Applies log entries on the writer, the only connection that changes the database.

pub(crate) mod alter_column;
pub mod capture;
#[cfg(test)]
mod costs_tests;
pub mod execute;
pub mod load_text;
pub mod rqlite;
pub(crate) mod shared;
pub(crate) mod stream;
pub mod stream_settings;
pub mod undo;
pub mod vacuum;
pub(crate) mod writer;
