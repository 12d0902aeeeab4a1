//! Tests of the real binary when a resource is scarce: open files, memory, stack, threads or disk space. The simulation
//! has none of these limits. Other tests here cover what operators and supervisors do: signals, kills, and mistakes in
//! configuration files.
//!
//! Slow tests are ignored by `cargo test` and run by `cargo xtask ci limits`.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod auto_backups;
mod backups;
mod blocked_log;
mod clients;
mod configuration;
mod disk;
mod fatal_entries;
mod large_transactions;
mod many_tables;
mod memory;
mod random_statements;
mod routes;
mod signals;
mod stacks;
mod start_after_kill;
mod takeover;
mod threads;
#[path = "../it/workbook.rs"]
mod workbook;
