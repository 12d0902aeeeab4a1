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
        sleep(RETRY_INTERVAL).await;
    }
    false
}
