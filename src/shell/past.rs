//! `.at`: all queries that follow see the database as it was at one moment. Nothing can be written meanwhile.

use std::time::Duration;

use chrono::{DateTime, Local, NaiveDate, NaiveDateTime, NaiveTime, SecondsFormat, TimeDelta, TimeZone, Utc};
use hyper::StatusCode;
use indicatif::{ProgressBar, ProgressFinish};
use tokio::time::sleep;

use super::client::{Answer, Request, ResponseTimeout, accepted};
use super::error::Error;
use super::results::Spool;
use super::session::Session;
use super::sql::{self, escape};
use rqlite_base::escape;
use rqlite_base::go;

/// How long the node waits for the restore of a moment before it says how far that is.
const PATIENCE: &str = "1s";

/// Pause before the node is asked again. It may have answered at once, because it restores other moments.
const PAUSE: Duration = Duration::from_millis(200);

/// A moment that no node knows.
const NONSENSE: &str = "?";

/// A moment, as the user has chosen it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Past {
    /// As the node takes it: a time with its zone, or `LINE/INDEX`.
    pub(crate) moment: String,
    /// What the prompt shows.
    pub(crate) label: String,
}

impl Past {
    /// Parses a time of day, a date with a time, a time with its zone, how long ago something was, or what `.log` shows. Times without a
    /// zone are those of `now`.
    pub(crate) fn parse<Z: TimeZone<Offset: std::fmt::Display>>(text: &str, now: &DateTime<Z>) -> Result<Past, Error> {
        if text.contains('/') {
            return Ok(Past { moment: text.into(), label: text.into() });
        }
        let zone = now.timezone();
        let local = |time: NaiveDateTime| zone.from_local_datetime(&time).earliest();
        let time_of_day =
            ["%H:%M", "%H:%M:%S%.f"].iter().find_map(|format| NaiveTime::parse_from_str(text, format).ok());
        let full = text.replacen(' ', "T", 1);
        let time = if let Some(time) = time_of_day {
            let today: NaiveDate = now.date_naive();
            // After midnight, 23:50 was yesterday.
            let days = [Some(today), today.pred_opt()].into_iter().flatten();
            days.filter_map(|day| local(day.and_time(time))).find(|time| time <= now)
        } else if let Some(ago) = go::Duration::parse(text).ok().and_then(|ago| ago.positive()) {
            TimeDelta::from_std(ago).ok().and_then(|ago| now.clone().checked_sub_signed(ago))
        } else if let Ok(time) = DateTime::parse_from_rfc3339(&full) {
            Some(time.with_timezone(&zone))
        } else {
            let formats = ["%Y-%m-%dT%H:%M", "%Y-%m-%dT%H:%M:%S%.f"];
            formats.iter().find_map(|format| NaiveDateTime::parse_from_str(&full, format).ok()).and_then(local)
        };
        let time = time.ok_or_else(|| {
            Error::Usage(format!(
                "{text} is no moment; use 14:02, '2026-12-21 14:02', 10m for ten minutes ago, or what .log shows"
            ))
        })?;
        if time > *now {
            return Err(Error::Usage(format!("{text} is still to come")));
        }
        let day = if time.date_naive() == now.date_naive() { "" } else { "%Y-%m-%d " };
        let format = if time.naive_local().format("%S%.f").to_string() == "00" { "%H:%M" } else { "%H:%M:%S" };
        let label = time.format(&format!("{day}{format}")).to_string();
        Ok(Past { moment: time.with_timezone(&Utc).to_rfc3339_opts(SecondsFormat::AutoSi, true), label })
    }

    /// Returns the parameters for a request about this moment.
    pub(crate) fn parameter(&self) -> String {
        format!("at={}", escape(&self.moment))
    }
}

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
        Error::Sql(text) => Error::Sql(sql::explained(text, &statements)),
        error => error,
    })
}

/// The error of whatever would write.
pub(crate) fn refused() -> Error {
    Error::Usage("the past can't be changed; .at now leads back to the present".into())
}

#[cfg(test)]
mod tests {
    use chrono::FixedOffset;

    use super::*;

    #[test]
    fn moments_as_people_type_them() {
        check("14:02", "2026-12-22T13:02:00Z", "14:02");
        check("14:02:05", "2026-12-22T13:02:05Z", "14:02:05");
        check("23:50", "2026-12-21T22:50:00Z", "2026-12-21 23:50");
        check("10m", "2026-12-22T14:20:00.500Z", "15:20:00");
        check("2026-12-21 14:02", "2026-12-21T13:02:00Z", "2026-12-21 14:02");
        check("2026-12-22T14:02:05.25", "2026-12-22T13:02:05.250Z", "14:02:05");
        check("2026-12-22T14:02:05Z", "2026-12-22T14:02:05Z", "15:02:05");
        check("9f2c/120", "9f2c/120", "9f2c/120");
        check("2027-01-01 00:00", "2027-01-01 00:00 is still to come", "");
        check(
            "25:00",
            "25:00 is no moment; use 14:02, '2026-12-21 14:02', 10m for ten minutes ago, or what .log shows",
            "",
        );

        #[track_caller]
        fn check(text: &str, moment: &str, label: &str) {
            let zone = FixedOffset::east_opt(3600).unwrap();
            let now = zone.with_ymd_and_hms(2026, 12, 22, 15, 30, 0).unwrap() + TimeDelta::milliseconds(500);
            let parsed = Past::parse(text, &now);
            let shown =
                parsed.map_or_else(|error| (error.to_string(), String::new()), |past| (past.moment, past.label));
            assert_eq!(shown, (moment.into(), label.into()), "{text}");
        }
    }
}
