//! Changes the SQLite of a running cluster, during a rolling restart with another version.
//!
//! All voters must compute the same results, so the cluster requires one SQLite, identified by its *fingerprint*. A
//! node with a different SQLite skips entries that contain SQL (`src/raft/machine/passed_over.rs`), and is then
//! *waiting* for another node's database. When a majority of voters has the new SQLite, the leader writes an entry that
//! switches the requirement: earlier entries belong to the old SQLite, and later entries to the new one. Nothing can be
//! written until a node with the new SQLite has received the leader's database.
//!
//! If all nodes were killed and come back with the new version, no node can apply the end of the log with the old
//! SQLite any more. The leader then *recomputes*: it applies those entries with the new SQLite, and the other nodes
//! receive its database.
//!
//! A node whose data is [wrong](crate::upkeep::attest) or [corrupt](crate::upkeep::damage) also waits for a database,
//! and receives it in the same way.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::members::{Member, Members};
use crate::leadership::role::Leadership;
use crate::lifecycle::core::Core;
use crate::past::archive::Archive;
use crate::statements::proposer::Proposer;
use crate::upkeep::damage::Damage;
use crate::upkeep::sharing::Sharing;
use crate::{Error, Store};
use rqlite_base::format_version::OLDEST;
use rqlite_base::world::Event;
use rqlite_db::command::{Kind, Recompute, Settings};
use rqlite_db::fingerprint::extensions;
use rqlite_raft::observed::Observed;

/// How often a leader checks the versions of the others.
const LEADER_INTERVAL: Duration = Duration::from_millis(250);

/// How often a follower checks whether others lack its database.
const FOLLOWER_INTERVAL: Duration = Duration::from_secs(1);

/// How long a node that stops waits for the last entries of its log.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a leader that can't apply the log waits for members that it hasn't heard from. One of them may be able to
/// apply it.
const SILENT_MEMBER_TIMEOUT: Duration = Duration::from_secs(30);

/// How long such a leader waits for members that have a different SQLite, and may send their database.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(300);

/// Another node, as far as this leader knows.
#[derive(Clone, Debug)]
struct MemberStatus {
    id: String,
    /// Fingerprint of its SQLite, as it last reported.
    fingerprint: Option<String>,
    /// Whether the node has skipped entries, and thus lacks the current database. `None` if it hasn't reported lately.
    is_waiting: Option<bool>,
    /// Whether the node was chosen to recompute the entries that no node can apply with their own SQLite.
    is_chosen: bool,
    /// Whether the node has found corruption in its database. Such a node doesn't send its database to others.
    is_damaged: bool,
}

impl MemberStatus {
    /// Whether this node can't provide the database to a leader whose SQLite fingerprint is `ours`, and which has been
    /// waiting for the duration `stuck`.
    fn cannot_help(&self, ours: &str, stuck: Duration) -> bool {
        match self.is_waiting {
            _ if self.is_damaged => true,
            None => stuck > SILENT_MEMBER_TIMEOUT,
            // Only a non-voter gets here. It sends its database only if its SQLite differs from that of the others (see
            // `follow`).
            Some(false) => self.fingerprint.as_deref() == Some(ours),
            Some(true) if self.fingerprint.as_deref() == Some(ours) => !self.is_chosen,
            Some(true) => stuck > DATABASE_TIMEOUT,
        }
    }
}

/// What a leader does about the cluster's SQLite.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Action {
    /// Make the cluster require the SQLite with this fingerprint.
    Require(String),

    /// No member can apply the log with the SQLite that it was written for, so this node applies it with its own.
    Recompute,

    /// No member can apply the log, and this node can't recompute it either. Only an operator can help.
    Report(Obstacle),
}

/// Why a node can't recompute the entries that it has skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Obstacle {
    /// Its database is corrupt, so the entries have nothing sound to be applied to.
    Damage,
    /// It has missed the file of a recovery, which isn't in the log. Choosing this node would also discard the
    /// databases of nodes that return.
    RecoveredFile,
    /// The entries were written for other extensions. Writes that need their functions would fail, although clients
    /// were told that they succeeded.
    Extensions,
}

impl Obstacle {
    fn log(self) {
        match self {
            // `Damage` tells the operator what to do.
            Self::Damage => {}
            Self::RecoveredFile => tracing::error!(
                "no voter has the database that this cluster was recovered with. If another node has it, recover the \
                 cluster from that node with peers.json. Otherwise empty all data directories, and start the nodes \
                 again with their backup"
            ),
            Self::Extensions => tracing::error!(
                "no node can apply the log, because it was written with other SQLite extensions; start all nodes with \
                 the -extensions-path that they had before, and change it once /readyz?sync answers 200"
            ),
        }
    }
}

/// The state of a leader that lacks the current database.
#[derive(Clone, Copy)]
struct Stuck {
    /// How long it has led without that database.
    duration: Duration,
    obstacle: Option<Obstacle>,
}

/// Decides what a leader whose SQLite fingerprint is `ours` should do. `agreed` is the fingerprint that the end of the
/// log requires. `stuck` is `None` if this leader has the current database.
fn decide(
    ours: &str,
    agreed: &str,
    stuck: Option<Stuck>,
    voters: &[MemberStatus],
    replicas: &[MemberStatus],
) -> Option<Action> {
    if let Some(stuck) = stuck {
        // This leader gives way to a voter that can apply the log.
        if voters.iter().any(|voter| voter.is_waiting == Some(false) && !voter.is_damaged) {
            return None;
        }
        // A non-voter can't lead. But it sends its database to the other nodes once the cluster requires their SQLite.
        let can_send =
            |replica: &MemberStatus| replica.is_waiting == Some(false) && replica.fingerprint.as_deref() != Some(ours);
        if replicas.iter().any(can_send) && agreed != ours {
            return Some(Action::Require(ours.into()));
        }
        let is_alone = voters.iter().chain(replicas).all(|other| other.cannot_help(ours, stuck.duration));
        return is_alone.then_some(stuck.obstacle.map_or(Action::Recompute, Action::Report));
    }
    let mut counts = BTreeMap::from([(ours, 1)]);
    for fingerprint in voters.iter().filter_map(|voter| voter.fingerprint.as_deref()) {
        *counts.entry(fingerprint).or_insert(0) += 1;
    }
    let most = counts
        .into_iter()
        .find(|(_, count)| count * 2 > voters.len() + 1)
        .map_or(agreed, |(fingerprint, _)| fingerprint);
    (most != agreed).then(|| Action::Require(most.into()))
}

/// Changes the cluster's SQLite when most voters have another one, and sends the database to nodes that lack it. Never
/// returns.
pub fn watch(store: Store) -> BoxFuture<'static, ()> {
    Box::pin(async move { store.sqlite_upgrade().watch().await })
}

/// Moves the cluster to the SQLite that most voters have.
pub struct SqliteUpgrade {
    pub(crate) core: Arc<Core>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) members: Arc<Members>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) sharing: Arc<Sharing>,
    pub(crate) archive: Arc<Archive>,
    pub(crate) damage: Arc<Damage>,
}

impl SqliteUpgrade {
    /// Waits until the whole log is applied, if other nodes have a different SQLite. This node may be restarted with
    /// their version, which can't apply the entries that are in the log now.
    pub(crate) async fn finish_log(&self) {
        let ours = self.members.identity().fingerprint();
        if self
            .members
            .list()
            .iter()
            .any(|member| self.members.hello(&member.id).is_some_and(|hello| hello.fingerprint != ours))
        {
            let last = self.core.raft.log.last().map(|last| last.index);
            let _ = self.core.raft.wait_applied(last, APPLY_TIMEOUT).await;
        }
    }

    /// Whether this node leads, but lacks the current database, or has a different SQLite than the cluster requires or
    /// is about to require.
    pub fn is_outvoted(&self) -> bool {
        let ours = self.members.identity().fingerprint();
        let (agreed, is_waiting) = self.agreed();
        let (voters, replicas) = self.others();
        let stuck = is_waiting.then(|| self.stuck(Duration::ZERO));
        let required = match decide(ours, &agreed, stuck, &voters, &replicas) {
            Some(Action::Require(fingerprint)) => fingerprint,
            _ => agreed,
        };
        self.leadership.is_leader() && (is_waiting || required != ours)
    }

    async fn watch(&self) {
        let mut changes = self.core.raft.watch_role();
        let mut stuck_since = None;
        let mut reported = None;
        loop {
            let is_leader = self.leadership.is_leader();
            sleep(if is_leader { LEADER_INTERVAL } else { FOLLOWER_INTERVAL }).await;
            if !self.core.observed.get().database.is_current()
                && self.core.raft.machine.call(|machine| machine.missing()).await.is_some()
            {
                // This node was chosen to recompute the entries that no other node can apply.
                let _ = self.core.raft.catch_up().await;
            }
            stuck_since = stuck_since.filter(|_| is_leader && !self.core.observed.get().database.is_current());
            if is_leader && !self.core.observed.get().database.is_current() {
                stuck_since.get_or_insert_with(Instant::now);
            }
            let stuck = stuck_since.map(|since| self.stuck(since.elapsed()));
            reported = reported.filter(|_| stuck.is_some());
            let checked = if is_leader { self.lead(stuck, &mut reported).await } else { self.follow().await };
            if let Err(error) = checked {
                tracing::debug!(%error, "the cluster's SQLite can't be changed yet");
            }
            if changes.leads_alone() {
                // Until another node joins, there is something to do only if this one can't apply the log.
                let ours = self.members.identity().fingerprint();
                let is_unfit = |it: &Observed| !it.database.is_current() || it.applied.fingerprint != ours;
                tokio::select! {
                    biased;
                    _ = changes.next() => {}
                    () = self.core.observed.wait_until(is_unfit) => {}
                }
            }
        }
    }

    /// One check on the leader. Switches the cluster to another SQLite if a majority of voters has it, and
    /// sends the database to nodes that lack it.
    /// `reported` is the obstacle that has already been logged.
    async fn lead(&self, stuck: Option<Stuck>, reported: &mut Option<Obstacle>) -> Result<(), Error> {
        let (agreed, _) = self.agreed();
        if agreed.is_empty() {
            // A new leader proposes the first fingerprint together with the other settings.
            return Ok(());
        }
        let (voters, replicas) = self.others();
        match decide(self.members.identity().fingerprint(), &agreed, stuck, &voters, &replicas) {
            // Postpone the switch while a load is open, because the load could not be completed after it.
            Some(Action::Require(_)) if self.core.raft.machine.call(|machine| machine.open_load()).await.is_some() => {
                return Ok(());
            }
            Some(Action::Require(fingerprint)) => {
                tracing::info!("the cluster now requires this version of SQLite: {fingerprint}");
                // A leader without the database has proposed no settings yet, so the format version may still be too low.
                let settings =
                    Settings { fingerprint: Some(fingerprint), format_version: Some(OLDEST), ..Settings::default() };
                self.proposer.propose(Kind::Settings(settings)).await?;
                self.core.world.chaos.note(Event::SqliteFingerprintChanged);
                self.archive.wake();
                return Ok(());
            }
            Some(Action::Report(obstacle)) => {
                if reported.replace(obstacle) != Some(obstacle) {
                    obstacle.log();
                }
                return Ok(());
            }
            Some(Action::Recompute) => {
                let fingerprint = self.members.identity().fingerprint().into();
                let instance = self.core.options.node.instance.clone();
                let recompute = Recompute { fingerprint, instance, format_version: OLDEST };
                self.proposer.propose(Kind::Recompute(recompute)).await?;
                return Ok(());
            }
            None => {}
        }
        let needs = |node: &MemberStatus| node.is_waiting == Some(true) && node.fingerprint.as_ref() == Some(&agreed);
        let nodes = voters.into_iter().chain(replicas).filter(needs);
        self.sharing.send(nodes.map(|node| node.id).collect()).await
    }

    /// Returns the fingerprint that the end of the log requires, and whether this node has skipped entries.
    fn agreed(&self) -> (String, bool) {
        let observed = self.core.observed.get();
        (observed.required_fingerprint.clone(), !observed.database.is_current())
    }

    /// Returns the state of this leader, which has lacked the current database for `duration`.
    fn stuck(&self, duration: Duration) -> Stuck {
        let is_damaged = self.damage.is_damaged();
        let ours = extensions(self.members.identity().fingerprint());
        let observed = self.core.observed.get();
        let obstacles = [
            (is_damaged, Obstacle::Damage),
            (observed.lacks_recovered_file, Obstacle::RecoveredFile),
            (extensions(&observed.applied.fingerprint) != ours, Obstacle::Extensions),
        ];
        Stuck { duration, obstacle: obstacles.into_iter().find_map(|(holds, obstacle)| holds.then_some(obstacle)) }
    }

    /// Returns the other voters, and then the nodes without a vote.
    fn others(&self) -> (Vec<MemberStatus>, Vec<MemberStatus>) {
        let others = self.members.others();
        let (voters, replicas): (Vec<Member>, Vec<Member>) = others.partition(|member| member.is_voter);
        let chosen = self.core.observed.get().chosen_instance.clone();
        let other = |member: Member| {
            let is_chosen = !chosen.is_empty() && member.node.instance == chosen;
            let fingerprint = self.members.hello(&member.id).map(|hello| hello.fingerprint);
            let report = self.core.raft.network.reports.of(&member.id);
            let is_damaged = report.as_ref().is_some_and(|report| report.is_damaged);
            MemberStatus {
                id: member.id,
                fingerprint,
                is_waiting: report.map(|report| report.is_waiting),
                is_chosen,
                is_damaged,
            }
        };
        (voters.into_iter().map(other).collect(), replicas.into_iter().map(other).collect())
    }

    /// One check on a follower. It sends this node's database in two cases:
    ///
    /// - to the leader, if the leader's database is corrupt;
    /// - to nodes with the new SQLite after a switch, if this node has the old SQLite. This is needed when only nodes
    ///   with the old SQLite have the database as of the switch, and none of them leads.
    async fn follow(&self) -> Result<(), Error> {
        let (agreed, is_waiting) = self.agreed();
        if let Some(leader) = self.members.leader().filter(|leader| leader.id != self.members.id())
            && self.core.raft.network.attestation.findings().needs_database
            && !is_waiting
        {
            return self.sharing.send(vec![leader.id]).await;
        }
        if agreed.is_empty() || agreed == self.members.identity().fingerprint() {
            return Ok(());
        }
        let has_it = |id: &str| self.members.hello(id).is_some_and(|hello| hello.fingerprint == agreed);
        self.sharing
            .send(self.members.list().into_iter().map(|member| member.id).filter(|id| has_it(id)).collect())
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sqlite_of_most_voters_is_required() {
        let require = |fingerprint: &str| Some(Action::Require(fingerprint.into()));
        check("new", "old", &[], require("new"));
        check("old", "old", &["old", "old"], None);
        check("old", "old", &["new waits", "old"], None);
        check("old", "old", &["new waits", ""], None);
        check("old", "old", &["new waits", "new waits"], require("new"));
        check("new", "old", &["new", "?"], require("new"));
        // Neither version has a majority.
        check("old", "old", &["new waits", "new waits", "old"], None);
        // The change is made, and this leader still has the old version.
        check("old", "new", &["new waits", "new waits"], None);
        check("old", "new", &["new waits", "new"], None);
        // A leader with the new version, before the change.
        check("new", "old", &["old waits", "old"], None);

        /// Each voter is described by its fingerprint, and whether it waits.
        #[track_caller]
        fn check(ours: &str, agreed: &str, voters: &[&str], want: Option<Action>) {
            assert_eq!(decide(ours, agreed, None, &others(voters), &[]), want);
        }
    }

    /// What a leader does that can't apply the log.
    #[test]
    fn only_a_leader_whom_nobody_can_help_recomputes() {
        let recompute = Some(Action::Recompute);
        check(0, &[], &[], recompute.clone());
        check(0, &["new waits", "old"], &[], None);
        check(0, &["new waits", "new waits"], &[], recompute.clone());
        // A node that doesn't answer may have the database.
        check(1, &["new waits", "?"], &[], None);
        check(31, &["new waits", "?"], &[], recompute.clone());
        // A node that has the old version may send the database.
        check(31, &["new waits", "old waits"], &[], None);
        check(301, &["new waits", "old waits"], &[], recompute.clone());
        // A node that was already chosen does the work, unless it no longer can.
        check(301, &["new waits", "new chosen"], &[], None);
        check(0, &["new waits", "new chosen and damaged"], &[], recompute.clone());
        check(0, &["new waits"], &["old"], Some(Action::Require("new".into())));
        // A non-voter that also has the new version never sends its database.
        check(0, &["new waits"], &["new"], recompute.clone());
        check(0, &["new waits"], &["new waits"], recompute);

        #[track_caller]
        fn check(stuck: u64, voters: &[&str], replicas: &[&str], want: Option<Action>) {
            let stuck = Some(Stuck { duration: Duration::from_secs(stuck), obstacle: None });
            assert_eq!(decide("new", "old", stuck, &others(voters), &others(replicas)), want);
        }
    }

    #[test]
    fn an_obstacle_is_reported_only_if_nobody_can_help() {
        let stuck = Some(Stuck { duration: Duration::ZERO, obstacle: Some(Obstacle::RecoveredFile) });
        let decide = |voter| decide("new", "new", stuck, &others(&[voter]), &[]);
        assert_eq!(decide("new waits"), Some(Action::Report(Obstacle::RecoveredFile)));
        assert_eq!(decide("new"), None);
    }

    #[test]
    fn a_fingerprint_tells_its_extensions() {
        assert_eq!(extensions("source options 75f17c54 rules 1"), None);
        assert_eq!(extensions("source options 75f17c54 rules 1 extensions 0badcafe"), Some("0badcafe"));
    }

    /// Parses descriptions of nodes: a fingerprint, and optionally a state such as `waits`. `?` is a node of which
    /// nothing is known.
    fn others(texts: &[&str]) -> Vec<MemberStatus> {
        let other = |(at, text): (usize, &&str)| {
            let (fingerprint, state) = text.split_once(' ').unwrap_or((text, ""));
            let is_known = !fingerprint.is_empty() && fingerprint != "?";
            MemberStatus {
                id: (at + 1).to_string(),
                fingerprint: is_known.then(|| fingerprint.into()),
                is_waiting: is_known.then_some(!state.is_empty()),
                is_chosen: state.contains("chosen"),
                is_damaged: state.contains("damaged"),
            }
        };
        texts.iter().enumerate().map(other).collect()
    }
}
