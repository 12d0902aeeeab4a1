//! The parts of a comparison of two states that run for each page or each value. The crate `undo` builds on them.

pub mod pages;
pub mod row_hash;
