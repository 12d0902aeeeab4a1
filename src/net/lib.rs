//! How a node deals with whatever is outside its cluster: encrypted ports ([`tls`]), users ([`auth`]), and clients for
//! object stores ([`objects`]), collectors of metrics ([`otlp`]) and other servers ([`web`]). Knows nothing of the
//! database.

pub mod auth;
pub mod objects;
pub mod otlp;
pub mod tls;
pub mod web;

/// The cause of an error, if it can come from one of several libraries.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
