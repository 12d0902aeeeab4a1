//! `/recovery-points`: lists the named recovery points, names a state, or removes a name.

use std::ops::ControlFlow;

use hyper::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::auto_backup::{forward, with_backups};
use crate::api::{Call, Failure, Params, Permission, Response};
use crate::requests::params::{Forwarding, parameters};
use crate::responses::error::cause;
use crate::responses::response;
use rqlite_backup::archive::names::NamedPoint;
use rqlite_backup::archive::restore::RecoveryPoint;
use rqlite_backup::named_points::Error;
use rqlite_base::go::time::rfc3339;
use rqlite_base::point_name;
use rqlite_base::world::panics::spawn_contained;

parameters! {
    pub(crate) struct Naming {
        /// The name that POST gives, or that DELETE removes.
        name: Option<String>,
        /// With POST: the base backup that gets the name in place of the present state, as `TIMELINE/INDEX`.
        at: Option<String>,
        forwarding: Forwarding,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Naming>) -> Result<Response, Failure> {
    match (&params.name, call.method == Method::GET) {
        (Some(_), true) => return Err(Failure::invalid("name: GET lists all names, and takes none")),
        (None, false) => return Err(Failure::invalid("name is missing")),
        (Some(name), _) if !point_name::is_valid(name) => {
            return Err(Failure::invalid(format!("name: {}", point_name::RULE)));
        }
        _ => {}
    }
    if params.at.is_some() && call.method != Method::POST {
        return Err(Failure::invalid("at: only POST takes it"));
    }
    let at = params.at.map(|at| at.parse().map_err(|why| Failure::invalid(format!("at: {why}")))).transpose()?;
    // Removing a name also needs the permission `restore`, because retention will delete a state that has lost its
    // name. An account that only makes backups must not be able to cause that.
    if call.method == Method::DELETE && !call.has_permission(Permission::Restore).await? {
        return Err(Failure::Unauthorized);
    }
    let deadline = match forward(&call, params.forwarding).await? {
        ControlFlow::Continue(deadline) => deadline,
        ControlFlow::Break(response) => return Ok(response),
    };
    let answer = match params.name {
        None => {
            let points = with_backups(&call, |backups| async move { Ok(backups.list_names().await?) }).await?;
            json!({"points": points.iter().map(describe).collect::<Vec<_>>()})
        }
        Some(name) if call.method == Method::DELETE => {
            let name = &name;
            with_backups(&call, |backups| async move { Ok(backups.remove_name(name).await?) }).await?;
            json!({"removed": name})
        }
        // Naming runs in a task of its own, so that it continues if the client disconnects. Under live traffic each
        // attempt needs a new base backup, so a client with a short timeout would otherwise never get its name.
        Some(name) => {
            describe(&spawn_contained(give_name(call, name, at, deadline)).await.map_err(|_| Failure::Stopping)???)
        }
    };
    Ok(response::ok(response::JSON, format!("{answer}\n")))
}

async fn give_name(
    call: Call,
    name: String,
    at: Option<RecoveryPoint>,
    deadline: Instant,
) -> Result<NamedPoint, Failure> {
    let (name, at) = (&name, at.as_ref());
    let named = with_backups(&call, |backups| async move { Ok(backups.give_name(name, at, deadline).await?) }).await;
    // The failure is logged too, because the client may have disconnected, and then nobody would see it.
    named.inspect_err(|why| tracing::info!("the recovery point {name:?} was not created: {why}"))
}

pub(super) fn describe(point: &NamedPoint) -> Value {
    let at = format!("{}/{}", point.timeline, point.index);
    json!({"name": point.name, "at": at, "time": rfc3339(Some(point.time()))})
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Refused(_) => Failure::invalid(error),
            Error::Unavailable(_) => Failure::RetryLater(cause(error)),
        }
    }
}
