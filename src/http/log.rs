//! GET /db/log: lists what was written, the newest first. Every node answers from its own log, and from the archive if there is one.
//!
//! ```text
//! store::entries_before ─┐ 1 MiB at a time
//!                        ├─► Page: which ones, how much ─► JSON
//! auto::history::writes ─┘ pack by pack
//! ```

mod page;
mod values;

use std::collections::VecDeque;
use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use tokio::time::Instant;

use super::api::{About, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::response;
use page::{Page, Wish};
use rqlite_backup::history::archiver::{Archiver, has_begun};
use rqlite_backup::history::writes::Past;
use rqlite_base::go::json_writer::Json;
use rqlite_store::history::Archived;
use rqlite_store::writes::End;

/// How long a request looks for writes. What it has found then is the answer, and the next request can go on.
const LONGEST: Duration = Duration::from_secs(5);

/// Memory for a request: pieces of the log or of a pack, and the answer.
const HELD: usize = 8 << 20;

/// Bytes of a command that are kept to be shown.
const SHOWN: usize = 64 << 10;

pub(crate) const ROUTE: Route = Route {
    path: "/db/log",
    matches: |path, _| path == "/db/log",
    endpoint: Endpoint::Status,
    methods: &[Method::GET],
    permissions: &[Permission::Query],
    counter: None,
    run: |call, _| Box::pin(handle(call)),
    about: Some(About {
        summary: "Lists what was written, the newest first",
        parameters: "from until table text changed deleted limit next pretty node timeout",
        body: Content::Nothing,
        answer: Content::Json,
    }),
};

async fn handle(call: Call) -> Result<Response, Failure> {
    let wish = match Wish::of(&call.params, call.api.world.clock.unix_now()) {
        Ok(wish) => wish,
        Err(why) => return Ok(response::plain(StatusCode::BAD_REQUEST, &why)),
    };
    let mut held = call.api.memory.enter();
    call.api.memory.add(&mut held, HELD)?;
    // They may be gone from the database. Who has written them is no less private.
    let sees_values = call.may(Permission::History).await?;
    let mut json = Json::new(call.params.results.pretty);
    json.value(&find(&call, wish, sees_values).await?.finish());
    Ok(response::ok(response::JSON, json.take()))
}

/// Looks for writes until the page is full, nothing is left, or the time is over.
async fn find(call: &Call, wish: Wish, sees_values: bool) -> Result<Page, Failure> {
    let (store, deadline) = (call.store()?, Instant::now() + LONGEST);
    let End { cluster_id, line, next, time } = store.applied_end();
    let mut page = Page::new(wish, sees_values, (&line, next), time);
    if page.line == line {
        page.end = page.end.min(next);
        while page.goes_on(deadline) {
            let entries = store.entries_before(page.end).await?;
            let Some(first) = entries.first().map(|entry| entry.index) else { break };
            for entry in entries.iter().rev() {
                let outcome = store.outcome(entry.index);
                if page.wants(entry, outcome) {
                    page.add(entry, outcome);
                }
            }
            page.turn(first, entries.iter().find_map(Archived::time));
        }
    }
    let backups = call.api.backups();
    let has_archive = has_begun(&page.line);
    if let Some(archiver) = backups.as_ref().and_then(|backups| backups.history()).filter(|_| has_archive) {
        match find_in_archive(archiver, &cluster_id, &mut page, deadline).await {
            Ok(()) => {}
            // The next request begins there, and gets the error.
            Err(_) if !page.is_empty() => page.pause(),
            Err(failure) => return Err(failure),
        }
    }
    Ok(page)
}

async fn find_in_archive(
    archiver: &Archiver,
    cluster_id: &str,
    page: &mut Page,
    deadline: Instant,
) -> Result<(), Failure> {
    let unreadable = |error: &dyn Display| Failure::Internal(format!("cannot read the history: {error}"));
    if !page.goes_on(deadline) {
        return Ok(());
    }
    let past = Past::open(archiver, cluster_id, &page.line, page.end, page.wish.until).await;
    let mut past = past.map_err(|error| unreadable(&error))?;
    while page.goes_on(deadline)
        && let Some(mut pack) = past.older().await.map_err(|error| unreadable(&error))?
    {
        page.line = past.line().into();
        // The newest writes come last.
        let (mut found, mut bytes, mut is_over, mut time) = (VecDeque::new(), 0, false, None);
        while let Some(entry) = pack.next().await.map_err(|error| unreadable(&error))? {
            time = time.or_else(|| entry.time());
            if !page.wants(&entry, pack.outcome()) {
                continue;
            }
            // What isn't shown anyway doesn't stay in memory.
            let command = entry.command.map(|command| Bytes::copy_from_slice(&command[..command.len().min(SHOWN)]));
            bytes += command.as_ref().map_or(0, Bytes::len);
            found.push_back((Archived { command, ..entry }, pack.outcome()));
            while found.len() > page.room() || (bytes > HELD / 4 && found.len() > 1) {
                bytes -= found.pop_front().and_then(|(entry, _)| entry.command).map_or(0, |command| command.len());
                is_over = true;
            }
        }
        found.iter().rev().for_each(|(entry, outcome)| page.add(entry, *outcome));
        if is_over {
            page.pause();
        }
        page.turn(past.end(), time);
    }
    Ok(())
}
