//! A simulated operator, who transfers leadership, removes nodes, lets them join again, and gives nodes new addresses.

use std::sync::Arc;
use std::time::Duration;

use rqlite::auth::Credentials;
use rqlite::cluster::Client;
use rqlite::cluster::client::Error;
use rqlite::cluster::proto::Join;
use rqlite::format_version::LATEST;
use rqlite::peer::{self, Cluster, Hello, Identity};
use rqlite::world::Event;
use serde_json::{Value, json};

use super::machine::Machine;
use super::shared::{Order, Phase, Shared};
use crate::clients::http::USER;
use crate::random::Random;
use crate::world::net::SimNet;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Carries out the orders of a scenario, each until it succeeds.
pub async fn run_orders(machines: Vec<Machine>, shared: Shared) {
    let client = client(&shared);
    while shared.phase() < Phase::Draining {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let Some(order) = shared.orders().front().cloned() else { continue };
        for machine in &machines {
            let Ok(description) = client.describe(&machine.raft_addr(), CALL_TIMEOUT).await else { continue };
            let leader = description.leader_raft_addr;
            if leader.is_empty() {
                continue;
            }
            let done = match &order {
                Order::Remove(name) => client.remove(&leader, name, CALL_TIMEOUT).await,
                Order::JoinWithOtherEngine => match client.join(&leader, incompatible_join(), CALL_TIMEOUT).await {
                    Err(Error::Failed(why)) if why.contains("use the same version") => {
                        shared.history().reached.note(Event::MemberRefused);
                        Ok(())
                    }
                    other => other.map(|_| ()),
                },
                Order::StepDown(to) => client.step_down(&leader, to.as_deref(), CALL_TIMEOUT).await,
            };
            shared.trace.line(format_args!("operator {order:?}: {done:?}"));
            if done.is_ok() {
                shared.history().reached.note(Event::OperationDone);
                shared.orders().pop_front();
                break;
            }
        }
    }
}

fn incompatible_join() -> Join {
    Join { id: "n9".into(), raft_addr: "n1:9".into(), voter: true, fingerprint: "another".into(), ..Join::default() }
}

fn client(shared: &Shared) -> Client {
    let net = SimNet::new("operator", &shared.network, shared.trace.clone());
    let hello = Hello { node_id: "operator".into(), format_version: LATEST, ..Hello::default() };
    let user = Credentials { username: USER.0.into(), password: USER.1.into() };
    let identity = Arc::new(Identity::new(hello, Arc::new(Cluster::default())));
    Client::new(peer::Client::new(Arc::new(net), identity, Arc::default(), CALL_TIMEOUT), Some(user))
}

/// Makes random changes to the cluster of `machines` during the chaos phase. The operator can also restart the
/// machines.
pub async fn work(mut random: Random, machines: Vec<Machine>, gap_ms: (u64, u64), shared: Shared) {
    let client = client(&shared);
    while shared.phase() < Phase::Draining {
        tokio::time::sleep(Duration::from_millis(random.between(gap_ms.0, gap_ms.1))).await;
        if shared.phase() != Phase::Chaos
            || shared.is_quiet()
            || shared.lacks_writes()
            || shared.history().awaits_data()
        {
            continue;
        }
        let asked = &machines[random.below(machines.len() as u64) as usize];
        let leader = match client.describe(&asked.raft_addr(), CALL_TIMEOUT).await {
            Ok(description) if !description.leader_raft_addr.is_empty() => description.leader_raft_addr,
            _ => continue,
        };
        let mut chosen = &machines[random.below(machines.len() as u64) as usize];
        if random.chance(1, 4) {
            let leads = machines.iter().find(|machine| machine.raft_addr() == leader);
            chosen = leads.unwrap_or(chosen);
        }
        // Always keep two nodes in the cluster. A node that is the only member of its cluster refuses to start with
        // `-join`.
        let may_go = chosen.name() != "n1" && (chosen.name() != "n2" || machines.len() > 3);
        let result = match random.below(6) {
            0 | 1 if may_go => {
                let removed = client.remove(&leader, chosen.name(), CALL_TIMEOUT).await;
                // The removed node is restarted and joins again, either with its data or with an empty disk.
                if removed.is_ok() && random.chance(1, 3) {
                    chosen.wipe_if_removed();
                }
                chosen.ask_to_stop();
                shared.trace.line(format_args!("operator removes {}", chosen.name()));
                removed
            }
            2 => {
                let other = &machines[random.below(machines.len() as u64) as usize];
                if random.chance(1, 3) || other.name() == chosen.name() {
                    shared.move_away(chosen.name());
                } else {
                    let change = if random.chance(1, 2) { Shared::swap_addresses } else { Shared::take_address };
                    change(&shared, chosen.name(), other.name());
                    other.ask_to_stop();
                    shared.trace.line(format_args!("operator moves {} to {}", other.name(), other.raft_addr()));
                    shared.history().reached.note(Event::AddressReused);
                }
                chosen.ask_to_stop();
                shared.trace.line(format_args!("operator moves {} to {}", chosen.name(), chosen.raft_addr()));
                Ok(())
            }
            3 => client.step_down(&leader, Some(chosen.name()), CALL_TIMEOUT).await,
            _ => client.step_down(&leader, None, CALL_TIMEOUT).await,
        };
        match result {
            Ok(()) => shared.history().reached.note(Event::OperationDone),
            Err(error) => shared.trace.line(format_args!("operator: {error}")),
        }
    }
}

/// Writes a `peers.json` for all nodes that have any data of the cluster, even if they were removed before. The other
/// nodes join the recovered cluster as new ones.
pub fn give_peers<'a>(machines: impl Iterator<Item = &'a Machine>, shared: &Shared) {
    let (survivors, empty): (Vec<&Machine>, Vec<&Machine>) = machines.partition(|machine| machine.has_data());
    let survives = |id: &String| survivors.iter().any(|machine| machine.name() == id);
    let leaves_some_out = !empty.is_empty() || !shared.history().members.committed().iter().all(survives);
    let peer = |machine: &&Machine| {
        let id = machine.name();
        let is_voter = machine.name().starts_with('n');
        json!({"id": id, "address": machine.raft_addr(), "non_voter": !is_voter})
    };
    let peers: Value = survivors.iter().map(peer).collect();
    for machine in &survivors {
        machine.give_peers(&peers.to_string());
        let mut history = shared.history();
        let member = history.members.of(machine.name());
        member.is_to_recover = true;
        member.recovers_without_some = leaves_some_out;
    }
}
