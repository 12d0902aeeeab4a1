//! Makes nodes take rare code paths more often, and reports what happens inside them.
//!
//! Fault model: for each named path, the seed decides whether it is taken never, one time in four, or always.

use std::ops::RangeInclusive;

use parking_lot::Mutex;
use rqlite::world::{Chaos, Event, LeaseTerm, Look};
use rusqlite::Connection;

use super::trace::Trace;
use crate::random::Random;

/// Receives reports of what happens inside a node.
pub trait Observer: Send + Sync {
    /// See [`Chaos::applied`].
    fn applied(&self, _entry: &Look<'_>) {}
    /// See [`Chaos::restored`].
    fn restored(&self, _entry: &Look<'_>) {}
    /// See [`Chaos::appended`].
    fn appended(&self, _index: u64, _term: u64, _previous: Option<u64>, _payload: &[u8]) {}
    /// See [`Chaos::committed_members`].
    fn committed_members(&self, _index: u64, _ids: &[&str]) {}
    /// See [`Chaos::logged`].
    fn logged(&self, _next: RangeInclusive<u64>) {}

    /// See [`Chaos::opened`].
    fn opened(&self, _lease: LeaseTerm) {}

    /// See [`Chaos::note`].
    fn reached(&self, _event: Event) {}
    /// See [`Chaos::leads`].
    fn leads(&self, _term: u64) {}
    /// See [`Chaos::engine`].
    fn engine(&self, real: String) -> String {
        real
    }
    /// See [`Chaos::level`].
    fn level(&self, real: u32) -> u32 {
        real
    }
}

impl<F: Fn(u64, &Connection) + Send + Sync> Observer for F {
    fn applied(&self, entry: &Look<'_>) {
        self(entry.index, entry.connection);
    }
}

/// The simulated [`Chaos`] of a node.
pub struct SimChaos {
    name: String,
    /// Decides how often each path is taken. It is the same in every process of the run.
    rates: Random,
    random: Mutex<Random>,
    trace: Trace,
    observer: Box<dyn Observer>,
}

impl SimChaos {
    /// Creates the [`Chaos`] for the machine `name`. `rates` decides how often each path is taken, and `random` makes
    /// each individual decision.
    pub fn new(name: &str, rates: Random, random: Random, trace: Trace, observer: Box<dyn Observer>) -> Self {
        Self { name: name.into(), rates, random: Mutex::new(random), trace, observer }
    }
}

impl Chaos for SimChaos {
    fn should_inject(&self, name: &'static str) -> bool {
        let is_taken = match self.rates.fork(name).next() % 3 {
            0 => false,
            1 => self.random.lock().chance(1, 4),
            _ => true,
        };
        if is_taken {
            self.trace.line(format_args!("{} chaos {name}", self.name));
        }
        is_taken
    }

    fn applied(&self, entry: &Look<'_>) {
        self.observer.applied(entry);
    }

    fn restored(&self, entry: &Look<'_>) {
        self.observer.restored(entry);
    }

    fn appended(&self, index: u64, term: u64, previous: Option<u64>, payload: &[u8]) {
        self.observer.appended(index, term, previous, payload);
    }

    fn committed_members(&self, index: u64, ids: &[&str]) {
        self.observer.committed_members(index, ids);
    }

    fn logged(&self, next: RangeInclusive<u64>) {
        self.observer.logged(next);
    }

    fn opened(&self, lease: LeaseTerm) {
        self.observer.opened(lease);
    }

    fn reached(&self, what: &'static str) {
        self.observer.reached(Event::from_name(what).expect("a node reports only the names of events"));
    }

    fn leads(&self, term: u64) {
        self.observer.leads(term);
    }

    fn engine(&self, real: String) -> String {
        self.observer.engine(real)
    }

    fn level(&self, real: u32) -> u32 {
        self.observer.level(real)
    }
}
