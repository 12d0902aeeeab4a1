//! GET and POST /db/query?at=: time-travel queries.

use std::sync::Arc;

use bytes::Bytes;

use super::api::{Body, Call, Endpoint, Failure, Method, Permission, Response, Route};
use super::error::cause;
use super::receive::Received;
use super::{proxy, query, readyz, results};
use rqlite_backup::archive::restore::RecoveryPoint;
use rqlite_backup::time_travel::Error;
use rqlite_store::time_travel::{DatabaseCopy, FILE};

const BEHIND: &str = "this node doesn't have the latest writes yet; retry later";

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
    let point = parse_point(&call, call.params.at.as_deref().unwrap_or_default())?;
    let Received { statements, bytes, held } = query::receive(&call, body).await?;
    // Some nodes, such as read replicas, have no access to the log archive. Only the leader has opened files.
    if (!has_log_archive(&call) || is_file(&point))
        && let Some(response) = forward(&call, bytes).await?
    {
        return Ok(response);
    }
    let database = database_at(&call, point).await?;
    let reads = database.query(query::query(&call, statements, query::LINEARIZABLE_TIMEOUT)).await?;
    results::read(&call, reads, held, None).await
}

fn is_file(point: &RecoveryPoint) -> bool {
    matches!(point, RecoveryPoint::Entry { timeline: line, .. } if line == FILE)
}

pub(crate) fn has_log_archive(call: &Call) -> bool {
    call.api.backups().is_some_and(|backups| backups.archiver().is_some())
}

/// Like [`proxy::forward`], but without a timeout. The leader itself responds with its progress after the client's
/// `timeout`, so this node must not give up at the same time.
pub(crate) async fn forward(call: &Call, bytes: Bytes) -> Result<Option<Response>, Failure> {
    let mut call = call.clone();
    call.params.has_timeout = false;
    proxy::forward(&call, bytes).await
}

/// Parses the recovery point in the parameter `at`.
pub(crate) fn parse_point(call: &Call, at: &str) -> Result<RecoveryPoint, Failure> {
    match at.parse() {
        Ok(RecoveryPoint::Time { time, .. }) if time > call.api.world.clock.unix_now() => {
            Err(Failure::invalid("at: this time is in the future"))
        }
        Ok(point) => Ok(point),
        Err(error) => Err(Failure::invalid(format!("at: {error}"))),
    }
}

/// Returns the database as it was at `point`.
///
/// Errors: [`Failure::RetryLater`] while it is being restored.
pub(crate) async fn database_at(call: &Call, point: RecoveryPoint) -> Result<Arc<DatabaseCopy>, Failure> {
    if is_file(&point) {
        return Ok(call.api.time_travel.held(&point)?);
    }
    let backups = call.api.backups();
    let Some(archiver) = backups.as_ref().and_then(|backups| backups.archiver()) else {
        return Err(Failure::invalid("point-in-time recovery is off; set `history` in the file of -auto-backup"));
    };
    let end = call.store()?.log().applied_end();
    match &point {
        RecoveryPoint::Time { time, .. } if end.time.is_none_or(|last| last <= *time) => catch_up(call).await?,
        RecoveryPoint::Entry { timeline, index } if *index >= end.next => {
            ensure_applied(call, timeline, *index).await?
        }
        _ => {}
    }
    Ok(call.api.time_travel.get(archiver, point, call.params.timeout.to_std()).await?)
}

/// Waits until this node has applied the entry at `index`, which is after its last write. Refuses an entry that the cluster doesn't
/// have yet, because its state is still open. The log archive decides about entries of other timelines.
async fn ensure_applied(call: &Call, timeline: &str, index: u64) -> Result<(), Failure> {
    catch_up(call).await?;
    let store = call.store()?;
    let end = store.log().applied_end();
    if timeline != end.timeline || index < end.next {
        return Ok(());
    }
    let last = store.consistency().acknowledged_index();
    if index > last {
        return Err(Failure::invalid(format!(
            "at: there is no entry {index} in the log, which ends at {timeline}/{last}"
        )));
    }
    if store.consistency().catch_up(index, call.params.timeout.to_std()).await {
        Ok(())
    } else {
        Err(Failure::RetryLater(cause(BEHIND)))
    }
}

/// Waits until this node has applied every write that was acknowledged before the call.
async fn catch_up(call: &Call) -> Result<(), Failure> {
    let store = call.store()?;
    let timeout = call.params.timeout.to_std();
    let retry = |why: &str| Err(Failure::RetryLater(cause(why)));
    // A node that has just started knows no leader yet.
    let Some(leader) = store.leader() else { return retry("there is no leader; retry later") };
    if leader.id == call.api.config.node_id {
        store.consistency().read_index(timeout).await?;
        return Ok(());
    }
    match readyz::describe(call, store).await {
        Ok(leader) if store.consistency().catch_up(leader.commit_index, timeout).await => Ok(()),
        Ok(_) => retry(BEHIND),
        Err(error) => retry(&format!("cannot ask the leader whether this node has the latest writes: {error}")),
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Unknown(_) => Failure::invalid(error),
            Error::Preparing(_) | Error::Busy => Failure::RetryLater(cause(error)),
            Error::Failed(_) => Failure::Internal(cause(error)),
        }
    }
}
