//! POST /db/restore: rolls back the database or some tables, or undoes one write. The restore is itself a write that
//! can be undone.

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::compare::{NO_BODY, Undo, counts, requested_step};
use super::time_travel;
use crate::api::{Body, Call, Failure, Params, Response};
use crate::{proxy, receive, response};
use rqlite_backup::archive::archiver::has_begun;

/// Larger restores are loaded as SQL text, not as one log entry.
const ENTRY_BYTES_MAX: usize = 4 << 20;

/// Memory that the statements take until they are applied, as a multiple of their size.
const MEMORY_FACTOR: usize = 3;

pub(crate) async fn handle(call: Call, Params(params): Params<Undo>, body: Body) -> Result<Response, Failure> {
    receive::nothing(&call, body, NO_BODY).await?;
    if let Some(response) = proxy::forward_patiently(&call, params.forwarding, Bytes::new()).await? {
        return Ok(response);
    }
    let step = requested_step(&call, &params).await?;
    let store = call.writer()?;
    let permit = call.transfer_permit()?;
    // Without a log archive, undoing the restore needs a copy of the current database.
    let has_archive = time_travel::has_log_archive(&call) && has_begun(&store.log().applied_end().timeline);
    let mut undo_from_copy = None;
    if !has_archive {
        let present = store.time_travel().open_present().await?;
        undo_from_copy = Some(format!("/db/restore?at={}{}", present.point.name(), table_parameters(&step.tables)));
        call.api.time_travel.hold(&store, present)?;
    }
    let (index, tables, undo) = if step.after.is_none() && step.tables.is_empty() {
        // The numbers are only for information, so nothing may depend on them.
        let difference = store.undo().compare(&step, ()).await?.unwrap_or_default();
        let index = store.undo().replace_with(step.before.clone(), permit).await?;
        let tables = difference.tables.into_iter().map(|table| (table.name, table.counts)).collect();
        (Some(index), tables, format!("/db/restore?at={}/{}", store.log().applied_end().timeline, index - 1))
    } else {
        let held = call.api.memory.reserve(MEMORY_FACTOR * ENTRY_BYTES_MAX)?;
        let restored = store.undo().apply(&step, ENTRY_BYTES_MAX, (permit, held)).await??;
        (restored.index, restored.tables, format!("/db/restore?write={}", restored.index.unwrap_or_default()))
    };
    let tables: Vec<Value> = tables.iter().map(|(name, counted)| counts(name, counted)).collect();
    let json = match index {
        Some(index) => json!({"index": index, "tables": tables, "undo": undo_from_copy.unwrap_or(undo)}),
        None => json!({"tables": tables}),
    };
    Ok(response::json(params.layout, &json))
}

/// Returns a `table` parameter for each table.
fn table_parameters(tables: &[String]) -> String {
    tables.iter().map(|table| format!("&table={}", utf8_percent_encode(table, NON_ALPHANUMERIC))).collect()
}
