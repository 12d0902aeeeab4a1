//! Tests of the engine (`Machine` and `src/db`) on the real file system, without Raft or a network. They check
//! that every node computes the same result, which errors are results and which are faults, and the rules of
//! checkpoints.
//!
//! A module with an H number belongs to that entry in `docs/design/hazards.md`. Its tests fail if the engine is
//! implemented in the obvious but wrong way that the entry describes.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod client;
mod node;

mod alter_column;
mod changes;
mod damaged_files;
mod execute;
mod explain;
mod growth_limit;
mod h03_main_file;
mod h04_requests;
mod h05_results_and_faults;
mod h08_hidden_randomness;
mod h09_budget;
mod h10_planner;
mod h11_connection_state;
mod h15_long_reads;
mod h16_other_sqlite;
mod h24_text_loads;
mod overlay;
mod same_log;
mod sessions;
mod transactions;
mod unequal_nodes;
