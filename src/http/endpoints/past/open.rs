//! POST /db/open: opens an uploaded file or an automatic backup alongside the live database. The response has a name
//! for the opened copy, which the client can pass as `at`, like a recovery point.

use std::sync::Arc;

use serde_json::json;

use crate::api::{Body, Call, Failure, Params, Response};
use crate::middleware::proxy;
use crate::requests::params::{Forwarding, Layout, parameters};
use crate::requests::receive;
use crate::responses::error::cause;
use crate::responses::response;

parameters! {
    pub(crate) struct Open {
        /// The name of an automatic backup, or `latest`. Without it, the body is the file.
        backup: Option<String>,
        /// The encoding of an SQL text that isn't Unicode, such as `windows-1252`.
        encoding: Option<String>,
        layout: Layout,
        forwarding: Forwarding,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Open>, mut body: Body) -> Result<Response, Failure> {
    if params.backup.is_some() && params.encoding.is_some() {
        return Err(Failure::invalid("backup and encoding exclude each other"));
    }
    if params.backup.is_some() {
        receive::nothing(&call, std::mem::take(&mut body), "backup and a body exclude each other").await?;
    }
    if let Some(leader) = proxy::remote_leader(&call, params.forwarding)? {
        return proxy::forward_stream(&call, params.forwarding, leader, body).await;
    }
    let store = call.store()?;
    let permit = call.transfer_permit()?;
    let mut json = json!({});
    let (copy, warnings) = match (&params.backup, call.api.backups()) {
        (None, _) => {
            let encoding = params.encoding.clone();
            store.time_travel().open_upload(body.into_data_stream(), call.content_length(), encoding, permit).await?
        }
        (Some(_), None) => return Err(Failure::invalid("this cluster makes no automatic backups; see -auto-backup")),
        (Some(name), Some(backups)) => {
            let found = backups.download(name).await.map_err(|error| Failure::Download(cause(error)))?;
            let backup = found.map_err(Failure::invalid)?;
            json["backup"] = backup.description.into();
            store.time_travel().open_file(backup.file, backup.time, Arc::new(permit)).await?
        }
    };
    json["at"] = copy.point.name().into();
    if !warnings.is_empty() {
        json["warnings"] = warnings.into();
    }
    call.api.time_travel.hold(store, copy)?;
    Ok(response::json(params.layout, &json))
}
