//! POST /attest: compares the whole content of all nodes.

use std::time::Duration;

use bytes::Bytes;

use super::api::{About, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::{proxy, response};

/// How long a comparison may take if the client sets no `timeout`.
const LONGEST: Duration = Duration::from_secs(3600);

pub(crate) const ROUTE: Route = Route {
    path: "/attest",
    matches: |path, _| path == "/attest",
    endpoint: Endpoint::Snapshot,
    methods: &[Method::POST],
    permissions: &[Permission::Snapshot],
    counter: None,
    run: |call, _| Box::pin(handle(call)),
    about: Some(About {
        summary: "Compares the whole content of all nodes",
        parameters: "redirect timeout",
        body: Content::Nothing,
        answer: Content::Json,
    }),
};

/// Answers once it is known whether all nodes have the same content, or when the time is over.
pub(crate) async fn handle(call: Call) -> Result<Response, Failure> {
    if let Some(response) = proxy::forward(&call, Bytes::new()).await? {
        return Ok(response);
    }
    let store = call.store()?;
    store.attest(if call.params.has_timeout { call.params.timeout.to_std() } else { LONGEST }).await?;
    Ok(response::ok(response::JSON, format!("{}\n", store.attestation_status())))
}
