//! The calls on each register are linearizable: there is an order of the calls that explains every answer, and in which
//! no call comes before one that had ended when it began.
//!
//! The search is Wing and Gong's, with Lowe's memory of the states that were visited, as in porcupine. It is written
//! here because the existing crates are no longer maintained, don't support calls with an unknown outcome, or bring a
//! web server.
//!
//! Source: Wing, Gong, "Testing and verifying concurrent objects"; Lowe, "Testing for linearizability".

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::{self, Display};
use std::time::Duration;

/// Content of a register. `None`: the register doesn't exist, as at the beginning.
pub type Value = Option<u64>;

/// A call on a register. Calls should write different values: only then is the search quick.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub client: u64,
    pub action: Action,
    pub began: Duration,
    /// `None`: the outcome is unknown. The call takes effect at any time after it began, or never.
    pub ended: Option<Duration>,
}

/// What a call did, or would have done if its outcome is unknown. A load of a whole database writes to each register,
/// and writes `None` if the file doesn't have it.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    Write(Value),
    /// The call wrote `new` because the value was `old`.
    Swap {
        old: Value,
        new: Value,
    },
    /// The call wrote nothing because the value was not `old`.
    FailedSwap {
        old: Value,
    },
    Read(Value),
}

pub const COUNT: u64 = 3;

/// Limits a search to about a second. Only histories with many unknown outcomes need so many states.
const STATES_MAX: usize = 100_000;

/// All calls, by register.
#[derive(Default)]
pub struct Registers(BTreeMap<u64, Vec<Call>>);

impl Registers {
    /// Records a call on the register `id`.
    pub fn call(&mut self, id: u64, call: Call) {
        self.0.entry(id).or_default().push(call);
    }

    /// Records a load, which removes all registers. `ended` is `None` if its outcome is unknown.
    pub fn replace(&mut self, began: Duration, ended: Option<Duration>) {
        for id in 0..COUNT {
            self.call(id, Call { client: 0, action: Action::Write(None), began, ended });
        }
    }

    /// The value that a client last wrote or read.
    pub fn last(&self, id: u64) -> Value {
        let calls = self.0.get(&id)?.iter().rev().filter(|call| call.ended.is_some());
        calls
            .filter_map(|call| match call.action {
                Action::Write(value) | Action::Read(value) | Action::Swap { new: value, .. } => value,
                Action::FailedSwap { .. } => None,
            })
            .next()
    }

    /// Checks all calls. Returns false if the search gave up for one of the registers.
    pub fn check(&self) -> Result<bool, String> {
        let mut is_complete = true;
        for (id, calls) in &self.0 {
            is_complete &= check(&format!("register {id}"), calls)?;
        }
        Ok(is_complete)
    }
}

/// Checks all `calls` on the register `name`. They can be in any order. Returns false if the search gave up.
fn check(name: &str, calls: &[Call]) -> Result<bool, String> {
    let is_linearizable = is_linearizable(calls);
    if is_linearizable == Some(false) {
        let answers = first_contradiction(calls);
        return Err(format!("registers: {name} is not linearizable since the last of these: {answers}"));
    }
    Ok(is_linearizable.is_some())
}

/// Returns as text the first answer that fits no order of the calls, after up to three earlier answers.
fn first_contradiction(calls: &[Call]) -> String {
    let mut calls = calls.to_vec();
    calls.sort_by_key(|call| (call.ended.is_none(), call.ended));
    // The outcome of a call is unknown until its answer is there.
    let until = |last: usize| -> Vec<Call> {
        let calls = calls.iter().enumerate();
        calls.map(|(at, call)| Call { ended: call.ended.filter(|_| at <= last), ..*call }).collect()
    };
    let answers: Vec<usize> = (0..calls.len() - 1).collect();
    let first = answers.partition_point(|last| is_linearizable(&until(*last)) != Some(false));
    let shown: Vec<String> = calls[first.saturating_sub(3)..=first].iter().map(Call::to_string).collect();
    shown.join(", ")
}

/// Whether there is an order that explains all answers. `None`: the search gave up.
fn is_linearizable(calls: &[Call]) -> Option<bool> {
    let search = Search::new(calls);
    let mut open = vec![PartialOrder::default()];
    let mut seen = HashSet::from([PartialOrder::default()]);
    while let Some(state) = open.pop() {
        if state.first >= search.known {
            return Some(true);
        }
        if seen.len() > STATES_MAX {
            return None;
        }
        // Reversed, because the last state in `open` is tried first.
        open.extend(search.next(&state).into_iter().rev().filter(|next| seen.insert(next.clone())));
    }
    Some(false)
}

/// The beginning of an order: which calls are in it, and which of them wrote the register's value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct PartialOrder {
    /// All calls before this one are in the order.
    first: usize,
    /// Other calls in the order, sorted.
    others: Vec<usize>,
    /// The call that wrote the present value.
    writer: Option<usize>,
}

impl PartialOrder {
    fn has(&self, at: usize) -> bool {
        at < self.first || self.others.binary_search(&at).is_ok()
    }

    fn insert(&mut self, at: usize) {
        let place = self.others.partition_point(|other| *other < at);
        self.others.insert(place, at);
        while self.others.first() == Some(&self.first) {
            self.others.remove(0);
            self.first += 1;
        }
    }
}

struct Search<'a> {
    /// Sorted by the time when they began. Calls with an unknown outcome are last.
    calls: Vec<&'a Call>,
    /// Number of calls whose outcome is known.
    known: usize,
    /// For each call, the calls with a known outcome that need the value it wrote, if no other call writes that value.
    readers: Vec<Vec<usize>>,
}

impl<'a> Search<'a> {
    fn new(calls: &'a [Call]) -> Self {
        let mut calls: Vec<&Call> = calls.iter().collect();
        // A read without an answer proves nothing.
        calls.retain(|call| call.ended.is_some() || call.action.written().is_some());
        calls.sort_by_key(|call| (call.ended.is_none(), call.began));
        let known = calls.partition_point(|call| call.ended.is_some());

        let mut writers: HashMap<Value, Vec<usize>> = HashMap::new();
        for (at, call) in calls.iter().enumerate() {
            if let Some(written) = call.action.written() {
                writers.entry(written).or_default().push(at);
            }
        }
        let mut readers = vec![Vec::new(); calls.len()];
        for (at, call) in calls[..known].iter().enumerate() {
            if let Action::Swap { old: Some(old), .. } | Action::Read(Some(old)) = call.action
                && let Some([writer]) = writers.get(&Some(old)).map(Vec::as_slice)
            {
                readers[*writer].push(at);
            }
        }
        Self { calls, known, readers }
    }

    /// Returns the possible states after one more call with a known outcome.
    fn next(&self, state: &PartialOrder) -> Vec<PartialOrder> {
        let mut candidates = Vec::new();
        // The earliest end of a call that is not in the order yet. Calls that began later can't be next.
        let mut end = Duration::MAX;
        for at in (state.first..self.known).filter(|at| !state.has(*at)) {
            if self.calls[at].began > end {
                break;
            }
            end = end.min(self.calls[at].ended.unwrap_or(end));
            candidates.push(at);
        }
        // A call that fits and writes nothing can be placed at once: every order that is possible without it is also
        // possible after it.
        let is_free = |at: &&usize| self.calls[**at].action.written().is_none() && self.fits(**at, state.writer);
        if let Some(at) = candidates.iter().find(is_free) {
            candidates = vec![*at];
        }
        candidates.iter().flat_map(|at| self.place(state, *at, end)).collect()
    }

    /// Returns the possible states after the call `at`. Where it doesn't fit, calls with an unknown outcome that began
    /// by `end` come before it, but only those that it needs: the others can take effect later, or never.
    fn place(&self, state: &PartialOrder, at: usize, end: Duration) -> Vec<PartialOrder> {
        let mut placed = state.clone();
        placed.insert(at);
        let mut states = if self.fits(at, state.writer) {
            vec![placed]
        } else {
            let unknown = (self.known..self.calls.len()).take_while(|other| self.calls[*other].began <= end);
            let helpful = unknown.filter(|other| !placed.has(*other) && self.fits(at, Some(*other)));
            helpful.flat_map(|other| self.place(&placed, other, end)).collect()
        };
        if self.calls[at].action.written().is_some() {
            states.retain(|state| !self.is_needed(state));
            states.iter_mut().for_each(|state| state.writer = Some(at));
        }
        states
    }

    /// Whether the call `at` can come next after `writer` wrote the value.
    fn fits(&self, at: usize, writer: Option<usize>) -> bool {
        self.calls[at].action.fits(writer.and_then(|writer| self.calls[writer].action.written()).flatten())
    }

    /// Whether a call that is not in the order yet needs the present value, which must then not be replaced.
    fn is_needed(&self, state: &PartialOrder) -> bool {
        state.writer.is_some_and(|writer| self.readers[writer].iter().any(|reader| !state.has(*reader)))
    }
}

impl Action {
    /// The value that the call writes, if it writes.
    fn written(self) -> Option<Value> {
        match self {
            Self::Write(new) | Self::Swap { new, .. } => Some(new),
            Self::FailedSwap { .. } | Self::Read(_) => None,
        }
    }

    /// Whether the call can have had this result while the register held `value`.
    fn fits(self, value: Value) -> bool {
        match self {
            Self::Write(_) => true,
            Self::Swap { old, .. } | Self::Read(old) => value == old,
            Self::FailedSwap { old } => value != old,
        }
    }
}

impl Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |value: Value| value.map_or("nothing".into(), |value| value.to_string());
        write!(f, "client {} ", self.client)?;
        match self.action {
            Action::Write(new) => write!(f, "wrote {}", text(new))?,
            Action::Swap { old, new } => write!(f, "swapped {} for {}", text(old), text(new))?,
            Action::FailedSwap { old } => write!(f, "found another value than {}", text(old))?,
            Action::Read(seen) => write!(f, "read {}", text(seen))?,
        }
        match self.ended {
            Some(ended) => write!(f, " ({:?} to {ended:?})", self.began),
            None => write!(f, " (from {:?}, outcome unknown)", self.began),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{FailedSwap, Read, Swap, Write};
    use super::*;
    use proptest::prelude::*;

    /// A call of a client of its own. The times are in milliseconds.
    fn call(action: Action, began: u64, ended: impl Into<Option<u64>>) -> Call {
        Call {
            client: began,
            action,
            began: Duration::from_millis(began),
            ended: ended.into().map(Duration::from_millis),
        }
    }

    fn is_linearizable(calls: &[Call]) -> bool {
        check("r", calls) == Ok(true)
    }

    #[test]
    fn calls_at_the_same_time_have_any_order() {
        let write = call(Write(Some(1)), 0, 5);
        assert!(is_linearizable(&[]));
        assert!(is_linearizable(&[write, call(Read(None), 2, 3), call(Read(Some(1)), 3, 4)]));
        assert!(!is_linearizable(&[write, call(Read(Some(1)), 2, 3), call(Read(None), 4, 5)]), "the value goes back");
        assert!(is_linearizable(&[write, call(Read(None), 5, 6)]), "the read may still come first");
    }

    #[test]
    fn a_stale_read_is_found() {
        let writes = [call(Write(Some(1)), 0, 1), call(Write(Some(2)), 2, 3)];
        assert!(is_linearizable(&[writes[0], writes[1], call(Read(Some(2)), 4, 5)]));
        let message = check("r7", &[writes[0], writes[1], call(Read(Some(1)), 4, 5)]).unwrap_err();
        let expected = "registers: r7 is not linearizable since the last of these: \
                        client 0 wrote 1 (0ns to 1ms), client 2 wrote 2 (2ms to 3ms), client 4 read 1 (4ms to 5ms)";
        assert_eq!(message, expected);
    }

    #[test]
    fn a_lost_update_is_found() {
        let swap = |new| Swap { old: Some(1), new: Some(new) };
        let (write, first) = (call(Write(Some(1)), 0, 1), call(swap(2), 2, 6));
        assert!(!is_linearizable(&[write, first, call(swap(3), 3, 5)]));
        assert!(is_linearizable(&[write, first, call(FailedSwap { old: Some(1) }, 3, 5)]));
        assert!(!is_linearizable(&[write, call(FailedSwap { old: Some(1) }, 3, 5)]));
    }

    #[test]
    fn a_call_with_an_unknown_outcome_takes_effect_late_or_never() {
        let (write, lost) = (call(Write(Some(1)), 0, 1), call(Write(Some(2)), 2, None));
        let (old, new) = (Read(Some(1)), Read(Some(2)));
        assert!(is_linearizable(&[write, lost, call(old, 8, 9)]));
        assert!(is_linearizable(&[write, lost, call(old, 6, 7), call(new, 8, 9)]));
        assert!(!is_linearizable(&[write, lost, call(new, 6, 7), call(old, 8, 9)]), "a write takes effect only once");
        assert!(!is_linearizable(&[write, call(Write(Some(2)), 8, None), call(new, 6, 7)]), "it begins later");
        let swap = call(Swap { old: Some(2), new: Some(3) }, 3, None);
        assert!(is_linearizable(&[write, lost, swap, call(Read(Some(3)), 8, 9)]), "the swap needs the lost write");
        assert!(!is_linearizable(&[write, swap, call(Read(Some(3)), 8, 9)]));
    }

    fn any_call() -> impl Strategy<Value = Call> {
        let value = || prop::option::weighted(0.8, 0..3_u64);
        let action = prop_oneof![
            value().prop_map(Write),
            (value(), value()).prop_map(|(old, new)| Swap { old, new }),
            value().prop_map(|old| FailedSwap { old }),
            value().prop_map(Read),
        ];
        let times = (0..8_u64, prop::option::weighted(0.7, 0..5_u64));
        (action, times).prop_map(|(action, (began, length))| call(action, began, length.map(|length| began + length)))
    }

    /// Tries every order of `calls`, with and without those whose outcome is unknown.
    fn has_order(calls: &[Call], value: Value) -> bool {
        let is_next = |call: &Call| calls.iter().all(|other| other.ended.is_none_or(|ended| ended >= call.began));
        calls.iter().all(|call| call.ended.is_none())
            || calls.iter().enumerate().any(|(at, call)| {
                let rest = [&calls[..at], &calls[at + 1..]].concat();
                is_next(call) && call.action.fits(value) && has_order(&rest, call.action.written().unwrap_or(value))
            })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5_000))]
        #[test]
        fn the_search_finds_what_all_orders_together_show(calls in prop::collection::vec(any_call(), 0..=6)) {
            prop_assert_eq!(is_linearizable(&calls), has_order(&calls, None));
        }
    }
}
