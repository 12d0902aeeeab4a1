//! A rolling upgrade, while clients and faults go on. The new version has another SQLite fingerprint and a higher
//! format version.

use std::time::Duration;

use rqlite::world::Event;

use super::machine::Machine;
use super::shared::{Phase, Shared};
use crate::random::Random;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Upgrades `machines`, and waits until all of them run the new version. The run waits for this task like for any other
/// client.
pub async fn work(mut random: Random, machines: Vec<Machine>, shared: Shared) {
    shared.wait_for(Phase::Chaos).await;
    let mut waiting = machines.clone();
    let mut last: Vec<Machine> = Vec::new();
    // Operators often upgrade the voters first, and the read replicas last.
    if random.fork("replicas").chance(1, 2) {
        last.extend(waiting.extract_if(.., |machine| machine.name().starts_with('r')));
    }
    while !waiting.is_empty() {
        tokio::time::sleep(Duration::from_millis(random.between(500, 8_000))).await;
        let machine = waiting.swap_remove(random.below(waiting.len() as u64) as usize);
        shared.trace.line(format_args!("operator upgrades {}", machine.name()));
        machine.install();
        // Without this restart, the node keeps running the old version until a fault ends its process.
        if random.chance(2, 3) {
            restart(&machine, &shared).await;
        }
    }
    if !last.is_empty() {
        for voter in machines.iter().filter(|machine| machine.name().starts_with('n') && !machine.is_upgraded()) {
            restart(voter, &shared).await;
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
        last.iter().for_each(Machine::install);
    }
    // A node that joins late may be starting only now, still with the old version. Keep restarting each node until it
    // runs the new version.
    while let Some(machine) = machines.iter().find(|machine| !machine.is_upgraded() && !shared.is_lost()) {
        restart(machine, &shared).await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    shared.history().reached.note(Event::AllNodesUpgraded);
    shared.finish_client();
}

/// Asks the node to stop, as soon as the operator may disturb the cluster. The nemesis starts it again.
async fn restart(machine: &Machine, shared: &Shared) {
    while shared.is_quiet() && !shared.is_lost() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    machine.ask_to_stop();
}
