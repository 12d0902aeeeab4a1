//! Remembers how long each shape of write has lately taken, to predict the cost of the next one.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use rqlite_base::sql::hash_shape;
use rqlite_db::command::Statements;

/// Number of slots in the table of known shapes. A new shape evicts the shape that hashes to the same slot.
const PLACES: usize = 1024;

/// The initial and the maximum value of the cost that is assumed for an unknown shape.
const UNKNOWN_COST_MAX: Duration = Duration::from_millis(25);

/// Each unknown shape that turns out to be cheap lowers the assumed cost by one part in this many. An application whose
/// statements never repeat is thus slowed down only for its first few hundred writes.
const UNKNOWN_DECAY: u32 = 32;

/// Identifies writes that probably cost about the same: they begin with the same statement, apart from its values, and
/// have a similar number of statements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape(pub(super) u64);

impl Shape {
    pub(crate) fn of(statements: &Statements) -> Self {
        let mut hasher = DefaultHasher::new();
        hash_shape(statements.texts().next().unwrap_or_default(), &mut hasher);
        statements.len().checked_ilog2().hash(&mut hasher);
        Self(hasher.finish())
    }

    fn place(self) -> usize {
        (self.0 % PLACES as u64) as usize
    }
}

pub(super) struct Costs {
    known: Vec<Option<(Shape, Duration)>>,
    unknown: Duration,
}

impl Default for Costs {
    fn default() -> Self {
        Self { known: vec![None; PLACES], unknown: UNKNOWN_COST_MAX }
    }
}

impl Costs {
    pub(super) fn predict(&self, shape: Shape) -> Duration {
        self.last(shape).unwrap_or(self.unknown)
    }

    pub(super) fn record(&mut self, shape: Shape, cost: Duration) {
        if self.last(shape).is_none() {
            self.unknown = (self.unknown - self.unknown / UNKNOWN_DECAY).max(cost).min(UNKNOWN_COST_MAX);
        }
        self.known[shape.place()] = Some((shape, cost));
    }

    fn last(&self, shape: Shape) -> Option<Duration> {
        self.known[shape.place()].filter(|(known, _)| *known == shape).map(|(_, cost)| cost)
    }
}
