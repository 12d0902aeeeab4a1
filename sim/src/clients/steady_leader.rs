//! Liveness: a cluster that can go on under its leader doesn't stop by changing it.
//!
//! If no node can open a connection, that looks like a reason to give way, but would hit any successor harder. The
//! leader has to go on taking writes for as long as the fault lasts.
//!
//! Source: `docs/guide/clusters.md#when-a-leader-gives-way`.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::http::Client;
use super::repeated::{Call, repeat};
use crate::cluster::machine::Machine;
use crate::cluster::shared::Shared;

/// The fault lasts at least this long. With the default timeouts, a leader that gives way has done so by then.
const LENGTH: Duration = Duration::from_secs(15);

/// How long a leader takes to record the new address or data directory of one member.
const UPDATE_TIME: Duration = Duration::from_secs(3);

const CALL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the check. All nodes must be working when it is called.
pub async fn check(client: &mut Client, machines: &[Machine], shared: &Shared) -> Result<(), String> {
    let Some(leader) = machines.iter().find(|machine| shared.history().leader() == Some(machine.name())) else {
        return Ok(());
    };
    // After a move or a takeover, the leader updates the members' records one by one, and reconnects each time.
    sleep(UPDATE_TIME * machines.len() as u32).await;
    repeat(Call::Write, leader, client, shared).await?;
    shared.trace.line(format_args!("fault no node can open a connection"));
    shared.network.set_refuses_connections(true);
    let began = Instant::now();
    while began.elapsed() < LENGTH {
        let written = repeat(Call::Write, leader, client, shared).await;
        written.map_err(|why| format!("{why}, while no node can open a connection"))?;
        sleep(CALL_INTERVAL).await;
    }
    shared.network.set_refuses_connections(false);
    Ok(())
}
