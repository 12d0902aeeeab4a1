//! Liveness after all other faults have ended. A node flushes its queued writes on a graceful shutdown. With a minority
//! of the voters down, each of the other nodes serves every request.
//!
//! Source: `docs/guide/clusters.md`, `docs/guide/http-api.md#queued-writes`.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::http::Client;
use super::{reads, writes};
use crate::checks::invariants::queued;
use crate::cluster::machine::Machine;
use crate::cluster::shared::Shared;
use crate::database::ops::{OpId, append};
use crate::random::Random;

/// Longest time from the failure of a node until everything works again. An election takes about a second with the
/// usual timeouts, and four times as long in some runs.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(25);

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Number of writes that are queued when a node is asked to stop.
const QUEUED: usize = 5;

#[derive(Clone, Copy, Debug)]
enum Call {
    Write,
    QueuedWrite,
    LinearizableRead,
    AutoRead,
}

/// Runs these checks. All nodes must be working.
pub async fn check(client: &mut Client, machines: &[Machine], shared: &Shared) {
    let mut random = Random::new(shared.history().next_id()).fork("progress");
    if random.chance(1, 2) {
        let stopped = &machines[random.below(machines.len() as u64) as usize];
        check_stop(client, stopped, shared).await;
    }
    let Some(members) = wait_until_synced(client, machines, shared).await else { return };
    let mut voters: Vec<&String> = members.iter().filter(|member| member.is_voter).map(|member| &member.id).collect();
    // From now on, every node knows which leader its queue has written to.
    for machine in machines {
        call_until_done(Call::QueuedWrite, machine, client, shared).await;
        if voters.contains(&&machine.name().to_string()) {
            call_until_done(Call::AutoRead, machine, client, shared).await;
        }
    }
    random.shuffle(&mut voters);
    voters.sort_by_key(|id| !members.iter().any(|member| member.is_leader && member.id == **id));
    let down: Vec<String> = voters[..(voters.len().max(1) - 1) / 2].iter().map(ToString::to_string).collect();
    if down.is_empty() {
        return;
    }
    shared.trace.line(format_args!("only a minority is down: {down:?}"));
    shared.keep_down(&down);
    sleep(RETRY_INTERVAL).await;
    for machine in machines.iter().filter(|machine| !down.iter().any(|down| down == machine.name())) {
        for call in [Call::QueuedWrite, Call::Write, Call::LinearizableRead] {
            call_until_done(call, machine, client, shared).await;
        }
    }
    shared.history().reached.note("progress: with a minority down");
    shared.keep_down(&[]);
}

/// Checks that a node writes what is queued before it stops.
async fn check_stop(client: &mut Client, machine: &Machine, shared: &Shared) {
    let leaders = || shared.history().reached.count("terms with a leader");
    let (before, leads) = (leaders(), shared.history().leader() == Some(machine.name()));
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
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    let result = loop {
        let result = queued::check(machine.name(), &ids, shared.history().operations());
        if result.is_ok() || Instant::now() > deadline {
            break result;
        }
        sleep(RETRY_INTERVAL).await;
    };
    // A leader transfers leadership when it stops. After any further election, a write may have been lost together with
    // its leader.
    if leaders() <= before + u64::from(leads) {
        shared.history().record_check(result);
        shared.history().reached.note("writes: queued before a stop");
    }
}

struct Member {
    id: String,
    is_voter: bool,
    is_leader: bool,
}

/// Waits until each node has everything that was committed, and returns the members. `None`: some node wasn't ready in time, which
/// is a violation.
async fn wait_until_synced(client: &mut Client, machines: &[Machine], shared: &Shared) -> Option<Vec<Member>> {
    let deadline = Instant::now() + 2 * RECOVERY_TIMEOUT;
    for machine in machines {
        loop {
            client.switch_to_machine(machine.name());
            let reply = client.get("/readyz?sync&timeout=4s", CALL_TIMEOUT).await;
            if reply.as_ref().is_ok_and(|answer| answer.status == 200) {
                break;
            }
            if Instant::now() > deadline {
                let name = machine.name();
                shared
                    .history()
                    .record_violation(format!("progress: {name} isn't ready after a graceful shutdown: {reply:?}"));
                return None;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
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

/// Repeats a call to one node until it succeeds. That must not take longer than [`RECOVERY_TIMEOUT`].
async fn call_until_done(call: Call, machine: &Machine, client: &mut Client, shared: &Shared) {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        client.switch_to_machine(machine.name());
        let statements = vec![append(shared.history().next_id())];
        let is_done = match call {
            Call::Write => writes::execute(client, statements, true, CALL_TIMEOUT, shared).await.is_some(),
            Call::QueuedWrite => writes::push(client, statements, true, CALL_TIMEOUT, shared).await.is_some(),
            Call::LinearizableRead => reads::read_at(client, "linearizable", CALL_TIMEOUT, shared).await,
            Call::AutoRead => reads::read_at(client, "auto", CALL_TIMEOUT, shared).await,
        };
        if is_done {
            return;
        }
        if Instant::now() > deadline {
            let violation = format!(
                "progress: no {call:?} through {} within {RECOVERY_TIMEOUT:?}, although nothing is in its way",
                machine.name()
            );
            return shared.history().record_violation(violation);
        }
        sleep(RETRY_INTERVAL).await;
    }
}
