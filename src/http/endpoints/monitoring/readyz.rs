//! GET /readyz: shows whether this node can serve requests.

use hyper::StatusCode;

use crate::api::{Call, Failure, Params, Response};
use crate::endpoints::catch_up::catch_up;
use crate::health;
use crate::requests::params::{AnyNode, parameters};
use crate::responses::response;
use rqlite_store::Store;

parameters! {
    pub(crate) struct Readyz {
        /// Checks only that the node runs, not that it has a leader.
        noleader: bool,
        /// Waits until this node has everything that the leader has committed.
        sync: bool,
        node: AnyNode,
    }
}

/// Shows the node's [health](health), with a line for each step. Quirk: as in rqlite, a failed step begins with `[+]`
/// too.
///
/// Source: `docs/reference/server.md`.
pub(crate) async fn handle(call: Call, Params(params): Params<Readyz>) -> Result<Response, Failure> {
    let limit = params.node.timeout.or_default();
    let mut lines = vec!["[+]node ok"];
    if params.noleader {
        return Ok(response::ok(response::TEXT, lines[0]));
    }
    let leader = || call.api.store().and_then(Store::leader).map(|leader| leader.id);
    loop {
        let asked = leader();
        if let Err(error) = health::call_leader(&call.api, limit, false).await {
            return not_ready(&lines, &format!("[+]leader not contactable: {error}"));
        }
        health::try_read(&call.api).await;
        if let Some(refusal) = health::judge(&call.api).refusal() {
            return not_ready(&lines, refusal);
        }
        // If the leader has changed meanwhile, repeat the checks. The new leader may know a reason why this node isn't
        // ready.
        if asked.is_some() && asked == leader() || call.api.standby().is_some() {
            break;
        }
    }
    lines.extend([if call.api.standby().is_some() { "[+]standby ok" } else { "[+]leader ok" }, "[+]store ok"]);
    if params.sync {
        if !catch_up(&call, limit).await? {
            return not_ready(&lines, "[+]sync timeout");
        }
        lines.push("[+]sync ok");
    }
    lines.push("[+]db ok");
    Ok(response::ok(response::TEXT, lines.join("\n")))
}

fn not_ready(passed: &[&str], failed: &str) -> Result<Response, Failure> {
    let mut response = response::ok(response::TEXT, format!("{}\n{failed}", passed.join("\n")));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    Ok(response)
}
