//! The HTTP API, compatible with rqlite's.
//!
//! ```text
//!  request ─► serve ─► routes ─► checks ─► the endpoint's module ─► store ─┬─► rows ─► results, render ─► JSON
//!                                          └ params, receive, body         └─► failure ─► error ─► status and text
//! ```
//!
//! To add an endpoint, write its parameters and its handler in an existing or a new module, and add a row to the table
//! in `src/http/routes.rs`.

mod api;
mod endpoints;
pub mod health;
mod hrana;
mod middleware;
mod requests;
mod responses;
pub mod routes;
mod server;
pub mod state;

// The groups only order the files. Other crates name a module without its group.
pub use endpoints::monitoring::hour;
pub use middleware::memory;
pub use requests::{body, params};
pub use responses::error;
pub use server::serve;
