//! POST /db/open: opens a file or an automatic backup next to the database. `at` can then name it like a recovery
//! point.

use std::sync::Arc;

use http_body_util::BodyExt;
use serde_json::json;

use super::api::{About, Body, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::error::cause;
use super::{proxy, response};

pub(crate) const ROUTE: Route = Route {
    path: "/db/open",
    matches: |path, _| path == "/db/open",
    endpoint: Endpoint::Load,
    methods: &[Method::POST],
    permissions: &[Permission::Restore, Permission::Query, Permission::History],
    counter: None,
    run: |call, body| Box::pin(handle(call, body)),
    about: Some(About {
        summary: "Opens a file or an automatic backup for queries, comparisons and restores",
        parameters: "backup encoding pretty timeout redirect",
        body: Content::Database,
        response: Content::Json,
    }),
};

async fn handle(call: Call, body: Body) -> Result<Response, Failure> {
    if let Some(leader) = proxy::remote_leader(&call)? {
        return proxy::forward_stream(&call, leader, body).await;
    }
    let store = call.store()?;
    let permit = call.transfer_permit()?;
    let mut json = json!({});
    let (copy, warnings) = match (&call.params.backup, call.api.backups()) {
        (None, _) => {
            let encoding = call.params.encoding.clone();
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
    Ok(response::json(&call, &json))
}
