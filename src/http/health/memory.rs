//! The state that a node keeps from one judgement of its health to the next. This module also logs what has changed
//! between two judgements.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::problem::{self, Problem};
use rqlite_base::go;
use rqlite_base::reload::Rejection;
use rqlite_base::world::UnixTime;
use rqlite_cluster::proto::Description;
use rqlite_store::Store;

/// For this long after its start, a node may be unready without a warning.
const STARTING_TIME: Duration = Duration::from_secs(60);

/// Length of the sliding window in which leader changes are counted.
pub(super) const ELECTION_WINDOW: Duration = Duration::from_secs(600);

/// What a node remembers to judge its health.
pub struct Health {
    pub(super) began: Instant,
    /// One element for each group of files that the node reloads when they change. Each element says why the current
    /// content of its files was rejected, if it was.
    pub(super) rejections: Vec<Rejection>,
    pub(super) ignored_flags: Mutex<BTreeMap<&'static str, String>>,
    pub(super) memory: Mutex<Memory>,
}

#[derive(Default)]
pub(super) struct Memory {
    /// The problems of the last judgement, each with the Unix time since which it exists.
    pub(super) problems: Vec<(Problem, UnixTime)>,
    /// When the node stopped being ready. `None` if it is ready, or has never been ready.
    unready_since: Option<Instant>,
    was_ready: bool,
    is_overdue: bool,
    pub(super) was_member: bool,
    /// The last leader that this node knew, and its term.
    pub(super) leader: Option<(String, u64)>,
    pub(super) leads_since: Option<Instant>,
    pub(super) elections: VecDeque<Instant>,
    pub(super) leader_changes: u64,
    /// The id of the leader that this node called last, and the leader's answer or the error of the call.
    pub(super) called: Option<(String, Result<Description, String>)>,
    pub(super) is_unreadable: bool,
    /// The number of contained panics, and when the last of them was noticed.
    pub(super) panics: Option<(i64, Instant)>,
    /// The number of repairs that were noticed.
    pub(super) repairs: u64,
    /// When the last repair was noticed. `None` if the old database file was kept.
    pub(super) repaired_at: Option<Instant>,
    /// Whether `db/different.sqlite`, the old database file that a repair keeps, exists in the data directory. `None`
    /// if that hasn't been determined since the last repair.
    pub(super) has_kept_file: Option<bool>,
}

impl Health {
    pub fn new(rejections: Vec<Rejection>) -> Self {
        Self { began: Instant::now(), rejections, ignored_flags: Mutex::default(), memory: Mutex::default() }
    }

    /// Records why a `flag` doesn't have the effect that an operator would expect. `None` ends the problem.
    pub fn set_ignored(&self, flag: &'static str, why: Option<String>) {
        let mut flags = self.ignored_flags.lock();
        flags.remove(flag);
        flags.extend(why.map(|why| (flag, why)));
    }
}

impl Memory {
    /// Logs and counts a new leader.
    pub(super) fn note_leader(&mut self, store: &Store) {
        let leader = store.leader().map(|leader| (leader.id, store.leadership().term()));
        if let Some((id, term)) = leader.filter(|leader| self.leader.as_ref() != Some(leader)) {
            // A new leader logs its election itself, once it has applied the log.
            if id != store.id() {
                tracing::info!("node {id} is the leader, in term {term}");
            }
            if self.leader.replace((id, term)).is_some() {
                self.leader_changes += 1;
                self.elections.push_back(Instant::now());
            }
        }
        self.elections.retain(|at| at.elapsed() < ELECTION_WINDOW);
    }

    /// Records whether this node is the leader. Returns whether it has just lost the leadership.
    pub(super) fn note_role(&mut self, store: &Store) -> bool {
        self.note_leader(store);
        let leads = store.is_leader();
        if leads {
            self.leads_since.get_or_insert_with(Instant::now);
        }
        self.leads_since.take_if(|_| !leads).is_some()
    }

    /// Logs the problems that have begun or ended. Returns whether it has logged that there is no leader.
    pub(super) fn log_changes(&mut self, found: &[Problem], uptime: Duration) -> bool {
        let is_starting = !self.was_ready && uptime < STARTING_TIME;
        let was_overdue = std::mem::replace(&mut self.is_overdue, !self.was_ready && !is_starting);
        let mut is_about_leader = false;
        for problem in found {
            let is_known = self.problems.iter().any(|(known, _)| known.is_same(problem));
            let is_repeated = self.is_overdue && !was_overdue && problem.refusal.is_some();
            if (!is_known || is_repeated) && !problem.is_logged {
                problem.log(is_starting);
                is_about_leader |= *problem.kind == problem::NO_LEADER;
            }
        }
        for (known, _) in &self.problems {
            // A problem isn't logged as over if another problem of the same kind remains, or if it has turned into
            // another problem, as damage turns into a repair.
            let goes_on = found.iter().any(|problem| problem.kind == known.kind || known.is_followed_by(problem));
            if let Some(text) = known.kind.end.filter(|_| !goes_on && known.is_resolved(self.leads_since.is_some())) {
                tracing::info!("{text}");
            }
        }
        is_about_leader
    }

    pub(super) fn note_readiness(&mut self, is_ready: bool, began: Instant) {
        let rounded = |since: Instant| go::Duration::from_millis(since.elapsed().as_millis() as i64);
        if !is_ready {
            self.unready_since = self.unready_since.or(self.was_ready.then(Instant::now));
        } else if !std::mem::replace(&mut self.was_ready, true) {
            tracing::info!("this node is ready, {} after its start", rounded(began));
        } else if let Some(since) = self.unready_since.take() {
            tracing::info!("this node is ready again, after {}", rounded(since));
        }
    }
}
