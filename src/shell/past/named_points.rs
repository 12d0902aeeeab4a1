//! `.point`: names the present state, lists the named recovery points, or removes a name.

use chrono::{DateTime, Local};
use hyper::{Method, StatusCode};
use serde::Deserialize;

use crate::connection::client::{Request, Response, accepted};
use crate::connection::query_string::escape;
use crate::error::Error;
use crate::names;
use crate::session::Session;
use rqlite_base::escape::line;

#[derive(Deserialize)]
struct Points {
    points: Vec<Point>,
}

#[derive(Deserialize)]
struct Point {
    name: String,
    at: String,
    time: String,
}

pub(crate) async fn point(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let argument = argument.unwrap_or_default().trim();
    let path = |name: &str| format!("recovery-points?name={}", escape(name));
    match names::option(argument, "--remove") {
        (Some(name), "") => {
            send(session, Request::new(Method::DELETE, path(&name))).await?.collect().await?;
            session.print(&format!("The name {name} is removed. Retention now treats its state like any other\n"))
        }
        (None, "") => list(session).await,
        (None, name) if !name.starts_with('-') => {
            // A name always refers to the current committed state. In a transaction or during time travel, the user
            // sees another state, and would be misled.
            session.refuse_in_transaction(".point")?;
            if session.settings.recovery_point.is_some() {
                return Err(Error::Usage("only the present state can be named; type .at now first".into()));
            }
            let Point { name, at, .. } = send(session, Request::post(path(&names::only(name)))).await?.json().await?;
            session.print(&format!("The store has the present state as {} ({})\n", line(&name), line(&at)))
        }
        _ => Err(Error::Usage("usage: .point [NAME|--remove NAME]".into())),
    }
}

async fn list(session: &mut Session) -> Result<(), Error> {
    let Points { points } = send(session, Request::get("recovery-points")).await?.json().await?;
    if points.is_empty() {
        return session.print("No recovery point has a name. Name the present state with .point NAME\n");
    }
    let width = points.iter().map(|point| point.name.len()).max().unwrap_or(0);
    let row = |Point { name, at, time }: &Point| {
        let local =
            DateTime::parse_from_rfc3339(time).map(|time| time.with_timezone(&Local).format("%Y-%m-%d %H:%M:%S"));
        let time = local.map_or_else(|_| time.clone(), |local| local.to_string());
        format!("{}\n", line(&format!("{name:width$}  {time}  {at}")))
    };
    session.print(&points.iter().map(row).collect::<String>())
}

async fn send(session: &mut Session, request: Request) -> Result<Response, Error> {
    let response = session.client.send(request.without_timeout()).await?;
    if response.status == StatusCode::NOT_FOUND {
        return Err(Error::TooOld("named recovery points"));
    }
    accepted(response).await
}
