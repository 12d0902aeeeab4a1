//! Compares the data of all nodes while this one leads (`docs/design/attestation.md`).
//!
//! The leader asks all nodes for their digest after the same entry. A node that differs from most voters takes over the
//! database of another one. From time to time, the content of the whole database files goes into the digests too: the log
//! then contains an entry for each piece of the file, so all nodes read it in the same state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::format_version::FormatVersion;
use super::members::{Member, Members};
use super::proposer::Proposer;
use super::role::Leadership;
use super::{Error, Store};
use rqlite_base::format_version;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::World;
use rqlite_raft::Raft;
use rqlite_raft::attestation::{Attestation, Digest, Doubt, FORMAT_VERSION_MIN, Findings, IndexedDigest};
use rqlite_raft::consensus::Proposed;
use rqlite_raft::machine::Response;
use rqlite_raft::observed::Observed;
use rqlite_storage::command::{Distrust, Inspect, Kind};

/// How often the leader compares the nodes.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);

/// The leader asks for another digest after this time, even if a node hasn't answered.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Bytes of the database file that one entry inspects. Writes wait for about five milliseconds meanwhile.
const INSPECT_BYTES: u32 = 2 << 20;

/// After each piece, the inspection pauses this many times as long as the piece took, so that writes go on.
const PAUSE_FACTOR: u32 = 9;

/// Number of settled requests that each append repeats.
const SETTLED_MAX: usize = 16;

/// Why the nodes could not be compared on demand.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    #[error("cannot compare all nodes: no answer from node {0}; start it or remove it, then try again")]
    Unreachable(String),
    #[error(transparent)]
    Store(#[from] Error),
}

/// What the digests of the nodes say.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// Nobody differs, but some nodes haven't answered yet.
    Pending,
    Equal,
    /// These nodes differ from most voters, or have met damage and differ from all others.
    Wrong(Vec<String>),
    /// These nodes differ from the leader, but no data has a majority.
    NoMajority(Vec<String>),
}

/// A node, and its digest if it has answered.
struct NodeDigest {
    id: String,
    is_voter: bool,
    digest: Option<Digest>,
    doubt: Doubt,
}

/// Compares digests after the same entry. The leader's is the first of `answers`.
fn compare(answers: &[NodeDigest]) -> Verdict {
    let voters = answers.iter().filter(|answer| answer.is_voter);
    let mut counts = BTreeMap::new();
    for digest in voters.clone().filter_map(|voter| voter.digest) {
        *counts.entry(digest).or_insert(0) += 1;
    }
    let right = counts.into_iter().find(|(_, count)| count * 2 > voters.clone().count()).map(|(digest, _)| digest);
    // A damaged file may have been copied to another node. So it must not outvote a sound one, which needs no majority against it.
    let (damaged, others): (Vec<_>, Vec<_>) = answers.iter().partition(|answer| answer.doubt.is_damaged);
    let is_damaged = |digest: &Digest| damaged.iter().any(|answer| answer.digest == Some(*digest));
    let sound: BTreeSet<_> =
        others.iter().filter_map(|answer| answer.digest).filter(|digest| !is_damaged(digest)).collect();
    let is_voters = |digest: &Digest| voters.clone().any(|voter| voter.digest == Some(*digest));
    let is_shared = others.iter().filter_map(|answer| answer.digest).any(|digest| is_damaged(&digest));
    let is_checking = others.iter().any(|answer| answer.doubt.request != 0);
    let only_sound = sound.first().copied().filter(|digest| sound.len() == 1 && is_voters(digest));
    let right = match right {
        Some(right) if sound.is_empty() || !is_damaged(&right) => Some(right),
        _ => only_sound.filter(|_| !is_shared && !is_checking && damaged.iter().any(|answer| answer.digest.is_some())),
    };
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
    tokio::join!(attester.compare_always(), attester.inspect_regularly(), attester.inspect_on_request());
}

/// Compares the nodes' data, and keeps the findings.
pub struct Attester {
    pub(crate) world: World,
    pub(crate) options: Arc<crate::Options>,
    pub(crate) raft: Raft,
    pub(crate) observed: Arc<Mutex<Observed>>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) members: Arc<Members>,
    pub(crate) format_version: Arc<FormatVersion>,
    pub(crate) proposer: Arc<Proposer>,
}

impl Attester {
    fn attestation(&self) -> &Attestation {
        &self.raft.network.attestation
    }

    /// Returns what is known about whether the nodes have the same data, and this node's latest digest.
    pub fn attested(&self) -> (Findings, Option<IndexedDigest>) {
        (self.attestation().findings(), self.attestation().last())
    }

    /// Whether this node's data differs from that of most voters, and is being replaced.
    pub fn is_distrusted(&self) -> bool {
        self.observed.lock().is_distrusted
    }

    /// Compares the whole content of all nodes. To be called on the leader. After `limit`, returns what is known by then.
    pub async fn attest(&self, limit: Duration) -> Result<Findings, Failed> {
        let began = Instant::now();
        let attested = async {
            let last = self.inspect().await?;
            while !self.note_inspection(last) && self.attestation().findings().different.is_empty() {
                if !self.leadership.is_leader() {
                    return Err(Error::LeadershipLost.into());
                }
                let silent = self.members.others().map(|member| member.id);
                let silent: Vec<_> = silent.filter(|id| self.raft.network.reports.of(id).is_none()).collect();
                // A new leader hasn't heard from all nodes yet.
                if !silent.is_empty() && began.elapsed() > ANSWER_TIMEOUT {
                    return Err(Failed::Unreachable(silent.join(", ")));
                }
                sleep(COMPARE_INTERVAL / 4).await;
            }
            Ok(())
        };
        timeout(limit, attested).await.unwrap_or(Ok(()))?;
        Ok(self.attestation().findings())
    }

    /// Adds the content of the whole database to the digests. Returns the index of the last entry for that.
    async fn inspect(&self) -> Result<u64, Error> {
        // An older version would stop at such an entry.
        if !self.format_version.is_at_least(FORMAT_VERSION_MIN).await? {
            return Err(Error::AttestationNotReady(format_version::release(FORMAT_VERSION_MIN)));
        }
        let (mut next, mut last) = (Some(1), 0);
        while let Some(first) = next {
            let began = Instant::now();
            let inspect = Kind::Inspect(Inspect { first, bytes: INSPECT_BYTES });
            let Proposed { index, response } = self.proposer.propose(inspect).await?;
            let Response::Inspected(then) = response else { return Err(Error::LeadershipLost) };
            (next, last) = (then, index);
            sleep(began.elapsed() * PAUSE_FACTOR).await;
        }
        Ok(last)
    }

    /// Notes that an inspection that ended with the entry `last` has found no difference. Returns false if that isn't known yet.
    fn note_inspection(&self, last: u64) -> bool {
        let is_equal = self.attestation().findings().equal_index >= last;
        if is_equal {
            let now = self.world.clock.unix_now().as_millis() as u64;
            self.attestation().update(|findings| (findings.inspected_index, findings.inspected_ms) = (last, now));
        }
        is_equal
    }

    /// The digests of all members after the entry of `ours`, which is this node's.
    fn answers(&self, ours: IndexedDigest) -> Vec<NodeDigest> {
        let others = self.members.others();
        let other = |Member { id, is_voter, .. }| {
            let report = self.raft.network.reports.of(&id);
            // A node that waits for another database has been judged already.
            let mark = report
                .filter(|report| !report.is_waiting)
                .and_then(|report| report.digest)
                .filter(|mark| mark.index == ours.index);
            let doubt = report.map(|report| report.doubt).unwrap_or_default();
            NodeDigest { id, is_voter, digest: mark.map(|mark| mark.digest), doubt }
        };
        let doubt = self.attestation().doubt().unwrap_or_default();
        let this = NodeDigest { id: self.options.node_id.clone(), is_voter: true, digest: Some(ours.digest), doubt };
        std::iter::once(this).chain(others.map(other)).collect()
    }

    async fn act_on(&self, verdict: &Verdict) -> Result<(), Error> {
        let Findings { wanted, undecided_since, .. } = self.attestation().findings();
        // A load gives all nodes the same file, but their digests still remember the difference. They take over this node's.
        let was_loaded = (1..self.observed.lock().loaded_index).contains(&undecided_since);
        let (different, is_decided) = match verdict {
            Verdict::Pending => return Ok(()),
            Verdict::Equal => (&Vec::new(), true),
            Verdict::Wrong(different) => (different, true),
            Verdict::NoMajority(different) => (different, was_loaded),
        };
        let now = self.world.clock.unix_now().as_millis() as u64;
        self.attestation().update(|findings| {
            findings.different.clone_from(different);
            findings.undecided_since =
                if is_decided { 0 } else { Some(undecided_since).filter(|at| *at > 0).unwrap_or(wanted) };
            if different.is_empty() {
                (findings.equal_index, findings.equal_ms) = (wanted, now);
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
            sleep(COMPARE_INTERVAL).await;
            if !self.leadership.is_leader() {
                self.leadership.wait_for_leadership().await;
                continue;
            }
            if self.observed.lock().is_waiting {
                continue;
            }
            let attestation = self.attestation();
            let answers = attestation.wanted().map(|ours| self.answers(ours));
            let verdict = answers.as_deref().map(compare);
            if let (Some(Verdict::Pending), Some(answers)) = (&verdict, &answers) {
                // A node that was repaired agrees again, even if another one is down.
                let agrees = |id: &str| answers.iter().any(|answer| answer.id == id && answer.digest.is_some());
                attestation.update(|findings| {
                    findings.different.retain(|id| !agrees(id));
                    findings.undecided_since *= u64::from(!findings.different.is_empty());
                });
            }
            if let Some(verdict) = &verdict
                && let Err(error) = self.act_on(verdict).await
            {
                tracing::debug!(%error, "the nodes with wrong data can't be told yet");
            }
            // A node that is being repaired will never have the digest of an entry before its new database.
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

    /// Inspects the whole database at the interval of `-attest-int`, and when the cluster has another SQLite.
    async fn inspect_regularly(&self) {
        let interval = self.options.maintenance.attest;
        // When this process began to lead, and the cluster's SQLite then.
        let mut began = None;
        while !interval.is_zero() {
            sleep(COMPARE_INTERVAL).await;
            if !self.leadership.is_leader() || self.attestation().last().is_none() || self.members.list().len() < 2 {
                began = None;
                self.leadership.wait_for_leadership().await;
                continue;
            }
            let fingerprint = self.observed.lock().fingerprint.clone();
            let (since, known) = began.get_or_insert_with(|| (Instant::now(), fingerprint.clone()));
            let age = match self.attestation().findings().inspected_ms {
                // A cluster that has just started has other work first.
                0 => since.elapsed() * 10,
                last => self.world.clock.unix_now().saturating_sub(Duration::from_millis(last)),
            };
            if age < interval && *known == fingerprint {
                continue;
            }
            *known = fingerprint;
            match self.inspect().await {
                Ok(last) => {
                    while self.leadership.is_leader() && !self.note_inspection(last) {
                        sleep(COMPARE_INTERVAL).await;
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "the content of the nodes could not be compared; trying again");
                    sleep(ANSWER_TIMEOUT).await;
                }
            }
        }
    }

    /// Inspects the whole database whenever a node doubts its file.
    async fn inspect_on_request(&self) {
        loop {
            sleep(COMPARE_INTERVAL / 4).await;
            if !self.leadership.is_leader() {
                self.leadership.wait_for_leadership().await;
                continue;
            }
            let requests = self.requests();
            if !requests.is_empty()
                && let Err(error) = self.settle(requests).await
            {
                tracing::debug!(%error, "the nodes could not be compared on request; trying again");
                sleep(COMPARE_INTERVAL).await;
            }
        }
    }

    /// Returns the open requests for a comparison.
    fn requests(&self) -> Vec<u64> {
        let others: Vec<_> = self.members.others().collect();
        let reports = others.iter().filter_map(|member| self.raft.network.reports.of(&member.id));
        let doubts = reports.filter(|report| !report.is_waiting).map(|report| report.doubt);
        let own = self.attestation().doubt().filter(|_| !others.is_empty() && !self.observed.lock().is_waiting);
        let settled = self.attestation().findings().settled;
        doubts
            .chain(own)
            .map(|doubt| doubt.request)
            .filter(|request| *request != 0 && !settled.contains(request))
            .collect()
    }

    /// Compares the files. A node that is wrong gets another one; all others of `requests` are told that they keep theirs.
    async fn settle(&self, requests: Vec<u64>) -> Result<(), Error> {
        match self.inspect().await {
            Ok(last) => self.wait_for_verdict(last).await?,
            // The nodes can only check their files by themselves.
            Err(Error::AttestationNotReady(_)) => {}
            Err(error) => return Err(error),
        }
        let open = self.requests();
        self.attestation().update(|findings| {
            findings.settled.extend(requests.into_iter().filter(|request| open.contains(request)));
            findings.settled.drain(..findings.settled.len().saturating_sub(SETTLED_MAX));
        });
        Ok(())
    }

    /// Waits until all nodes that answer were compared after the entry `last`, and none of them is wrong any more.
    async fn wait_for_verdict(&self, last: u64) -> Result<(), Error> {
        while !self.note_inspection(last) {
            if !self.leadership.is_leader() {
                return Err(Error::LeadershipLost);
            }
            if let Some(ours) = self.attestation().wanted().filter(|ours| ours.index >= last) {
                let answers = self.answers(ours);
                let may_answer = |id: &str| self.raft.network.reports.of(id).is_some_and(|report| !report.is_waiting);
                let is_complete = answers.iter().all(|answer| answer.digest.is_some() || !may_answer(&answer.id));
                if is_complete && !matches!(compare(&answers), Verdict::Wrong(_)) {
                    break;
                }
            }
            sleep(COMPARE_INTERVAL / 4).await;
        }
        Ok(())
    }

    /// Shows up to which entry the nodes are known to have the same data.
    pub fn attestation_status(&self) -> Value {
        let (findings, last) = self.attested();
        let time = |ms: u64| rfc3339((ms > 0).then(|| Duration::from_millis(ms)));
        json!({
            "index": last.map_or(0, |last| last.index),
            "digest": last.map_or_else(String::new, |last| last.to_string()),
            "equal_index": findings.equal_index,
            "equal_at": time(findings.equal_ms),
            "inspected_index": findings.inspected_index,
            "inspected_at": time(findings.inspected_ms),
            "different": findings.different,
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
        // Damage decides where there is no majority.
        check("a b!", wrong(&["1"]));
        check("a! b", wrong(&["0"]));
        check("a b! ?", wrong(&["1"]));
        check("a! b! c", wrong(&["0", "1"]));
        check("a! b c", no_majority(&["1", "2"]));
        check("a! b!", no_majority(&["1"]));
        check("a! a a", Verdict::Equal);
        // The other node may yet find damage, too.
        check("a! b~", no_majority(&["1"]));
        // The only sound copy is never overwritten.
        check("a! a b", no_majority(&["2"]));
        check("a! B", no_majority(&["1"]));

        /// Each node is described by its data, in capitals if it has no vote, or by `?`. A `!` says that it has met damage, and a `~` that it still checks its file.
        #[track_caller]
        fn check(nodes: &str, want: Verdict) {
            let answer = |(n, data): (usize, &str)| NodeDigest {
                id: n.to_string(),
                is_voter: data.to_lowercase() == data,
                digest: (data != "?").then(|| [data.to_lowercase().as_bytes()[0]; 32]),
                doubt: Doubt { is_damaged: data.ends_with('!'), request: data.ends_with('~').into(), is_unfit: false },
            };
            assert_eq!(compare(&nodes.split(' ').enumerate().map(answer).collect::<Vec<_>>()), want, "{nodes}");
        }
    }
}
