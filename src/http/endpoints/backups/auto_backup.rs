//! POST /auto-backup: runs the automatic backup now. It uploads whatever the object store doesn't have yet, and
//! responds when the upload is complete.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout, timeout_at};

use crate::api::{Call, Failure, Params, Permission, Response};
use crate::middleware::proxy;
use crate::requests::params::{Forwarding, Kind, parameters, value};
use crate::responses::error::cause;
use crate::responses::response;
use rqlite_backup::backups::AutoBackups;

/// How long the request waits if the client sets no `timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);

/// Upper limit on `timeout`. Adding a longer time to the current instant could overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// A follower waits this much longer than the leader, so that the client gets the leader's reason for a timeout.
const FORWARDING_MARGIN: Duration = Duration::from_secs(5);

/// A flag that stays off with `=false`. The flags of rqlite are on with any value.
pub(crate) struct Consent(bool);

value!(Consent, Kind::Flag, |text| Consent(matches!(text, Some("" | "true" | "1"))));

parameters! {
    pub(crate) struct BackUpNow {
        /// Also makes a full backup, although the log archive has every write.
        full: bool,
        /// First makes this cluster the one that recoveries take, and sets the others aside. On a standby: makes it
        /// production. Needs the permission `restore`.
        promote: bool,
        /// With `promote`: only shows what the others have that this cluster lacks.
        dry_run: bool,
        /// With `promote`: promotes a standby even if production may still be running, or has writes that it can't get.
        force: Consent,
        forwarding: Forwarding,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<BackUpNow>) -> Result<Response, Failure> {
    if params.dry_run && !params.promote {
        return Err(Failure::invalid("dry_run needs promote"));
    }
    if params.force.0 && !params.promote {
        return Err(Failure::invalid("force needs promote"));
    }
    // Retention will delete what is set aside. An account that only makes backups must not be able to cause that.
    if params.promote && !call.has_permission(Permission::Restore).await? {
        return Err(Failure::Unauthorized);
    }
    if let Some(standby) = call.api.standby().filter(|_| params.promote) {
        // The answer doesn't wait for the first backup, which has to read the whole database.
        if params.full {
            return Err(Failure::invalid("a standby can't make a full backup; promote it first, without full"));
        }
        let time_max = params.forwarding.timeout.0.unwrap_or(DEFAULT_TIMEOUT).min(TIMEOUT_MAX);
        let promoted = timeout(time_max, standby.promote(params.force.0, params.dry_run)).await.map_err(|_| {
            Failure::RetryLater(cause("the promotion hasn't ended in time, and may still go on; ask again"))
        })?;
        let promoted = promoted.map_err(|why| Failure::RetryLater(cause(why)))?;
        return Ok(response::ok(
            response::JSON,
            format!("{}\n", serde_json::json!({"standby": promoted, "set_aside": []})),
        ));
    }
    let deadline = match forward(&call, params.forwarding).await? {
        ControlFlow::Continue(deadline) => deadline,
        ControlFlow::Break(response) => return Ok(response),
    };
    with_backups(&call, |backups| async move {
        let later = |why: String| Failure::RetryLater(cause(why));
        let mut set_aside = None;
        if params.promote {
            let promoted = timeout_at(deadline, backups.promote(params.dry_run)).await;
            let unknown = |_| Err("the store hasn't answered in time; ask again".into());
            set_aside = Some(promoted.unwrap_or_else(unknown).map_err(later)?);
        }
        if !params.dry_run {
            let done = if params.promote { "this cluster is promoted, but " } else { "" };
            backups.back_up_now(params.full, deadline).await.map_err(|why| later(format!("{done}{why}")))?;
        }
        let mut answer = backups.status();
        if let Some(others) = set_aside {
            answer["set_aside"] = serde_json::json!(others);
        }
        Ok(response::ok(response::JSON, format!("{answer}\n")))
    })
    .await
}

/// Forwards a request that has to wait for the object store, and returns the leader's response as `Break`. If this node
/// is the leader, returns `Continue` with the request's deadline, and the caller has to handle the request itself.
pub(crate) async fn forward(
    call: &Call,
    mut forwarding: Forwarding,
) -> Result<ControlFlow<Response, Instant>, Failure> {
    let time_max = forwarding.timeout.0.unwrap_or(DEFAULT_TIMEOUT);
    forwarding.timeout.0 = Some(time_max.saturating_add(FORWARDING_MARGIN));
    Ok(match proxy::forward(call, forwarding, Bytes::new()).await? {
        Some(response) => ControlFlow::Break(response),
        None => ControlFlow::Continue(Instant::now() + time_max.min(TIMEOUT_MAX)),
    })
}

/// Runs `work` with the automatic backups of this node. If the backup settings change meanwhile, `work` is cancelled,
/// and runs again with the new settings.
pub(crate) async fn with_backups<T, F>(call: &Call, work: impl Fn(Arc<AutoBackups>) -> F) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Failure>>,
{
    let not_configured = || Failure::Invalid(cause("the leader runs without -auto-backup"));
    let mut running = call.api.open.get().ok_or_else(not_configured)?.backups.clone();
    loop {
        let backups = running.borrow_and_update().clone().ok_or_else(not_configured)?;
        tokio::select! {
            biased;
            Ok(()) = running.changed() => {}
            done = work(backups) => return done,
        }
    }
}
