//! The state that the machine publishes after each batch of entries. It can be read while the writer's lane is busy.
//!
//! A task can wait for a change. The statements of clients don't wake it, except for the first that changes the
//! database, so a waiting task costs a write nothing. Don't wait for what such statements change, such as
//! `last_change`.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::applied::Applied;
use super::types::LogId;
use rqlite_base::world::UnixTime;

/// The newest [`Observed`]. Clones share it.
#[derive(Clone)]
pub struct Published(watch::Sender<Observed>);

/// The replicated state as of the last applied entry, and what this node has noted while applying it.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    pub applied: Applied,
    /// The last entry that held a command; after a start or a snapshot, the last entry of that checkpoint.
    pub last_command: Option<LogId>,
    /// When `last_command` was applied here.
    pub applied_at: Option<UnixTime>,
    /// When `last_command` was proposed.
    pub proposed_at: Option<UnixTime>,
    /// Bytes of the database, including what is still in the WAL; 0 if not known yet.
    pub database_bytes: u64,
    /// Bytes that this process has written to the WAL.
    pub written: u64,
    /// Bytes of the commands that this process has applied.
    pub command_bytes: u64,
    /// The fingerprint that the log requires at its end, including the entries that this node has skipped.
    pub required_fingerprint: String,
    /// Name of the data directory of the node that `Recompute` has chosen to apply the skipped entries; empty if no
    /// node was chosen.
    pub chosen_instance: String,
    /// Whether this node skips entries because it has missed the file of a recovery.
    pub lacks_recovered_file: bool,
    pub database: DatabaseCondition,
    /// How often this process has replaced a database that was wrong or damaged.
    pub repairs: u64,
    /// Index of the last entry with which this process has replaced the database by a file; 0 if there was none.
    pub loaded_index: u64,
    /// Whether a load has begun in the log, and hasn't ended yet.
    pub has_open_load: bool,
    /// Whether the last VACUUM that this process has seen still has parts to run.
    pub is_vacuum_unfinished: bool,
}

impl Published {
    pub(crate) fn new(observed: Observed) -> Self {
        Self(watch::Sender::new(observed))
    }

    /// Returns the state. The writer can't publish a new one until the result is dropped. Never get a second one while
    /// holding the first: it could wait for the writer, which waits for the first, and that is a deadlock.
    pub fn get(&self) -> watch::Ref<'_, Observed> {
        self.0.borrow()
    }

    /// Waits until `is_so` returns true. It must depend on nothing but the state.
    pub async fn wait_until(&self, is_so: impl FnMut(&Observed) -> bool) {
        let mut changes = self.0.subscribe();
        drop(changes.wait_for(is_so).await.expect("`self` has the sender"));
    }

    /// Waits until `is_done` returns true, which may also depend on things that wake nobody. It is called after each
    /// change of the state, and at least once in each `interval`.
    pub async fn wait_or_poll(&self, interval: Duration, mut is_done: impl FnMut() -> bool) {
        let mut changes = self.0.subscribe();
        while !is_done() {
            let _ = timeout(interval, changes.changed()).await;
        }
    }

    /// Wakes the tasks that wait for a change.
    pub(crate) fn wake(&self) {
        self.0.send_modify(|_| {});
    }

    /// Changes the state in place. Wakes nobody.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Observed)) {
        self.0.send_if_modified(|observed| {
            change(observed);
            false
        });
    }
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
