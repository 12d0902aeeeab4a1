//! DELETE /remove: removes a node from the cluster.

use std::collections::BTreeMap;

use hyper::StatusCode;

use crate::api::{Body, Call, Failure, Params, Response};
use crate::middleware::proxy;
use crate::requests::params::Forwarding;
use crate::requests::receive;
use crate::responses::error::cause;
use crate::responses::response;
use crate::responses::results::served_by;
use rqlite_store::members;

/// Source: `docs/reference/server.md`.
pub(crate) async fn handle(
    call: Call,
    Params(forwarding): Params<Forwarding>,
    body: Body,
) -> Result<Response, Failure> {
    let (bytes, _held) = receive::collect(&call, body).await?;
    let fields: BTreeMap<String, String> = serde_json::from_slice(&bytes).unwrap_or_default();
    let (Some(id), 1) = (fields.get("id"), fields.len()) else {
        return Ok(response::empty(StatusCode::BAD_REQUEST));
    };
    let id = id.clone();
    if let Some(response) = proxy::forward(&call, forwarding, bytes).await? {
        return Ok(response);
    }
    let members = call.store()?.members();
    let was_member = members.list().iter().any(|member| member.id == id);
    members.remove(&id, forwarding.timeout.or_default()).await.map_err(|error| match error {
        members::Error::NotLeader => Failure::LeaderNotFound,
        error => Failure::Internal(cause(error)),
    })?;
    // Only now is it certain that this node leads, and so that its list was the current one.
    if !was_member {
        return Err(Failure::NoSuchNode(id));
    }
    let mut response = response::empty(StatusCode::OK);
    served_by(&call, &mut response);
    Ok(response)
}
