//! The state of a node that has *abandoned* its database, because a page is damaged (`docs/design/attestation.md`).
//!
//! ```text
//!  applying ── damage ──► abandoned ─┬─ database of another node ──► catching up ──► applying
//!                                    └─ a load that this node has sent ────────────► applying
//! ```
//!
//! The node applies no more SQL and makes no more checkpoints. Its database files therefore stay unchanged, and its log
//! keeps all entries since the last checkpoint.
//!
//! The node still applies the entries that don't need the database, such as membership changes and the chunks of a
//! load. This keeps the rest of the replicated state current, so that an operator can restore a backup. A restore is
//! the only repair if no node has an intact database.

use super::Machine;
use crate::applied::Applied;
use crate::types::LogId;
use rqlite_base::world::Event;
use rqlite_db::checksums::{self, Scrub};
use rqlite_db::command::Kind;
use rqlite_db::database::{Condition, Fault};

/// What a machine knows about the database that it has abandoned.
#[derive(Clone, Copy, Debug)]
pub(super) struct Abandoned {
    /// The last entry that was applied to the database.
    pub last: Option<LogId>,
    /// Whether the database may lack a write that was acknowledged to a client, or that a client has read, or has only
    /// half of a request. Otherwise the node may still serve reads from the intact pages.
    pub lacks_writes: bool,
}

impl Machine {
    /// Abandons the database if it is known to be damaged, so that this node can accept the database of another node.
    pub fn abandon_if_damaged(&mut self) {
        if self.database.damage().is_damaged() && self.abandoned.is_none() && self.fault.is_none() {
            self.abandon();
        }
    }

    pub(super) fn abandon(&mut self) {
        self.database.abandon();
        if self.database.is_clean() {
            // A checkpoint may have hit the damage after it was already complete, so read the last checkpoint from the
            // stored state.
            self.last_checkpoint = Applied::decode(self.database.applied()).expect("a node can read what it writes");
        }
        let has_half_a_request = self.database.writer().is_partly_applied();
        if has_half_a_request {
            // `lacks_writes` keeps new reads away, but others may be under way already.
            self.current.stop_reads("the database is damaged");
        }
        let lacks_writes = has_half_a_request || self.database.condition() == Condition::Unopened;
        self.abandoned = Some(Abandoned { last: self.applied.last_applied, lacks_writes });
        self.attestation.set_needs_database(true);
        self.world.chaos.note(Event::DatabaseAbandoned);
        self.observe(None);
    }

    /// Runs `work`, which needs the database. Returns `instead` if the database has been abandoned. If `work` fails
    /// because of damage, abandons the database and also returns `instead`. Other faults are kept, as in
    /// [`Machine::unless_faulted`].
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

    /// Whether the work that has just failed has hit a damaged page. The node survives no other kind of fault. After a
    /// failed sync, for example, not even a new database would be safe on this disk.
    pub(super) fn has_failed_for_damage(&self) -> bool {
        self.abandoned.is_none() && self.fault.is_none() && self.database.has_met_damage()
    }

    /// Returns whether a command of this `kind` is skipped because the database has been abandoned. `has_client` means
    /// that this process proposed the command, and will tell the waiting client that the outcome is unknown.
    pub(super) fn leaves_out(&mut self, log_id: LogId, kind: Option<&Kind>, has_client: bool) -> bool {
        let Some(abandoned) = &mut self.abandoned else { return false };
        match kind {
            Some(Kind::Execute(_) | Kind::Request(_) | Kind::Transaction(_) | Kind::Undo(_)) => {}
            // These commands change no row, so the database lacks no write if they are skipped.
            Some(Kind::Inspect(_) | Kind::Vacuum(_)) => return true,
            Some(Kind::LoadCommit(commit)) => {
                // Only the node that sent the load applies it. A follower could use the file too, but before format
                // version 8 its digest would still lack the skipped entries, so attestation would report its data as
                // wrong. The follower instead gets the leader's database, which comes with the digest.
                let load = self.load.as_ref().filter(|load| load.id == commit.load_id);
                let is_own = load.is_some_and(|load| load.spool.is_some());
                // A load repairs the database only if it was proposed as a repair. After any other load, this node would
                // number its captured changes differently from the nodes that have applied the skipped writes.
                if is_own && commit.next_change_after_repair.is_some() {
                    return false;
                }
                self.load.take_if(|load| load.id == commit.load_id);
            }
            _ => return false,
        }
        // Another voter could become the leader, apply the write, and show it to a client. Only a sole voter can rule
        // that out.
        let is_sole_voter = self.applied.membership.membership().voter_ids().count() == 1;
        abandoned.lacks_writes |= !(has_client && is_sole_voter);
        // The log archive uploads the entries up to `last_change`. The archive must get this entry too, because an
        // earlier process may have acknowledged it.
        self.applied.last_change = Some(log_id);
        true
    }

    /// Begins a scrub, which verifies the checksums of the main file's pages; `None` if there is nothing to verify.
    pub fn scrub(&self) -> Option<Scrub> {
        self.database.scrub()
    }

    /// Clears the record of damage, because a scrub has found all pages intact. Returns false if the node still can't
    /// continue with this database.
    pub fn forget_damage(&mut self) -> bool {
        self.database.forget_damage()
    }

    /// Whether a start would rebuild the database from the main file and the log, without the WAL.
    pub fn can_rebuild(&self) -> bool {
        self.database.is_clean() && self.database.condition() != Condition::Unopened
    }

    /// See [`rqlite_db::database::Database::store_checksums`].
    pub fn store_checksums(&mut self) -> Result<(), Fault> {
        self.unless_faulted(|machine| machine.database.store_checksums())
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::super::fixture::{entry, execute, machine};
    use super::*;
    use crate::attestation::INITIAL_DIGEST;
    use crate::load::Spool;
    use crate::restoring::AttemptFiles;
    use rqlite_base::format_version::LATEST;
    use rqlite_db::command::{Capture, Inspect, LoadBegin, LoadChunk, LoadCommit, LoadContent, Restore, Settings};
    use rqlite_db::temporary::TemporaryFile;

    /// Returns a node that has captured one change, and then a second one unless it `is_damaged`.
    fn capturing(is_damaged: bool) -> (Machine, TempDir) {
        let (mut node, directory) = machine();
        node.apply(entry(1, Kind::Capture(Capture { on: true })), false).unwrap();
        node.apply(entry(2, execute("CREATE TABLE t AS SELECT 0 AS a")), false).unwrap();
        node.apply(entry(3, execute("UPDATE t SET a = 1")), false).unwrap();
        if is_damaged {
            node.abandon();
        }
        node.apply(entry(4, execute("UPDATE t SET a = 2")), false).unwrap();
        (node, directory)
    }

    fn apply_next(node: &mut Machine, kind: Kind) {
        node.apply(entry(node.last_index().unwrap() + 1, kind), false).unwrap();
    }

    /// Applies the entries of a load of an empty database, which `node` has sent itself.
    #[allow(clippy::disallowed_methods)]
    fn load(node: &mut Machine, next_change_after_repair: Option<u64>) {
        let (source, _directory) = machine();
        let data = std::fs::read(source.paths.main(source.database.generation())).unwrap();
        std::fs::create_dir(node.paths.temporary()).unwrap();
        let path = node.paths.temporary().join("spool");
        std::fs::write(&path, &data).unwrap();
        node.add_spool(Spool { id: 1, file: TemporaryFile::new(node.world.disk.clone(), path) });
        let (size, crc32c) = (data.len() as u64, crc32c::crc32c(&data));
        apply_next(node, Kind::LoadBegin(LoadBegin { size, spool: 1, content: LoadContent::Database.into() }));
        let load_id = node.open_load().unwrap();
        apply_next(node, Kind::LoadChunk(LoadChunk { load_id, data: data.into(), ..LoadChunk::default() }));
        let commit = LoadCommit { load_id, size, crc32c, next_change_after_repair, ..LoadCommit::default() };
        apply_next(node, Kind::LoadCommit(commit));
    }

    /// Writes a row, and returns the numbers of the changes that are yet to be delivered.
    fn undelivered_after_a_write(node: &mut Machine) -> Vec<u64> {
        apply_next(node, execute("CREATE TABLE loaded(a)"));
        apply_next(node, execute("INSERT INTO loaded VALUES(1)"));
        let mut reader = node.changes().unwrap();
        let mut position = reader.find(node.applied.delivered).unwrap();
        std::iter::from_fn(|| reader.next(&mut position).unwrap()).map(|change| change.number).collect()
    }

    #[test]
    fn a_load_that_was_not_proposed_as_a_repair_is_none() {
        let (mut node, _directory) = capturing(true);
        load(&mut node, None);
        assert!(!node.condition().is_current());
    }

    #[test]
    fn all_nodes_number_their_changes_alike_after_a_repair() {
        for is_damaged in [true, false] {
            let (mut node, _directory) = capturing(is_damaged);
            load(&mut node, Some(1));
            assert!(node.condition().is_current());
            assert_eq!(undelivered_after_a_write(&mut node), [0, 1]);
        }
    }

    #[test]
    fn a_change_after_a_repair_does_not_count_as_delivered() {
        let (mut node, _directory) = capturing(true);
        apply_next(&mut node, Kind::Settings(Settings { delivered: Some(2), ..Settings::default() }));
        load(&mut node, Some(1));
        assert_eq!(undelivered_after_a_write(&mut node), [2]);
    }

    #[test]
    #[allow(clippy::disallowed_methods)]
    fn a_node_that_a_recovery_has_repaired_reports_no_digest_that_differs() {
        let digests = |is_damaged: bool| {
            let (mut node, directory) = machine();
            (node.applied.format_version, node.applied.digest) = (LATEST, Some(INITIAL_DIGEST));
            node.apply(entry(1, Kind::Barrier(Default::default())), false).unwrap();
            std::fs::create_dir(node.paths.temporary()).unwrap();
            let (source, _directory) = machine();
            let recovered = directory.path().join("recovered");
            std::fs::copy(source.paths.main(source.database.generation()), &recovered).unwrap();
            AttemptFiles::new(&node.world.disk, &node.paths, 1).seal(&recovered).unwrap();
            if is_damaged {
                node.abandon();
            }
            node.apply(entry(2, Kind::Inspect(Inspect { first: 1, bytes: 4096, erases_free_pages: true })), false)
                .unwrap();
            node.apply(entry(3, Kind::Restore(Restore { attempt: 1, ..Restore::default() })), false).unwrap();
            assert!(node.condition().is_current());
            [1, 2, 3].map(|index| node.attestation.first_from(index).filter(|mark| mark.index == index))
        };
        let sound = digests(false);
        assert!(sound.iter().all(Option::is_some));
        assert_eq!(digests(true), [sound[0], None, sound[2]]);
    }
}
