//! GET /db/log: lists writes, newest first. Every node answers from its own log, and from the log archive if there is
//! one.
//!
//! ```text
//! the node's log ──┐ 1 MiB at a time
//!                  ├─► Page: filter and limits ─► JSON
//! the log archive ─┘ one segment at a time
//! ```

mod page;
mod redact;
mod time;

pub(super) use page::selection;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::api::{Call, Failure, Params, Permission, Response};
use crate::endpoints::catch_up::catch_up;
use crate::requests::params::{AnyNode, Layout, parameters};
use crate::responses::error::cause;
use crate::responses::response;
use page::{Filter, Page};
use rqlite_backup::archive::archiver::Archiver;
use rqlite_backup::writes::ArchiveCursor;
use rqlite_db::command::Author;
use rqlite_store::archive::Archived;
use rqlite_store::ids::{ClusterId, TimelineId};
use rqlite_store::writes::AppliedEnd;

/// How long a request searches. It then returns what it has found, with a cursor for the next page.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Memory for a request: chunks of the log or of a log segment, and the response.
const MEMORY_BYTES: usize = 8 << 20;

/// Maximum bytes of a command from the log archive that are kept in memory for the response.
const COMMAND_BYTES_MAX: usize = 64 << 10;

parameters! {
    pub(crate) struct Log {
        filter: page::Wanted,
        /// Only writes that were sent with the same number in the header `X-Rqlite-Client` as this request.
        own: bool,
        layout: Layout,
        /// Waits until this node has everything that the leader has committed.
        sync: bool,
        node: AnyNode,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Log>) -> Result<Response, Failure> {
    call.refuse_on_standby()?;
    if call.query.get("table") == Some("") {
        return Err(Failure::invalid("table must name one table"));
    }
    if params.sync && !catch_up(&call, params.node.timeout.or_default()).await? {
        return Err(Failure::RetryLater(cause("this node hasn't caught up with a leader")));
    }
    let mut filter = Filter::parse(&params.filter, call.api.world.clock.now())?;
    let no_number = || Failure::invalid("own needs a number in the header X-Rqlite-Client");
    filter.client = params.own.then(|| call.client_number().ok_or_else(no_number)).transpose()?;
    let _held = call.api.memory.reserve(MEMORY_BYTES)?;
    // The values in old statements need the permission `history`, because they may have been deleted from the database
    // since. The authors of the writes are just as private.
    let sees_values = call.has_permission(Permission::History).await?;
    if !sees_values && !filter.selection.has_author(&Author::default()) {
        return Err(Failure::invalid("user and address need the permission history"));
    }
    Ok(response::json(params.layout, &find(&call, filter, sees_values).await?.finish()))
}

/// Returns how many requests share the entry at `index`. `timeline` is empty if there is no log archive.
pub(super) async fn requests(call: &Call, timeline: &TimelineId, index: u64) -> Result<usize, Failure> {
    let _held = call.api.memory.reserve(MEMORY_BYTES)?;
    let page = find(call, Filter::up_to(timeline, index), false).await?;
    if page.has_left_timeline {
        return Ok(1);
    }
    let is_passed = page.end <= index;
    let page = page.finish();
    if !is_passed && page.get("next").is_some() {
        let why = page["warning"].as_str().unwrap_or("the log archive is slow to answer; ask again");
        return Err(Failure::RetryLater(cause(why.to_string())));
    }
    let write = Some(&page["writes"][0]).filter(|write| write["index"] == index);
    Ok(write.and_then(|write| write["requests"].as_u64()).map_or(1, |count| count as usize))
}

/// Searches until the page is full, no entries are left, or the search times out.
async fn find(call: &Call, filter: Filter, sees_values: bool) -> Result<Page, Failure> {
    let store = call.store()?;
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let AppliedEnd { cluster_id, timeline, next, time } = store.log().applied_end();
    let mut page = Page::new(filter, sees_values, (&timeline, next), time);
    if store.time_travel().has_recent_past() {
        page.recent_from = store.time_travel().recent_past_begins().map(|begins| begins.index);
    }
    let mut has_read_log = false;
    if page.timeline == timeline {
        page.end = page.end.min(next);
        while page.should_continue(deadline) {
            let entries = store.log().recent_entries_before(page.end).await?;
            let Some(first) = entries.first().map(|entry| entry.index) else { break };
            has_read_log = true;
            for entry in entries.iter().rev() {
                let outcome = store.log().outcome(entry.index);
                if page.matches(entry, outcome) {
                    page.add(entry, outcome);
                }
            }
            page.advance(first, entries.iter().find_map(Archived::time));
        }
    }
    let backups = call.api.backups();
    if let Some(archiver) = backups.as_ref().and_then(|backups| backups.archiver()) {
        match find_in_archive(archiver, &cluster_id, &mut page, deadline).await {
            Ok(()) => {}
            // Return what was found so far. The request for the next page continues here, and may get the error.
            Err(failure) if has_read_log || !page.is_empty() => page.interrupt(failure.to_string()),
            Err(failure) => return Err(failure),
        }
    }
    Ok(page)
}

async fn find_in_archive(
    archiver: &Archiver,
    cluster_id: &ClusterId,
    page: &mut Page,
    deadline: Instant,
) -> Result<(), Failure> {
    if !page.should_continue(deadline) {
        return Ok(());
    }
    let archive = ArchiveCursor::open(archiver, cluster_id, &page.timeline, page.end, page.filter.until).await;
    let mut archive = archive.map_err(|error| Failure::Archive(cause(error)))?;
    while page.should_continue(deadline)
        && let Some(mut segment) = archive.older().await.map_err(|error| Failure::Archive(cause(error)))?
    {
        if page.timeline != *archive.timeline() {
            (page.timeline, page.end, page.has_left_timeline) = (archive.timeline().clone(), segment.end, true);
        }
        // A segment can only be read from oldest to newest, but the page needs the newest writes. The queue therefore
        // keeps only the last matches that fit.
        let mut found = VecDeque::new();
        let mut bytes = 0;
        let mut is_truncated = false;
        let mut time = None;
        while let Some(entry) = segment.next().await.map_err(|error| Failure::Archive(cause(error)))? {
            time = time.or_else(|| entry.time());
            if !page.matches(&entry, segment.outcome()) {
                continue;
            }
            // Keep only the start of a long command in memory, because the response truncates the command anyway.
            let command =
                entry.command.map(|command| Bytes::copy_from_slice(&command[..command.len().min(COMMAND_BYTES_MAX)]));
            bytes += command.as_ref().map_or(0, Bytes::len);
            found.push_back((Archived { command, ..entry }, segment.outcome()));
            while found.len() > page.remaining() || (bytes > MEMORY_BYTES / 4 && found.len() > 1) {
                bytes -= found.pop_front().and_then(|(entry, _)| entry.command).map_or(0, |command| command.len());
                is_truncated = true;
            }
        }
        found.iter().rev().for_each(|(entry, outcome)| page.add(entry, *outcome));
        if is_truncated {
            page.pause();
        }
        page.advance(archive.end(), time);
    }
    Ok(())
}
