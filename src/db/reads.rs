//! Serves queries from a pool of read-only connections, without blocking the writer or its checkpoints.

pub mod current;
pub mod query;
pub mod read_memory;
pub mod read_snapshot;
pub mod readers;
