//! What a node keeps of its metrics every few seconds.

use rqlite_base::world::UnixTime;
use rqlite_store::status::Gauges;

/// The values for the charts. Counts and durations are totals since the node started.
pub(crate) const COLUMNS: [&str; 8] =
    ["time", "reads", "read_seconds", "writes", "write_seconds", "log_syncs", "log_sync_seconds", "db_size"];

/// A node's metrics at one moment.
pub struct Sample {
    pub(crate) columns: [f64; COLUMNS.len()],
    /// Older samples drop these, to save memory.
    pub(crate) details: Option<Details>,
}

/// What `/metrics/samples` shows of a sample.
#[derive(Clone)]
pub(crate) struct Details {
    pub time: UnixTime,
    /// The values of all counters, in the order of [`Metrics::tree`](rqlite_base::metrics::Metrics::tree).
    pub counters: Box<[i64]>,
    /// `None` if the store wasn't open.
    pub store: Option<Gauges>,
}
