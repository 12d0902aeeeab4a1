//! POST /auto-backup: uploads what the store of the automatic backups lacks, and responds when it has it.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::api::{Call, Failure, Params, Response};
use super::error::cause;
use super::params::{Forwarding, parameters};
use super::{proxy, response};

/// How long the request waits if the client sets no `timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);

/// A longer `timeout` could overflow the clock.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// A follower waits this much longer than the leader, so that the client gets the leader's reason for a timeout.
const FORWARDING_MARGIN: Duration = Duration::from_secs(5);

parameters! {
    pub(crate) struct BackUpNow {
        /// Also makes a full backup, although the log archive has every write.
        full: bool,
        forwarding: Forwarding,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<BackUpNow>) -> Result<Response, Failure> {
    let time_max = params.forwarding.timeout.0.unwrap_or(DEFAULT_TIMEOUT);
    let mut forwarding = params.forwarding;
    forwarding.timeout.0 = Some(time_max.saturating_add(FORWARDING_MARGIN));
    if let Some(response) = proxy::forward(&call, forwarding, Bytes::new()).await? {
        return Ok(response);
    }
    let deadline = Instant::now() + time_max.min(TIMEOUT_MAX);
    let not_configured = || Failure::Invalid(cause("the leader runs without -auto-backup"));
    let mut running = call.api.open.get().ok_or_else(not_configured)?.backups.clone();
    loop {
        let backups = running.borrow_and_update().clone().ok_or_else(not_configured)?;
        tokio::select! {
            biased;
            // The settings have changed.
            Ok(()) = running.changed() => {}
            done = backups.back_up_now(params.full, deadline) => {
                done.map_err(|why| Failure::RetryLater(cause(why)))?;
                return Ok(response::ok(response::JSON, format!("{}\n", backups.status())));
            }
        }
    }
}
