//! A copy of the state machine's state for `/status` and other readers. The copy can be read while the writer's lane is
//! busy.

use std::sync::Arc;

use super::activity::Activity;
use super::applied::Times;
use super::types::LogId;
use super::undos::Undos;
use rqlite_base::world::UnixTime;
use rqlite_db::command::DutyRecord;

/// State as of the last applied entry. This struct isn't replicated, and includes values that are local to this node,
/// such as times.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// The last entry that held a command; after a start or a snapshot, the last entry of that checkpoint.
    pub last_command: Option<LogId>,
    /// When `last_command` was applied here.
    pub applied_at: Option<UnixTime>,
    /// When `last_command` was proposed.
    pub proposed_at: Option<UnixTime>,
    /// The last entry that changed the database.
    pub last_change: Option<LogId>,
    /// Bytes of the database, including what is still in the WAL; 0 if not known yet.
    pub database_bytes: u64,
    /// Bytes that this process has written to the WAL.
    pub written: u64,
    /// Bytes of the commands that this process has applied.
    pub command_bytes: u64,
    pub foreign_keys: bool,
    /// Whether the cluster enforces foreign keys by default (`-fk`).
    pub foreign_keys_default: bool,
    /// Whether streams enforce foreign keys by default (`-stream-fk`).
    pub stream_foreign_keys: bool,
    pub cluster_id: String,
    /// Fingerprint of the SQLite that the cluster has agreed on.
    pub fingerprint: String,
    /// See [`Applied::fingerprint_since`](super::applied::Applied::fingerprint_since).
    pub fingerprint_since: u64,
    /// The fingerprint that the log requires at its end, including the entries that this node has skipped.
    pub required_fingerprint: String,
    /// Name of the data directory of the node that `Recompute` has chosen to apply the skipped entries; empty if no
    /// node was chosen.
    pub chosen_instance: String,
    /// Whether this node skips entries because it has missed the file of a recovery.
    pub lacks_recovered_file: bool,
    /// The cluster's format version.
    pub format_version: u32,
    /// See [`Applied::statement_bytes`](super::applied::Applied::statement_bytes).
    pub statement_bytes: u64,
    pub database: DatabaseCondition,
    /// How often this process has replaced a database that was wrong or damaged.
    pub repairs: u64,
    /// Index of the last entry with which this process has replaced the database by a file; 0 if there was none.
    pub loaded_index: u64,
    /// Index of the last boot or recovery, whose file is not in the log; 0 if there was none.
    pub booted_index: u64,
    /// Whether the last VACUUM that this process has seen still has parts to run.
    pub is_vacuum_unfinished: bool,
    /// Whether row changes are recorded, how many have been recorded so far, and how many of those are delivered.
    pub captures: bool,
    pub changes: u64,
    pub delivered: u64,
    /// The log archive's timeline that continues from this database, and the index of the last archived entry.
    pub timeline: String,
    pub archived: u64,
    /// Index of the first entry of the oldest load that the archive still has to read from the log.
    pub unarchived_load: Option<u64>,
    /// As in [`Applied`](super::applied::Applied).
    pub backup_location: String,
    pub origin: String,
    pub duties: Arc<[DutyRecord]>,
    pub times: Times,
    pub activity: Activity,
    pub undos: Undos,
}

/// Whether this node's database follows the log, and if not, why.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DatabaseCondition {
    #[default]
    Current,
    /// The node has skipped entries that need another SQLite, or still applies those after a database it has received.
    Behind,
    /// Its data differs from that of most voters.
    Distrusted,
    /// It is damaged. Until it `lacks_writes` that clients know of, its intact pages may still be read.
    Abandoned { lacks_writes: bool },
}

impl DatabaseCondition {
    /// Whether the node applies the SQL in new entries. Otherwise it waits for the database of another node.
    pub fn is_current(self) -> bool {
        self == Self::Current
    }

    /// Whether the database has all writes that clients know of, among the entries that Raft counts as applied.
    pub fn may_serve_reads(self) -> bool {
        matches!(self, Self::Current | Self::Abandoned { lacks_writes: false })
    }

    /// Whether the node skips all entries, even those that need no database.
    pub(crate) fn passes_over(self) -> bool {
        matches!(self, Self::Behind | Self::Distrusted)
    }
}
