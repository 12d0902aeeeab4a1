//! Forwards requests that only the leader can answer, or redirects the client to the leader. Status requests are
//! forwarded to whichever node the client names.
//!
//! This module sends each request only once. If a failed request has certainly had no effect, [`resend`](super::resend)
//! retries it. A node that receives a forwarded request never forwards it again.
//!
//! Source: `docs/reference/http.md`.

use std::time::Duration;

use bytes::Bytes;
use hyper::body::Body as _;
use hyper::header::{CONTENT_LENGTH, HeaderValue};

use crate::api::{Body, Call, Request, Response};
use crate::requests::params::Forwarding;
use crate::responses::error::{Endpoint, Failure, cause};
use crate::responses::results::SERVED_BY;
use rqlite_base::metrics::{Counter, Metrics};
use rqlite_base::world::Event;
use rqlite_cluster::client::Error;
use rqlite_cluster::forward::{ClientAddress, Timeouts};
use rqlite_store::members::Member;

/// A function that says whether a request only reads. It is called only after the leader has failed or was replaced, so
/// it needn't be fast.
type IsRead<'a> = &'a (dyn Fn() -> bool + Sync);

/// Sends a request with the body `bytes` to the leader, and returns its response. Returns `None` if this node leads,
/// and has to answer the request itself.
pub(crate) async fn forward(call: &Call, params: Forwarding, bytes: Bytes) -> Result<Option<Response>, Failure> {
    call.refuse_on_standby()?;
    forward_read(call, params, bytes, &|| false).await
}

/// Like [`forward`], for a request that may be only a read. A read can be repeated without harm. If `is_read` returns
/// true, this node therefore stops waiting as soon as the leader is replaced, and reports every failure as one that
/// allows a retry.
pub(crate) async fn forward_read(
    call: &Call,
    params: Forwarding,
    bytes: Bytes,
    is_read: IsRead<'_>,
) -> Result<Option<Response>, Failure> {
    // A standby runs the request itself, and refuses its writes.
    if call.store()?.is_standby() {
        return Ok(None);
    }
    call.store()?.damage().wait_for_successor().await;
    match remote_leader(call, params)? {
        // Boxed, because otherwise the future of every request would be large enough to hold this future.
        Some(leader) => Box::pin(send(call, timeouts(params), leader, bytes.into(), is_read)).await.map(Some),
        None => Ok(None),
    }
}

/// Like [`forward`], but waits for as long as the leader works on the request. When the client's `timeout` expires, the
/// leader responds with its progress. If this node gave up at the same time, the client wouldn't get that response.
pub(crate) async fn forward_patiently(
    call: &Call,
    params: Forwarding,
    bytes: Bytes,
) -> Result<Option<Response>, Failure> {
    let Some(leader) = remote_leader(call, params)? else { return Ok(None) };
    send(call, Timeouts { working: None, ..timeouts(params) }, leader, bytes.into(), &|| false).await.map(Some)
}

/// Sends a request to `leader` while its body is still arriving, and returns the response.
pub(crate) async fn forward_stream(
    call: &Call,
    params: Forwarding,
    leader: Member,
    body: Body,
) -> Result<Response, Failure> {
    send(call, timeouts(params), leader, body, &|| false).await
}

/// Unless the client sets `timeout`, the request may take as long as it would on the leader.
fn timeouts(params: Forwarding) -> Timeouts {
    Timeouts { connecting: params.timeout.or_default(), working: params.timeout.0 }
}

/// Forwards a status request to the node with this id, and returns its response.
pub(crate) async fn forward_to_node(call: &Call, node: &str, timeout: Duration) -> Result<Response, Failure> {
    let members = call.store()?.members().list();
    let unknown = || Failure::NoSuchNode(node.into());
    let address = members.into_iter().find(|member| member.id == node).ok_or_else(unknown)?.node.raft_addr;
    let client = &call.open()?.cluster;
    let limit = Timeouts { connecting: timeout, working: Some(timeout) };
    let response = client.forward(&address, request(call, Body::default()), limit, std::future::pending).await;
    Ok(fix_headers(call, response.map_err(|error| Failure::Transport(cause(error)))?, &address))
}

/// Returns the leader to forward the request to, or `None` if this node leads.
pub(crate) fn remote_leader(call: &Call, params: Forwarding) -> Result<Option<Member>, Failure> {
    call.refuse_on_standby()?;
    let store = call.store()?;
    if store.is_leader() {
        return Ok(None);
    }
    let wants_redirect = params.redirect && !call.is_forwarded;
    let leader = match store.leader() {
        Some(leader) if leader.id == call.api.config.node_id => return Ok(None),
        Some(leader) => leader,
        None if wants_redirect => return Err(Failure::RedirectTargetUnknown),
        None => return Err(Failure::LeaderNotFound),
    };
    if wants_redirect {
        return Err(Failure::Redirected { location: format!("{}{}", store.members().api_url(&leader), call.target()) });
    }
    Ok(Some(leader))
}

async fn send(
    call: &Call,
    limit: Timeouts,
    leader: Member,
    body: Body,
    is_read: IsRead<'_>,
) -> Result<Response, Failure> {
    if call.is_forwarded {
        return Err(Failure::OtherLeader(leader.node.raft_addr));
    }
    let [sent, failed, _] = counters(&call.api.metrics, call.route.endpoint);
    sent.into_iter().for_each(Counter::increment);
    let response = try_send(call, limit, &leader.node.raft_addr, body, is_read).await;
    if response.is_err() {
        failed.into_iter().for_each(Counter::increment);
    }
    response
}

/// Counts a request that another node has forwarded to this one.
pub(crate) fn count_received(metrics: &Metrics, endpoint: Endpoint) {
    let [_, _, received] = counters(metrics, endpoint);
    received.into_iter().for_each(Counter::increment);
}

/// Returns the counters for requests that are forwarded, that could not be forwarded, and that other nodes have
/// forwarded.
fn counters(metrics: &Metrics, endpoint: Endpoint) -> [Option<&Counter>; 3] {
    use Endpoint as E;
    let proxy = &metrics.proxy;
    let cluster = &metrics.cluster;
    match endpoint {
        E::Execute => [&proxy.remote_executions, &proxy.remote_executions_failed, &cluster.num_execute_req].map(Some),
        E::Query => [&proxy.remote_queries, &proxy.remote_queries_failed, &cluster.num_query_req].map(Some),
        E::Request | E::Stream => {
            [&proxy.remote_requests, &proxy.remote_requests_failed, &cluster.num_request_req].map(Some)
        }
        E::Backup => [Some(&proxy.remote_backups), None, Some(&cluster.num_backup_req)],
        E::Load => [Some(&proxy.remote_loads), None, Some(&cluster.num_load_req)],
        E::Remove => [Some(&proxy.remote_remove_node), None, Some(&cluster.num_remove_node_req)],
        E::Promote => [Some(&proxy.remote_promote_node), None, Some(&cluster.num_promote_node_req)],
        E::Demote => [Some(&proxy.remote_demote_node), None, Some(&cluster.num_demote_node_req)],
        E::Leader => [Some(&proxy.remote_stepdowns), None, Some(&cluster.num_stepdown_req)],
        E::Queue | E::Sql | E::Boot | E::Snapshot | E::Status => [None; 3],
    }
}

async fn try_send(
    call: &Call,
    limit: Timeouts,
    address: &str,
    body: Body,
    is_read: IsRead<'_>,
) -> Result<Response, Failure> {
    let note = |event| {
        if matches!(call.route.endpoint, Endpoint::Execute | Endpoint::Request | Endpoint::Stream | Endpoint::Load) {
            call.api.world.chaos.note(event);
        }
    };
    let members = call.store()?.members();
    let moved = || members.wait_for_other_leader(address);
    let answered = tokio::select! {
        biased;
        answered = call.open()?.cluster.forward(address, request(call, body), limit, moved) => answered,
        Some(leader) = async { Some(moved().await).filter(|_| is_read()) } => Err(Error::Moved(leader)),
    };
    match answered {
        Ok(response) => Ok(fix_headers(call, response, address)),
        Err(Error::Moved(_)) => {
            note(Event::WriteForwardedAgain);
            Err(Failure::LeaderNotFound)
        }
        Err(error) if matches!(error, Error::NotSent(_)) || is_read() => Err(Failure::Undelivered(cause(error))),
        Err(error) => {
            note(Event::WriteForwardedThenUnknown);
            Err(Failure::Transport(cause(error)))
        }
    }
}

/// Builds the request that the other node gets.
fn request(call: &Call, body: Body) -> Request {
    let length = body.size_hint().exact().filter(|length| *length > 0);
    let mut request = Request::new(body);
    *request.method_mut() = call.method.clone();
    *request.version_mut() = call.version;
    *request.uri_mut() = call.uri.clone();
    *request.headers_mut() = call.headers.clone();
    // The other node can then refuse a body that is too large before it reads it, even if the client has sent chunks.
    if let Some(length) = length {
        request.headers_mut().entry(CONTENT_LENGTH).or_insert_with(|| HeaderValue::from(length));
    }
    if let Some(address) = call.from {
        request.extensions_mut().insert(ClientAddress(address));
    }
    request
}

/// Adjusts the headers of another node's response for the client. Quirk: for a forwarded request, the header that names
/// the answering node holds that node's Raft address instead of its HTTP address.
fn fix_headers(call: &Call, mut response: Response, leader: &str) -> Response {
    let headers = response.headers_mut();
    // A backup keeps its Content-Length, because `src/http/endpoints/backups/backup.rs` checks the body against that
    // length.
    if call.route.endpoint != Endpoint::Backup {
        headers.remove(CONTENT_LENGTH);
    }
    if let (Some(_), Ok(address)) = (headers.get(SERVED_BY), HeaderValue::try_from(leader)) {
        headers.insert(SERVED_BY, address);
    }
    response
}
