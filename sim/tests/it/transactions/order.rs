//! Transactions are strictly serializable: there is an order of them that explains every answer, as if each had
//! happened at one instant, and in which none comes before one that had ended when it began. The reads of uncommitted
//! transactions must fit too.
//!
//! The search is that of `checks::invariants::registers`, but a transaction reads and writes several registers at once.
//!
//! Source: Papadimitriou, "The serializability of concurrent database updates"; Lowe, "Testing for linearizability".

use std::collections::{BTreeMap, HashSet};
use std::fmt::{self, Display};
use std::time::Duration;

/// Content of a register. `None`: it doesn't exist, as at the beginning.
pub type Value = Option<u64>;

/// What a client knows about one of its transactions. Each writes other values than all others.
#[derive(Clone, Debug)]
pub struct Transaction {
    pub began: Duration,
    /// `None`: the outcome is unknown. The writes take effect together at any time after the beginning, or never.
    pub ended: Option<Duration>,
    /// What it has read before it wrote there itself.
    pub reads: BTreeMap<u64, Value>,
    /// Empty if it was not committed.
    pub writes: BTreeMap<u64, u64>,
}

/// Limits a search to some seconds.
const STATES_MAX: usize = 200_000;

/// Checks all transactions. Returns false if the search gave up.
pub fn check(transactions: &[Transaction]) -> Result<bool, String> {
    if has_order(transactions) != Some(false) {
        return Ok(has_order(transactions).is_some());
    }
    let mut sorted = transactions.to_vec();
    sorted.sort_by_key(|transaction| (transaction.ended.is_none(), transaction.ended));
    // The outcome of a transaction is unknown until its answer is there, and its reads prove nothing before.
    let until = |last: usize| -> Vec<Transaction> {
        let later = |transaction: &Transaction| Transaction { ended: None, ..transaction.clone() };
        sorted.iter().enumerate().map(|(at, one)| if at <= last { one.clone() } else { later(one) }).collect()
    };
    let all: Vec<usize> = (0..sorted.len() - 1).collect();
    let first = all.partition_point(|last| has_order(&until(*last)) != Some(false));
    let shown: Vec<_> = sorted[first.saturating_sub(4)..=first].iter().map(Transaction::to_string).collect();
    Err(format!("transactions: no order explains the answers since the last of these: {}", shown.join("; ")))
}

/// Whether there is an order that explains all answers. `None`: the search gave up.
fn has_order(transactions: &[Transaction]) -> Option<bool> {
    let search = Search::new(transactions);
    let start = PartialOrder { placed: vec![0; search.all.len().div_ceil(64)], registers: BTreeMap::new() };
    let (mut open, mut seen) = (vec![start.clone()], HashSet::from([start]));
    while let Some(state) = open.pop() {
        if (0..search.all.len()).all(|at| state.has(at)) {
            return Some(true);
        }
        if seen.len() > STATES_MAX {
            return None;
        }
        open.extend(search.next(&state).into_iter().rev().filter(|next| seen.insert(next.clone())));
    }
    Some(false)
}

/// The beginning of an order: which transactions are in it, and what they have left.
#[derive(Clone, PartialEq, Eq, Hash)]
struct PartialOrder {
    placed: Vec<u64>,
    registers: BTreeMap<u64, u64>,
}

impl PartialOrder {
    fn has(&self, at: usize) -> bool {
        self.placed[at / 64] >> (at % 64) & 1 == 1
    }
}

struct Search<'a> {
    /// Sorted by the time when they began. All of them have taken effect.
    all: Vec<&'a Transaction>,
}

impl<'a> Search<'a> {
    fn new(transactions: &'a [Transaction]) -> Self {
        let (mut all, mut unknown): (Vec<_>, Vec<_>) =
            transactions.iter().partition(|transaction| transaction.ended.is_some());
        // A transaction with an unknown outcome has taken effect if somebody has seen what it wrote. Otherwise it makes no
        // difference.
        loop {
            let seen: HashSet<u64> = all.iter().flat_map(|one| one.reads.values().flatten().copied()).collect();
            let (happened, rest): (Vec<_>, Vec<_>) =
                unknown.into_iter().partition(|one| one.writes.values().any(|value| seen.contains(value)));
            if happened.is_empty() {
                break;
            }
            all.extend(happened);
            unknown = rest;
        }
        all.sort_by_key(|transaction| transaction.began);
        Self { all }
    }

    /// Returns the possible states after one more transaction.
    fn next(&self, state: &PartialOrder) -> Vec<PartialOrder> {
        let left: Vec<usize> = (0..self.all.len()).filter(|at| !state.has(*at)).collect();
        let end = left.iter().filter_map(|at| self.all[*at].ended).min().unwrap_or(Duration::MAX);
        let fits = |at: &&usize| {
            let one = self.all[**at];
            one.began <= end && one.reads.iter().all(|(id, value)| state.registers.get(id) == value.as_ref())
        };
        let candidates: Vec<usize> = left.iter().filter(fits).copied().collect();
        // What writes nothing can come at once: every order that is possible without it is also possible after it.
        if let Some(free) = candidates.iter().find(|at| self.all[**at].writes.is_empty()) {
            return vec![self.place(state, *free)];
        }
        // A value that somebody still has to read must not be replaced.
        let is_needed = |at: usize, id: &u64, value: u64| {
            left.iter().any(|other| *other != at && self.all[*other].reads.get(id) == Some(&Some(value)))
        };
        let replaces = |at: usize| {
            let mut replaced = self.all[at].writes.keys().filter_map(|id| Some((id, *state.registers.get(id)?)));
            replaced.any(|(id, value)| is_needed(at, id, value))
        };
        candidates.into_iter().filter(|at| !replaces(*at)).map(|at| self.place(state, at)).collect()
    }

    fn place(&self, state: &PartialOrder, at: usize) -> PartialOrder {
        let mut state = state.clone();
        state.placed[at / 64] |= 1 << (at % 64);
        state.registers.extend(&self.all[at].writes);
        state
    }
}

impl Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "read {:?} and wrote {:?}", self.reads, self.writes)?;
        match self.ended {
            Some(ended) => write!(f, " ({:?} to {ended:?})", self.began),
            None => write!(f, " (from {:?}, outcome unknown)", self.began),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn one(times: (u64, Option<u64>), reads: &[(u64, Value)], writes: &[(u64, u64)]) -> Transaction {
        Transaction {
            began: Duration::from_millis(times.0),
            ended: times.1.map(Duration::from_millis),
            reads: reads.iter().copied().collect(),
            writes: writes.iter().copied().collect(),
        }
    }

    #[test]
    fn each_anomaly_is_found() {
        let write = one((0, Some(1)), &[], &[(1, 10), (2, 20)]);
        let is_valid = |more: &[Transaction]| check(&[std::slice::from_ref(&write), more].concat()) == Ok(true);
        let read = |times, one_: u64, two: u64| one(times, &[(1, Some(one_)), (2, Some(two))], &[]);
        assert!(is_valid(&[
            one((2, Some(9)), &[(1, Some(10))], &[(1, 11)]),
            read((3, Some(4)), 10, 20),
            read((5, Some(6)), 11, 20)
        ]));
        // Lost update.
        let increment = |value| one((2, Some(9)), &[(1, Some(10))], &[(1, value)]);
        assert!(!is_valid(&[increment(11), increment(12)]));
        // Write skew: each reads what the other one writes.
        let skew = |from, to, value| one((2, Some(9)), &[(from, Some(from * 10))], &[(to, value)]);
        assert!(!is_valid(&[skew(1, 2, 21), skew(2, 1, 11)]));
        // Half of a transaction.
        assert!(!is_valid(&[one((2, Some(9)), &[], &[(1, 11), (2, 21)]), read((3, Some(4)), 11, 20)]));
        // Two reads that see two writes in different orders.
        let (a, b) = (one((2, Some(9)), &[], &[(1, 11)]), one((2, Some(9)), &[], &[(2, 21)]));
        assert!(is_valid(&[a.clone(), b.clone(), read((3, Some(4)), 11, 20)]));
        assert!(!is_valid(&[a, b, read((3, Some(8)), 11, 20), read((3, Some(8)), 10, 21)]));
        // A state that is older than what had ended.
        assert!(!is_valid(&[one((2, Some(3)), &[], &[(1, 11)]), read((4, Some(5)), 10, 20)]));
    }

    #[test]
    fn an_unknown_outcome_counts_only_if_it_was_seen() {
        let lost = one((2, None), &[(1, None)], &[(1, 5), (2, 6)]);
        assert_eq!(check(&[lost.clone(), one((8, Some(9)), &[(1, None)], &[])]), Ok(true));
        assert_eq!(check(&[lost.clone(), one((8, Some(9)), &[(1, Some(5)), (2, Some(6))], &[])]), Ok(true));
        assert!(check(&[lost, one((8, Some(9)), &[(1, Some(5)), (2, None)], &[])]).is_err());
    }

    /// Tries every order.
    fn any_order(left: &[Transaction], registers: &BTreeMap<u64, u64>) -> bool {
        let may_come = |one: &Transaction| left.iter().all(|other| other.ended.is_none_or(|ended| ended >= one.began));
        left.iter().all(|one| one.ended.is_none())
            || left.iter().enumerate().any(|(at, one)| {
                let rest = [&left[..at], &left[at + 1..]].concat();
                let fits = one.reads.iter().all(|(id, value)| registers.get(id) == value.as_ref());
                let mut after = registers.clone();
                after.extend(&one.writes);
                may_come(one) && fits && any_order(&rest, &after)
            })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3_000))]
        #[test]
        fn the_search_finds_what_all_orders_together_show(
            drawn in prop::collection::vec((0..6_u64, prop::option::weighted(0.8, 0..5_u64), 0..4_u64, 0..4_u64, 0..5_u64, 0..5_u64), 0..=5),
        ) {
            let transactions: Vec<_> = drawn.iter().enumerate().map(|(n, (began, length, reads, writes, a, b))| {
                // Transaction number n writes the values 2n + 1 and 2n + 2. A value of 0 means that there is none.
                let seen = |value: u64| (value > 0).then_some(value);
                let reads: Vec<_> = [(1, seen(a * 2 + 1)), (2, seen(b * 2))].into_iter().filter(|(id, _)| reads & id != 0).collect();
                let writes: Vec<_> = [(1, 2 * n as u64 + 1), (2, 2 * n as u64 + 2)].into_iter().filter(|(id, _)| writes & id != 0).collect();
                one((*began, length.map(|length| began + length)), &reads, &writes)
            }).collect();
            prop_assert_eq!(has_order(&transactions), Some(any_order(&transactions, &BTreeMap::new())));
        }
    }
}
