//! GET and POST /db/query?at=: time-travel queries.

use std::sync::Arc;

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{HeaderValue, RETRY_AFTER};

use super::api::{Body, Call, Endpoint, Failure, Method, Permission, Response, Route};
use super::receive::Received;
use super::{proxy, query, readyz, receive, response, results};
use rqlite_backup::history::restore::Moment;
use rqlite_backup::moments::Error;
use rqlite_store::past::{FILE, PastDatabase};

/// After how many seconds clients may ask again.
const RETRY_AFTER_SECS: u32 = 5;

pub(crate) const ROUTE: Route = Route {
    path: "/db/query/past",
    matches: |path, params| path.starts_with("/db/query") && params.at.is_some(),
    endpoint: Endpoint::Query,
    methods: &[Method::GET, Method::POST],
    permissions: &[Permission::Query, Permission::History],
    counter: Some(|metrics| &metrics.http.queries),
    run: |call, body| Box::pin(handle(call, body)),
    about: None,
};

async fn handle(call: Call, body: Body) -> Result<Response, Failure> {
    let point = match parse_point(&call, call.params.at.as_deref().unwrap_or_default()) {
        Ok(point) => point,
        Err(why) => return Ok(response::plain(StatusCode::BAD_REQUEST, &why)),
    };
    let Received { statements, bytes, held } = match call.method == Method::GET {
        true => query::from_url(&call),
        false => receive::text_or_json(&call, body).await?,
    };
    // Some nodes, such as read replicas, have no access to the log archive. Only the leader has opened files.
    if (!has_log_archive(&call) || is_file(&point))
        && let Some(response) = forward(&call, bytes).await?
    {
        return Ok(response);
    }
    match database_at(&call, point).await? {
        Ok(copy) => {
            let reads = copy.query(query::query(&call, statements, query::LINEARIZABLE_TIMEOUT)).await?;
            results::read(&call, reads, held, None).await
        }
        Err(response) => Ok(response),
    }
}

fn is_file(point: &Moment) -> bool {
    matches!(point, Moment::Entry { line, .. } if line == FILE)
}

pub(crate) fn has_log_archive(call: &Call) -> bool {
    call.api.backups().is_some_and(|backups| backups.history().is_some())
}

/// Like [`proxy::forward`], but without a timeout. The leader itself responds with its progress after the client's
/// `timeout`, so this node must not give up at the same time.
pub(crate) async fn forward(call: &Call, bytes: Bytes) -> Result<Option<Response>, Failure> {
    let mut call = call.clone();
    call.params.has_timeout = false;
    proxy::forward(&call, bytes).await
}

/// Parses the recovery point in the parameter `at`.
pub(crate) fn parse_point(call: &Call, at: &str) -> Result<Moment, String> {
    let point = at.parse::<Moment>().map_err(|why| format!("at: {why}"))?;
    match &point {
        Moment::Time { time, .. } if *time > call.api.world.clock.unix_now() => {
            Err("at: this time is in the future".into())
        }
        _ => Ok(point),
    }
}

/// Returns the database as it was at `point`, or the answer if there is no copy, or none yet.
pub(crate) async fn database_at(call: &Call, point: Moment) -> Result<Result<Arc<PastDatabase>, Response>, Failure> {
    let (backups, moments) = (call.api.backups(), &call.api.moments);
    let copy = match backups.as_ref().and_then(|backups| backups.history()) {
        _ if is_file(&point) => moments.held(&point),
        None => Err(Error::Unknown("point-in-time recovery is off; set `history` in the file of -auto-backup".into())),
        Some(archiver) => match catch_up(call, &point).await? {
            Ok(()) => moments.get(archiver, point, call.params.timeout.to_std()).await,
            Err(why) => return Ok(Err(later(&why))),
        },
    };
    match copy {
        Ok(copy) => Ok(Ok(copy)),
        Err(error) => missing(error).map(Err),
    }
}

/// Answers that there is no copy.
pub(crate) fn missing(error: Error) -> Result<Response, Failure> {
    match error {
        Error::Unknown(why) => Ok(response::plain(StatusCode::BAD_REQUEST, &why)),
        Error::Preparing(_) | Error::Busy => Ok(later(&error.to_string())),
        Error::Failed(_) => Err(Failure::Internal(error.to_string())),
    }
}

/// Waits until this node has everything that was written up to a time. The inner error is for the client.
async fn catch_up(call: &Call, point: &Moment) -> Result<Result<(), String>, Failure> {
    let (store, timeout) = (call.store()?, call.params.timeout.to_std());
    match point {
        // Nothing is missing if this node has applied a later write.
        Moment::Time { time, .. } if store.applied_end().time.is_none_or(|last| last <= *time) => {}
        _ => return Ok(Ok(())),
    }
    // A node that has just started knows no leader yet.
    let Some(leader) = store.leader() else { return Ok(Err("there is no leader; retry later".into())) };
    if leader.id == call.api.config.node_id {
        store.read_index(timeout).await?;
        return Ok(Ok(()));
    }
    Ok(match readyz::describe(call, store).await {
        Ok(leader) if store.catch_up(leader.commit_index, timeout).await => Ok(()),
        Ok(_) => Err("this node doesn't have the latest writes yet; retry later".into()),
        Err(why) => Err(format!("cannot ask the leader whether this node has the latest writes: {why}")),
    })
}

/// Answers that the client may ask again.
fn later(why: &str) -> Response {
    let mut response = response::plain(StatusCode::SERVICE_UNAVAILABLE, why);
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(RETRY_AFTER_SECS));
    response
}
