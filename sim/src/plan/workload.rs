//! How often clients do what.

/// Stands for reads of a node's own data that limit how old it may be (`freshness`).
pub const FRESH: &str = "fresh";
/// Stands for reads of a node's own data right after the node has said that it is in sync with its leader.
pub const IN_SYNC: &str = "in sync";
/// The kinds of reads that clients which only read choose from, unless a scenario says otherwise.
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
    follows_elections: false,
    queue_is_transaction: false,
    lull_ms: None,
};

/// What clients do. The numbers up to `texts` are weights.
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
    /// Number of clients that only read, nearly without a pause.
    pub probes: u64,
    /// The consistency levels at which those clients read.
    pub probe_levels: &'static [&'static str],
    /// Whether all writes without a transaction are queued, instead of one in eight.
    pub are_queued: bool,
    /// Whether one client does nothing but send queued writes to the leader, several at once.
    pub has_stream: bool,
    /// Whether all writes without a transaction also write SQL's counters.
    pub are_counted: bool,
    /// Whether clients tell the nodes to give up a forwarded write before they do themselves.
    pub limits_forwarding: bool,
    /// Whether clients never ask the leader to hand over. Otherwise one does every few seconds, also between two steps of a scenario.
    pub keeps_leader: bool,
    /// Longest pause between two calls of a client.
    pub pause_ms: u64,
    /// Maximum size of a value that a client writes.
    pub value_bytes: u64,
    /// Bytes of data that are there from the start and never change. With more than 1 MiB, a backup doesn't fit into
    /// the buffers between node and client.
    pub filler_bytes: u64,
    /// Weight of the reads and writes that the generator makes, for the tables that it makes of `schema_seed`.
    pub generated: u64,
    pub schema_seed: u64,
    /// Whether one more client undoes writes, and restores tables and the database.
    pub undoes: bool,
    /// Whether one more client asks for the past.
    pub travels: bool,
    /// Whether more clients ask each new leader at once.
    pub follows_elections: bool,
    /// Whether the nodes have `-write-queue-tx`. Then a queued write that fails would undo others.
    pub queue_is_transaction: bool,
    /// When clients stop writing, counted from the start of the chaos phase, and for how long. Faults go on.
    pub lull_ms: Option<(u64, u64)>,
}
