//! The endpoints of rqlite's API and our additions to it. Each file has the parameters and the handler of an endpoint,
//! and `src/http/routes.rs` lists all of them.

pub(crate) mod backups;
mod catch_up;
pub(crate) mod cluster;
pub(crate) mod data;
pub(crate) mod monitoring;
pub(crate) mod pages;
pub(crate) mod past;
