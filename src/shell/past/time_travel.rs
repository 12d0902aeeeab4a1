//! Time-travel queries: after `.at`, all queries see the database at one recovery point, and nothing can be written.

use std::time::Duration;

use chrono::Local;
use hyper::StatusCode;
use indicatif::{ProgressBar, ProgressFinish};
use tokio::time::sleep;

use crate::connection::client::{Request, Response, accepted};
use crate::connection::query_string::escape;
use crate::connection::results::Spool;
use crate::error::Error;
use crate::node_error::NodeError;
use crate::output::explain::explained;
use crate::past::recovery_point::RecoveryPoint;
use crate::session::Session;
use rqlite_base::escape;

/// How long the node waits for the restore of a recovery point before it reports the progress.
const RESTORE_WAIT: &str = "1s";

/// Pause between requests. A node that is busy with other recovery points responds at once.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A recovery point that every node refuses.
const INVALID_POINT: &str = "?";

pub(crate) async fn at(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let Some(text) = argument.map(str::trim).filter(|text| !text.is_empty()) else {
        let label = session.settings.recovery_point.as_ref().map_or("now", |point| &point.label).to_string();
        return session.print(&format!("{label}\n"));
    };
    if text.eq_ignore_ascii_case("now") {
        session.settings.recovery_point = None;
        return Ok(());
    }
    session.refuse_in_transaction(".at")?;
    let point = RecoveryPoint::parse(text.trim_matches(['\'', '"']), &Local::now())?;
    // An older node would ignore the parameter `at`, and show the present. It is detected by sending an invalid value,
    // which only such a node accepts.
    let probe = Request::get(format!("db/query?at={}&q=SELECT+1", escape(INVALID_POINT)));
    let probe = session.client.send(probe).await?;
    if probe.status == StatusCode::OK {
        return Err(Error::TooOld("time-travel queries"));
    }
    probe.error_text().await;
    // This makes the node restore the recovery point now, not at the first query.
    let path = format!("db/query?{}&timeout={RESTORE_WAIT}&q=SELECT+1", point.parameter());
    accepted(send(session, || Request::get(&path)).await?).await?.collect().await?;
    let label = &point.label;
    session.print(&format!(
        "Queries now show the database as it was at {label}. Nothing can be written until .at now\n"
    ))?;
    session.settings.recovery_point = Some(point);
    Ok(())
}

/// Sends a time-travel request. While the node restores the recovery point, shows the progress and retries.
pub(crate) async fn send(session: &mut Session, request: impl Fn() -> Request) -> Result<Response, Error> {
    let progress = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
    loop {
        let request = request().without_timeout();
        let response = session.client.send(request).await?;
        if response.status != StatusCode::SERVICE_UNAVAILABLE || !response.has_retry_after {
            return Ok(response);
        }
        progress.set_message(escape::line(&response.error_text().await).into_owned());
        progress.tick();
        sleep(POLL_INTERVAL).await;
    }
}

/// Runs a statement at the recovery point. The node refuses it if it writes.
pub(crate) async fn run(session: &mut Session, statement: String, parameters: &str) -> Result<(), Error> {
    let statements = [statement];
    let body = serde_json::to_string(&statements).expect("a list of strings can be written as JSON");
    let response = send(session, || Request::post(format!("db/query?{parameters}")).body(body.clone())).await?;
    let mut spool = Spool::take(accepted(response).await?).await?;
    session.show(&mut spool, &statements).map_err(|error| match error {
        Error::Sql(text) if NodeError::of(&text) == NodeError::WriteInQuery => refused(),
        Error::Sql(text) => Error::Sql(explained(text, &statements)),
        error => error,
    })
}

/// The error for a write during time travel.
pub(crate) fn refused() -> Error {
    Error::Usage("time-travel queries are read-only; type .at now first".into())
}
