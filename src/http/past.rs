//! GET and POST /db/query?at=: reads the database as it was.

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
const AGAIN: u32 = 5;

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
    let moment = match moment(&call, call.params.at.as_deref().unwrap_or_default()) {
        Ok(moment) => moment,
        Err(why) => return Ok(response::plain(StatusCode::BAD_REQUEST, &why)),
    };
    let Received { statements, bytes, held } = match call.method == Method::GET {
        true => query::of_url(&call),
        false => receive::text_or_json(&call, body).await?,
    };
    // Some nodes don't know where the history is, such as those without a vote. Only the leader has files open.
    if (!knows_history(&call) || is_file(&moment))
        && let Some(response) = forward(&call, bytes).await?
    {
        return Ok(response);
    }
    match copy(&call, moment).await? {
        Ok(copy) => {
            let reads = copy.query(query::query(&call, statements, query::LINEARIZABLE_TIMEOUT)).await?;
            results::read(&call, reads, held, None).await
        }
        Err(response) => Ok(response),
    }
}

fn is_file(moment: &Moment) -> bool {
    matches!(moment, Moment::Entry { line, .. } if line == FILE)
}

pub(crate) fn knows_history(call: &Call) -> bool {
    call.api.backups().is_some_and(|backups| backups.history().is_some())
}

/// Sends a request to the leader, or returns `None` if this node leads. The leader itself ends its wait after the client's `timeout`, and
/// says how far it is then. So this node must not give up at the same time.
pub(crate) async fn forward(call: &Call, bytes: Bytes) -> Result<Option<Response>, Failure> {
    let mut call = call.clone();
    call.params.has_timeout = false;
    proxy::forward(&call, bytes).await
}

/// Reads the moment that a client names by `at`.
pub(crate) fn moment(call: &Call, at: &str) -> Result<Moment, String> {
    let moment = at.parse::<Moment>().map_err(|why| format!("at: {why}"))?;
    match &moment {
        Moment::Time { time, .. } if *time > call.api.world.clock.unix_now() => {
            Err("at: this time is still to come".into())
        }
        _ => Ok(moment),
    }
}

/// Returns the database as it was at `moment`, or the answer if there is no copy, or none yet.
pub(crate) async fn copy(call: &Call, moment: Moment) -> Result<Result<Arc<PastDatabase>, Response>, Failure> {
    let (backups, moments) = (call.api.backups(), &call.api.moments);
    let copy = match backups.as_ref().and_then(|backups| backups.history()) {
        _ if is_file(&moment) => moments.held(&moment),
        None => Err(Error::Unknown("this cluster has no history; see `history` in the file of -auto-backup".into())),
        Some(archiver) => match reach(call, &moment).await? {
            Ok(()) => moments.get(archiver, moment, call.params.timeout.to_std()).await,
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
async fn reach(call: &Call, moment: &Moment) -> Result<Result<(), String>, Failure> {
    let (store, timeout) = (call.store()?, call.params.timeout.to_std());
    match moment {
        // A later write would have come after all of them.
        Moment::Time { time, .. } if store.applied_end().time.is_none_or(|last| last <= *time) => {}
        _ => return Ok(Ok(())),
    }
    // A node that has just started knows no leader yet.
    let Some(leader) = store.leader() else { return Ok(Err("no node leads now; ask again".into())) };
    if leader.id == call.api.config.node_id {
        store.read_index(timeout).await?;
        return Ok(Ok(()));
    }
    Ok(match readyz::describe(call, store).await {
        Ok(leader) if store.catch_up(leader.commit_index, timeout).await => Ok(()),
        Ok(_) => Err("this node doesn't have the last writes yet; ask again".into()),
        Err(why) => Err(format!("the leader can't say whether this node has the last writes: {why}")),
    })
}

/// Answers that the client may ask again.
fn later(why: &str) -> Response {
    let mut response = response::plain(StatusCode::SERVICE_UNAVAILABLE, why);
    response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(AGAIN));
    response
}
