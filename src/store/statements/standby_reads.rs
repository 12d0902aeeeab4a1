//! What decides whether a standby may answer a read.

use rqlite_base::world::UnixTime;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StandbyReads {
    /// False while the database is missing, wrong, or older than one that a client may have seen.
    pub are_allowed: bool,
    /// How often reads were suspended. A read that has lasted across a suspension may have seen such a database.
    pub suspensions: u64,
    /// The database has every write that production has acknowledged before this time.
    pub current_at: UnixTime,
}
