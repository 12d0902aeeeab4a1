//! POST /db/open: opens a file or an automatic backup next to the database. `at` can then name it like a recovery
//! point.

use std::sync::Arc;

use http_body_util::BodyExt;
use hyper::StatusCode;
use serde_json::json;

use super::api::{About, Body, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::{compare, proxy, response, time_travel};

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
    let refuse = |why: &str| Ok(response::plain(StatusCode::BAD_REQUEST, why));
    let (store, permit, mut json) = (call.store()?, call.transfer_permit()?, json!({}));
    let (copy, warnings) = match (&call.params.backup, call.api.backups()) {
        (None, _) => {
            let encoding = call.params.encoding.clone();
            store.open_upload(body.into_data_stream(), call.content_length(), encoding, permit).await?
        }
        (Some(_), None) => return refuse("this cluster makes no automatic backups; see -auto-backup"),
        (Some(name), Some(backups)) => {
            let downloaded = backups.download(name).await;
            let backup =
                match downloaded.map_err(|error| Failure::Internal(format!("cannot read the backup: {error}")))? {
                    Ok(backup) => backup,
                    Err(why) => return refuse(&why),
                };
            json["backup"] = backup.description.into();
            store.open_file(backup.file, backup.time, Arc::new(permit)).await?
        }
    };
    json["at"] = copy.moment.name().into();
    if !warnings.is_empty() {
        json["warnings"] = warnings.into();
    }
    Ok(match call.api.moments.hold(store, copy) {
        Ok(()) => compare::answer(&call, &json),
        Err(error) => time_travel::missing(error)?,
    })
}
