//! A thin layer over SQLite's C interface: connections, prepared statements, values and errors, and what is set up once
//! for each process.

pub(crate) mod cache;
pub mod connection;
pub mod extensions;
pub mod fault;
pub(crate) mod schema;
pub mod setup;
pub(crate) mod sql_error;
pub(crate) mod statement;
mod thread_state;
pub mod value;
pub mod vfs;
