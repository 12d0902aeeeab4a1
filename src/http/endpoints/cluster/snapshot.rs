//! POST /snapshot: runs a checkpoint on this node. POST /reap: does nothing.

use hyper::StatusCode;

use crate::api::{Call, Failure, Params, Response};
use crate::requests::params::{NoParameters, parameters};
use crate::responses::response;

parameters! {
    pub(crate) struct Snapshot {
        /// How many entries stay in the log.
        trailing_logs: Option<u64>,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Snapshot>) -> Result<Response, Failure> {
    let counters = &call.api.metrics.store;
    counters.num_user_snapshots.increment();
    let made = async { Ok::<_, Failure>(call.store()?.checkpointer().snapshot(params.trailing_logs).await?) };
    let is_made = made.await.inspect_err(|_| counters.num_user_snapshots_failed.increment())?;
    Ok(response::empty(if is_made { StatusCode::OK } else { StatusCode::NO_CONTENT }))
}

/// Answers that no snapshots were merged. rqlite keeps several snapshots, and merges them at this endpoint. In this
/// server the main database file is the only snapshot, so there is nothing to merge.
pub(crate) async fn reap(call: Call, _: Params<NoParameters>) -> Result<Response, Failure> {
    call.store()?;
    Ok(response::ok(response::JSON, "{\"snapshots_reaped\":0,\"wals_checkpointed\":0}\n"))
}
