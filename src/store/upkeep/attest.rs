//! Compares the data of all nodes while this node leads (`docs/design/attestation.md`).
//!
//! Each node keeps a running hash, its *digest*, of the results of the statements that it has applied. The leader asks
//! all nodes for their digest after the same entry. A node whose digest differs from that of the majority of voters
//! replaces its database with another node's.
//!
//! From time to time, an *inspection* also adds the content of the whole database file to the digests. The leader
//! proposes one entry for each piece of the file, so that all nodes read that piece in the same state.
//!
//! The comparison finds what a node can't detect by itself, such as SQL that isn't deterministic. A node detects
//! corruption by its own [checksums](super::damage), and then takes no part in the comparison.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::damage::Damage;
use super::schedule::{Duty, Outcome, Progress, Schedule, Worker};
use crate::leadership::role::Leadership;
use crate::lifecycle::core::Core;
use crate::membership::members::{Member, Members};
use crate::statements::proposer::Proposer;
use crate::{Error, Store};
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::UnixTime;
use rqlite_db::command::{Distrust, DutyRecord, Inspect, Kind};
use rqlite_db::free_pages;
use rqlite_raft::attestation::{Attestation, Digest, Findings, IndexedDigest};
use rqlite_raft::consensus::Proposed;
use rqlite_raft::machine::Response;
use rqlite_raft::observed::DatabaseCondition;
use rqlite_raft::reports::Report;

/// How often an inspection looks for the outcome of the comparison, which the leader makes every second.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);

/// How often an on-demand comparison checks for corrupt nodes. It must check often, because a small database is
/// repaired within a quarter of a second.
const DAMAGE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// After this time, the leader moves on to a newer digest, even if a node hasn't answered.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Number of bytes of the database file that one entry inspects. Such an entry blocks writes for about five
/// milliseconds.
const INSPECT_BYTES: u32 = 2 << 20;

/// A scheduled inspection records its position after this many entries.
const PIECES_PER_RUN: usize = 512;

/// After each piece, the inspection pauses this many times as long as the piece took, so that writes go on.
const PAUSE_FACTOR: u32 = 9;

/// Why the nodes could not be compared on demand.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    #[error("cannot compare all nodes: no answer from node {0}; start it or remove it, then try again")]
    Unreachable(String),
    #[error(transparent)]
    Store(#[from] Error),
}

/// Result of an on-demand comparison, in addition to what [`Attester::attestation_status`] reports.
pub struct Attested {
    /// Describes the corruption that ended the comparison, if any was found.
    pub damage: Option<String>,
}

/// Outcome of comparing the nodes' digests.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// No digest differs so far, but some nodes haven't answered yet.
    Pending,
    Equal,
    /// These nodes differ from the majority of voters.
    Wrong(Vec<String>),
    /// These nodes differ from the leader, but no digest has a majority.
    NoMajority(Vec<String>),
}

/// A node, and its digest if it has answered.
struct NodeDigest {
    id: String,
    is_voter: bool,
    digest: Option<Digest>,
}

/// Compares digests that were taken after the same entry. The first of `answers` is the leader's.
fn compare(answers: &[NodeDigest]) -> Verdict {
    let voters = answers.iter().filter(|answer| answer.is_voter);
    let mut counts = BTreeMap::new();
    for digest in voters.clone().filter_map(|voter| voter.digest) {
        *counts.entry(digest).or_insert(0) += 1;
    }
    let right = counts.into_iter().find(|(_, count)| count * 2 > voters.clone().count()).map(|(digest, _)| digest);
    let differs = |from: Option<Digest>| {
        let others = answers.iter().filter(move |answer| answer.digest.is_some() && answer.digest != from);
        others.map(|answer| answer.id.clone()).collect::<Vec<_>>()
    };
    match (right, differs(right.or(answers[0].digest))) {
        (Some(_), wrong) if !wrong.is_empty() => Verdict::Wrong(wrong),
        (None, different) if !different.is_empty() => Verdict::NoMajority(different),
        _ if answers.iter().all(|answer| answer.digest.is_some()) => Verdict::Equal,
        _ => Verdict::Pending,
    }
}

/// Compares the nodes whenever this one leads. Never returns.
pub async fn watch(store: Store) {
    let attester = store.attester();
    let _offer = store.schedule().offer(Duty::Inspection, "", attester.clone());
    attester.compare_always().await;
}

/// Compares the nodes' data, and keeps the findings.
pub struct Attester {
    pub(crate) core: Arc<Core>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) members: Arc<Members>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) damage: Arc<Damage>,
    pub(crate) schedule: Arc<Schedule>,
}

impl Worker for Attester {
    fn interval(&self, _: Duty) -> Option<Duration> {
        let interval = self.core.options.maintenance.attest;
        (!interval.is_zero() && self.attestation().last().is_some() && self.members.list().len() > 1)
            .then_some(interval)
    }

    fn run(self: Arc<Self>, _: Duty, last: DutyRecord) -> BoxFuture<'static, Outcome> {
        Box::pin(async move { self.inspect_on_schedule(last.position as u32 + 1).await })
    }
}

impl Attester {
    fn attestation(&self) -> &Attestation {
        &self.core.raft.network.attestation
    }

    /// Returns what is known about whether the nodes have the same data, and this node's latest digest.
    pub fn attested(&self) -> (Findings, Option<IndexedDigest>) {
        (self.attestation().findings(), self.attestation().last())
    }

    /// Whether this node's data differs from that of most voters, and is being replaced.
    pub fn is_distrusted(&self) -> bool {
        self.core.observed.get().database == DatabaseCondition::Distrusted
    }

    /// Compares the whole content of all nodes' databases, which also verifies all their page checksums. Must be called
    /// on the leader. After `limit`, returns what is known by then.
    pub async fn attest(&self, limit: Duration) -> Result<Attested, Failed> {
        let began = Instant::now();
        let before = self.core.raft.log.last().map_or(0, |last| last.index);
        let mut damage = None;
        let attested = async {
            let (last, _) = self.inspect(1, usize::MAX).await?;
            while !self.note_inspection(last) && self.attestation().findings().different.is_empty() {
                if !self.leadership.is_leader() {
                    return Err(Error::LeadershipLost.into());
                }
                let silent = self.members.others().map(|member| member.id);
                let silent: Vec<_> = silent.filter(|id| self.core.raft.network.reports.of(id).is_none()).collect();
                // A new leader hasn't heard from all nodes yet.
                if !silent.is_empty() && began.elapsed() > ANSWER_TIMEOUT {
                    return Err(Failed::Unreachable(silent.join(", ")));
                }
                sleep(COMPARE_INTERVAL / 4).await;
            }
            Ok(())
        };
        // A corrupt node has no digest to compare. If the comparison simply waited for its digest, the node would soon
        // be repaired, and the operator would not learn of the corruption.
        let damaged = async {
            while damage.is_none() {
                sleep(DAMAGE_POLL_INTERVAL).await;
                damage = self.damage_anywhere(before);
            }
            Ok(())
        };
        let ended = async {
            tokio::select! {
                biased;
                ended = attested => ended,
                ended = damaged => ended,
            }
        };
        let ended = timeout(limit, ended).await.unwrap_or(Ok(()));
        match damage.or_else(|| self.damage_anywhere(before)) {
            None => ended.map(|()| Attested { damage: None }),
            damage => Ok(Attested { damage }),
        }
    }

    /// Describes the damage that this node or another one has found in its own pages, if there is any.
    ///
    /// A report counts only if its node had applied an entry after the index `before`. An older report may describe a
    /// database that has been repaired since.
    fn damage_anywhere(&self, before: u64) -> Option<String> {
        let counts = |report: Report| report.is_damaged && report.applied > before;
        let is_damaged = |id: &String| self.core.raft.network.reports.of(id).is_some_and(counts);
        let other = || self.members.others().map(|member| member.id).find(is_damaged);
        let of_other = |id| format!("a page of node {id} fails its checksum; the log of that node says more");
        self.damage.finding().or_else(|| other().map(of_other))
    }

    /// Adds at most so many `pieces` of the database to the digests, beginning with the page `from`. Returns the index
    /// of the last entry, and the next page if there is one.
    async fn inspect(&self, from: u32, pieces: usize) -> Result<(u64, Option<u32>), Error> {
        let mut next = Some(from);
        let mut last = 0;
        for _ in 0..pieces {
            let Some(first) = next else { break };
            let began = Instant::now();
            let erases_free_pages = self.core.observed.get().applied.format_version >= free_pages::FORMAT_VERSION;
            let inspect = Kind::Inspect(Inspect { first, bytes: INSPECT_BYTES, erases_free_pages });
            let Proposed { index, response } = self.proposer.propose(inspect).await?;
            let Response::Inspected(then) = response else { return Err(Error::LeadershipLost) };
            next = then;
            last = index;
            sleep(began.elapsed() * PAUSE_FACTOR).await;
        }
        Ok((last, next))
    }

    /// Records that the inspection that ended with the entry `last` found no difference. Returns false, and records
    /// nothing, if the nodes aren't yet known to be equal up to that entry.
    fn note_inspection(&self, last: u64) -> bool {
        let is_equal = self.attestation().findings().equal_index >= last;
        if is_equal {
            let now = self.core.world.clock.now().as_millis();
            self.attestation().update(|findings| (findings.inspected_index, findings.inspected_ms) = (last, now));
        }
        is_equal
    }

    /// Returns the digests of all members at the same index as `ours`, which is this node's digest.
    fn answers(&self, ours: IndexedDigest) -> Vec<NodeDigest> {
        let others = self.members.others();
        let other = |Member { id, is_voter, .. }| {
            let report = self.core.raft.network.reports.of(&id);
            // A node that waits for a replacement database is already known to be wrong, so its digest is ignored.
            let mark = report
                .filter(|report| !report.is_waiting)
                .and_then(|report| report.digest)
                .filter(|mark| mark.index == ours.index);
            NodeDigest { id, is_voter, digest: mark.map(|mark| mark.digest) }
        };
        let this = NodeDigest { id: self.core.options.node_id.clone(), is_voter: true, digest: Some(ours.digest) };
        std::iter::once(this).chain(others.map(other)).collect()
    }

    async fn act_on(&self, verdict: &Verdict) -> Result<(), Error> {
        let Findings { wanted, undecided_since, .. } = self.attestation().findings();
        // A load gives all nodes the same file, but their digests still differ because of what came before it. In that
        // case no majority is needed: the other nodes take over this node's database and digest.
        let was_loaded = (1..self.core.observed.get().loaded_index).contains(&undecided_since);
        let (different, is_decided) = match verdict {
            Verdict::Pending => return Ok(()),
            Verdict::Equal => (&Vec::new(), true),
            Verdict::Wrong(different) => (different, true),
            Verdict::NoMajority(different) => (different, was_loaded),
        };
        let now = self.core.world.clock.now().as_millis();
        self.attestation().update(|findings| {
            findings.different.clone_from(different);
            findings.undecided_since =
                if is_decided { 0 } else { Some(undecided_since).filter(|at| *at > 0).unwrap_or(wanted) };
            if different.is_empty() {
                findings.equal_index = wanted;
                findings.equal_ms = now;
            }
        });
        if is_decided && !different.is_empty() {
            let nodes = different.join(", ");
            tracing::warn!("the data of node {nodes} is wrong, at or before log entry {wanted}, and is being replaced");
            let instances = different.iter().filter_map(|id| Some(self.members.introduction(id)?.instance)).collect();
            self.proposer.propose(Kind::Distrust(Distrust { instances })).await?;
        }
        Ok(())
    }

    async fn compare_always(&self) {
        let mut asked_at = Instant::now();
        loop {
            sleep(self.core.until_next_second()).await;
            if !self.leadership.is_leader() {
                self.leadership.wait_for_leadership().await;
                continue;
            }
            if !self.core.observed.get().database.is_current() {
                continue;
            }
            let attestation = self.attestation();
            let answers = attestation.wanted().map(|ours| self.answers(ours));
            let verdict = answers.as_deref().map(compare);
            if let (Some(Verdict::Pending), Some(answers)) = (&verdict, &answers) {
                // A repaired node is removed from the findings once it agrees, even if another node is down and hasn't
                // answered.
                let agrees = |id: &str| answers.iter().any(|answer| answer.id == id && answer.digest.is_some());
                attestation.update(|findings| {
                    findings.different.retain(|id| !agrees(id));
                    if findings.different.is_empty() {
                        findings.undecided_since = 0;
                    }
                });
            }
            if let Some(verdict) = &verdict
                && let Err(error) = self.act_on(verdict).await
            {
                tracing::debug!(%error, "the nodes with wrong data can't be told yet");
            }
            // Don't wait for a node that is being repaired. It will never have the digest of an entry that is older
            // than its new database.
            let different = attestation.findings().different;
            let is_awaited = |answer: &NodeDigest| answer.digest.is_none() && !different.contains(&answer.id);
            let waits = verdict == Some(Verdict::Pending) && answers.iter().flatten().any(is_awaited);
            if !waits || asked_at.elapsed() > ANSWER_TIMEOUT {
                asked_at = Instant::now();
                let last = attestation.last().map_or(0, |last| last.index);
                attestation.update(|findings| findings.wanted = last);
            }
        }
    }

    async fn inspect_on_schedule(&self, from: u32) -> Outcome {
        match self.inspect(from, PIECES_PER_RUN).await {
            Ok((_, Some(next))) => {
                Outcome::Done(Progress { position: u64::from(next) - 1, is_unfinished: true, ..Progress::default() })
            }
            Ok((last, None)) => {
                while !self.note_inspection(last) {
                    if !self.leadership.is_leader() {
                        return Outcome::Postponed;
                    }
                    sleep(COMPARE_INTERVAL).await;
                }
                Outcome::Done(Progress::default())
            }
            Err(error) => {
                tracing::debug!(%error, "the content of the nodes could not be compared; trying again");
                sleep(ANSWER_TIMEOUT).await;
                Outcome::Postponed
            }
        }
    }

    /// Shows up to which entry the nodes are known to have the same data.
    pub fn attestation_status(&self) -> Value {
        let (findings, last) = self.attested();
        let time = |ms: u64| rfc3339((ms > 0).then(|| UnixTime::from_millis(ms)));
        json!({
            "index": last.map_or(0, |last| last.index),
            "digest": last.map_or_else(String::new, |last| last.to_string()),
            "equal_index": findings.equal_index,
            "equal_at": time(findings.equal_ms),
            "inspected_index": findings.inspected_index,
            "inspected_at": time(findings.inspected_ms.max(self.schedule.last(Duty::Inspection).succeeded_ms)),
            "different": findings.different,
            "scrubbed_at": rfc3339(self.damage.scrub_status().sound_at),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_voters_are_right() {
        let wrong = |ids: &[&str]| Verdict::Wrong(ids.iter().map(|id| id.to_string()).collect());
        let no_majority = |ids: &[&str]| Verdict::NoMajority(ids.iter().map(|id| id.to_string()).collect());
        check("a", Verdict::Equal);
        check("a a", Verdict::Equal);
        check("a a ?", Verdict::Pending);
        check("a ? ?", Verdict::Pending);
        check("a b", no_majority(&["1"]));
        check("a a b", wrong(&["2"]));
        check("a b b", wrong(&["0"]));
        check("a b ?", no_majority(&["1"]));
        check("a b c", no_majority(&["1", "2"]));
        check("a a a b c", wrong(&["3", "4"]));
        // Nodes without a vote don't count, but can be wrong.
        check("a a B", wrong(&["2"]));
        check("a b B", no_majority(&["1", "2"]));
        check("a A ?", Verdict::Pending);

        /// `nodes` has one letter per node, which stands for its data. A capital letter is a node without a vote, and
        /// `?` is a node that hasn't answered.
        #[track_caller]
        fn check(nodes: &str, want: Verdict) {
            let answer = |(n, data): (usize, &str)| NodeDigest {
                id: n.to_string(),
                is_voter: data.to_lowercase() == data,
                digest: (data != "?").then(|| [data.to_lowercase().as_bytes()[0]; 32]),
            };
            assert_eq!(compare(&nodes.split(' ').enumerate().map(answer).collect::<Vec<_>>()), want, "{nodes}");
        }
    }
}
