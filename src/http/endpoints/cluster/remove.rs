//! DELETE /remove: removes a node from the cluster.

use std::collections::BTreeMap;

use hyper::StatusCode;

use crate::api::{Body, Call, Failure, Params, Response};
use crate::middleware::proxy;
use crate::requests::params::Forwarding;
use crate::requests::receive;
use crate::responses::response;
use crate::responses::results::served_by;

/// Source: `docs/reference/server.md`.
pub(crate) async fn handle(
    call: Call,
    Params(forwarding): Params<Forwarding>,
    body: Body,
) -> Result<Response, Failure> {
    let (bytes, _held) = receive::collect(&call, body).await?;
    let Some(id) = named_node(&bytes) else { return Ok(response::empty(StatusCode::BAD_REQUEST)) };
    if let Some(response) = proxy::forward(&call, forwarding, bytes).await? {
        return Ok(response);
    }
    let members = call.store()?.members();
    let was_member = members.list().iter().any(|member| member.id == id);
    members.remove(&id, forwarding.timeout.or_default()).await?;
    // Only now is it certain that this node leads, and so that its list was the current one.
    if !was_member {
        return Err(Failure::NoSuchNode(id));
    }
    let mut response = response::empty(StatusCode::OK);
    served_by(&call, &mut response);
    Ok(response)
}

/// Returns the id in a body such as `{"id":"2"}`, or `None` for any other body.
pub(super) fn named_node(body: &[u8]) -> Option<String> {
    let mut fields: BTreeMap<String, String> = serde_json::from_slice(body).ok()?;
    fields.remove("id").filter(|_| fields.is_empty())
}
