//! GET /db/compare: previews what a restore or an undo would change.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::future::{OptionFuture, join};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{log, time_travel};
use crate::api::{Body, Call, Failure, Params, Response};
use crate::middleware::proxy;
use crate::requests::params::{Forwarding, Layout, parameters};
use crate::requests::receive;
use crate::responses::error::cause;
use crate::responses::response;
use rqlite_backup::archive::restore::RecoveryPoint;
use rqlite_backup::time_travel::{CopySource, own_timeline};
use rqlite_base::go::time::rfc3339;
use rqlite_base::phrases::BESIDE_ADVICE;
use rqlite_base::world::disk::is_full;
use rqlite_db::command::selection::Selection;
use rqlite_db::command::undone::{Undone, Writes};
use rqlite_db::value;
use rqlite_store::course::{Course, Narrowing, PartOfEntry};
use rqlite_store::ids::TimelineId;
use rqlite_store::time_travel::Source;
use rqlite_store::time_travel::undo::UndoStep;
use rqlite_undo::{self as undo, Change, Counts, KeptRow, Report, Sample, SchemaChange, TableReport};

pub(crate) const NO_BODY: &str = "this endpoint takes no body; its parameters belong in the URL";

parameters! {
    /// What `/db/compare` and `/db/restore` take.
    pub(crate) struct UndoParams {
        /// The recovery point to roll back to: a time, `TIMELINE/INDEX`, or a name from `/recovery-points` or
        /// `/db/open`.
        at: Option<String>,
        /// The write to undo, by its index in `/db/log`. `57.2` is the second of the queued requests in write 57, and
        /// `57..90` means all writes from 57 to 90.
        write: Option<String>,
        /// Of the writes that `write` names, only those with this text in their SQL.
        text: Option<String>,
        /// Of these writes, only those of this user.
        user: Option<String>,
        /// Of these writes, only those from this IP address.
        address: Option<String>,
        /// Only this table. May be repeated; without it, the whole database is meant.
        table: Vec<String>,
        /// Restores the one table under this name, beside the present one.
        beside: Option<String>,
        pub layout: Layout,
        pub forwarding: Forwarding,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<UndoParams>, body: Body) -> Result<Response, Failure> {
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
    // An estimate of how long the restore will take. A restore repeats the whole comparison, and then also writes the
    // changes.
    json["seconds"] = ((began.elapsed() * 3 / 2).as_secs_f64().ceil() as u64).into();
    add_selected(&mut json, &step);
    json["complete"] = report.is_complete().into();
    if let Some(why) = &report.refusal {
        json["refusal"] = explain(why).into();
    }
    if let Some(conflicts) = &report.conflicts {
        json["conflicts"] = conflicts.as_str().into();
    }
    json["schema"] = schema(&report.schema);
    add_kept_schema(&mut json, &report);
    json["tables"] = report.tables.iter().map(table).collect();
    Ok(time_travel::with_time(response::json(params.layout, &json), understood))
}

/// Opens the earlier states of the database that the client names by `at` or `write`. If `at` is a time, also returns
/// how that time was interpreted. Only the leader may call this.
pub(crate) async fn requested_step(call: &Call, params: &UndoParams) -> Result<(UndoStep, Option<String>), Failure> {
    let refuse = |why: &str| Err(Failure::invalid(why));
    let tables = params.table.clone();
    let beside = params.beside.clone();
    let timeout = params.forwarding.timeout;
    let mut writes = None;

    let selection = log::selection([&params.text, &params.user, &params.address])?;
    let is_narrowed = selection != Selection::default();
    let (before, after) = match (&params.at, &params.write) {
        _ if beside.is_some() && tables.len() != 1 => return refuse("beside needs one table"),
        _ if is_narrowed && (params.write.is_none() || beside.is_some()) => {
            return refuse("text, user and address need write, and don't work with beside");
        }
        (Some(at), None) => (Moment { at: time_travel::parse_point(call, at)?, course: Course::default() }, None),
        (None, Some(write)) if beside.is_some() => (find_writes(call, write, true).await?.before, None),
        (None, Some(write)) => {
            let mut found = find_writes(call, write, is_narrowed).await?;
            if is_narrowed {
                // The state to go back to is the end of the range without the selected writes.
                let [first, _] = found.writes.bounds();
                found.before = found.after.clone();
                found.before.course.narrowing =
                    Some(Narrowing { first, selection: selection.clone(), tables: tables.clone() });
            }
            writes = Some(found.writes);
            (found.before, Some(found.after))
        }
        (None, None) => return refuse("either at or write must say what to restore"),
        (Some(_), Some(_)) => return refuse("either at or write must say what to restore, but not both"),
    };
    let understood = time_travel::understood(&before.at);
    let open = |Moment { at, course }| time_travel::database_within(call, at, course, timeout);
    let (before, after) = join(open(before), OptionFuture::from(after.map(open))).await;
    let before = before?;
    let after = after.transpose()?;
    let parameters = selection_parameters(selection.clone()) + &table_parameters(&tables);
    let description = match &writes {
        Some(writes) => format!("write={writes}{parameters}"),
        None => {
            let beside = beside.as_ref().map(|name| format!("{}&beside={name}", table_parameters(&tables)));
            format!("at={}{}", before.point.name(), beside.unwrap_or_default())
        }
    };
    let undone = writes.map(|writes| Undone::new(writes, &parameters));
    let backups = call.api.backups();
    let archive = match backups.as_ref().and_then(|backups| backups.archiver()) {
        Some(archiver) => Some(Arc::new(CopySource::new(&call.api.world, call.store()?, Some(archiver))) as _),
        None => None,
    };
    Ok((UndoStep { before, after, tables, beside, undone, selection, archive, description }, understood))
}

/// A state of the database that an undo compares.
#[derive(Clone)]
struct Moment {
    at: time_travel::At,
    course: Course,
}

/// The writes that a client has named, in canonical form, and the states just before and just after them.
struct FoundWrites {
    writes: Writes,
    before: Moment,
    after: Moment,
}

/// Resolves the parameter `write`.
///
/// If several queued requests share an entry, the client has to say which request it means. That isn't required for the
/// bounds of a range, or if the other parameters leave no doubt (`may_be_all`).
async fn find_writes(call: &Call, text: &str, may_be_all: bool) -> Result<FoundWrites, Failure> {
    let refuse = |why: &str| Err(Failure::invalid(why));
    // The recovery point that `/db/log` shows beside a write has the index of the entry before it.
    if text.contains('/') {
        return refuse(&format!(
            "write: {text} is a recovery point, not the number of a write. Use the number that the log shows first, such as 57, or \
             TIMELINE:57 for an earlier timeline"
        ));
    }
    // `/db/log` names both ends of an older range with their timeline.
    let text = &text.split_once(':').map_or(text.into(), |(timeline, _)| text.replace(&format!("..{timeline}:"), ".."));
    if text.split_once("..").is_some_and(|(_, last)| last.contains(':')) {
        return refuse("write: a range lies within one timeline; undo its part in each, the newest first");
    }
    let Some(mut writes) = Writes::parse(text) else {
        return refuse("write must be the index of a write, as in /db/log, or a range such as 57..90");
    };
    let end = call.store()?.log().applied_end();
    writes.timeline.take_if(|timeline| Source::of(timeline).is_own_log(&end.timeline));
    let [first, last] = writes.bounds();
    if first > last {
        return refuse("write: a range begins with its earliest write");
    }
    let is_missing = |index: &u64| *index == 0 || writes.timeline.is_none() && *index >= end.next;
    if let Some(index) = [first.index, last.index].into_iter().find(is_missing) {
        return refuse(&format!("write: there is no entry {index} in the log"));
    }
    let timeline = &writes.timeline.as_deref().map_or_else(|| end.timeline.clone(), TimelineId::from);
    let first_count = log::requests(call, timeline, first.index).await?;
    let last_count =
        if last.index == first.index { first_count } else { log::requests(call, timeline, last.index).await? };
    let is_explicit = may_be_all || text.contains("..") || text.ends_with(".all");
    for (write, count) in [(&mut writes.first, first_count), (&mut writes.last, last_count)] {
        let index = write.index;
        match write.request {
            None if count == 1 || is_explicit => {}
            Some(1) if count == 1 => write.request = None,
            Some(request) if (1..=count).contains(&request) => {}
            _ if count == 1 => return refuse(&format!("write: entry {index} has only one request")),
            _ => {
                return refuse(&format!(
                    "write: {count} queued requests share entry {index}, perhaps from several clients. Name one as /db/log numbers them, \
                     from {index}.1 to {index}.{count}, or {index}.all"
                ));
            }
        }
    }
    let timeline = writes.timeline.as_deref().map_or_else(|| own_timeline(&end.timeline), TimelineId::from);
    let moment_after = |index: u64, requests: usize, count: usize| {
        let entry = RecoveryPoint::Entry { timeline: timeline.clone(), index: index - u64::from(requests == 0) };
        let part = (1..count).contains(&requests).then_some(PartOfEntry { index, requests });
        Moment { at: time_travel::At::Point(entry), course: Course { part, ..Course::default() } }
    };
    let before = moment_after(first.index, first.request - 1, first_count);
    let after = moment_after(last.index, last.request.min(last_count), last_count);
    Ok(FoundWrites { writes, before, after })
}

/// Appends an alternative to the reason for a refusal: restoring a table under another name.
pub(super) fn explain(refusal: &str) -> String {
    format!("{refusal}{BESIDE_ADVICE}, with table=NAME&beside=OTHER_NAME")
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
        let kept = |KeptRow { sample: row, reason, columns }: &KeptRow| {
            let mut json = sample(row);
            json["reason"] = (*reason).into();
            if !columns.is_empty() {
                json["columns"] = columns.clone().into();
            }
            json
        };
        json["columns"] = table.columns.clone().into();
        json["kept_rows"] = table.kept.iter().map(kept).collect();
    }
    json
}

pub(super) fn schema(changes: &[SchemaChange]) -> Value {
    let describe = |it: &SchemaChange| json!({"type": it.kind, "name": it.name, "change": change_name(it.change)});
    changes.iter().map(describe).collect()
}

/// Adds the schema changes that can't be reverted to a response, if there are any.
pub(super) fn add_kept_schema(json: &mut Value, report: &Report) {
    if let Some(kept) = &report.kept_schema {
        json["kept_schema"] = json!({"reason": kept.reason, "changes": schema(&kept.changes)});
    }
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

/// Adds to a response how many writes a narrowed undo has selected.
pub(super) fn add_selected(json: &mut Value, step: &UndoStep) {
    if let Some(narrowed) = &step.before.narrowed {
        json["writes"] = narrowed.writes.into();
    }
}

fn selection_parameters(Selection { text, user, address }: Selection) -> String {
    let values = ["text", "user", "address"].into_iter().zip([text, user, address.map(|address| address.to_string())]);
    values
        .filter_map(|(name, value)| Some(format!("&{name}={}", utf8_percent_encode(&value?, NON_ALPHANUMERIC))))
        .collect()
}

/// Returns a part of a query string, with `&table=NAME` for each table.
pub(super) fn table_parameters(tables: &[String]) -> String {
    tables.iter().map(|table| format!("&table={}", utf8_percent_encode(table, NON_ALPHANUMERIC))).collect()
}
