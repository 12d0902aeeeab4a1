//! Liveness: a cluster that can go on under its leader doesn't stop by changing it.
//!
//! Each fault here looks like a reason to give way, but would hit any successor harder. The leader has to go on
//! serving what it can for as long as the fault lasts.
//!
//! Source: `docs/guide/clusters.md#when-a-leader-gives-way`.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::http::Client;
use super::repeated::{Call, failure, succeeds_in_time};
use super::writes;
use crate::cluster::machine::Machine;
use crate::cluster::shared::Shared;
use crate::database::ops::append;
use crate::random::Random;

/// How long a fault lasts. With the default timeouts, a leader that gives way has done so by then.
const LENGTH: Duration = Duration::from_secs(15);

/// How long a leader takes to record the new address or data directory of one member.
const UPDATE_TIME: Duration = Duration::from_secs(3);

const PAUSE_MAX: Duration = Duration::from_secs(5);
const CALL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the check with one of the faults. All nodes must be working when it is called.
pub async fn check(client: &mut Client, machines: &[Machine], random: &mut Random, shared: &Shared) {
    let Some(leader) = machines.iter().find(|machine| shared.history().leader() == Some(machine.name())) else {
        return;
    };
    if random.chance(1, 2) {
        // After a move or a takeover, the leader updates the members' records one by one, and reconnects each time.
        sleep(UPDATE_TIME * machines.len() as u32).await;
        succeeds_in_time(Call::Write, PAUSE_MAX, leader, client, shared).await;
        shared.network.set_refuses_connections(true);
        keeps_serving(Call::Write, "no node can open a connection", leader, client, shared).await;
        shared.network.set_refuses_connections(false);
    } else {
        // A long statement often writes enough to slow down the log's fsyncs.
        let usual = leader.disk.sync_time();
        leader.disk.set_sync_time(Duration::from_millis(300));
        machines.iter().for_each(|machine| machine.disk.hold_up("writer", LENGTH));
        client.switch_to_machine(leader.name());
        let statements = vec![append(shared.history().next_id())];
        writes::execute(client, statements, true, CALL_INTERVAL, shared).await;
        keeps_serving(Call::Read("weak"), "all nodes run a long statement", leader, client, shared).await;
        leader.disk.set_sync_time(usual);
    }
}

async fn keeps_serving(call: Call, fault: &str, leader: &Machine, client: &mut Client, shared: &Shared) {
    shared.trace.line(format_args!("fault for {LENGTH:?}: {fault}"));
    let began = Instant::now();
    while began.elapsed() < LENGTH {
        if !succeeds_in_time(call, PAUSE_MAX, leader, client, shared).await {
            return shared.history().record_violation(format!("{}, while {fault}", failure(call, PAUSE_MAX, leader)));
        }
        sleep(CALL_INTERVAL).await;
    }
}
