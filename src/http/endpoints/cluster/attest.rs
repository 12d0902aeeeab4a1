//! POST /attest: compares the databases of all nodes in full.

use std::time::Duration;

use bytes::Bytes;

use crate::api::{Call, Failure, Params, Response};
use crate::middleware::proxy;
use crate::requests::params::Forwarding;
use crate::responses::error::cause;
use crate::responses::response;
use rqlite_store::attest::Failed;

/// How long a comparison may take if the client sets no `timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3600);

/// Responds when all nodes have been compared, when a node turns out to be unreachable or damaged, or at the timeout.
pub(crate) async fn handle(call: Call, Params(forwarding): Params<Forwarding>) -> Result<Response, Failure> {
    if let Some(response) = proxy::forward(&call, forwarding, Bytes::new()).await? {
        return Ok(response);
    }
    let store = call.store()?;
    let attested =
        store.attester().attest(forwarding.timeout.0.unwrap_or(DEFAULT_TIMEOUT)).await.map_err(
            |error| match error {
                Failed::Store(error) => error.into(),
                Failed::Unreachable(_) => Failure::Internal(cause(error)),
            },
        )?;
    let mut status = store.attester().attestation_status();
    if let Some(damage) = attested.damage {
        status["damage"] = damage.into();
    }
    Ok(response::ok(response::JSON, format!("{status}\n")))
}
