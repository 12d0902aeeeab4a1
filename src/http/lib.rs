//! The HTTP API, compatible with rqlite's.
//!
//! ```text
//!  request ─► serve ─► checks ─► a module for each endpoint ─► store ─┬─► rows ─► results, render ─► JSON
//!                      └ params  └ receive, body                      └─► failure ─► error ─► status and text
//! ```
//!
//! To add an endpoint, write its function and its [`Route`](api::Route) in one of the modules or a new one, and add the
//! route to [`ROUTES`].

use api::Route;

pub mod serve;

mod connections;
mod pace;
mod streams;

pub mod checks;
mod origin;
mod trace;

mod api;
pub mod state;

pub mod params;

pub mod body;

mod attest;
mod backup;
mod boot;
mod compare;
mod console;
mod debug;
mod execute;
pub mod hour;
mod hrana;
mod leader;
mod licenses;
mod load;
mod log;
mod metrics;
mod nodes;
mod open;
mod openapi;
mod pprof;
mod query;
mod queue;
mod readyz;
mod remove;
mod request;
mod restore;
mod root;
mod snapshot;
mod sql;
mod status;
mod table;
mod time_travel;

pub mod memory;
mod proxy;
mod receive;
mod results;
mod slow;

mod accept;
pub mod error;
mod response;

pub mod date;
mod render;

#[cfg(test)]
mod cases;

/// The table of endpoints. A request goes to the first one that matches.
///
/// It is a `static`: with a `const`, all endpoints would be compiled in the crate that uses the table.
pub static ROUTES: &[&Route] = &[
    &root::ROUTE,
    &queue::ROUTE,
    &execute::ROUTE,
    &time_travel::ROUTE,
    &query::ROUTE,
    &request::ROUTE,
    &hrana::VERSION,
    &hrana::ROUTE,
    &hrana::CURSOR,
    &sql::ROUTE,
    &log::ROUTE,
    &open::ROUTE,
    &compare::ROUTE,
    &restore::ROUTE,
    &backup::ROUTE,
    &load::ROUTE,
    &snapshot::ROUTE,
    &snapshot::REAP,
    &attest::ROUTE,
    &remove::ROUTE,
    &boot::ROUTE,
    &status::ROUTE,
    &nodes::ROUTE,
    &leader::ROUTE,
    &readyz::ROUTE,
    &debug::ROUTE,
    &pprof::ROUTE,
    &metrics::ROUTE,
    &licenses::ROUTE,
    &hour::ROUTE,
    &openapi::ROUTE,
    &console::WITHOUT_SLASH,
    &table::ROUTE,
    &console::ROUTE,
];
