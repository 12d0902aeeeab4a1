//! Judges a node's health in one place. A *judgement* is the list of the problems that the node has at one moment.
//! `/readyz`, `/status`, `/metrics` and the log all show the same judgement, and the shell and the console get it from
//! these endpoints.
//!
//! ```text
//! store, backups, files ──► examine ──► problems ──► judge ─┬─► a line in the log for each change
//!       calls to the leader ──┘                             └─► /readyz, /status, /metrics
//! ```
//!
//! A node is ready unless one of its problems has a *refusal*, which is the text with which `/readyz` reports the
//! failed check. A new kind of problem needs a row in `src/http/health/problem.rs`, a check in
//! `src/http/health/examine.rs`, a section in `docs/guide/troubleshooting.md`, and an alert.

pub mod memory;

mod examine;
mod problem;
mod standby;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::state::Api;
use problem::Problem;
pub use problem::{KINDS, Kind};
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::UnixTime;
use rqlite_cluster::client::Error;

/// How often the health is judged in the background, independently of requests.
const JUDGE_INTERVAL: Duration = Duration::from_secs(1);

/// How long the next judgement is delayed after a change of role. A transfer of leadership is over
/// within this time, so the short gap without a leader causes no warning.
const SETTLING_TIME: Duration = Duration::from_millis(200);

/// How often a follower calls its leader, and how long it waits for the answer.
const CALL_INTERVAL: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A node's health at one moment.
pub(crate) struct Judgement {
    problems: Vec<(Problem, UnixTime)>,
    /// Number of times that this process has seen a leader begin a term, not counting the first leader.
    pub leader_changes: u64,
    /// How long this node has been the leader, if it is the leader.
    pub leading: Option<Duration>,
}

impl Judgement {
    /// Returns the last lines of `/readyz` if the node isn't ready.
    pub(crate) fn refusal(&self) -> Option<&str> {
        self.problems.iter().find_map(|(problem, _)| problem.refusal.as_deref())
    }

    pub(crate) fn has(&self, kind: &Kind) -> bool {
        self.problems.iter().any(|(problem, _)| problem.kind == kind)
    }

    /// Returns the value of the key `health` in `/status`.
    pub(crate) fn status(&self) -> Value {
        let problem = |(problem, since): &(Problem, UnixTime)| {
            json!({
                "kind": problem.kind.name,
                "severity": problem.kind.severity.as_str(),
                "text": problem.text,
                "since": rfc3339(Some(UnixTime::from_secs(since.as_secs()))),
                "help": problem.kind.help,
            })
        };
        json!({"ready": self.refusal().is_none(), "problems": self.problems.iter().map(problem).collect::<Vec<_>>()})
    }
}

/// Judges the health now, and logs what has changed since the last time.
pub(crate) fn judge(api: &Api) -> Judgement {
    let mut memory = api.health.memory.lock();
    let has_stepped_down = api.store().is_some_and(|store| memory.note_role(store));
    let found = examine::examine(api, &mut memory, has_stepped_down);
    let has_said_why = memory.log_changes(&found, api.health.began.elapsed());
    if has_stepped_down && !has_said_why {
        tracing::info!("this node is no longer the leader");
    }
    let now = api.world.clock.now();
    let since =
        |problem: &Problem| memory.problems.iter().find(|(known, _)| known.is_same(problem)).map(|(_, since)| *since);
    let times: Vec<_> = found.iter().map(|problem| since(problem).unwrap_or(now)).collect();
    memory.problems = found.into_iter().zip(times).collect();
    let is_ready = memory.problems.iter().all(|(problem, _)| problem.refusal.is_none());
    memory.note_readiness(is_ready, api.health.began);
    let leading = memory.leads_since.map(|since| since.elapsed());
    Judgement { problems: memory.problems.clone(), leader_changes: memory.leader_changes, leading }
}

/// Calls the leader, and records the outcome for the next judgement. An unreachable leader is such an outcome, not an
/// error. This function fails only if the call has timed out under a `limit` that is shorter than [`CALL_TIMEOUT`].
/// Such a timeout says nothing about the node's health, so it isn't recorded.
///
/// An established connection may keep working after a firewall has begun to block new connections. The call therefore
/// opens a new connection if the previous call has failed, or if `is_thorough` is set.
pub(crate) async fn call_leader(api: &Api, limit: Duration, is_thorough: bool) -> Result<(), Error> {
    let Some(open) = api.open.get() else { return Ok(()) };
    let Some(leader) = open.store.leader().filter(|leader| leader.id != api.config.node_id) else {
        api.health.memory.lock().called = None;
        return Ok(());
    };
    let began = Instant::now();
    let has_failed = matches!(api.health.memory.lock().called, Some((_, Err(_))));
    let client = if is_thorough || has_failed { open.cluster.without_connections() } else { open.cluster.clone() };
    let answer = match client.describe(&leader.node.raft_addr, limit).await {
        Err(error) if limit < CALL_TIMEOUT && began.elapsed() >= limit => return Err(error),
        answer => answer.map_err(|error| error.to_string()),
    };
    api.health.memory.lock().called = Some((leader.id, answer));
    Ok(())
}

/// Tries to read the database, and remembers the outcome.
pub(crate) async fn try_read(api: &Api) {
    if let Some(store) = api.store() {
        let is_unreadable = !store.can_read().await;
        api.health.memory.lock().is_unreadable = is_unreadable;
    }
}

/// Keeps the judgement up to date, so that the log shows each change even if nobody asks. Never returns.
pub fn watch(api: Arc<Api>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let judging = async {
            loop {
                match api.store() {
                    Some(store) if timeout(JUDGE_INTERVAL, store.wait_for_role_change()).await.is_ok() => {
                        sleep(SETTLING_TIME).await
                    }
                    Some(_) => {}
                    None => _ = timeout(JUDGE_INTERVAL, api.open.wait()).await,
                }
                judge(&api);
            }
        };
        let probing = async {
            loop {
                sleep(CALL_INTERVAL).await;
                let _ = call_leader(&api, CALL_TIMEOUT, true).await;
                if api.health.memory.lock().is_unreadable {
                    try_read(&api).await;
                }
            }
        };
        // Leaders are counted in a loop of their own, because the leader may change several times between two
        // judgements.
        let counting = async {
            let store = &api.open.wait().await.store;
            loop {
                store.wait_for_role_change().await;
                api.health.memory.lock().note_leader(store);
            }
        };
        // Damage is judged at once. Another node may repair it within the settling time, and the log would then never
        // say which page was damaged.
        let watching_damage = async {
            let store = &api.open.wait().await.store;
            loop {
                store.damage().wait_for_change().await;
                judge(&api);
            }
        };
        tokio::join!(judging, probing, counting, watching_damage);
    })
}
