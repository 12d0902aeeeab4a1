//! The calls that the liveness checks repeat until they succeed.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::http::Client;
use super::{backups, reads, transactions, writes};
use crate::cluster::machine::Machine;
use crate::cluster::shared::Shared;
use crate::database::ops::append;

pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    Write,
    QueuedWrite,
    /// A read at this consistency level.
    Read(&'static str),
    Transaction,
    Backup,
}

pub(super) fn failure(call: Call, timeout: Duration, machine: &Machine) -> String {
    format!("progress: no {call:?} through {} within {timeout:?}", machine.name())
}

/// Repeats a call to one node until it succeeds. Returns false if that takes longer than `timeout`.
pub(super) async fn succeeds_in_time(
    call: Call,
    timeout: Duration,
    machine: &Machine,
    client: &mut Client,
    shared: &Shared,
) -> bool {
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        client.switch_to_machine(machine.name());
        let statements = vec![append(shared.history().next_id())];
        let is_done = match call {
            Call::Write => writes::execute(client, statements, true, CALL_TIMEOUT, shared).await.is_some(),
            Call::QueuedWrite => writes::push(client, statements, true, CALL_TIMEOUT, shared).await.is_some(),
            Call::Read(level) => reads::read_at(client, level, CALL_TIMEOUT, shared).await,
            Call::Transaction => transactions::commit_one(client, shared).await.is_ok(),
            Call::Backup => backups::plain(client, shared).await.is_ok(),
        };
        if is_done {
            return true;
        }
        if matches!(call, Call::QueuedWrite) {
            wait_for_queue(machine, client, deadline).await;
        }
        sleep(RETRY_INTERVAL).await;
    }
    false
}

/// Waits until `machine` has written what is in its queue, at most until `deadline`.
///
/// A queued write still happens after its wait has timed out, and a queue writes one batch at a time. An attempt that
/// followed at once would spend its [`CALL_TIMEOUT`] behind the previous one, and so would every later attempt.
///
/// Source: `docs/reference/http.md#queued-writes`.
async fn wait_for_queue(machine: &Machine, client: &mut Client, deadline: Instant) {
    // After a failed call, the client has moved on to the next node.
    client.switch_to_machine(machine.name());
    let rest = deadline.saturating_duration_since(Instant::now());
    let path = format!("/db/execute?queue&wait&timeout={}ms", rest.as_millis().max(1));
    // The answer doesn't count as progress: only the next attempt can succeed.
    let _ = client.post(&path, "[]", rest).await;
}
