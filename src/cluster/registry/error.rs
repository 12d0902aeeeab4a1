//! Errors of service discovery.

use std::io;
use std::path::PathBuf;

use hyper::header::InvalidHeaderValue;

use rqlite_base::go::json;
use rqlite_base::reload::ReadError;
use rqlite_base::trust::CertificatesError;
use rqlite_net::web;
use rqlite_net::web::response::StatusError;

/// Why `-disco-config` can't be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    Json(#[from] json::ConfigError),
    /// The settings are well-formed, but not allowed.
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("{}: {source}", path.display())]
    Directory { path: PathBuf, source: io::Error },
    #[error("{field} isn't base64: {source}")]
    Base64 { field: &'static str, source: base64::DecodeError },
    #[error(transparent)]
    Certificates(#[from] CertificatesError),
}

/// Why a request to Consul or etcd failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServiceError {
    #[error(transparent)]
    Web(#[from] web::Error),
    #[error(transparent)]
    Token(#[from] InvalidHeaderValue),
    #[error(transparent)]
    Status(#[from] StatusError),
    #[error("another program than {service} seems to listen there: {source}")]
    WrongService { service: &'static str, source: StatusError },
    #[error(transparent)]
    Base64(#[from] base64::DecodeError),
    #[error("the key {key} has no valid content: {source}")]
    InvalidValue { key: String, source: serde_json::Error },
    #[error("it doesn't store the key")]
    NotStored,
    #[error("the key {0} can be neither read nor created")]
    Inaccessible(String),
}
