//! The HTTP API, compatible with rqlite's.
//!
//! ```text
//!  request ─► serve ─► routes ─► checks ─► a module for each endpoint ─► store ─┬─► rows ─► results, render ─► JSON
//!                                          └ params, receive, body              └─► failure ─► error ─► status and text
//! ```
//!
//! To add an endpoint, write its parameters and its handler in an existing or a new module, and add a row to the table
//! in `src/http/routes.rs`.

pub mod serve;

mod connections;
mod pace;
mod streams;

pub mod routes;

mod checks;
mod headers;
mod origin;
mod trace;

mod api;
pub mod health;
pub mod state;

pub mod params;

pub mod body;

mod attest;
mod auto_backup;
mod backup;
mod boot;
mod console;
mod debug;
mod execute;
pub mod hour;
mod hrana;
mod leader;
mod licenses;
mod load;
mod metrics;
mod nodes;
mod openapi;
mod past;
mod pprof;
mod query;
mod queue;
mod readyz;
mod recovery_points;
mod remove;
mod request;
mod snapshot;
mod sql;
mod status;
mod table;

pub mod memory;
mod proxy;
mod receive;
mod recording;
mod results;
mod slow;

mod accept;
pub mod error;
mod resend;
mod response;

mod render;
