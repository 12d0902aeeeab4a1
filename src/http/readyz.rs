//! GET /readyz: shows whether this node can serve requests.

use std::time::Duration;

use hyper::StatusCode;
use tokio::time::{sleep, timeout};

use super::api::{Call, Failure, Params, Response};
use super::params::{AnyNode, parameters};
use super::response;
use rqlite_cluster::client;
use rqlite_cluster::proto::Description;
use rqlite_store::Store;

/// Pause before the leader is asked again what it has acknowledged.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

parameters! {
    pub(crate) struct Readyz {
        /// Checks only that the node runs, not that it has a leader.
        noleader: bool,
        /// Waits until this node has everything that the leader has committed.
        sync: bool,
        node: AnyNode,
    }
}

/// Checks the node step by step; the response has a line for each step. Quirk: as in rqlite, a failed step begins with
/// `[+]` too.
///
/// Source: `docs/reference/server.md`.
pub(crate) async fn handle(call: Call, Params(params): Params<Readyz>) -> Result<Response, Failure> {
    let limit = params.node.timeout.or_default();
    let mut lines = vec!["[+]node ok"];
    if params.noleader {
        return Ok(response::ok(response::TEXT, lines[0]));
    }
    let Some(store) = call.api.store().filter(|store| store.leader().is_some()) else {
        let reason = call.api.not_ready_reason.get().map(|why| format!("\n[+]store not open: {why}"));
        return not_ready(&lines, &format!("[+]leader does not exist{}", reason.unwrap_or_default()));
    };
    if let Some(why) = call.api.not_ready_reason.get() {
        return not_ready(&lines, &format!("[+]store not ready: {why}"));
    }
    let described = match describe(&call, store, limit).await {
        Ok(described) => described,
        Err(error) => return not_ready(&lines, &format!("[+]leader not contactable: {error}")),
    };
    lines.push("[+]leader ok");
    if store.attester().is_distrusted() {
        let line = "[+]store not ready: the data of this node differs from that of most voters, and is being replaced";
        return not_ready(&lines, line);
    }
    // A node whose SQLite fingerprint the cluster doesn't require yet forwards all requests to the leader. While the
    // cluster switches fingerprints, no node can serve them, and a rolling upgrade has to wait: only the old nodes have
    // the database.
    let is_forwarding = store.awaits_database() && !store.is_leader();
    let is_upgrading = described.is_outvoted && !store.applies_all_entries();
    if !(store.is_ready() || is_forwarding) || store.members().is_recovering() || is_upgrading {
        return not_ready(&lines, "[+]store not ready");
    }
    lines.push("[+]store ok");
    if params.sync {
        let synced = timeout(limit, async {
            store.consistency().catch_up(confirmed_index(&call, store, limit).await, limit).await
        });
        if synced.await != Ok(true) || store.awaits_database() {
            return not_ready(&lines, "[+]sync timeout");
        }
        lines.push("[+]sync ok");
    }
    if !store.can_read().await {
        return not_ready(&lines, "[+]db not ok: (the database can't be opened, [])");
    }
    lines.push("[+]db ok");
    Ok(response::ok(response::TEXT, lines.join("\n")))
}

/// Returns the index of the last acknowledged write, once a leader has confirmed it.
async fn confirmed_index(call: &Call, store: &Store, limit: Duration) -> u64 {
    loop {
        let other = store.leader().filter(|leader| leader.id != call.api.config.node_id).zip(call.api.open.get());
        let index = match other {
            Some((leader, open)) => open.cluster.confirmed_index(&leader.node.raft_addr, limit).await.ok(),
            None => store.consistency().confirmed_index().await.ok(),
        };
        match index {
            Some(index) => return index,
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Asks the leader about its state.
pub(crate) async fn describe(call: &Call, store: &Store, limit: Duration) -> Result<Description, client::Error> {
    let leader = store.leader().filter(|leader| leader.id != call.api.config.node_id);
    let (Some(leader), Some(open)) = (leader, call.api.open.get()) else {
        return Ok(Description { commit_index: store.consistency().acknowledged_index(), ..Description::default() });
    };
    open.cluster.describe(&leader.node.raft_addr, limit).await
}

fn not_ready(passed: &[&str], failed: &str) -> Result<Response, Failure> {
    let mut response = response::ok(response::TEXT, format!("{}\n{failed}", passed.join("\n")));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    Ok(response)
}
