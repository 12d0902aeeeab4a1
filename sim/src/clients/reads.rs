//! Reads at all consistency levels.

use std::time::Duration;

use generator::Schema;
use rqlite::world::Event;
use serde_json::{Value, json};

use super::http::{CallOptions, Client, Disconnect};
use crate::checks::invariants::{overwrite, reads};
use crate::checks::operations::{Claim, Index};
use crate::cluster::shared::{Phase, Shared};
use crate::database::execute::Statement;
use crate::database::generated;
use crate::database::ops::{MANY_MARKS, MARK, Mark, mark_in};
use crate::plan::workload::{FRESH, IN_SYNC};
use crate::random::Random;
use crate::world::clock;

/// Consistency levels of reads.
pub const LEVELS: [&str; 4] = ["none", "weak", "strong", "linearizable"];

/// The highest indexes that clients had observed when a read began: `cluster` in answers of the leader, and `node` in
/// the local data of the node that is read.
struct Baselines {
    cluster: Index,
    node: Index,
    /// The process of the node to which `node` applies.
    starts: u64,
}

impl Baselines {
    fn now(node: &str, shared: &Shared) -> Self {
        let history = shared.history();
        Self { cluster: history.baseline(), node: history.local_baseline(node), starts: history.starts(node) }
    }
}

/// Runs a *probe*: a client that reads almost continuously. It reads from one node at one consistency level for some
/// time, and then chooses again. This catches a node that serves stale data only briefly. With weak reads, such a node
/// is a leader that doesn't know of its successor yet, so probes with weak reads spend half of their time on the
/// current leader.
pub async fn probe(client: &mut Client, levels: &[&str], random: &mut Random, shared: &Shared) {
    while shared.phase() == Phase::Chaos {
        let leader =
            shared.history().leader().map(str::to_string).filter(|_| levels.contains(&"weak") && random.chance(1, 2));
        match leader.filter(|leader| client.knows(leader)) {
            Some(leader) => client.switch_to_machine(&leader),
            None => client.switch_to(random.below(client.servers() as u64) as usize),
        }
        let node = client.server().to_string();
        let level = levels[random.below(levels.len() as u64) as usize];
        let until = clock::elapsed() + Duration::from_millis(random.between(1_000, 8_000));
        while clock::elapsed() < until && shared.phase() == Phase::Chaos {
            client.switch_to_machine(&node);
            shared.history().reached.note(Event::ReadProbe);
            let answered = match level {
                FRESH => read_fresh(client, random, shared).await,
                IN_SYNC => read_in_sync(client, shared).await,
                level => read_at(client, level, Duration::from_secs(1), shared).await,
            };
            tokio::time::sleep(Duration::from_millis(random.below(if answered { 8 } else { 100 }))).await;
        }
    }
}

/// Sends a random read. Returns whether there was an answer.
pub async fn read(client: &mut Client, random: &mut Random, shared: &Shared) -> bool {
    if client.servers() > 1 && random.chance(1, 6) {
        return read_fresh(client, random, shared).await;
    }
    let level = random.one_of(LEVELS);
    let quick = CallOptions::new(Duration::from_secs(5));
    match random.below(16) {
        0 => {
            let disconnect = Disconnect::Receiving(random.below(1_500_000) as usize);
            read_as(client, level, MANY_MARKS, quick.disconnecting(disconnect), shared).await;
            shared.history().reached.note(Event::ReadClientVanished);
            true
        }
        1..3 => {
            let longest = if random.chance(1, 4) { 150 } else { 30 };
            let slow = CallOptions::new(Duration::from_secs(15)).slow(Duration::from_millis(random.below(longest)));
            let answered = read_as(client, level, MANY_MARKS, slow, shared).await;
            if answered {
                shared.history().reached.note(Event::ReadBySlowClient);
            }
            answered
        }
        3 => {
            let body_delay = Duration::from_millis(random.between(50, 1_500));
            read_as(client, level, MARK, quick.delaying_body(body_delay), shared).await
        }
        _ => read_as(client, level, MARK, quick, shared).await,
    }
}

/// Reads the mark of the database at a consistency level, and checks it. Returns whether there was an answer.
pub async fn read_at(client: &mut Client, level: &str, timeout: Duration, shared: &Shared) -> bool {
    read_as(client, level, MARK, CallOptions::new(timeout), shared).await
}

/// Reads a table of the generated schema, or runs a search on it. Returns whether there was an answer.
pub async fn query(client: &mut Client, application: &Schema, random: &mut Random, shared: &Shared) -> bool {
    let level = random.one_of(LEVELS);
    let query = generated::query(application, random);
    let first = if level == "none" { 0 } else { shared.history().baseline() };
    let Some(result) = rows(client, &format!("level={level}"), &query).await else { return false };
    let mut history = shared.history();
    history.reached.note(Event::GeneratedRead);
    let indexes = first..=history.operations().applied();
    history.claim(Claim::of_query(format!("reads: one at the level {level}"), indexes, query, result));
    true
}

/// Returns the result of a query if it has rows. A query can fail legitimately, because a migration may have dropped
/// its table.
pub async fn rows(client: &mut Client, parameters: &str, query: &Statement) -> Option<Value> {
    let answer =
        client.post(&format!("/db/query?{parameters}"), json!([query.sql]).to_string(), Duration::from_secs(8)).await;
    Some(answer.ok()?.json()?["results"].get_mut(0)?.take()).filter(|result| result["values"].is_array())
}

/// Reads a node's local data with a `freshness` limit, and checks that the node keeps to the limit.
async fn read_fresh(client: &mut Client, random: &mut Random, shared: &Shared) -> bool {
    let node = client.server().to_string();
    let began = clock::elapsed();
    let silent = shared.network.heard(&node).map_or(0, |heard| began.saturating_sub(heard).as_millis() as u64);
    let body_delay = if random.chance(1, 4) { random.between(50, 2_000) } else { 0 };
    let freshness = if random.chance(1, 2) {
        random.between(100, 3_000)
    } else {
        // Choose a limit slightly below the time that will have passed since the node's last contact, once the whole
        // request has arrived. The node should then refuse the read. If it overestimates its freshness, it answers, and
        // the check fails.
        (silent + body_delay).saturating_sub(random.between(1, 20)).max(1)
    };
    let body_delay = Duration::from_millis(body_delay);
    let freshness = Duration::from_millis(freshness);
    let strict = if random.chance(1, 2) { "&freshness_strict" } else { "" };
    let path = format!("/db/query?level=none&freshness={}ms{strict}", freshness.as_millis());
    let baselines = Baselines::now(&node, shared);
    let body = json!([MARK]).to_string();
    let options = CallOptions::new(Duration::from_secs(5)).delaying_body(body_delay);
    let result = client.post(&path, body, options).await;
    let Ok(answer) = result else { return false };
    let mark = answer.json().and_then(|parsed| mark_in(&parsed["results"][0]["values"][0]));
    let mut history = shared.history();
    match mark {
        Some(mark) => {
            history.reached.note(Event::FreshRead);
            if !body_delay.is_zero() {
                history.reached.note(Event::ReadBodyCameLater);
            }
            let heard = shared.network.heard(&node);
            let began = began + body_delay;
            let result = reads::check_fresh(&node, history.has_led_since(&node, began), freshness, began, heard);
            history.check("reads: the freshness holds", result);
            if answer.is_forwarded {
                history.read("none", baselines.cluster, mark);
            } else if history.is_same_process(&node, baselines.starts) {
                history.read_local(&node, baselines.node, mark);
            }
            true
        }
        None => {
            if answer.text().contains("stale read") {
                history.reached.note(Event::StaleRead);
            }
            false
        }
    }
}

/// Waits until a node says that it is in sync with its leader, then reads the node's own data.
pub async fn read_in_sync(client: &mut Client, shared: &Shared) -> bool {
    let node = client.server().to_string();
    let baselines = Baselines::now(&node, shared);
    let result = client.get("/readyz?sync&timeout=4s", Duration::from_secs(5)).await;
    if !result.is_ok_and(|answer| answer.status == 200) {
        return false;
    }
    if shared.history().is_same_process(&node, baselines.starts) {
        shared.history().catch_up(&node, baselines.cluster);
    }
    read_at(client, "none", Duration::from_secs(1), shared).await
}

/// Reads with a query whose rows all identify the state of the database. All rows of an answer must show the same
/// state.
async fn read_as(client: &mut Client, level: &str, query: &str, options: CallOptions, shared: &Shared) -> bool {
    let node = client.server().to_string();
    // A read begins only when the node has the whole request. It must therefore show everything that clients had seen
    // when the delayed body was sent, so the baselines are taken then.
    let baselines = async {
        if !options.body_delay.is_zero() {
            tokio::time::sleep(options.body_delay).await;
        }
        Baselines::now(&node, shared)
    };
    let body = json!([query]).to_string();
    let path = format!("/db/query?level={level}");
    let (baselines, result) = futures::join!(baselines, client.post(&path, body, options));
    let Ok(answer) = result else { return false };
    // At level `none` a node answers from its own data if it can, and other nodes may be ahead of it.
    let is_local = level == "none" && client.servers() > 1 && !answer.is_forwarded;
    let parsed = answer.json();
    let Some(result) = parsed.as_ref().and_then(|parsed| parsed["results"].get(0)) else { return false };
    let rows = result["values"].as_array();
    match rows.and_then(|rows| mark_in(rows.first()?)) {
        // If an error occurs in the middle of the result, the remaining rows are missing. The rows before the error
        // must still all show the same state.
        Some(mark) => {
            let mut history = shared.history();
            history.record_check(reads::check_rows(rows.into_iter().flatten().map(mark_in), mark));
            if query == MARK {
                history.record_check(reads::check_total(result["values"][0][3].as_i64()));
            }
            if !is_local {
                history.read(level, baselines.cluster, mark);
            } else if history.is_same_process(&node, baselines.starts) {
                history.read_local(&node, baselines.node, mark);
            }
            true
        }
        None => {
            let is_before_schema = result["error"].as_str().is_some_and(|error| error.contains("no such table"));
            if is_before_schema && (level != "none" || shared.history().hides_emptiness) {
                let mut history = shared.history();
                let served = overwrite::check_served(history.awaits_data() || history.inherited_at.is_some());
                history.record_check(served);
            }
            if is_before_schema && !is_local {
                shared.history().read(level, baselines.cluster, Mark::default());
            }
            is_before_schema
        }
    }
}
