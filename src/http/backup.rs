//! GET /db/backup: sends a copy of the database.
//!
//! A truncated backup must never look complete, so the response has a Content-Length whenever that is known. Without
//! one, HTTP/1.1 and HTTP/2 still mark the end of a body. In HTTP/1.0, which nginx uses by default, a crash of the node
//! looks like that end. So for HTTP/1.0 the backup is measured before its first byte is sent.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use hyper::header::{CONTENT_LENGTH, HeaderName, HeaderValue};
use hyper::{StatusCode, Version};
use tokio::sync::OwnedSemaphorePermit;

use super::api::{About, Body, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::error::cause;
use super::params::{self, Params};
use super::proxy;
use super::response;
use rqlite_storage::db::backup::Format;
use rqlite_store::backup::{Backup, Options};

/// The response header with the log index of the backup: it holds exactly the state after that entry.
const RAFT_INDEX: HeaderName = HeaderName::from_static("x-rqlite-raft-index");

/// After this long without a response, proxies and clients begin to give up.
const SLOW_START: Duration = Duration::from_secs(25);

pub(crate) const ROUTE: Route = Route {
    path: "/db/backup",
    matches: |path, _| path.starts_with("/db/backup"),
    endpoint: Endpoint::Backup,
    methods: &[Method::GET],
    permissions: &[Permission::Backup],
    counter: Some(|metrics| &metrics.http.backups),
    run: |call, _| Box::pin(handle(call)),
    about: Some(About {
        summary: "Downloads the database",
        parameters: "fmt tables vacuum compress noleader redirect timeout",
        body: Content::Nothing,
        response: Content::Backup,
    }),
};

pub(crate) async fn handle(call: Call) -> Result<Response, Failure> {
    let params = &call.params;
    let format = format(params)?;
    if !params.noleader
        && let Some(response) = proxy::forward(&call, Bytes::new()).await?
    {
        return relay(&call, response).await;
    }
    let transfer = call.transfer_permit()?;
    let compress = params.compress;
    let noleader = params.noleader;
    let timeout = params.timeout.to_std();
    let mut backup = call.store()?.backups().backup(Options { format, compress, noleader, timeout }).await?;
    if call.version == Version::HTTP_10 {
        warn_if_slow(backup.measure()).await?;
    }
    call.api.metrics.store.num_backups.increment();
    *call.api.last_backup.lock() = Some(call.api.world.clock.unix_now());
    let index = HeaderValue::from(backup.index);
    let content_type = match params.fmt {
        params::Format::Sql => "application/sql",
        params::Format::Binary | params::Format::Delete => "application/octet-stream",
    };
    let size = backup.size;
    let mut response = response::ok(content_type, Body::from_stream(chunks(backup, transfer)));
    response.headers_mut().insert(RAFT_INDEX, index);
    Ok(with_length(response, size))
}

/// Returns the format that the client asks for.
///
/// Source: `docs/reference/backup-and-restore.md`.
fn format(params: &Params) -> Result<Format, Failure> {
    match params.fmt {
        params::Format::Binary if params.vacuum => Ok(Format::Vacuumed),
        _ if params.vacuum => Err(Failure::InvalidBackupFormat),
        params::Format::Binary => Ok(Format::Binary),
        params::Format::Delete => Ok(Format::Delete),
        params::Format::Sql => Ok(Format::Sql { tables: params.tables.clone() }),
    }
}

/// Relays the leader's response. An older leader never sends a length, so for HTTP/1.0 its backup is first spooled to
/// disk here.
async fn relay(call: &Call, response: Response) -> Result<Response, Failure> {
    let length = response.headers().get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    if length.is_some() || call.version != Version::HTTP_10 || response.status() != StatusCode::OK {
        return Ok(with_length(response, length));
    }
    let transfer = call.transfer_permit()?;
    let (head, body) = response.into_parts();
    let spooled = warn_if_slow(call.store()?.backups().spool_backup(body.into_pieces())).await;
    let backup = spooled.map_err(|error| Failure::Spool(cause(error)))?;
    let size = backup.size;
    Ok(with_length(Response::from_parts(head, Body::from_stream(chunks(backup, transfer))), size))
}

/// Waits for `measuring`. If that takes long, the log explains the timeout that the client may get.
async fn warn_if_slow<T>(measuring: impl Future<Output = T>) -> T {
    let mut measuring = std::pin::pin!(measuring);
    if let Ok(measured) = tokio::time::timeout(SLOW_START, measuring.as_mut()).await {
        return measured;
    }
    tracing::warn!(
        "/db/backup has sent nothing for {SLOW_START:?}, because with HTTP/1.0 it has to find its length first; let the \
         proxy use HTTP/1.1 (nginx: proxy_http_version 1.1)"
    );
    measuring.await
}

/// Announces the length of the body, if it is known.
fn with_length(mut response: Response, length: Option<u64>) -> Response {
    let Some(length) = length else { return response };
    response.headers_mut().insert(CONTENT_LENGTH, length.into());
    response.map(|body| body.of_length(length))
}

/// Streams the backup. An error closes the connection, so that the client can't mistake a truncated backup for a
/// complete one.
fn chunks(backup: Backup, transfer: OwnedSemaphorePermit) -> impl futures::Stream<Item = io::Result<Bytes>> {
    stream::unfold(Some((backup, transfer)), |state| async move {
        let (mut backup, transfer) = state?;
        match backup.next().await {
            Ok(None) => None,
            Ok(Some(bytes)) => Some((Ok(Bytes::from(bytes)), Some((backup, transfer)))),
            Err(error) => {
                tracing::warn!("/db/backup failed while it was being sent, so the client was disconnected: {error}");
                Some((Err(error), None))
            }
        }
    })
}
