//! The workload of a run: which calls the clients make, and how often.

/// A pseudo consistency level for probes: a read of a node's local data with a `freshness` limit.
pub const FRESH: &str = "fresh";
/// A pseudo consistency level for probes: a read of a node's local data right after the node has said that it is in
/// sync with its leader.
pub const IN_SYNC: &str = "in sync";
/// The kinds of reads that probes choose from by default. A probe is a client that only reads.
pub const PROBED: &[&str] = &["none", "weak", "strong", "linearizable", FRESH];

/// Mostly writes, without loads.
pub const WRITES: Workload = Workload {
    writes: 60,
    transactions: 0,
    reads: 20,
    backups: 2,
    loads: 0,
    bad_loads: 0,
    texts: 0,
    probes: 0,
    probe_levels: PROBED,
    are_queued: false,
    has_stream: false,
    are_counted: false,
    limits_forwarding: false,
    keeps_leader: false,
    pause_ms: 60,
    value_bytes: 2_000,
    filler_bytes: 0,
    generated: 0,
    schema_seed: 0,
    undoes: false,
    travels: false,
    names_points: false,
    follows_elections: false,
    queue_is_transaction: false,
    lull_ms: None,
};

/// What the clients do. The fields up to `texts` are the relative weights of the kinds of calls.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    pub writes: u64,
    /// Transactions over Hrana.
    pub transactions: u64,
    pub reads: u64,
    pub backups: u64,
    pub loads: u64,
    pub bad_loads: u64,
    /// Loads of SQL text, valid or not.
    pub texts: u64,
    /// Number of *probes*: clients that only read, nearly without a pause.
    pub probes: u64,
    /// The consistency levels at which the probes read.
    pub probe_levels: &'static [&'static str],
    /// Whether all writes without a transaction are queued, instead of one in eight.
    pub are_queued: bool,
    /// Whether one client does nothing but send queued writes to the leader, several at once.
    pub has_stream: bool,
    /// Whether all writes without a transaction also store SQLite's change counters, such as `changes()`, in a row.
    pub are_counted: bool,
    /// Whether clients pass a `timeout` for forwarding that is shorter than their own timeout, so that the node gives
    /// up a forwarded write first.
    pub limits_forwarding: bool,
    /// Whether clients never ask for a leadership transfer. Otherwise some client asks for one every few seconds, even
    /// between two steps of a scenario.
    pub keeps_leader: bool,
    /// Longest pause between two calls of a client.
    pub pause_ms: u64,
    /// Maximum size of a value that a client writes.
    pub value_bytes: u64,
    /// Bytes of data that are there from the start and never change. With more than 1 MiB, a backup doesn't fit into
    /// the buffers between node and client.
    pub filler_bytes: u64,
    /// Weight of the reads and writes from the crate `generator`. They use the schema that it generates from
    /// `schema_seed`.
    pub generated: u64,
    pub schema_seed: u64,
    /// Whether one more client undoes writes, and restores tables and the database.
    pub undoes: bool,
    /// Whether one more client runs time-travel queries and backups of earlier states.
    pub travels: bool,
    /// Whether one more client gives names to recovery points, if the run has a log archive.
    pub names_points: bool,
    /// Whether additional clients send requests to each new leader right after its election.
    pub follows_elections: bool,
    /// Whether the nodes have `-write-queue-tx`. A queued write that fails would then roll back the other writes of its
    /// batch.
    pub queue_is_transaction: bool,
    /// A period in which clients only read: its start, counted from the start of the chaos phase, and its length.
    /// Faults continue during it.
    pub lull_ms: Option<(u64, u64)>,
}
