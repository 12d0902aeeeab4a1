//! POST /boot: replaces the database of a cluster that has a single node.

use hyper::StatusCode;
use serde_json::json;

use crate::api::{Body, Call, Failure, Params, Response};
use crate::requests::params::Layout;
use crate::responses::response;

pub(crate) async fn handle(call: Call, Params(layout): Params<Layout>, body: Body) -> Result<Response, Failure> {
    let permit = call.transfer_permit()?;
    let warnings = call.writer()?.loads().boot(body.into_data_stream(), call.content_length(), permit).await?;
    call.api.metrics.store.num_boots.increment();
    if warnings.is_empty() {
        return Ok(response::empty(StatusCode::OK));
    }
    Ok(response::json(layout, &json!({"warnings": warnings})))
}
