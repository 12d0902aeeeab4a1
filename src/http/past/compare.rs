//! GET /db/compare: previews what a restore or an undo would change.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::future::{OptionFuture, join};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::time_travel;
use crate::api::{Body, Call, Failure, Params, Response};
use crate::error::cause;
use crate::params::{Forwarding, Layout, parameters};
use crate::{proxy, receive, response};
use rqlite_backup::archive::restore::RecoveryPoint;
use rqlite_backup::time_travel::own_timeline;
use rqlite_base::go::time::rfc3339;
use rqlite_storage::db::difference::{self, Change, Counts, Difference, Sample, TableDifference};
use rqlite_storage::db::value;
use rqlite_store::time_travel::undo::UndoStep;
use rqlite_store::time_travel::{DatabaseCopy, RECENT};

pub(crate) const NO_BODY: &str = "this endpoint takes no body; its parameters belong in the URL";

parameters! {
    /// What `/db/compare` and `/db/restore` take.
    pub(crate) struct Undo {
        /// The recovery point to go back to: a time, `TIMELINE/INDEX`, or a name from `/db/open`.
        at: Option<String>,
        /// The write to undo, by its index in `/db/log`.
        write: Option<String>,
        /// Only this table. May be repeated; without it, the whole database is meant.
        table: Vec<String>,
        pub layout: Layout,
        pub forwarding: Forwarding,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Undo>, body: Body) -> Result<Response, Failure> {
    receive::nothing(&call, body, NO_BODY).await?;
    if let Some(response) = proxy::forward_patiently(&call, params.forwarding, Bytes::new()).await? {
        return Ok(response);
    }
    let step = requested_step(&call, &params).await?;
    let permit = call.transfer_permit()?;
    let began = Instant::now();
    let difference = call.store()?.undo().compare(&step, permit).await??;
    Ok(response::json(params.layout, &describe(&step.before, &difference, began.elapsed())))
}

/// Restores the databases that the client names by `at` or `write`. Only the leader may call this.
pub(crate) async fn requested_step(call: &Call, params: &Undo) -> Result<UndoStep, Failure> {
    let refuse = |why: &str| Err(Failure::invalid(why));
    let (tables, timeout) = (params.table.clone(), params.forwarding.timeout);
    let (before, after) = match (&params.at, &params.write) {
        (Some(at), None) => (time_travel::parse_point(call, at)?, None),
        (None, Some(_)) if !tables.is_empty() => return refuse("write and table exclude each other"),
        (None, Some(write)) => {
            let end = call.store()?.log().applied_end();
            // A write of an older timeline is TIMELINE/INDEX, like `before` in /db/log.
            let (timeline, index) = write.split_once('/').unwrap_or((own_timeline(&end.timeline), write));
            let is_own = timeline == end.timeline || timeline == RECENT;
            let index = match index.parse::<u64>() {
                Ok(index) if index > 0 && (!is_own || index < end.next) => index,
                Ok(_) => return refuse(&format!("write: there is no entry {index} in the log")),
                Err(_) => return refuse("write must be the index of a write, as in /db/log"),
            };
            let entry = |index| RecoveryPoint::Entry { timeline: timeline.into(), index };
            (entry(index - 1), Some(entry(index)))
        }
        _ => return refuse("either at or write must say what to restore"),
    };
    let after = OptionFuture::from(after.map(|after| time_travel::database_at(call, after, timeout)));
    let (before, after) = join(time_travel::database_at(call, before, timeout), after).await;
    Ok(UndoStep { before: before?, after: after.transpose()?, tables })
}

impl From<difference::Error> for Failure {
    fn from(error: difference::Error) -> Self {
        match error {
            difference::Error::Refused(_) => Failure::invalid(error),
            error => Failure::Internal(cause(error)),
        }
    }
}

pub(crate) fn counts(name: &str, Counts { added, removed, changed, kept }: &Counts) -> Value {
    json!({"name": name, "added": added, "removed": removed, "changed": changed, "kept": kept})
}

fn describe(before: &DatabaseCopy, difference: &Difference, took: Duration) -> Value {
    let point = &before.point;
    let schema = difference.schema.iter();
    json!({
        "at": point.name(),
        "time": point.time.map(|time| rfc3339(Some(time))),
        // A restore compares again, which takes most of its time.
        "seconds": took.as_secs_f64().ceil() as u64,
        "schema": schema.map(|(change, kind, name)| json!({"type": kind, "name": name, "change": change_name(*change)})).collect::<Vec<_>>(),
        "tables": difference.tables.iter().map(table).collect::<Vec<_>>(),
    })
}

fn table(table: &TableDifference) -> Value {
    let mut json = counts(&table.name, &table.counts);
    json["columns"] = table.columns.clone().into();
    json["samples"] = table.samples.iter().map(sample).collect();
    json
}

fn sample(Sample { change, row, now }: &Sample) -> Value {
    let values = |row: &[value::Value]| row.iter().map(to_json).collect::<Value>();
    let mut sample = json!({"change": change_name(*change), "row": values(row)});
    if let Some(now) = now {
        sample["now"] = values(now);
    }
    sample
}

fn change_name(change: Change) -> &'static str {
    match change {
        Change::Added => "added",
        Change::Removed => "removed",
        Change::Changed => "changed",
    }
}

fn to_json(value: &value::Value) -> Value {
    match value {
        value::Value::Null => Value::Null,
        value::Value::Integer(integer) => (*integer).into(),
        value::Value::Real(real) if real.is_finite() => (*real).into(),
        // JSON has no infinity.
        value::Value::Real(real) => real.to_string().into(),
        value::Value::Text(text) => String::from_utf8_lossy(text).into(),
        value::Value::Blob(blob) => BASE64_STANDARD.encode(blob).into(),
    }
}
