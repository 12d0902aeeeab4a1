//! GET /db/backup: sends a copy of the database.

use std::io;

use bytes::Bytes;
use futures::stream;
use hyper::header::{HeaderName, HeaderValue};
use tokio::sync::OwnedSemaphorePermit;

use super::api::{About, Body, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::params::{self, Params};
use super::proxy;
use super::response;
use crate::db::backup::Format;
use crate::store::backup::{Backup, Options};

/// The response header with the log index of the backup: it holds exactly the state after that entry.
const RAFT_INDEX: HeaderName = HeaderName::from_static("x-rqlite-raft-index");

pub const ROUTE: Route = Route {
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
        answer: Content::Backup,
    }),
};

pub async fn handle(call: Call) -> Result<Response, Failure> {
    let params = &call.params;
    let format = format(params)?;
    if !params.noleader
        && let Some(response) = proxy::forward(&call, Bytes::new()).await?
    {
        return Ok(response);
    }
    let transfer = call.transfer()?;
    let (compress, noleader, timeout) = (params.compress, params.noleader, params.timeout.to_std());
    let backup = call.store()?.backup(Options { format, compress, noleader, timeout }).await?;
    call.api.metrics.store.num_backups.increment();
    *call.api.last_backup.lock() = Some(call.api.world.clock.unix_now());
    let index = HeaderValue::from(backup.index);
    let content_type = match params.fmt {
        params::Format::Sql => "application/sql",
        params::Format::Binary | params::Format::Delete => "application/octet-stream",
    };
    let mut response = response::ok(content_type, Body::from_stream(chunks(backup, transfer)));
    response.headers_mut().insert(RAFT_INDEX, index);
    Ok(response)
}

/// Returns the format that the client asks for.
///
/// Source: `docs/rqlite/backup-restore.md`.
fn format(params: &Params) -> Result<Format, Failure> {
    match params.fmt {
        params::Format::Binary if params.vacuum => Ok(Format::Vacuumed),
        _ if params.vacuum => Err(Failure::InvalidBackupFormat),
        params::Format::Binary => Ok(Format::Binary),
        params::Format::Delete => Ok(Format::Delete),
        params::Format::Sql => Ok(Format::Sql { tables: params.tables.clone() }),
    }
}

/// Sends the backup in chunks. After an error the connection is closed, so that the client doesn't take a part of a
/// backup for a whole one.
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
