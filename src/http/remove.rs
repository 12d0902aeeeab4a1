//! DELETE /remove: removes a node from the cluster.

use std::collections::BTreeMap;

use hyper::StatusCode;

use super::api::{About, Body, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::error::cause;
use super::results::served_by;
use super::{proxy, receive, response};
use rqlite_store::members;

pub(crate) const ROUTE: Route = Route {
    path: "/remove",
    matches: |path, _| path.starts_with("/remove"),
    endpoint: Endpoint::Remove,
    methods: &[Method::DELETE],
    permissions: &[Permission::Remove],
    counter: None,
    run: |call, body| Box::pin(handle(call, body)),
    about: Some(About {
        summary: "Removes a node from the cluster",
        parameters: "redirect timeout",
        body: Content::Node,
        response: Content::Nothing,
    }),
};

/// Source: `docs/reference/server.md`.
pub(crate) async fn handle(call: Call, body: Body) -> Result<Response, Failure> {
    let (bytes, _held) = receive::collect(&call, body).await?;
    let fields: BTreeMap<String, String> = serde_json::from_slice(&bytes).unwrap_or_default();
    let (Some(id), 1) = (fields.get("id"), fields.len()) else {
        return Ok(response::empty(StatusCode::BAD_REQUEST));
    };
    let id = id.clone();
    if let Some(response) = proxy::forward(&call, bytes).await? {
        return Ok(response);
    }
    call.store()?.members().remove(&id, call.params.timeout.to_std()).await.map_err(|error| match error {
        members::Error::NotLeader => Failure::LeaderNotFound,
        error => Failure::Internal(cause(error)),
    })?;
    let mut response = response::empty(StatusCode::OK);
    served_by(&call, &mut response);
    Ok(response)
}
