//! GET /leader: shows the leader. POST /leader: makes the leader hand over to another node.

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::CONTENT_TYPE;
use serde::Deserialize;

use super::nodes::Node;
use crate::api::{Body, Call, Failure, Params, Response};
use crate::middleware::proxy;
use crate::requests::params::{Forwarding, Layout, parameters};
use crate::requests::receive;
use crate::responses::error::cause;
use crate::responses::response;
use hyper::Method;
use rqlite_base::go::json_writer::Json;
use rqlite_base::world::spawn;
use rqlite_store::members;

#[derive(Default, Deserialize)]
struct Stepdown {
    id: Option<String>,
}

parameters! {
    pub(crate) struct Leader {
        /// With POST: responds only when the other node leads.
        wait: bool,
        layout: Layout,
        forwarding: Forwarding,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Leader>, body: Body) -> Result<Response, Failure> {
    match call.method {
        Method::POST => step_down(&call, params, body).await,
        _ => show(&call, params).await,
    }
}

async fn show(call: &Call, params: Leader) -> Result<Response, Failure> {
    let leader = call.api.store().and_then(|store| store.leader()).ok_or(Failure::LeaderNotFound)?;
    let mut json = Json::new(params.layout.pretty);
    Node::probe(call, leader, params.forwarding.timeout.or_default()).await.write(&mut json);
    Ok(response::ok(response::JSON, json.take()))
}

/// Makes the leader hand over to the node that the client names, or to any other voter.
///
/// Source: `docs/reference/server.md`.
async fn step_down(call: &Call, params: Leader, body: Body) -> Result<Response, Failure> {
    let store = call.store()?;
    // Quirk: as in rqlite, a body with any other Content-Type is ignored.
    let is_json = call.headers.get(CONTENT_TYPE).is_some_and(|content_type| content_type == "application/json");
    let is_empty = call.content_length().is_none_or(|length| length == 0);
    let (bytes, Stepdown { id }) = if is_json && !is_empty {
        let (bytes, _held) = receive::collect(call, body).await?;
        let stepdown = serde_json::from_slice(&bytes).map_err(|error| Failure::InvalidJson(cause(error)))?;
        (bytes, stepdown)
    } else {
        (Bytes::new(), Stepdown::default())
    };
    let id = id.filter(|id| !id.is_empty());
    let members = store.members().list();
    if let Some(id) = &id {
        let member = members.iter().find(|member| member.id == *id);
        let member = member.ok_or_else(|| Failure::Stepdown(cause("node not found in cluster")))?;
        if member.is_leader {
            return Err(Failure::Stepdown(cause("cannot step down to the current Leader")));
        }
        // rqlite accepts a non-voter here. But a non-voter can't be elected, so in rqlite the old leader is just
        // elected again.
        if !member.is_voter {
            return Err(Failure::Stepdown(cause("cannot step down to a non-voter")));
        }
    }
    if !members.iter().any(|member| member.is_leader) {
        return Err(Failure::LeaderNotFound);
    }
    if let Some(response) = proxy::forward(call, params.forwarding, bytes).await? {
        return Ok(response);
    }
    let timeout = params.forwarding.timeout.or_default();
    if !params.wait {
        store.members().check_step_down(id.as_deref()).map_err(|error| Failure::Stepdown(cause(error)))?;
        // As in rqlite, the client doesn't wait for the election.
        let store = store.clone();
        spawn(async move {
            if let Err(error) = store.members().step_down(id.as_deref(), timeout).await
                && error != members::Error::NotLeader
            {
                tracing::warn!("could not hand over leadership: {error}");
            }
        });
        return Ok(response::empty(StatusCode::OK));
    }
    store.members().step_down(id.as_deref(), timeout).await.map_err(|error| Failure::Stepdown(cause(error)))?;
    Ok(response::empty(StatusCode::OK))
}
