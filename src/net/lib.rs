//! Everything between a node and the world outside its cluster: TLS ([`tls`]), authentication ([`auth`]), and clients
//! for object stores ([`objects`]), OpenTelemetry collectors ([`otlp`]) and other HTTP servers ([`web`]). Knows nothing
//! of the database.

pub mod auth;
pub mod log_limit;
pub mod objects;
pub mod otlp;
pub mod tls;
pub mod web;

#[cfg(test)]
mod test_host;
