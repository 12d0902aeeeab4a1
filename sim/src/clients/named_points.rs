//! A client that gives names to recovery points. Each named state must stay until its name is removed, whatever
//! retention does, and even if the cluster is lost.
//!
//! Source: `docs/guide/point-in-time-recovery.md#keep-a-state-under-a-name`.

use std::time::Duration;

use hyper::Method;
use rqlite::backup::recovery::Target;
use rqlite::world::Event;
use tokio::time::sleep;

use super::http::Client;
use crate::checks::operations::Index;
use crate::cluster::machine::Machine;
use crate::cluster::object_store::{NamedPoint, Store, is_own};
use crate::cluster::recovery::recover;
use crate::cluster::shared::{Phase, Shared};
use crate::random::Random;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of names that this client leaves. Each of them is restored at the end of the run.
const NAMES_MAX: usize = 3;

/// Gives names, and removes some of them again, until the chaos phase ends.
pub async fn run(mut client: Client, mut random: Random, store: &Store, shared: &Shared) {
    shared.wait_for(Phase::Chaos).await;
    loop {
        sleep(Duration::from_millis(random.between(500, 4_000))).await;
        if shared.phase() != Phase::Chaos || store.named_points().len() >= NAMES_MAX {
            return;
        }
        let name = format!("point-{:x}", random.next());
        client.switch_to(random.below(client.servers() as u64) as usize);
        let Some(index) = give_name(&mut client, &name, shared).await else { continue };
        if random.chance(1, 4) {
            let _ = client.call(Method::DELETE, &path(&name), "", CALL_TIMEOUT).await;
        } else {
            store.named_points().push(NamedPoint { name, index, cluster: shared.clone() });
        }
    }
}

/// Returns the index of the state that has got the name, if the request has succeeded.
pub async fn give_name(client: &mut Client, name: &str, shared: &Shared) -> Option<Index> {
    let baseline = shared.history().baseline();
    let answer = client.post(&path(name), "", CALL_TIMEOUT).await.ok().filter(|answer| answer.status == 200)?;
    let index: Index = answer.json()?["at"].as_str()?.split_once('/')?.1.parse().ok()?;
    let mut history = shared.history();
    let seen = history.operations().last_index(baseline);
    if index < seen {
        history.record_violation(format!("names: {name} names the state at {index}, after index {seen} was seen"));
    }
    Some(index)
}

fn path(name: &str) -> String {
    format!("/recovery-points?name={name}")
}

/// Restores each named point on `machine`, including those of a lost cluster.
pub async fn check_named_points(machine: &Machine, store: &Store, shared: &Shared) {
    let mut random = Random::new(shared.history().next_id()).fork("names");
    let points = store.named_points().clone();
    for NamedPoint { name, index, cluster } in points {
        let recovered = recover(machine, Target::Named(name.clone()), &mut random, &cluster).await;
        let result =
            recovered.map(|file| cluster.claim_file(&format!("names: the state of {name}"), index..=index, &file));
        let mut timelines = store.timelines();
        timelines.retain(|timeline| is_own(&timeline.directory, &cluster));
        let is_excused = result.is_err() && timelines.iter().any(|timeline| timeline.has_lost_base(index..=index));
        let mut history = shared.history();
        history.reached.add(Event::NamedPointRestored, result.is_ok().into());
        let result = result.map_err(|why| format!("names: {name} can't be restored: {why}; there are {timelines:?}"));
        history.judge("names: a named state stays", is_excused, result);
    }
}
