//! The parts of the benchmarks that have unit tests. As a library, they are tested without a build of the benchmarks.

pub mod callgrind;
pub mod record;
