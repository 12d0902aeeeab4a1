//! POST /db/restore: takes the database, some tables or one write back, as one write that can itself be taken back.

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::api::{About, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::compare::{PARAMETERS, answer, counts, refused, wanted};
use super::past;
use rqlite_backup::history::archiver::has_begun;

/// Statements with more bytes than this aren't one request, but are loaded as a text.
const ENTRY_BYTES: usize = 4 << 20;

/// How many times as much memory they take until they are applied.
const COPIES: usize = 3;

pub(crate) const ROUTE: Route = Route {
    path: "/db/restore",
    matches: |path, _| path == "/db/restore",
    endpoint: Endpoint::Load,
    methods: &[Method::POST],
    permissions: &[Permission::Restore, Permission::Query, Permission::History],
    counter: None,
    run: |call, _| Box::pin(handle(call)),
    about: Some(About {
        summary: "Takes back the database, some tables or one write",
        parameters: PARAMETERS,
        body: Content::Nothing,
        answer: Content::Json,
    }),
};

async fn handle(call: Call) -> Result<Response, Failure> {
    if let Some(response) = past::forward(&call, Bytes::new()).await? {
        return Ok(response);
    }
    let step = match wanted(&call).await? {
        Ok(step) => step,
        Err(response) => return Ok(response),
    };
    let (store, permit) = (call.writer()?, call.transfer()?);
    // Without a history, only a copy can take the restore back.
    let has_history = past::knows_history(&call) && has_begun(&store.applied_end().line);
    let mut way_back = None;
    if !has_history {
        let present = store.open_present().await?;
        way_back = Some(format!("/db/restore?at={}{}", present.moment.name(), parameters(&step.tables)));
        if let Err(error) = call.api.moments.hold(&store, present) {
            return past::missing(error);
        }
    }
    let (index, tables, undo) = if step.after.is_none() && step.tables.is_empty() {
        // The numbers are only for information, so nothing may depend on them.
        let difference = store.compare(&step, ()).await?.unwrap_or_default();
        let index = store.replace_with(step.before.clone(), permit).await?;
        let tables = difference.tables.into_iter().map(|table| (table.name, table.counts)).collect();
        (Some(index), tables, format!("/db/restore?at={}/{}", store.applied_end().line, index - 1))
    } else {
        let mut held = call.api.memory.enter();
        call.api.memory.add(&mut held, COPIES * ENTRY_BYTES)?;
        let restored = match store.take_back(&step, ENTRY_BYTES, (permit, held)).await? {
            Ok(restored) => restored,
            Err(error) => return refused(error),
        };
        (restored.index, restored.tables, format!("/db/restore?write={}", restored.index.unwrap_or_default()))
    };
    let tables: Vec<Value> = tables.iter().map(|(name, counted)| counts(name, counted)).collect();
    let shown = match index {
        Some(index) => json!({"index": index, "tables": tables, "undo": way_back.unwrap_or(undo)}),
        None => json!({"tables": tables}),
    };
    Ok(answer(&call, &shown))
}

/// Names tables in a query string.
fn parameters(tables: &[String]) -> String {
    tables.iter().map(|table| format!("&table={}", utf8_percent_encode(table, NON_ALPHANUMERIC))).collect()
}
