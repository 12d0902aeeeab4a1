//! A node that has given up its database, because a page is damaged (`docs/design/attestation.md`).
//!
//! ```text
//!  applying ── damage ──► abandoned ─┬─ database of another node ──► catching up ──► applying
//!                                    └─ a load that this node has sent ────────────► applying
//! ```
//!
//! The node runs no SQL and makes no checkpoint any more, so the files stay as they are, and the log keeps all entries since the last
//! checkpoint. It still applies the entries that don't need the database, such as changes of members and the chunks of a load. So it has
//! the whole replicated state if an operator restores a backup, which is the only repair if no node has sound pages.

use super::Machine;
use crate::applied::Applied;
use crate::types::LogId;
use rqlite_storage::command::{Kind, LoadContent};
use rqlite_storage::db::checksums::{self, Scrub};
use rqlite_storage::db::database::{Condition, Fault};

/// What a machine knows about the database that it has given up.
#[derive(Clone, Copy, Debug)]
pub(super) struct Abandoned {
    /// The last entry that the database has.
    pub last: Option<LogId>,
    /// Whether it may lack a write that a client was told of, or has read. If not, reads may go on in the pages that are sound.
    pub lacks_writes: bool,
}

impl Machine {
    /// Gives up the database if damage is known, so that this node can take over the database of another one.
    pub fn abandon_if_damaged(&mut self) {
        if self.database.damage().is_damaged() && self.abandoned.is_none() && self.fault.is_none() {
            self.abandon();
        }
    }

    pub(super) fn abandon(&mut self) {
        self.database.abandon();
        if self.database.is_clean() {
            // A checkpoint may have met the damage after it was complete.
            self.last_checkpoint = Applied::decode(self.database.applied()).expect("a node can read what it writes");
        }
        let lacks_writes = self.database.condition() == Condition::Unopened;
        self.abandoned = Some(Abandoned { last: self.applied.last_applied, lacks_writes });
        self.attestation.set_needs_database(true);
        self.world.chaos.reached("checksums: database given up");
        self.observe(None);
    }

    /// Runs `work`, which needs the database. Returns `instead` if the database was given up, or if `work` fails because of damage, which
    /// gives it up. Other faults are kept, as in [`Machine::unless_faulted`].
    pub(super) fn unless_damaged<R>(
        &mut self,
        instead: R,
        work: impl FnOnce(&mut Self) -> Result<R, Fault>,
    ) -> Result<R, Fault> {
        self.unless_faulted(|machine| {
            if machine.abandoned.is_some() {
                return Ok(instead);
            }
            checksums::forget_met_damage();
            match work(machine) {
                Err(_) if machine.has_failed_for_damage() => {
                    machine.abandon();
                    Ok(instead)
                }
                done => done,
            }
        })
    }

    /// Whether the work that has just failed has met damage. No other fault may be forgiven: after a failed sync, for example, not even
    /// a new database is safe on this disk.
    pub(super) fn has_failed_for_damage(&self) -> bool {
        self.abandoned.is_none() && self.fault.is_none() && self.database.has_met_damage()
    }

    /// Returns whether a command of this `kind` is left out, because the database was given up. `has_client`: this process has proposed
    /// it, and tells its client that the outcome is unknown.
    pub(super) fn leaves_out(&mut self, log_id: LogId, kind: Option<&Kind>, has_client: bool) -> bool {
        let Some(abandoned) = &mut self.abandoned else { return false };
        match kind {
            Some(Kind::Execute(_) | Kind::Request(_) | Kind::Transaction(_) | Kind::Undo(_)) => {}
            // These change no row.
            Some(Kind::Inspect(_) | Kind::Vacuum(_)) => return true,
            Some(Kind::LoadCommit(commit)) => {
                // A follower could take the file too. But before format version 8, its digest would still lack the entries that it has
                // left out, so the comparison would call it wrong. It gets the leader's database instead, with the digest.
                let load = self.load.as_ref().filter(|load| load.id == commit.load_id);
                let is_own = load.is_some_and(|load| load.spool.is_some() && load.content == LoadContent::Database);
                if is_own && commit.unchanged_since.is_none() {
                    return false;
                }
                self.load.take_if(|load| load.id == commit.load_id);
            }
            _ => return false,
        }
        // Only the sole voter can be sure that no other node will lead, and show the write to a client.
        let is_sole_voter = self.applied.membership.membership().voter_ids().count() == 1;
        abandoned.lacks_writes |= !(has_client && is_sole_voter);
        // The log archive takes the entries up to the last change. It must get this one, which an earlier process may have acknowledged.
        self.applied.last_change = Some(log_id);
        true
    }

    /// Begins a pass over the main file; `None` if there is nothing to verify.
    pub fn scrub(&self) -> Option<Scrub> {
        self.database.scrub()
    }

    /// Forgets the damage, because a scrub has found all pages sound. Returns false if that isn't enough to go on.
    pub fn forget_damage(&mut self) -> bool {
        self.database.forget_damage()
    }

    /// Whether a start would rebuild the database from the main file and the log, without the WAL.
    pub fn can_rebuild(&self) -> bool {
        self.database.is_clean() && self.database.condition() != Condition::Unopened
    }

    /// See [`rqlite_storage::db::database::Database::store_checksums`].
    pub fn store_checksums(&mut self) -> Result<(), Fault> {
        self.unless_faulted(|machine| machine.database.store_checksums())
    }
}
