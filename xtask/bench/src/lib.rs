//! The parts of the benchmarks that have unit tests. They are a library, so that they can be tested without building
//! the benchmarks.

pub mod callgrind;
pub mod record;
