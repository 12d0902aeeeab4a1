//! GET /db/compare: previews what a restore or an undo would change.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::future::{OptionFuture, join};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{log, time_travel};
use crate::api::{Body, Call, Failure, Params, Response};
use crate::error::cause;
use crate::params::{Forwarding, Layout, parameters};
use crate::{proxy, receive, response};
use rqlite_backup::archive::restore::RecoveryPoint;
use rqlite_backup::time_travel::own_timeline;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::disk::is_full;
use rqlite_storage::db::undo::{self, Change, Counts, KeptRow, Report, Sample, TableReport};
use rqlite_storage::db::value;
use rqlite_store::replay::PartOfEntry;
use rqlite_store::time_travel::RECENT;
use rqlite_store::time_travel::undo::UndoStep;

pub(crate) const NO_BODY: &str = "this endpoint takes no body; its parameters belong in the URL";

parameters! {
    /// What `/db/compare` and `/db/restore` take.
    pub(crate) struct Undo {
        /// The recovery point to go back to: a time, `TIMELINE/INDEX`, or a name from `/db/open`.
        at: Option<String>,
        /// The write to undo, by its index in `/db/log`. `57.2` is the second of the queued requests in write 57.
        write: Option<String>,
        /// Only this table. May be repeated; without it, the whole database is meant.
        table: Vec<String>,
        /// Restores the one table under this name, beside the present one.
        beside: Option<String>,
        pub layout: Layout,
        pub forwarding: Forwarding,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Undo>, body: Body) -> Result<Response, Failure> {
    receive::nothing(&call, body, NO_BODY).await?;
    if let Some(response) = proxy::forward_patiently(&call, params.forwarding, Bytes::new()).await? {
        return Ok(response);
    }
    let (step, understood) = requested_step(&call, &params).await?;
    let permit = call.transfer_permit()?;
    let began = Instant::now();
    let report = call.store()?.undo().compare(&step, permit).await??;
    let point = &step.before.point;
    let mut json = json!({"at": point.name(), "time": point.time.map(|time| rfc3339(Some(time)))});
    // A restore does all this again, and then writes what the trial has.
    json["seconds"] = ((began.elapsed() * 3 / 2).as_secs_f64().ceil() as u64).into();
    json["complete"] = report.is_complete().into();
    if let Some(why) = &report.refusal {
        json["refusal"] = explain(why).into();
    }
    if let Some(conflicts) = &report.conflicts {
        json["conflicts"] = conflicts.as_str().into();
    }
    json["schema"] = schema(&report);
    json["tables"] = report.tables.iter().map(table).collect();
    Ok(time_travel::with_time(response::json(params.layout, &json), understood))
}

/// Restores the databases that the client names by `at` or `write`. Also returns how a time was understood. Only the leader may call this.
pub(crate) async fn requested_step(call: &Call, params: &Undo) -> Result<(UndoStep, Option<String>), Failure> {
    let refuse = |why: &str| Err(Failure::invalid(why));
    let (tables, beside, timeout) = (params.table.clone(), params.beside.clone(), params.forwarding.timeout);
    let (before, after) = match (&params.at, &params.write) {
        _ if beside.is_some() && tables.len() != 1 => return refuse("beside needs one table"),
        (Some(at), None) => ((time_travel::parse_point(call, at)?, None), None),
        (None, Some(_)) if !tables.is_empty() && beside.is_none() => {
            return refuse("write and table exclude each other, unless beside names a copy of the table");
        }
        (None, Some(write)) => around(call, write, beside.is_some()).await?,
        _ => return refuse("either at or write must say what to restore"),
    };
    let understood = time_travel::understood(&before.0);
    let open = |(point, part)| time_travel::database_within(call, point, part, timeout);
    let (before, after) = join(open(before), OptionFuture::from(after.map(open))).await;
    let (before, after) = (before?, after.transpose()?);
    let description = match &params.write {
        Some(write) if beside.is_none() => format!("write={write}"),
        _ => {
            let beside = beside.as_ref().map(|name| format!("{}&beside={name}", table_parameters(&tables)));
            format!("at={}{}", before.point.name(), beside.unwrap_or_default())
        }
    };
    Ok((UndoStep { before, after, tables, beside, description }, understood))
}

/// A recovery point, which may lie between two requests of its entry.
type Moment = (RecoveryPoint, Option<PartOfEntry>);

/// Returns the moments before and after a write: `INDEX`, `INDEX.REQUEST` or `INDEX.all`, each perhaps after `TIMELINE/`.
async fn around(call: &Call, write: &str, is_only_before: bool) -> Result<(Moment, Option<Moment>), Failure> {
    let refuse = |why: &str| Err(Failure::invalid(why));
    let end = call.store()?.log().applied_end();
    // A write of an older timeline is TIMELINE/INDEX, like `before` in /db/log.
    let (timeline, index) = write.split_once('/').unwrap_or((own_timeline(&end.timeline), write));
    let (index, request) = index.split_once('.').map_or((index, None), |(index, request)| (index, Some(request)));
    let is_own = timeline == end.timeline || timeline == RECENT;
    let is_name = timeline.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let index = match index.parse::<u64>().ok().filter(|index| is_name && *index < u64::MAX) {
        Some(index) if index > 0 && (!is_own || index < end.next) => index,
        Some(index) => return refuse(&format!("write: there is no entry {index} in the log")),
        None => return refuse("write must be the index of a write, as in /db/log"),
    };
    let count = log::requests(call, if is_own { &end.timeline } else { timeline }, index).await?;
    let requests = match request.map(|request| (request, request.parse::<usize>())) {
        None if count == 1 || is_only_before => 0..count,
        Some(("all", _)) => 0..count,
        Some((_, Ok(number))) if (1..=count).contains(&number) => number - 1..number,
        _ if count == 1 => return refuse(&format!("write: entry {index} has only one request")),
        _ => {
            return refuse(&format!(
                "write: {count} queued requests share entry {index}, perhaps from several clients. Name one as /db/log numbers them, from \
                 {index}.1 to {index}.{count}, or {index}.all"
            ));
        }
    };
    let after = |requests| {
        let entry = RecoveryPoint::Entry { timeline: timeline.into(), index: index - u64::from(requests == 0) };
        (entry, (1..count).contains(&requests).then_some(PartOfEntry { index, requests }))
    };
    Ok((after(requests.start), (!is_only_before).then(|| after(requests.end))))
}

/// Adds the way out to the reason for a refusal.
pub(super) fn explain(refusal: &str) -> String {
    format!("{refusal}. Any table can still be restored beside the present one, with table=NAME&beside=OTHER_NAME")
}

impl From<undo::Error> for Failure {
    fn from(error: undo::Error) -> Self {
        match error {
            undo::Error::Invalid(_) => Failure::invalid(error),
            undo::Error::Refused(why) => Failure::invalid(format!("nothing was changed: {why}")),
            undo::Error::Write(error) if is_full(&error) => rqlite_store::Error::DiskLow.into(),
            error => Failure::Internal(cause(error)),
        }
    }
}

/// Describes what happens to the rows of a table.
pub(super) fn counts(table: &TableReport) -> Value {
    let Counts { added, removed, changed, kept } = table.counts;
    let mut json = json!({"name": table.name, "added": added, "removed": removed, "changed": changed, "kept": kept});
    if kept > 0 {
        let kept = |KeptRow { sample: row, reason }: &KeptRow| {
            let mut json = sample(row);
            json["reason"] = (*reason).into();
            json
        };
        json["columns"] = table.columns.clone().into();
        json["kept_rows"] = table.kept.iter().map(kept).collect();
    }
    json
}

pub(super) fn schema(report: &Report) -> Value {
    report
        .schema
        .iter()
        .map(|(change, kind, name)| json!({"type": kind, "name": name, "change": change_name(*change)}))
        .collect()
}

fn table(table: &TableReport) -> Value {
    let mut json = counts(table);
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

/// Returns a `table` parameter for each table.
pub(super) fn table_parameters(tables: &[String]) -> String {
    tables.iter().map(|table| format!("&table={}", utf8_percent_encode(table, NON_ALPHANUMERIC))).collect()
}
