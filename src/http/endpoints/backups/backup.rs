//! GET /db/backup: sends a copy of the database.
//!
//! A truncated backup must never look complete, so the response has a Content-Length whenever the length is known.
//! Without that header, HTTP/1.1 and HTTP/2 still mark the end of a body explicitly. In HTTP/1.0, which nginx uses by
//! default, the body simply ends when the connection closes, so a crash of the node would look like the end of the
//! backup. For HTTP/1.0, the node therefore determines the length of the backup before it sends the first byte.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use hyper::header::{CONTENT_LENGTH, HeaderName, HeaderValue};
use hyper::{StatusCode, Version};
use tokio::sync::OwnedSemaphorePermit;

use crate::api::{Body, Call, Failure, Params, Response};
use crate::endpoints::past::time_travel;
use crate::middleware::proxy;
use crate::requests::params::{Forwarding, Kind, parameters, value};
use crate::responses::error::cause;
use crate::responses::response;
use rqlite_cluster::body::of_length;
use rqlite_db::backup::Format;
use rqlite_store::backup::{Backup, Options};

/// The response header with the log index of the backup. The backup holds exactly the state after that entry.
const RAFT_INDEX: HeaderName = HeaderName::from_static("x-rqlite-raft-index");

/// The response header that names the recovery point of a backup which was requested with `at`.
const AT: HeaderName = HeaderName::from_static("x-rqlite-at");

/// After this long without a response, proxies and clients begin to give up.
const SLOW_START: Duration = Duration::from_secs(25);

parameters! {
    pub(crate) struct Wanted {
        /// The format of the backup. By default it is an SQLite file in WAL mode.
        fmt: Fmt,
        /// The tables in an SQL backup, with commas between them. May be repeated. By default it has all.
        tables: Vec<String>,
        /// Vacuums the backup.
        vacuum: bool,
        /// Compresses the backup with gzip.
        compress: bool,
        /// This node answers, even if it doesn't lead.
        noleader: bool,
        forwarding: Forwarding,
    }
}

parameters! {
    pub(crate) struct Past {
        /// A recovery point: a time, `TIMELINE/INDEX`, or a name from `/recovery-points` or `/db/open`. Needs the
        /// permission `history`.
        at: Option<String>,
        wanted: Wanted,
    }
}

#[derive(Clone, Copy)]
enum Fmt {
    Binary,
    Sql,
    /// A database file whose header says that it uses a rollback journal, not WAL mode.
    Delete,
}

value!(Fmt, Kind::OneOf(&["binary", "sql", "delete"]), |text| match text {
    Some(text) if text.eq_ignore_ascii_case("sql") => Fmt::Sql,
    Some(text) if text.eq_ignore_ascii_case("delete") => Fmt::Delete,
    _ => Fmt::Binary,
});

pub(crate) async fn present(call: Call, Params(wanted): Params<Wanted>) -> Result<Response, Failure> {
    let Wanted { compress, noleader, forwarding, .. } = wanted;
    let format = format(&wanted)?;
    if !noleader && let Some(response) = proxy::forward_read(&call, forwarding, Bytes::new(), &|| true).await? {
        return Ok(relay(&call, response));
    }
    let transfer = call.transfer_permit()?;
    let options = Options { format, compress, noleader, timeout: forwarding.timeout.or_default() };
    let backup = match call.store()?.backups().backup(options).await {
        // Nothing has been sent yet, so the request can be retried on the new leader.
        Err(rqlite_store::Error::LeadershipLost) => return Err(Failure::LeaderNotFound),
        backup => backup?,
    };
    let index = HeaderValue::from(backup.index);
    let mut response = send(&call, wanted.fmt, backup, transfer).await?;
    *call.api.last_backup.lock() = Some(call.api.world.clock.now());
    response.headers_mut().insert(RAFT_INDEX, index);
    Ok(response)
}

/// Sends the database as it was at a recovery point.
pub(crate) async fn past(call: Call, Params(Past { at, wanted }): Params<Past>) -> Result<Response, Failure> {
    let format = format(&wanted)?;
    let point = time_travel::parse_point(&call, &at.unwrap_or_default())?;
    let time = time_travel::understood(&point);
    if !wanted.noleader
        && time_travel::needs_leader(&call, &point)
        && let Some(response) = proxy::forward_patiently(&call, wanted.forwarding, Bytes::new()).await?
    {
        return Ok(relay(&call, response));
    }
    let copy = time_travel::database_at(&call, point, wanted.forwarding.timeout).await?;
    let name = HeaderValue::try_from(copy.point.name()).map_err(|error| Failure::Internal(cause(error)))?;
    let transfer = call.transfer_permit()?;
    let backup = call.store()?.time_travel().backup(copy, format, wanted.compress).await?;
    let mut response = send(&call, wanted.fmt, backup, transfer).await?;
    response.headers_mut().insert(AT, name);
    Ok(time_travel::with_time(response, time))
}

async fn send(call: &Call, fmt: Fmt, mut backup: Backup, transfer: OwnedSemaphorePermit) -> Result<Response, Failure> {
    if call.version == Version::HTTP_10 {
        warn_if_slow(backup.measure()).await?;
    }
    call.api.metrics.store.num_backups.increment();
    let content_type = match fmt {
        Fmt::Sql => "application/sql",
        Fmt::Binary | Fmt::Delete => "application/octet-stream",
    };
    let size = backup.size;
    Ok(with_length(response::ok(content_type, Body::from_stream(chunks(backup, transfer))), size))
}

/// Returns the format that the client asks for.
///
/// Source: `docs/reference/backup-and-restore.md`.
fn format(wanted: &Wanted) -> Result<Format, Failure> {
    if wanted.tables.iter().any(|list| names(list).next().is_none()) {
        return Err(Failure::invalid("tables is empty; name a table, or leave it out to get all"));
    }
    let tables: Vec<String> = wanted.tables.iter().flat_map(|list| names(list)).map(String::from).collect();
    match wanted.fmt {
        Fmt::Binary | Fmt::Delete if !tables.is_empty() => {
            Err(Failure::invalid("tables needs fmt=sql, because a database file always has all tables"))
        }
        Fmt::Binary if wanted.vacuum => Ok(Format::Vacuumed),
        _ if wanted.vacuum => Err(Failure::invalid("invalid backup format")),
        Fmt::Binary => Ok(Format::Binary),
        Fmt::Delete => Ok(Format::Delete),
        Fmt::Sql => Ok(Format::Sql { tables }),
    }
}

/// Returns the names in a list with commas.
fn names(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|name| !name.is_empty())
}

/// Relays the leader's response. The leader knows the client's HTTP version, and sends a length where one is needed.
fn relay(call: &Call, response: Response) -> Response {
    if response.status() == StatusCode::UNAUTHORIZED
        && let Some(leader) = call.store().ok().and_then(|store| store.leader())
    {
        let text = format!("backup not authorized on remote node at {}", leader.node.raft_addr);
        return response::plain(StatusCode::UNAUTHORIZED, &text);
    }
    let length = response.headers().get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    with_length(response, length)
}

/// Waits for `measuring`, which determines the length of a backup. If that takes long, logs a warning that explains why
/// the client may time out.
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
    response.map(|body| of_length(body, length))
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
