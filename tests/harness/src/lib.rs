//! Runs nodes and clusters as real processes on loopback, for tests, benchmarks and `cargo xtask`.
//!
//! It knows the server only as a program, so it can run any build and any version ([`programs`]). Whatever goes wrong is
//! a panic, and the processes end with their owners.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod cluster;
pub mod length;
pub mod node;
mod ports;
pub mod programs;
pub mod small_disk;
pub mod usage;
pub mod wait;
