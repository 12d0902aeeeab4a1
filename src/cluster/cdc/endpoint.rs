//! Sends changes to an HTTP endpoint.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, LOCATION, USER_AGENT};
use hyper::{Request, Response};
use tokio::time::timeout;

use super::envelope::{Batch, Envelopes};
use rqlite_base::world::{Lane, UnixTime};
use rqlite_net::web;
use rqlite_net::web::address::{Address, RedirectError};
use rqlite_net::web::response::{self, StatusError};

/// Slowest upload rate that doesn't cause a timeout, in bytes per second.
const UPLOAD_RATE_MIN: u64 = 50_000;

/// How many redirects are followed for a request, as in Go.
const REDIRECTS_MAX: usize = 10;

pub(crate) type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Why a batch wasn't delivered, or may not have been.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Web(#[from] web::Error),
    #[error("{source}")]
    Status { source: StatusError, retry_after: Duration },
    #[error("{source}, not with 200 or 202")]
    UnexpectedSuccess { source: StatusError, retry_after: Duration },
    /// A smaller request may succeed.
    #[error("{source} (the request has {bytes} bytes)")]
    TooLarge { source: StatusError, bytes: u64 },
    #[error(transparent)]
    Redirect(#[from] RedirectError),
    /// After this kind of redirect, HTTP clients turn a POST into a GET. The endpoint would then receive no changes,
    /// but could still answer 200.
    #[error(
        "it redirects to {url} with status {status}, which drops the changes; deliver them to the right address, or \
         let it redirect with 307 or 308"
    )]
    LossyRedirect { url: String, status: u16 },
    #[error("it redirects more than {REDIRECTS_MAX} times")]
    TooManyRedirects,
    #[error(transparent)]
    Stdout(io::Error),
}

impl Error {
    /// Returns how long the endpoint has asked to wait before a retry.
    pub(crate) fn retry_after(&self) -> Duration {
        match self {
            Self::Status { retry_after, .. } | Self::UnexpectedSuccess { retry_after, .. } => *retry_after,
            _ => Duration::ZERO,
        }
    }
}

/// Sends a batch to the endpoint at `address`, and follows its redirects. `now` is the time since 1970.
///
/// Source: `docs/reference/server.md`.
pub(crate) async fn send(
    client: &web::Client<Body>,
    address: &Address,
    envelopes: &Lane<Envelopes>,
    batch: Batch,
    time_limit: Duration,
    now: UnixTime,
) -> Result<(), Error> {
    let mut address = address.clone();
    let mut asked = Vec::new();
    for _ in 0..=REDIRECTS_MAX {
        asked.push(address.clone());
        let (head, body) = post(client, &address, envelopes, batch, time_limit).await?.into_parts();
        let status = head.status.as_u16();
        let source = StatusError::new(status, message(body, &asked).await.as_bytes());
        let retry_after = response::retry_after(&head.headers, now).unwrap_or_default();
        let location = head.headers.get(LOCATION).and_then(|location| location.to_str().ok());
        match (status, location) {
            (200 | 202, _) => return Ok(()),
            (307 | 308, Some(location)) => address = address.redirected(location)?,
            (301..=303, Some(location)) => {
                return Err(Error::LossyRedirect { url: address.redirected(location)?.shown(), status });
            }
            (413, _) => return Err(Error::TooLarge { source, bytes: batch.length }),
            _ if head.status.is_success() => return Err(Error::UnexpectedSuccess { source, retry_after }),
            _ => return Err(Error::Status { source, retry_after }),
        }
    }
    Err(Error::TooManyRedirects)
}

/// Reads the body of a response, without what it repeats of the addresses that were `asked`.
async fn message(body: Incoming, asked: &[Address]) -> String {
    let text = String::from_utf8_lossy(&response::drain(body).await).into_owned();
    asked.iter().fold(text, |text, address| address.hide_in(&text))
}

/// Sends a batch once. After an error, it is unknown whether the batch has arrived.
async fn post(
    client: &web::Client<Body>,
    address: &Address,
    envelopes: &Lane<Envelopes>,
    batch: Batch,
    time_limit: Duration,
) -> Result<Response<Incoming>, web::Error> {
    let number = envelopes.call(move |envelopes| envelopes.begin(batch.start, usize::MAX)).await;
    let end = batch.end.number;
    let pieces = stream::try_unfold(envelopes.clone(), move |envelopes| async move {
        let piece = envelopes.call(move |envelopes| envelopes.piece(number, end)).await?;
        Ok::<_, io::Error>(piece.map(|piece| (Frame::data(piece), envelopes)))
    });
    let mut request = Request::post(&address.uri)
        .header(USER_AGENT, web::USER_AGENT)
        .header(CONTENT_TYPE, "application/json")
        .header(CONTENT_LENGTH, batch.length);
    if let Some(credentials) = &address.credentials {
        request = request.header(AUTHORIZATION, credentials);
    }
    let request = request.body(StreamBody::new(pieces).boxed_unsync())?;
    let time_limit = time_limit + Duration::from_secs(batch.length / UPLOAD_RATE_MIN);
    Ok(timeout(time_limit, client.request(request)).await??)
}
