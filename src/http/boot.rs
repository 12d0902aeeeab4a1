//! POST /boot: replaces the database of a cluster that has a single node.

use http_body_util::BodyExt;
use hyper::StatusCode;
use serde_json::json;

use super::api::{About, Body, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::response;

pub(crate) const ROUTE: Route = Route {
    path: "/boot",
    matches: |path, _| path == "/boot",
    endpoint: Endpoint::Boot,
    methods: &[Method::POST],
    permissions: &[Permission::Load],
    counter: Some(|metrics| &metrics.http.boot),
    run: |call, body| Box::pin(handle(call, body)),
    about: Some(About {
        summary: "Replaces the database of a cluster with a single node",
        parameters: "",
        body: Content::Database,
        response: Content::Nothing,
    }),
};

pub(crate) async fn handle(call: Call, body: Body) -> Result<Response, Failure> {
    let permit = call.transfer_permit()?;
    let warnings = call.writer()?.loads().boot(body.into_data_stream(), call.content_length(), permit).await?;
    call.api.metrics.store.num_boots.increment();
    if warnings.is_empty() {
        return Ok(response::empty(StatusCode::OK));
    }
    Ok(response::json(&call, &json!({"warnings": warnings})))
}
