//! Runs nodes and clusters as real processes on loopback, for tests, benchmarks and `cargo xtask`.
//!
//! The harness uses the server only as an executable, so it can run any build and any version ([`programs`]). Every
//! failure is a panic. A process is killed when the value that owns it is dropped.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod cluster;
pub mod length;
pub mod node;
mod ports;
pub mod programs;
pub mod small_disk;
pub mod usage;
pub mod wait;
