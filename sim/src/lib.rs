//! The deterministic simulation: production nodes on a simulated network, clock, disk and entropy, all from one seed.
//!
//! ```text
//! seed ─► plan ─► run ─┬─► clients ─┬─► cluster: nodes (production) ─► driver ─► world (simulated)
//!                      └─► nemesis ─┘      └──► checks: history ─► invariants, model
//! ```
//!
//! `cargo xtask sim --seed N` repeats the run of a seed, and with `--twice` checks that both runs are the same. A
//! process runs only one seed.
//!
//! A module uses only modules that come after it here.

#[cfg(not(tokio_unstable))]
compile_error!(
    "the simulation needs `--cfg tokio_unstable` (see .cargo/config.toml; a RUSTFLAGS variable replaces it): \
     without it tokio's own choices have no seed, and no run can be repeated"
);

pub mod run;

pub mod nemesis;

pub mod clients;

pub mod cluster;

mod checks;
pub mod features;

pub mod plan;
pub mod reached;

pub mod database;

pub mod driver;

pub mod world;

pub mod random;
