//! The loop in which a leader watches its own work, and steps down ("gives way") if that helps.
//!
//! Raft replaces a leader only when its followers no longer hear from it. But a leader can be useless although its
//! heartbeats arrive. This module gathers the facts and acts, and [`super::succession`] decides.
//!
//! All waits count checks instead of time, so that a pause of the whole machine doesn't count against the leader.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::succession::{Database, Disk, Leader, Shortfall, successor};
use crate::Store;
use crate::lifecycle::parts::Parts;
use crate::membership::members::Error;
use rqlite_base::world::Event;
use rqlite_raft::consensus::RoleWatcher;
use rqlite_raft::reports::Trouble;
use rqlite_raft::types::{LogId, NodeId};

/// Number of checks per heartbeat timeout.
const CHECKS: u32 = 10;

/// For how many checks a leader may lack a quorum. A new leader gets longer, because it has to save its vote, open
/// connections, and wait for the followers to save their votes.
const WITHOUT_QUORUM_MAX: u32 = 2 * CHECKS;
const BEFORE_QUORUM_MAX: u32 = 5 * CHECKS;

/// The pause after a transfer that has failed, in checks. Each attempt holds back writes.
const RETRY_PAUSE: u32 = 5 * CHECKS;

/// After this many checks without a completed write, all nodes report it.
const STALL_REPORTED: u32 = 10 * CHECKS;

/// Watches this node in each term in which it leads. Returns when Raft stops.
pub async fn watch(store: Store) {
    let parts = &*store.parts;
    let mut changes = parts.core.raft.watch_role();
    let interval = parts.core.options.timing.heartbeat_timeout / CHECKS;
    let mut watched = None;
    loop {
        match changes.led_term().filter(|term| watched != Some(*term)) {
            Some(term) => {
                watched = Some(term);
                watch_term(parts, &mut changes, term).await;
                parts.core.raft.network.reports.set_leaders_trouble(None);
                // A leader that has given up keeps its role until the next election. If a quorum answers it meanwhile,
                // it counts as the leader again, and later requests must wait for its successor.
                while changes.led_term() == Some(term) {
                    parts.leadership.note_quorum();
                    if timeout(interval, changes.next()).await == Ok(false) {
                        return;
                    }
                }
            }
            None if changes.next().await => {}
            None => return,
        }
    }
}

/// Checks this node during `term`. Returns when it no longer leads, or has stepped down because it has no quorum.
async fn watch_term(parts: &Parts, changes: &mut RoleWatcher, term: u64) {
    let Parts { core, leadership, members, .. } = parts;
    let heartbeat_timeout = core.options.timing.heartbeat_timeout;
    let mut progress = Progress::default();
    let mut quorum_wait = BEFORE_QUORUM_MAX;
    // Rises with each check at which a successor looks better, and falls with each other one. Neither one slow fsync of
    // the leader nor one of its successor decides anything.
    let mut evidence = 0_u32;
    let mut pause = 0_u32;
    while changes.led_term() == Some(term) {
        leadership.note_quorum();
        quorum_wait = if leadership.is_within_write_window() { WITHOUT_QUORUM_MAX } else { quorum_wait - 1 };
        if quorum_wait == 0 {
            return give_up(parts).await;
        }
        let shortfall = progress.check(parts, changes);
        let better = shortfall.and_then(|_| successor(&members.candidates(), shortfall).map(|it| it.id.clone()));
        evidence = if better.is_some() { evidence + 1 } else { evidence.saturating_sub(1) };
        pause = pause.saturating_sub(1);
        if let Some((shortfall, to)) = shortfall.zip(better)
            && evidence > shortfall.patience() * CHECKS
            && pause == 0
            && leadership.is_leader()
        {
            give_way(parts, &to, shortfall).await;
            evidence = 0;
            pause = RETRY_PAUSE;
        }
        let interval = if progress.is_resting {
            heartbeat_timeout.min(core.until_next_second())
        } else {
            heartbeat_timeout / CHECKS
        };
        tokio::select! {
            biased;
            // Requests wait for the successor of a damaged leader, so damage ends this wait.
            _ = timeout(interval, parts.damage.wait_for_change()) => {}
            true = changes.next(), if progress.is_resting => {}
        }
    }
}

/// The indexes of the leader's log at one check.
#[derive(Clone, Copy, Default)]
struct Indexes {
    last: u64,
    committed: u64,
    applied: u64,
}

/// How the leader's writes get on. Admission holds a write back only while entries in the log wait, so those entries
/// stand for the held writes too.
#[derive(Default)]
struct Progress {
    /// The checks of the last heartbeat timeout, the oldest first.
    checks: VecDeque<Indexes>,
    /// Number of checks in a row at which writes were refused or waited, and none was completed.
    stalled: u32,
    /// Whether the leader has no other members, and the last check has found it idle and sound. The next check then
    /// comes up to a heartbeat timeout later.
    is_resting: bool,
    /// An empty job on the writer's lane, and for how many checks it has waited.
    empty_job: Option<(oneshot::Receiver<()>, u32)>,
}

impl Progress {
    /// Returns why the leader doesn't get its work done, and lets the followers know.
    fn check(&mut self, parts: &Parts, role: &RoleWatcher) -> Option<Shortfall> {
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        let last = index(parts.core.raft.log.last());
        let now = {
            let state = parts.core.raft.state();
            Indexes { last, committed: index(state.cluster_committed()), applied: index(state.applied()) }
        };
        let has_applied = self.checks.back().is_none_or(|previous| previous.applied < now.applied);
        self.checks.push_back(now);
        let is_complete = self.checks.len() > CHECKS as usize;
        let earlier = self.checks.pop_front_if(|_| is_complete).unwrap_or_default();
        parts.members.due_index.store(earlier.committed, Ordering::Relaxed);

        let shortfall = self.examine(parts, earlier, now).shortfall();
        let refuses = matches!(shortfall, Some(Shortfall::Database(_) | Shortfall::Space));
        let waits = now.applied < now.last
            || shortfall == Some(Shortfall::Unreachable)
            || parts.proposer.write_lock.is_awaited(parts.core.options.timing.heartbeat_timeout);
        self.stalled = match () {
            // The stall may have begun right after the previous check.
            () if self.is_resting && (refuses || waits) => CHECKS,
            () if refuses || waits && !has_applied => self.stalled + 1,
            () => 0,
        };
        self.is_resting = role.leads_alone() && shortfall.is_none() && !waits;
        // Slow links delay writes but don't stop them, so they explain no stall.
        let obstacle = shortfall.filter(|it| !matches!(it, Shortfall::SlowLinks(_)));
        let stall = (self.stalled >= STALL_REPORTED).then(|| {
            let why = match obstacle {
                None if now.committed < now.last => "waits for most voters to store its entries",
                Some(obstacle) => obstacle.text(),
                None => "waits for the holder of the write lock",
            };
            format!("the leader, node {}, {why}", parts.core.options.node_id)
        });
        let trouble = (obstacle.is_some() || stall.is_some()).then(|| Trouble { stall: stall.unwrap_or_default() });
        parts.core.raft.network.reports.set_leaders_trouble(trouble);
        shortfall
    }

    /// Whether the writer's lane has been occupied for a heartbeat timeout. On a slow disk, the checkpoint of a backup
    /// can take long although no entry waits.
    fn is_writer_late(&mut self, parts: &Parts) -> bool {
        self.empty_job.take_if(|(job, _)| job.try_recv().is_ok());
        let (_, waited) = self.empty_job.get_or_insert_with(|| (parts.core.raft.machine.begin(|_| ()), 0));
        *waited += 1;
        *waited > CHECKS
    }

    /// Gathers what this leader knows about itself. `earlier` is one heartbeat timeout before `now`.
    fn examine(&mut self, parts: &Parts, earlier: Indexes, now: Indexes) -> Leader {
        let speed = parts.core.raft.log.disk_speed();
        let sync_time = speed.syncs.last().max(speed.busy_for);
        let disk = Disk::of(sync_time, parts.core.options.timing.heartbeat_timeout);
        let is_current = parts.core.observed.get().database.is_current();
        let database = match parts.members.database(parts.members.id(), parts.damage.is_damaged(), !is_current) {
            // The cluster is about to require this node's SQLite.
            Database::OtherSqlite if !parts.sqlite_upgrade.is_outvoted() => Database::Current,
            database => database,
        };
        let has_due_entry = now.applied < earlier.committed;
        let is_late =
            has_due_entry || !parts.core.raft.log.accepts_writes() || disk != Disk::Fast && self.is_writer_late(parts);
        if is_late || disk == Disk::Hung {
            parts.core.raft.log.measure_disk();
        }
        Leader {
            database,
            has_space: !parts.core.free_space.refuses_writes(),
            is_reachable: parts.members.is_reachable(),
            is_late,
            is_stuck: has_due_entry && now.applied == earlier.applied,
            disk,
            sync_time,
            round_trip: parts.leadership.round_trip(),
        }
    }
}

/// Transfers leadership in the usual way.
async fn give_way(parts: &Parts, to: &NodeId, shortfall: Shortfall) {
    let text = format!("handing leadership to node {to}, because this node {}", shortfall.text());
    if let Shortfall::Database(_) = shortfall {
        // An upgrade is no fault, and damage has been reported already.
        tracing::info!("{text}");
    } else {
        tracing::warn!("{text}");
        parts.core.world.chaos.note(Event::LeaderGaveWay);
    }
    match parts.members.step_down(Some(to.as_str()), 2 * parts.leadership.failover_time()).await {
        Ok(()) | Err(Error::NotLeader) => {}
        Err(error) => tracing::warn!("node {to} did not take over leadership: {error}"),
    }
    if matches!(shortfall, Shortfall::HungDisk(_) | Shortfall::SlowDisk(_) | Shortfall::Stuck)
        && !parts.leadership.is_leader()
    {
        parts.leadership.abandon_pending_work();
    }
}

/// Ends this node's leadership when it has no quorum. It can neither write nor compare itself with the others, and its
/// heartbeats may keep them from electing a leader. It starts a transfer, because that is the only way to make Raft
/// stop sending heartbeats. It doesn't matter whether the successor receives the request.
async fn give_up(parts: &Parts) {
    let raft = &parts.core.raft;
    let to = raft.state().followers().filter(|it| it.is_voter).max_by_key(|it| it.matched).map(|it| it.id.clone());
    let Some(to) = to else { return };
    tracing::warn!("giving up leadership, because no quorum answers in time");
    parts.core.world.chaos.note(Event::LeaderGaveUpWithoutQuorum);
    // The transfer fails only if Raft has stopped.
    let _ = parts.members.transfer(to).await;
}
