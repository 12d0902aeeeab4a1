//! POST /promote: makes a read replica a voter. POST /demote: makes a voter a read replica.

use hyper::StatusCode;
use hyper::header::CONTENT_TYPE;

use super::remove::named_node;
use crate::api::{Body, Call, Endpoint, Failure, Params, Response};
use crate::middleware::proxy;
use crate::requests::params::Forwarding;
use crate::requests::receive;
use crate::responses::error::cause;
use crate::responses::response;
use crate::responses::results::served_by;

const OLD_LEADER: &str = "the leader's release can't change the role of a node; upgrade all nodes first";

/// Source: `docs/reference/clusters.md`.
pub(crate) async fn handle(
    call: Call,
    Params(forwarding): Params<Forwarding>,
    body: Body,
) -> Result<Response, Failure> {
    let (bytes, _held) = receive::collect(&call, body).await?;
    let Some(id) = named_node(&bytes) else { return Ok(response::empty(StatusCode::BAD_REQUEST)) };
    if let Some(response) = proxy::forward(&call, forwarding, bytes).await? {
        let is_unknown_path =
            response.status() == StatusCode::NOT_FOUND && !response.headers().contains_key(CONTENT_TYPE);
        return if is_unknown_path { Err(Failure::Internal(cause(OLD_LEADER))) } else { Ok(response) };
    }
    let members = call.store()?.members();
    let timeout = forwarding.timeout.or_default();
    if call.route.endpoint == Endpoint::Promote {
        members.promote(&id, timeout).await?;
    } else {
        members.demote(&id, timeout).await?;
    }
    let mut response = response::ok(response::JSON, Body::default());
    served_by(&call, &mut response);
    Ok(response)
}
