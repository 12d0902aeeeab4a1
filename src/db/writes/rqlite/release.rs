//! The rules of execution in which releases of rqlite differ.
//!
//! No file names the release that ran an entry. The directory gives an upper bound ([`Release`]), and the entry a lower
//! one ([`Stamp`]). Where these leave a rule open, the replay follows a [`Guess`], and notes the rule. The takeover
//! then repeats the replay with the opposite guess.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

/// A rule of rqlite v10.11 that an earlier release didn't follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// In `/db/request`, a text that can't be prepared rolls the transaction back, and isn't skipped. Since v10.3.3.
    RollsBackUnprepared,
    /// A statement with parameters fails without arguments. v10.2 bound NULLs.
    NeedsArguments,
    /// Only listed pragmas are allowed. Since v10.11.2.
    ListsPragmas,
    /// `ATTACH` fails for a file and for `:memory:`. Since v10.8.1.
    RefusesAttach,
    /// A text that begins with a write with RETURNING runs as a query, although the log doesn't say so. Since v10.11.2.
    FindsReturning,
    /// Each statement of a query runs. v10.2 ran only the last one.
    RunsWholeQuery,
}

/// The newest release that can have run in a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Release {
    #[default]
    V9,
    V10_2,
    V10_6,
    V10_11,
}

/// The newest field that an entry has, whether or not the entry uses it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stamp {
    #[default]
    Nothing,
    /// Since v10.9.0.
    Time,
    /// Since v10.10.0.
    Seed,
}

/// An answer for each rule that is open. Clones share their list of the open rules that a replay has met.
#[derive(Clone, Debug, Default)]
pub struct Guess {
    release: Release,
    /// The rules for which the less likely answer is taken.
    reversed: BTreeSet<Rule>,
    met: Arc<Mutex<BTreeSet<Rule>>>,
}

impl Guess {
    /// Returns the likeliest guess: the present rules if anything shows a release from v10.7 on, and else the old ones.
    pub fn new(release: Release) -> Self {
        Self { release, ..Self::default() }
    }

    pub(super) fn release(&self) -> Release {
        self.release
    }

    /// Returns the open rules that replays with this guess have met.
    pub fn open_rules(&self) -> BTreeSet<Rule> {
        self.met.lock().clone()
    }

    /// Returns the guesses that reverse one more of the [open rules](Self::open_rules).
    pub fn alternatives(&self) -> Vec<Self> {
        let reverse = |rule: &Rule| Self {
            reversed: self.reversed.iter().chain([rule]).copied().collect(),
            ..Self::new(self.release)
        };
        self.open_rules().difference(&self.reversed).map(reverse).collect()
    }

    /// Whether both guesses give the same answers.
    pub fn is_like(&self, other: &Self) -> bool {
        self.release == other.release && self.reversed == other.reversed
    }

    /// Whether an entry with this `stamp` follows `rule`. Ask only where the answer can make a difference, because each
    /// open rule costs further replays.
    pub(super) fn follows(&self, rule: Rule, stamp: Stamp) -> bool {
        known(rule, stamp, self.release).unwrap_or_else(|| {
            self.met.lock().insert(rule);
            let is_likely = stamp != Stamp::Nothing || self.release == Release::V10_11;
            is_likely != self.reversed.contains(&rule)
        })
    }
}

/// Names the statements that the rule is about, for an operator.
impl fmt::Display for Rule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::RollsBackUnprepared => "a transaction with a statement that doesn't compile",
            Self::NeedsArguments => "a statement without its arguments",
            Self::ListsPragmas => "a pragma",
            Self::RefusesAttach => "an ATTACH",
            Self::FindsReturning => "statements after a RETURNING",
            Self::RunsWholeQuery => "a query with several statements",
        })
    }
}

/// Whether an entry has followed `rule`. `None`: the releases that can have run the entry disagree. An entry without a
/// stamp can be from any earlier release, because a log can span an upgrade.
fn known(rule: Rule, stamp: Stamp, release: Release) -> Option<bool> {
    use Rule::{FindsReturning, ListsPragmas, NeedsArguments, RollsBackUnprepared, RunsWholeQuery};
    match (rule, stamp, release) {
        (ListsPragmas | FindsReturning, Stamp::Time | Stamp::Seed, _) => None,
        (NeedsArguments | RunsWholeQuery, Stamp::Time, _) => None,
        (_, Stamp::Time | Stamp::Seed, _) => Some(true),
        (_, Stamp::Nothing, Release::V10_11) => None,
        (RollsBackUnprepared | NeedsArguments | RunsWholeQuery, Stamp::Nothing, Release::V10_6) => None,
        (NeedsArguments, Stamp::Nothing, Release::V9) => Some(true),
        _ => Some(false),
    }
}
