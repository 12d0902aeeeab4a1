//! POST /db/restore: rolls back the database or some tables, or undoes one write. The restore is itself a write that
//! can be undone.

use bytes::Bytes;
use serde_json::json;

use super::compare::{
    NO_BODY, UndoParams, add_kept_schema, add_selected, counts, explain, requested_step, schema, table_parameters,
};
use super::time_travel;
use crate::api::{Body, Call, Failure, Params, Response};
use crate::middleware::proxy;
use crate::requests::params::parameters;
use crate::requests::receive;
use crate::responses::response;
use rqlite_backup::archive::archiver::has_begun;
use rqlite_base::phrases::COMPARE_ADVICE;
use rqlite_store::time_travel::RECENT;
use rqlite_store::time_travel::undo::{ENTRY_BYTES_MAX, Rule, UndoResult};
use rqlite_undo::{self as undo, Report};

/// Memory that an undo plan takes until it is applied, as a multiple of the plan's size.
const MEMORY_FACTOR: usize = 3;

parameters! {
    pub(crate) struct Restore {
        target: UndoParams,
        /// Lets what has changed since stay as it is, and takes back the rest.
        partial: bool,
        /// Refuses the undo or the rollback if anything would stay as it is. That is the default.
        complete: bool,
        /// Refuses the undo or the rollback if other rows would stay than in the comparison that had this value as
        /// `conflicts`.
        accept: Option<String>,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Restore>, body: Body) -> Result<Response, Failure> {
    let Restore { target, partial, complete, accept } = params;
    let rule = match (partial, complete, accept) {
        (false, _, None) => Rule::AllOrNothing,
        (true, false, None) => Rule::LeaveConflicts,
        (_, false, Some(conflicts)) => Rule::Only(conflicts),
        (_, true, _) => return Err(Failure::invalid("complete contradicts partial and accept; give only one of them")),
    };
    receive::nothing(&call, body, NO_BODY).await?;
    if let Some(response) = proxy::forward_patiently(&call, target.forwarding, Bytes::new()).await? {
        return Ok(response);
    }
    let (step, understood) = requested_step(&call, &target).await?;
    let store = call.writer()?;
    let permit = call.transfer_permit()?;
    let has_archive = time_travel::has_log_archive(&call) && has_begun(&store.log().applied_end().timeline);
    // The restore can be undone only if the present state stays available. The log archive keeps that state, and so
    // does the node's recent past, unless the whole database is replaced, for which the recent past may have no room.
    // In the remaining cases, a copy of the present state is opened.
    let is_remembered = has_archive || !step.is_whole() && store.time_travel().has_recent_past();
    let mut present = if is_remembered { None } else { Some(store.time_travel().open_present().await?) };
    let (index, report, mut undo) = if step.is_whole() {
        // The report only informs the client, so the restore goes ahead even if the comparison can't produce one.
        let report = store.undo().compare(&step, ()).await?.unwrap_or_default();
        let index = store.undo().replace_with(step.clone(), permit).await?;
        let timeline = if has_archive { store.log().applied_end().timeline } else { RECENT.into() };
        let begins = store.time_travel().recent_past_begins().filter(|_| store.time_travel().has_recent_past());
        present.take_if(|_| begins.is_some_and(|begins| begins.index < index));
        (Some(index), report, format!("at={timeline}/{}", index - 1))
    } else {
        let held = call.api.memory.reserve(MEMORY_FACTOR * ENTRY_BYTES_MAX as usize)?;
        let UndoResult { index, report } = store.undo().apply(&step, &rule, (permit, held)).await??;
        if let Some(why) = report.refusal.clone().or_else(|| (!rule.accepts(&report)).then(|| kept_rows(&report))) {
            let why = match rule {
                _ if report.refusal.is_some() => why,
                Rule::Only(_) => format!("the conflicts are others now: {why}"),
                Rule::AllOrNothing | Rule::LeaveConflicts => format!("{why}. With partial, the rest goes back"),
            };
            return Err(undo::Error::Refused(explain(&why)).into());
        }
        (index, report, format!("write={}", index.unwrap_or_default()))
    };
    if let Some(present) = present.filter(|_| index.is_some()) {
        undo = format!(
            "at={}{}",
            present.point.name(),
            table_parameters(step.beside.as_ref().map_or(&step.tables, std::slice::from_ref))
        );
        call.api.time_travel.hold(&store, present)?;
    }
    let mut json = index.map_or(json!({}), |index| json!({"index": index}));
    json["complete"] = report.is_complete().into();
    if !report.schema.is_empty() {
        json["schema"] = schema(&report.schema);
    }
    add_kept_schema(&mut json, &report);
    add_selected(&mut json, &step);
    json["tables"] = report.tables.iter().map(counts).collect();
    if index.is_some() {
        json["undo"] = format!("/db/restore?{undo}").into();
    }
    Ok(time_travel::with_time(response::json(target.layout, &json), understood))
}

/// Returns a message that says how many rows can't be reverted, with the reason for the first of these rows.
fn kept_rows(report: &Report) -> String {
    if let Some(kept) = &report.kept_schema {
        return format!("the schema would stay as it is, because {}{COMPARE_ADVICE} what can go back", kept.reason);
    }
    let first = report.tables.iter().find_map(|table| Some((&table.name, table.kept.first()?.reason)));
    let (table, reason) = first.unwrap_or((&report.tables[0].name, ""));
    match report.kept() {
        1 => format!("a row of {table} would stay as it is, because {reason}{COMPARE_ADVICE} it"),
        count => {
            format!("{count} rows would stay as they are, one of {table} because {reason}{COMPARE_ADVICE} them")
        }
    }
}
