//! Liveness: after the chaos phase, the cluster has to work even though some faults never end.
//!
//! The seed picks a quorum of the voters, which stay healthy and connected. Each of the other voters gets a
//! [`LastingFault`]; in most runs the leader is among them. Writes, reads, transactions and backups must then succeed
//! through each healthy node, each within [`WAIT_MAX`]. They must succeed twice, so that a cluster that works only
//! intermittently doesn't pass. In half of the runs, other clients keep writing meanwhile.
//!
//! Before these faults begin, a node must flush its queued writes on a graceful shutdown, and the cluster must recover
//! from an [`overload`]. A leader must also [stay](steady_leader) when no other node would do better.
//!
//! Source: `docs/guide/clusters.md`, `docs/guide/http-api.md#queued-writes`.

use std::cell::Cell;

use futures::future::{join_all, try_join_all};
use rqlite::world::Event;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::http::Client;
use super::repeated::{CALL_TIMEOUT, Call, RETRY_INTERVAL, repeat};
use super::{overload, steady_leader, writes};
use crate::checks::invariants::queued;
use crate::checks::liveness::{Patience, WAIT_MAX};
use crate::cluster::machine::Machine;
use crate::cluster::shared::Shared;
use crate::database::ops::{OpId, append};
use crate::nemesis::lasting::LastingFault;
use crate::plan::options::Options;
use crate::random::Random;
use crate::world::clock;
use crate::world::log::NodeLogs;

/// Number of clients that keep writing. It is more than the log admits while its entries aren't applied.
const BUSY_CLIENTS: usize = 6;

/// Number of [patient reads](read_patiently) through each node. Some of them need a new connection to the leader.
const PATIENT_CLIENTS: usize = 3;

/// Number of writes that are queued when a node is asked to stop.
const QUEUED: usize = 5;

/// The calls that must succeed during the lasting faults.
const CALLS: [Call; 7] = [
    Call::QueuedWrite,
    Call::Write,
    Call::Read("weak"),
    Call::Read("linearizable"),
    Call::Read("strong"),
    Call::Transaction,
    Call::Backup,
];

/// Runs the checks of this module. All nodes must be working when it is called.
pub async fn check(client: &mut Client, machines: &[Machine], options: &Options, log: &NodeLogs, shared: &Shared) {
    let mut random = Random::new(shared.history().next_id()).fork("progress");
    if random.chance(1, 2) {
        let stopped = &machines[random.below(machines.len() as u64) as usize];
        check_stop(client, stopped, options, log, shared).await;
    }
    let Some(members) = wait_until_synced(client, machines, shared).await else { return };
    let mut voters: Vec<&String> = members.iter().filter(|member| member.is_voter).map(|member| &member.id).collect();
    // Send a queued write through each node, so that each node's queue has already written to the current leader when
    // the faults begin.
    for machine in machines {
        call_until_done(Call::QueuedWrite, machine, client, shared).await;
        if voters.contains(&&machine.name().to_string()) {
            call_until_done(Call::Read("auto"), machine, client, shared).await;
        }
    }
    // Slow links and disks can cost a leader its quorum without any fault.
    if voters.len() > 1 && options.conditions.slowdown() == 1 && random.fork("steady").chance(1, 6) {
        let result = steady_leader::check(client, machines, shared).await;
        shared.history().record_check(result);
        wait_until_synced(client, machines, shared).await;
    }
    let mut own_random = random.fork("overload");
    if own_random.chance(1, 3) {
        overload::check(client, &mut own_random, options.conditions.slowdown(), shared).await;
    }
    random.shuffle(&mut voters);
    if random.chance(3, 4) {
        voters.sort_by_key(|id| !members.iter().any(|member| member.is_leader && member.id == **id));
    }
    voters.truncate((voters.len().max(1) - 1) / 2);
    let (faulty, healthy): (Vec<_>, Vec<_>) =
        machines.iter().partition(|machine| voters.iter().any(|id| *id == machine.name()));
    if faulty.is_empty() {
        return;
    }
    let draw = |machine: &&Machine| (machine.name().to_string(), LastingFault::draw(&mut random));
    let faults: Vec<_> = faulty.iter().map(draw).collect();

    let are_silent =
        faults.iter().all(|(_, fault)| matches!(fault, LastingFault::Down | LastingFault::Frozen | LastingFault::Mute));
    let is_busy = Cell::new(random.chance(1, 2));
    let is_paused = Cell::new(false);
    let busy = healthy.iter().cycle().take(BUSY_CLIENTS);
    let busy = join_all(busy.map(|machine| keep_writing(client.sibling(), machine, &is_busy, &is_paused, shared)));
    let story = async {
        if is_busy.get() {
            // Writes become so costly that some wait for admission to the log when the faults begin.
            faulty.iter().for_each(|machine| machine.disk.slow_down("writer", RETRY_INTERVAL));
            sleep(10 * RETRY_INTERVAL).await;
            faulty.iter().for_each(|machine| machine.disk.speed_up());
        }
        faulty.iter().zip(&faults).for_each(|(machine, (_, fault))| fault.begin(machine, machines, shared));
        sleep(RETRY_INTERVAL).await;
        let asked = healthy.iter().filter(|_| are_silent).flat_map(|machine| [*machine; PATIENT_CLIENTS]);
        let patient = try_join_all(asked.map(|machine| read_patiently(client.sibling(), machine, shared)));
        let (served, answered) = futures::join!(serve_all_calls(&healthy, &is_paused, client, shared), patient);
        is_busy.set(false);
        served.and(answered)
    };
    if let (Err(why), _) = futures::join!(story, busy) {
        return shared.history().record_violation(format!("{why}, with {faults:?}"));
    }
    shared.history().reached.note(Event::ProgressWithLastingFaults);
    LastingFault::end_all(machines, options, shared);
}

async fn serve_all_calls(
    healthy: &[&Machine],
    is_paused: &Cell<bool>,
    client: &mut Client,
    shared: &Shared,
) -> Result<(), String> {
    for machine in healthy.iter().chain(healthy) {
        for call in CALLS {
            // Over slow links, a transaction can exceed `-write-lock-timeout`, which applies while other writes wait.
            is_paused.set(matches!(call, Call::Transaction));
            repeat(call, machine, client, shared).await?;
        }
    }
    Ok(())
}

/// Sends a read whose `timeout` is far beyond [`WAIT_MAX`]. It must end, with or without a result, because a node stops
/// calling a silent leader as soon as there is another one.
async fn read_patiently(mut client: Client, machine: &Machine, shared: &Shared) -> Result<(), String> {
    shared.history().reached.tally("progress: no request waits for a silent node", false);
    client.switch_to_machine(machine.name());
    let ended = timeout(WAIT_MAX, client.get("/db/query?q=SELECT%201&timeout=1h", 2 * WAIT_MAX)).await;
    ended.map(drop).map_err(|_| format!("progress: a read through {} still waits after {WAIT_MAX:?}", machine.name()))
}

async fn keep_writing(
    mut client: Client,
    machine: &Machine,
    is_busy: &Cell<bool>,
    is_paused: &Cell<bool>,
    shared: &Shared,
) {
    while is_busy.get() {
        if !is_paused.get() {
            client.switch_to_machine(machine.name());
            let statements = vec![append(shared.history().next_id())];
            writes::execute(&mut client, statements, true, CALL_TIMEOUT, shared).await;
        }
        sleep(2 * RETRY_INTERVAL).await;
    }
}

/// Checks that a node flushes its queued writes before it stops.
async fn check_stop(client: &mut Client, machine: &Machine, options: &Options, log: &NodeLogs, shared: &Shared) {
    let leaders = || shared.history().reached.count(Event::TermWithLeader);
    let before = leaders();
    let leads = shared.history().leader() == Some(machine.name());
    client.switch_to_machine(machine.name());
    let mut ids: Vec<OpId> = Vec::new();
    for _ in 0..QUEUED {
        let op = shared.history().next_id();
        ids.extend(writes::push(client, vec![append(op)], false, CALL_TIMEOUT, shared).await);
    }
    if ids.len() < QUEUED || leaders() != before {
        return;
    }
    machine.ask_to_stop();
    let (asked, began) = (Instant::now(), clock::published());
    let patience = Patience::new(1);
    let mut warned_after = None;
    loop {
        if log.has_warned(machine.name(), began, "not all queued writes were written") {
            warned_after.get_or_insert(asked.elapsed());
        }
        // Only slow links or disks can make so few writes take that long.
        let is_out_of_time = options.conditions.slowdown() > 1 && warned_after >= Some(queued::TIME_LIMIT);
        let result = queued::check(machine.name(), &ids, is_out_of_time, shared.history().operations());
        // A leader transfers leadership when it stops, so one election is expected then. After any further election, a
        // write may have been lost with a leader that was replaced.
        let is_excused = result.is_err() && leaders() > before + u64::from(leads);
        if result.is_ok() || is_excused || !patience.pause().await {
            let mut history = shared.history();
            history.reached.add(Event::WriteQueuedBeforeStop, u64::from(!is_excused));
            return history.judge("queued: a stop flushes the queue", is_excused, result);
        }
    }
}

pub struct Member {
    pub id: String,
    pub is_voter: bool,
    is_leader: bool,
}

/// Waits until each node has everything that was committed, and returns the members. `None`: some node wasn't ready in
/// time, which is a violation.
pub async fn wait_until_synced(client: &mut Client, machines: &[Machine], shared: &Shared) -> Option<Vec<Member>> {
    let patience = Patience::new(1);
    for machine in machines {
        loop {
            client.switch_to_machine(machine.name());
            // A node that was asked to stop stays ready while its open transactions end.
            let reply = client.get("/readyz?sync&timeout=4s", CALL_TIMEOUT).await;
            if reply.as_ref().is_ok_and(|answer| answer.status == 200) && !machine.is_stopping() {
                break;
            }
            if !patience.pause().await {
                let violation = format!("progress: {} doesn't get in sync: {reply:?}", machine.name());
                shared.history().record_violation(violation);
                return None;
            }
        }
    }
    loop {
        if let Some(members) = list_members(client).await {
            return Some(members);
        }
        if !patience.pause().await {
            shared.history().record_violation("progress: no node lists the members".into());
            return None;
        }
    }
}

async fn list_members(client: &mut Client) -> Option<Vec<Member>> {
    let answer = client.get("/nodes?nonvoters&ver=2", CALL_TIMEOUT).await.ok()?;
    let member = |node: &Value| {
        Some(Member {
            id: node["id"].as_str()?.into(),
            is_voter: node["voter"].as_bool()?,
            is_leader: node["leader"].as_bool()?,
        })
    };
    answer.json()?["nodes"].as_array()?.iter().map(member).collect()
}

/// Checks that a call to one node succeeds in time, while no node has a fault.
async fn call_until_done(call: Call, machine: &Machine, client: &mut Client, shared: &Shared) {
    if let Err(why) = repeat(call, machine, client, shared).await {
        shared.history().record_violation(format!("{why}, although nothing is in its way"));
    }
}
