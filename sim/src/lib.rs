//! The deterministic simulation. It runs the production code of the nodes on a simulated network, clock, disk and
//! source of randomness. One seed decides everything that happens. `docs/design/simulation.md` gives an overview.
//!
//! ```text
//! seed ─► plan ─► run ─┬─► clients ─┬─► cluster: nodes (production) ─► driver ─► world (simulated)
//!                      └─► nemesis ─┘      └──► checks: history ─► invariants, model
//! ```
//!
//! `cargo xtask sim --seed N` repeats the run of a seed. With `--twice`, it runs the seed twice and checks that both
//! runs are the same. A process runs only one seed.
//!
//! The modules are declared in the order of their dependencies: each module uses only modules that come after it in
//! this file.
#![cfg(feature = "simulation")]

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
