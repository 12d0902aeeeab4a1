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
use rqlite_base::world::Lane;
use rqlite_net::web;
use rqlite_net::web::address::Address;
use rqlite_net::web::refusal;

/// Slowest upload that doesn't time out, in bytes per second.
const UPLOAD_RATE_MIN: u64 = 50_000;

/// How many redirects are followed for a request, as in Go.
const REDIRECTS_MAX: usize = 10;

pub(crate) type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Why a batch wasn't delivered, as far as anybody knows.
#[derive(Debug, Default)]
pub(crate) struct Failure {
    pub why: String,
    /// How long the endpoint wants to be left alone.
    pub wait: Option<Duration>,
    /// Whether a smaller request may succeed.
    pub is_too_large: bool,
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self { why, ..Self::default() }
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
    patience: Duration,
    now: Duration,
) -> Result<(), Failure> {
    let mut address = address.clone();
    for _ in 0..=REDIRECTS_MAX {
        let answer = post(client, &address, envelopes, batch, patience).await?;
        let (head, body) = answer.into_parts();
        let rest = refusal::rest(body).await;
        let status = head.status.as_u16();
        let location = head.headers.get(LOCATION).and_then(|location| location.to_str().ok());
        match (status, location) {
            (200 | 202, _) => return Ok(()),
            (307 | 308, Some(location)) => address = address.redirected(location)?,
            // Clients turn a POST into a GET here. So the endpoint would get a request without the changes, and could
            // still answer with 200.
            (301..=303, Some(location)) => {
                let next = address.redirected(location)?;
                let why = format!(
                    "it redirects to {} with status {status}, which drops the changes; deliver them to the right address, or \
                     let it redirect with 307 or 308",
                    next.shown()
                );
                return Err(why.into());
            }
            (413, _) => {
                let why = format!("{} (the request has {} bytes)", refusal::describe(status, &rest), batch.length);
                return Err(Failure { why, wait: None, is_too_large: true });
            }
            _ => {
                let expected = if head.status.is_success() { ", not with 200 or 202" } else { "" };
                let why = format!("{}{expected}", refusal::describe(status, &rest));
                return Err(Failure { why, wait: refusal::wanted_wait(&head.headers, now), is_too_large: false });
            }
        }
    }
    Err(format!("it redirects more than {REDIRECTS_MAX} times").into())
}

/// Sends a batch once. An error doesn't tell whether it has arrived.
async fn post(
    client: &web::Client<Body>,
    address: &Address,
    envelopes: &Lane<Envelopes>,
    batch: Batch,
    patience: Duration,
) -> Result<Response<Incoming>, String> {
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
    let request = request.body(StreamBody::new(pieces).boxed_unsync()).map_err(|error| error.to_string())?;
    let patience = patience + Duration::from_secs(batch.length / UPLOAD_RATE_MIN);
    match timeout(patience, client.request(request)).await {
        Ok(answer) => answer.map_err(|error| web::cause(&error)),
        Err(_) => Err("no answer in time".into()),
    }
}
