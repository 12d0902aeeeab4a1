//! Errors of service discovery.

use std::io;
use std::path::PathBuf;

use hyper::header::InvalidHeaderValue;

use rqlite_net::web::response::StatusError;
use rqlite_net::{BoxError, web};

/// Why `-disco-config` can't be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    Json(BoxError),
    /// The settings are well-formed, but not allowed.
    #[error("{0}")]
    Invalid(String),
    /// A certificate, a key or a token can't be read or used.
    #[error(transparent)]
    Credentials(BoxError),
    #[error("{}: {source}", path.display())]
    Directory { path: PathBuf, source: io::Error },
}

impl ConfigError {
    pub(super) fn credentials(error: impl Into<BoxError>) -> Self {
        Self::Credentials(error.into())
    }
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
