//! The calls that the liveness checks repeat until they succeed.

use std::time::Duration;

use super::http::Client;
use super::{backups, reads, transactions, writes};
use crate::checks::liveness::{WAIT_MAX, wait_until};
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

/// Repeats a call to one node until it succeeds. Returns the violation if that takes longer than [`WAIT_MAX`].
pub(super) async fn repeat(call: Call, machine: &Machine, client: &mut Client, shared: &Shared) -> Result<(), String> {
    shared.history().reached.tally("progress: a call succeeds", false);
    let violation = format!("progress: no {call:?} through {} within {WAIT_MAX:?}", machine.name());
    wait_until(&violation, async || {
        client.switch_to_machine(machine.name());
        let statements = vec![append(shared.history().next_id())];
        match call {
            Call::Write => writes::execute(client, statements, true, CALL_TIMEOUT, shared).await.is_some(),
            Call::QueuedWrite => writes::push(client, statements, true, CALL_TIMEOUT, shared).await.is_some(),
            Call::Read(level) => reads::read_at(client, level, CALL_TIMEOUT, shared).await,
            Call::Transaction => transactions::commit_one(client, shared).await.is_ok(),
            Call::Backup => backups::plain(client, shared).await.is_ok(),
        }
    })
    .await
}
