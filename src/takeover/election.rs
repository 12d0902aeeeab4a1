//! Decides which node's data the cluster continues with. This module is pure: [`super::together`] asks the other nodes,
//! and carries out the steps.
//!
//! The takeover holds a single election by Raft's rules. A voter wins with the support of a majority of the voters in
//! *its own* log, and a node supports only a candidate whose log is at least as recent as its own. Unlike Raft, this
//! election has no terms. Instead, each candidacy has a random name, and a node keeps supporting a candidacy until the
//! candidate itself has withdrawn it. Two candidates can therefore never both win, whichever nodes or messages fail.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::copies::Report;
use super::entry::{LogPosition, Member};

/// Prefix of the name of each candidacy. The winner's name becomes the cluster's incarnation.
const PREFIX: &str = "rqlite-";

/// Describes a running node that names no candidacy.
const HAS_OTHER_DATA: &str = "runs this program, but not with its data from rqlite";

/// The candidacy that a node supports. The candidate may be the node itself.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Choice {
    pub candidate: String,
    pub incarnation: String,
}

/// A node's part in the election: where its log ends, and which candidacy it supports. Nodes exchange ballots in their
/// hellos.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ballot {
    pub position: LogPosition,
    /// Whether its own log counts it among the voters.
    pub is_voter: bool,
    /// Whether it would replay its log with `-fk`.
    pub foreign_keys: bool,
    pub choice: Option<Choice>,
    /// The node's log has no write after this entry.
    pub last_write: LogPosition,
    /// The node that this one voted for under rqlite, in the term of its last entry.
    pub vote: Option<String>,
    pub copy: Report,
}

impl Ballot {
    /// Whether both nodes have the same writes, and so should have the same data.
    pub(crate) fn has_writes_of(&self, other: &Self) -> bool {
        self.position >= other.last_write && other.position >= self.last_write
    }
}

/// What another node has answered in the current round of questions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Seen {
    Rqlite,
    Waiting(Ballot),
    /// The node has finished the takeover, or never had one. The string is the incarnation with which its takeover
    /// ended, even if the node was recovered or booted since. Without a takeover, it is the node's present incarnation.
    Running(String),
}

impl Seen {
    pub(crate) fn ballot(&self) -> Option<&Ballot> {
        if let Self::Waiting(ballot) = self { Some(ballot) } else { None }
    }
}

/// What a node does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NextMove {
    /// Wait. The string says for what, and completes a sentence that ends in "waiting".
    Wait(String),
    /// Wait for the node with this id, which is best qualified to become a candidate.
    Defer(String),
    /// Become a candidate. `is_complete` says whether all voters have answered, so that all their logs were compared.
    Stand {
        is_complete: bool,
    },
    Support(Choice),
    Win,
    /// Another node has won, with a log that ends at `position`.
    Follow {
        choice: Choice,
        position: LogPosition,
    },
}

/// Returns the name of a candidacy with the log that ends at `position`.
pub(crate) fn incarnation(position: LogPosition, random: u64) -> String {
    format!("{PREFIX}{}-{}-{random:016x}", position.term, position.index)
}

fn position_of(incarnation: &str) -> Option<LogPosition> {
    let mut parts = incarnation.strip_prefix(PREFIX)?.split('-');
    Some(LogPosition { term: parts.next()?.parse().ok()?, index: parts.next()?.parse().ok()? })
}

/// Returns what the node `id` does next. `seen` has the other nodes that have answered, by id.
pub(crate) fn next(id: &str, own: &Ballot, members: &[Member], seen: &BTreeMap<String, Seen>) -> NextMove {
    for (other, seen) in seen {
        if let Seen::Running(incarnation) = seen
            && let Some(position) = position_of(incarnation)
        {
            return NextMove::Follow {
                choice: Choice { candidate: other.clone(), incarnation: incarnation.clone() },
                position,
            };
        }
    }
    let ballot = |other: &str| if other == id { Some(own) } else { seen.get(other)?.ballot() };
    let others = || seen.keys().filter_map(|other| Some((other.as_str(), ballot(other)?)));
    let rank = |(id, ballot): &(&str, &Ballot)| {
        (ballot.position, votes(id, ballot.position.term, own, seen), Reverse(id.to_string()))
    };
    let stands = |(id, ballot): &(&str, &Ballot)| ballot.choice.as_ref().is_some_and(|choice| choice.candidate == *id);
    let candidate = others().filter(stands).max_by_key(rank).filter(|(_, best)| best.position >= own.position);
    let support =
        |(_, ballot): (&str, &Ballot)| NextMove::Support(ballot.choice.clone().expect("a candidate has chosen"));
    let voters: Vec<_> = members.iter().filter(|member| member.is_voter).collect();
    let lacking = |counts: &dyn Fn(&Ballot) -> bool| -> Vec<&Member> {
        voters.iter().copied().filter(|voter| !ballot(&voter.id).is_some_and(counts)).collect()
    };
    let needed = voters.len() / 2 + 1;

    match &own.choice {
        Some(choice) if choice.candidate == id => {
            let lacking = lacking(&|ballot| ballot.choice == own.choice);
            return match candidate.filter(|better| rank(better) > rank(&(id, own))) {
                _ if voters.len() - lacking.len() >= needed => NextMove::Win,
                Some(better) => support(better),
                None => {
                    NextMove::Wait(format!("for most voters to agree to this node's data: {}", list(&lacking, seen)))
                }
            };
        }
        // The candidate runs, but has no record of a takeover, so it has probably lost its directory. This node may
        // then hold the last copy of the data, and the operator has to decide.
        Some(Choice { candidate, .. }) if matches!(seen.get(candidate), Some(Seen::Running(_))) => {
            return NextMove::Wait(format!(
                "for the operator: node {candidate}, whose data this node has agreed to, {HAS_OTHER_DATA}. If the \
                 cluster has the right data, start this node with an empty directory and -join. Otherwise keep this \
                 node's directory, which may hold the last copy of the data"
            ));
        }
        Some(Choice { candidate, .. }) if ballot(candidate).is_none_or(|theirs| theirs.choice == own.choice) => {
            let absent = members.iter().find(|member| member.id == *candidate && !seen.contains_key(candidate));
            let why = absent.map_or_else(String::new, |absent| format!(": {}", list(&[absent], seen)));
            return NextMove::Wait(format!("for node {candidate}, whose data this node has agreed to{why}"));
        }
        _ => {}
    }
    if let Some(candidate) = candidate {
        return support(candidate);
    }
    let rqlites: Vec<_> = members.iter().filter(|member| seen.get(&member.id) == Some(&Seen::Rqlite)).collect();
    if !rqlites.is_empty() {
        return NextMove::Wait(format!("until rqlite is stopped on all nodes: {}", list(&rqlites, seen)));
    }
    let absent = lacking(&|_| true);
    if voters.len() - absent.len() < needed {
        let all = voters.len();
        let absent = list(&absent, seen);
        return NextMove::Wait(format!("until {needed} of the {all} voters run this program: {absent}"));
    }
    // Voters that differ in `-fk` can't all have the setting that rqlite ran with, and the result must not depend on
    // which node replays the log.
    if let Some((other, _)) = others().find(|(_, ballot)| ballot.is_voter && ballot.foreign_keys != own.foreign_keys) {
        let (with, without) = if own.foreign_keys { (id, other) } else { (other, id) };
        return NextMove::Wait(format!(
            "until all voters have -fk as rqlite had it: node {with} has it, and node {without} doesn't"
        ));
    }
    let best = others().chain([(id, own)]).filter(|(_, ballot)| ballot.is_voter).max_by_key(rank);
    match best {
        Some((best, _)) if best != id => NextMove::Defer(best.into()),
        Some(_) if voters.len() - lacking(&|ballot| ballot.position <= own.position).len() >= needed => {
            NextMove::Stand { is_complete: absent.is_empty() }
        }
        _ => NextMove::Wait(format!("for a voter with a more recent log: {}", list(&absent, seen))),
    }
}

/// Returns how many nodes are known to have voted for the node `id` in `term`. This breaks ties between equal logs:
/// rqlite's last leader should win, since clients saw its data, and it is the node with the most votes in its term.
pub(crate) fn votes(id: &str, term: u64, own: &Ballot, seen: &BTreeMap<String, Seen>) -> usize {
    let ballots = seen.values().filter_map(Seen::ballot).chain([own]);
    ballots.filter(|ballot| ballot.position.term == term && ballot.vote.as_deref() == Some(id)).count()
}

/// Describes what answers at the address of each of `members`.
fn list(members: &[&Member], seen: &BTreeMap<String, Seen>) -> String {
    let describe = |Member { id, address, .. }: &&Member| {
        let state = match seen.get(id) {
            None => "doesn't answer",
            Some(Seen::Rqlite) => "runs rqlite",
            Some(Seen::Waiting(_)) => "hasn't agreed yet",
            Some(Seen::Running(_)) => HAS_OTHER_DATA,
        };
        format!("node {id} at {address} {state}")
    };
    members.iter().map(describe).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn members(count: usize) -> Vec<Member> {
        (0..count).map(|n| Member { id: n.to_string(), address: format!("h:{n}"), is_voter: true }).collect()
    }

    fn ballot(term: u64, index: u64) -> Ballot {
        let position = LogPosition { term, index };
        Ballot {
            position,
            is_voter: true,
            foreign_keys: false,
            choice: None,
            last_write: position,
            vote: None,
            copy: Report::Unknown,
        }
    }

    #[test]
    fn a_later_term_beats_a_longer_log() {
        let seen = |id: &str, ballot| BTreeMap::from([(id.to_string(), Seen::Waiting(ballot))]);
        assert_eq!(
            next("0", &ballot(3, 5), &members(3), &seen("1", ballot(2, 9))),
            NextMove::Stand { is_complete: false }
        );
        assert_eq!(next("1", &ballot(2, 9), &members(3), &seen("0", ballot(3, 5))), NextMove::Defer("0".into()));
    }

    /// Node 0 was a candidate in the same term, and lost.
    #[test]
    fn among_equal_logs_the_last_leader_wins() {
        let voted = |id: &str| Ballot { vote: Some(id.into()), ..ballot(3, 5) };
        let seen = BTreeMap::from(["1", "2"].map(|id| (id.to_string(), Seen::Waiting(voted("2")))));
        assert_eq!(next("0", &voted("0"), &members(3), &seen), NextMove::Defer("2".into()));
    }

    #[test]
    fn nobody_replays_while_the_voters_differ_in_foreign_keys() {
        let seen = BTreeMap::from([("1".to_string(), Seen::Waiting(Ballot { foreign_keys: true, ..ballot(2, 5) }))]);
        let why = "until all voters have -fk as rqlite had it: node 1 has it, and node 0 doesn't";
        assert_eq!(next("0", &ballot(2, 9), &members(3), &seen), NextMove::Wait(why.into()));
    }

    #[test]
    fn a_node_says_whom_it_waits_for() {
        let mut seen = BTreeMap::new();
        let mut check = |id: &str, theirs, want: &str| {
            seen.insert(id.to_string(), theirs);
            assert_eq!(next("0", &ballot(2, 9), &members(3), &seen), NextMove::Wait(want.into()));
        };
        let other = "runs this program, but not with its data from rqlite";
        let want =
            format!("until 2 of the 3 voters run this program: node 1 at h:1 {other}, node 2 at h:2 doesn't answer");
        check("1", Seen::Running(String::new()), &want);
        check("2", Seen::Rqlite, "until rqlite is stopped on all nodes: node 2 at h:2 runs rqlite");
        check("1", Seen::Waiting(ballot(2, 9)), "until rqlite is stopped on all nodes: node 2 at h:2 runs rqlite");
    }

    #[test]
    fn a_node_whose_candidate_has_lost_its_directory_says_what_to_do() {
        let undecided = ballot(2, 9);
        let choice = Choice { candidate: "1".into(), incarnation: incarnation(undecided.position, 7) };
        let own = Ballot { choice: Some(choice), ..undecided };
        let patient =
            NextMove::Wait("for node 1, whose data this node has agreed to: node 1 at h:1 doesn't answer".into());
        assert_eq!(next("0", &own, &members(3), &BTreeMap::new()), patient);

        let seen = BTreeMap::from([("1".to_string(), Seen::Running(String::new()))]);
        let NextMove::Wait(why) = next("0", &own, &members(3), &seen) else { panic!("the node must keep its data") };
        assert!(why.contains("start this node with an empty directory and -join"), "{why}");
    }

    /// A model of nodes that ask and act in any order. A node acts on the answers that it has collected since its last
    /// step, which may be outdated by then.
    struct Nodes {
        ballots: Vec<Ballot>,
        answers: Vec<BTreeMap<String, Seen>>,
        winners: Vec<usize>,
        candidacies: u64,
    }

    impl Nodes {
        fn ask(&mut self, node: usize, other: usize) {
            if node != other {
                self.answers[node].insert(other.to_string(), Seen::Waiting(self.ballots[other].clone()));
            }
        }

        fn act(&mut self, node: usize) {
            let id = node.to_string();
            let answers = std::mem::take(&mut self.answers[node]);
            if self.winners.contains(&node) {
                return;
            }
            let members = members(self.ballots.len());
            let own = &mut self.ballots[node];
            match next(&id, own, &members, &answers) {
                NextMove::Stand { .. } => {
                    self.candidacies += 1;
                    own.choice =
                        Some(Choice { candidate: id, incarnation: incarnation(own.position, self.candidacies) });
                }
                NextMove::Support(choice) => own.choice = Some(choice),
                NextMove::Win => self.winners.push(node),
                NextMove::Wait(_) | NextMove::Defer(_) | NextMove::Follow { .. } => {}
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn exactly_one_node_wins_and_it_has_what_most_voters_have(
            logs in prop::collection::vec((1..3u64, 1..3u64), 1..=5),
            votes in prop::collection::vec(0..5usize, 5),
            events in prop::collection::vec((0..5usize, 0..7usize), 0..300),
        ) {
            let count = logs.len();
            let voted = |((term, index), vote): (&(u64, u64), usize)| Ballot { vote: Some(vote.to_string()), ..ballot(*term, *index) };
            let ballots: Vec<_> = logs.iter().zip(votes).map(voted).collect();
            let mut nodes = Nodes { ballots, answers: vec![BTreeMap::new(); count], winners: Vec::new(), candidacies: 0 };
            for (node, event) in events {
                if event < count { nodes.ask(node % count, event) } else { nodes.act(node % count) }
            }
            // From here on, the network delivers every message.
            for node in (0..count).cycle().take(8 * count) {
                (0..count).for_each(|other| nodes.ask(node, other));
                nodes.act(node);
            }
            prop_assert_eq!(nodes.winners.len(), 1);
            let newer = logs.iter().filter(|log| **log > logs[nodes.winners[0]]).count();
            prop_assert!(newer * 2 < count);
        }
    }
}
