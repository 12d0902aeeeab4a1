//! `.at`: all queries that follow see the database as it was at one moment. Nothing can be written meanwhile.

use std::time::Duration;

use chrono::Local;
use hyper::StatusCode;
use indicatif::{ProgressBar, ProgressFinish};
use tokio::time::sleep;

use super::client::{Answer, Request, ResponseTimeout, accepted};
use super::error::Error;
use super::explain::explained;
use super::moment::Past;
use super::query_string::escape;
use super::results::Spool;
use super::session::Session;
use rqlite_base::escape;

/// How long the node waits for the restore of a moment before it says how far that is.
const PATIENCE: &str = "1s";

/// Pause before the node is asked again. It may have answered at once, because it restores other moments.
const PAUSE: Duration = Duration::from_millis(200);

/// A moment that no node knows.
const NONSENSE: &str = "?";

pub(crate) async fn at(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let Some(text) = argument.map(str::trim).filter(|text| !text.is_empty()) else {
        let label = session.settings.past.as_ref().map_or("now", |past| &past.label).to_string();
        return session.print(&format!("{label}\n"));
    };
    if text.eq_ignore_ascii_case("now") {
        session.settings.past = None;
        return Ok(());
    }
    session.refuse_in_transaction(".at")?;
    let past = Past::parse(text.trim_matches(['\'', '"']), &Local::now())?;
    // An older node would ignore the parameter, and show the present.
    let probe = Request::get(format!("db/query?at={}&q=SELECT+1", escape(NONSENSE)));
    let probe = session.client.send(probe).await?;
    if probe.status == StatusCode::OK {
        return Err(Error::Usage("this node is too old to show the past".into()));
    }
    probe.error_text().await;
    // The node restores the moment now, and not when somebody waits for a result.
    let path = format!("db/query?{}&timeout={PATIENCE}&q=SELECT+1", past.parameter());
    accepted(send(session, || Request::get(&path)).await?).await?.collect().await?;
    let label = &past.label;
    session.print(&format!(
        "Queries now show the database as it was at {label}. Nothing can be written until .at now\n"
    ))?;
    session.settings.past = Some(past);
    Ok(())
}

/// Sends a request about the past. As long as the node restores the moment, shows how far it is, and asks again.
pub(crate) async fn send(session: &mut Session, request: impl Fn() -> Request) -> Result<Answer, Error> {
    let progress = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
    loop {
        let request = Request { patience: ResponseTimeout::Unlimited, ..request() };
        let answer = session.client.send(request).await?;
        if answer.status != StatusCode::SERVICE_UNAVAILABLE || !answer.invites_retry {
            return Ok(answer);
        }
        progress.set_message(escape::line(&answer.error_text().await).into_owned());
        progress.tick();
        sleep(PAUSE).await;
    }
}

/// Runs a statement in the past. The node refuses it there if it writes.
pub(crate) async fn run(session: &mut Session, statement: String, parameters: &str) -> Result<(), Error> {
    let statements = [statement];
    let body = serde_json::to_string(&statements).expect("a list of strings can be written as JSON");
    let answer = send(session, || Request::post(format!("db/query?{parameters}")).body(body.clone())).await?;
    let mut spool = Spool::take(accepted(answer).await?).await?;
    session.show(&mut spool, &statements).map_err(|error| match error {
        Error::Sql(text) if text.contains("attempt to change database") => refused(),
        Error::Sql(text) => Error::Sql(explained(text, &statements)),
        error => error,
    })
}

/// The error of whatever would write.
pub(crate) fn refused() -> Error {
    Error::Usage("the past can't be changed; .at now leads back to the present".into())
}
