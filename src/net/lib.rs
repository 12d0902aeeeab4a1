//! What the clients and servers of a node share: TLS ([`tls`]), an HTTP client for servers outside of the cluster
//! ([`web`]), and a limit on repeated log lines about them ([`log_limit`]). This crate knows nothing of the database.

pub mod log_limit;
pub mod tls;
pub mod web;
