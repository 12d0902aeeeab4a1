//! POST /attest: compares the databases of all nodes in full.

use std::time::Duration;

use bytes::Bytes;

use super::api::{About, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::error::cause;
use super::{proxy, response};
use rqlite_store::attest::Failed;

/// How long a comparison may take if the client sets no `timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3600);

pub(crate) const ROUTE: Route = Route {
    path: "/attest",
    matches: |path, _| path == "/attest",
    endpoint: Endpoint::Snapshot,
    methods: &[Method::POST],
    permissions: &[Permission::Snapshot],
    counter: None,
    run: |call, _| Box::pin(handle(call)),
    about: Some(About {
        summary: "Compares the databases of all nodes, to detect corruption",
        parameters: "redirect timeout",
        body: Content::Nothing,
        response: Content::Json,
    }),
};

/// Responds when all nodes have been compared, when one of them is unreachable, or at the timeout.
pub(crate) async fn handle(call: Call) -> Result<Response, Failure> {
    if let Some(response) = proxy::forward(&call, Bytes::new()).await? {
        return Ok(response);
    }
    let store = call.store()?;
    store
        .attester()
        .attest(if call.params.has_timeout { call.params.timeout.to_std() } else { DEFAULT_TIMEOUT })
        .await
        .map_err(|error| match error {
            Failed::Store(error) => error.into(),
            Failed::Unreachable(_) => Failure::Internal(cause(error)),
        })?;
    Ok(response::ok(response::JSON, format!("{}\n", store.attester().attestation_status())))
}
