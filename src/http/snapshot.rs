//! POST /snapshot: runs a checkpoint on this node. POST /reap: does nothing.

use hyper::StatusCode;

use super::api::{About, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::response;

pub(crate) const ROUTE: Route = Route {
    path: "/snapshot",
    matches: |path, _| path == "/snapshot",
    endpoint: Endpoint::Snapshot,
    methods: &[Method::POST],
    permissions: &[Permission::Snapshot],
    counter: Some(|metrics| &metrics.http.user_snapshots),
    run: |call, _| Box::pin(handle(call)),
    about: Some(About {
        summary: "Runs a checkpoint on this node",
        parameters: "trailing_logs",
        body: Content::Nothing,
        response: Content::Nothing,
    }),
};

pub(crate) async fn handle(call: Call) -> Result<Response, Failure> {
    let counters = &call.api.metrics.store;
    counters.num_user_snapshots.increment();
    let kept = call.params.trailing_logs.and_then(|kept| u64::try_from(kept).ok()).filter(|kept| *kept > 0);
    let made = async { Ok::<_, Failure>(call.store()?.checkpointer().snapshot(kept).await?) };
    let is_made = made.await.inspect_err(|_| counters.num_user_snapshots_failed.increment())?;
    Ok(response::empty(if is_made { StatusCode::OK } else { StatusCode::NO_CONTENT }))
}

pub(crate) const REAP: Route = Route {
    path: "/reap",
    matches: |path, _| path == "/reap",
    endpoint: Endpoint::Snapshot,
    methods: &[Method::POST],
    permissions: &[Permission::Snapshot],
    counter: Some(|metrics| &metrics.http.user_reaps),
    run: |call, _| Box::pin(reap(call)),
    about: Some(About {
        summary: "Does nothing. It exists for compatibility with rqlite",
        parameters: "",
        body: Content::Nothing,
        response: Content::Json,
    }),
};

/// Answers that no snapshots were merged. rqlite keeps several and merges them here; in this server the main database
/// file is the only snapshot.
pub(crate) async fn reap(call: Call) -> Result<Response, Failure> {
    call.store()?;
    Ok(response::ok(response::JSON, "{\"snapshots_reaped\":0,\"wals_checkpointed\":0}\n"))
}
