//! Counts the events that happen in a run, to measure coverage. Runs in which nothing interesting happened prove
//! nothing, even if all of them pass.
//!
//! `xtask sim` adds up the counts of all runs of a *sweep*, which is a series of seeds. A sweep that is long enough to
//! check its coverage fails if one of the [`required`] events has never happened.

use std::collections::BTreeMap;

use rqlite::world::Event;

/// Events that a sweep needn't reach, because they follow from an operator's mistakes, or need a situation that is
/// unlikely in a random run. Scenarios reach them instead.
const SCENARIOS: &[Event] = &[
    Event::AttestationFoundWrongData,
    Event::SqliteUpgradeEntriesRecomputed,
    Event::ArchiveGapAfterSqliteUpgrade,
    Event::ArchiveGapBeforeSqliteUpgrade,
    Event::ArchiveGivenUpOnFullDisk,
    Event::RecoveryTimeUnclear,
    Event::LoadCommittedUnderNewLeader,
    Event::LogPurgedPastArchive,
    Event::ClockSetWrong,
    Event::MemberKeptOut,
    Event::ReplacedLeaderAsked,
    Event::MemberRefused,
    Event::VacuumDoneInParts,
];

/// Returns the events that a sweep must reach.
pub fn required() -> impl Iterator<Item = Event> {
    Event::ALL.iter().copied().filter(|event| !SCENARIOS.contains(event))
}

/// How often a check was made, and how often it was due, but excused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub made: u64,
    pub excused: u64,
}

/// What has happened in a run.
#[derive(Clone, Debug, Default)]
pub struct Reached {
    counts: BTreeMap<Event, u64>,
    /// The kind of each fault that has really hit a node or the network.
    faults: Vec<String>,
    checks: BTreeMap<&'static str, Tally>,
}

impl Reached {
    /// Counts one more event.
    pub fn note(&mut self, event: Event) {
        self.add(event, 1);
    }

    /// Counts this many more events.
    pub fn add(&mut self, event: Event, times: u64) {
        self.counts.insert(event, self.count(event) + times);
    }

    /// Adds what has happened to another cluster.
    pub fn merge(&mut self, other: &Self) {
        other.counts.iter().for_each(|(event, times)| self.add(*event, *times));
        self.faults.extend_from_slice(&other.faults);
        for (check, tally) in &other.checks {
            let sum = self.checks.entry(check).or_default();
            sum.made += tally.made;
            sum.excused += tally.excused;
        }
    }

    /// Counts that the `check` was due. Returns whether it is to be made, which is so unless it `is_excused`.
    pub fn tally(&mut self, check: &'static str, is_excused: bool) -> bool {
        let tally = self.checks.entry(check).or_default();
        tally.made += u64::from(!is_excused);
        tally.excused += u64::from(is_excused);
        !is_excused
    }

    /// Returns the name of each check that was due, with its tally.
    pub fn checks(&self) -> impl Iterator<Item = (&'static str, Tally)> {
        self.checks.iter().map(|(check, tally)| (*check, *tally))
    }

    /// Records a fault that has really hit a node or the network.
    pub fn fault(&mut self, kind: String) {
        self.faults.push(kind);
    }

    /// Returns the kind of each fault that has really hit a node or the network.
    pub fn faults(&self) -> impl ExactSizeIterator<Item = &str> {
        self.faults.iter().map(String::as_str)
    }

    pub fn count(&self, event: Event) -> u64 {
        self.counts.get(&event).copied().unwrap_or_default()
    }
}
