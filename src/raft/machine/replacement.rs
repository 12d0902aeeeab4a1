//! Replaces the whole database with another file: a snapshot, the database of another node, or a loaded file.

use std::path::Path;

use super::Machine;
use crate::applied::Applied;
use crate::observed::DatabaseCondition;
use rqlite_base::world::{Event, Origin, UnixTime};
use rqlite_db::changes;
use rqlite_db::database::{Fault, Replacement};

impl Machine {
    /// Replaces the database with the snapshot at `staged`, which [`rqlite_db::check::prepare`] has prepared.
    /// `applied` is the snapshot's replicated state, and `changes` are the recorded row changes that this node lacks.
    ///
    /// A load that is in progress on this node is dropped. The sender makes no checkpoint during a load, so that load
    /// must have ended before the snapshot's index.
    pub fn install(&mut self, staged: &Path, changes: Option<&Path>, applied: Applied) -> Result<(), Fault> {
        self.install_files(staged, changes, applied)?;
        // Raft continues with the entries after the snapshot, so there are no skipped entries to catch up on.
        self.passed_over = None;
        self.observe(None);
        Ok(())
    }

    pub(super) fn install_files(
        &mut self,
        staged: &Path,
        changes: Option<&Path>,
        mut applied: Applied,
    ) -> Result<(), Fault> {
        self.unless_faulted(|machine| {
            assert!(machine.is_newer(&applied), "an older snapshot was installed");
            let index = applied.last_applied.map_or(0, |id| id.index);
            // Keep the later entries that an operator has told this node to skip, which the snapshot may not list.
            let later = machine.applied.skipped.iter().filter(|skipped| **skipped > index);
            applied.skipped.extend(later);
            applied.skipped.sort_unstable();
            applied.skipped.dedup();
            // The queue of recorded changes now continues after a gap, or with different files, so it is closed and
            // opened again.
            machine.sync_changes()?;
            machine.close_changes();
            if let Some(changes) = changes {
                let adopted = changes::adopt(&machine.world.disk, machine.paths.changes(), changes);
                adopted.map_err(Fault::io("cannot take over the recorded changes"))?;
            }
            let is_repair =
                machine.condition() == DatabaseCondition::Distrusted || machine.database.damage().is_damaged();
            machine
                .replace(staged, applied, if is_repair { Replacement::Repair } else { Replacement::Snapshot })
                .map_err(|fault| Fault(format!("cannot install the snapshot at index {index}: {}", fault.0)))?;
            machine.load = None;
            machine.restart_attestation();
            machine.metrics.store.num_restores.increment();
            machine.show_to_simulation(index, Origin::Restored);
            machine.world.chaos.note(Event::SnapshotInstalled);
            Ok(())
        })
    }

    /// Whether a database with the state `applied` is ahead of this node's database. To replace a damaged database, the
    /// same last entry is enough.
    pub(super) fn is_newer(&self, applied: &Applied) -> bool {
        match self.abandoned {
            Some(abandoned) => applied.last_applied >= abandoned.last,
            None => applied.last_applied > self.applied.last_applied,
        }
    }

    /// Makes the prepared file at `staged` the database, and `applied` the replicated state that belongs to it.
    pub(super) fn replace(&mut self, staged: &Path, applied: Applied, replacement: Replacement) -> Result<(), Fault> {
        self.sync_records()?;
        if applied.changes != self.applied.changes {
            // The queue is opened again below, at the new number.
            self.close_changes();
        }
        self.database.raise_format_version(applied.format_version)?;
        self.database.adopt(staged, &applied.encode(), replacement)?;
        self.abandoned = None;
        self.attestation.set_needs_database(false);
        self.applied = applied;
        self.last_checkpoint = self.applied.clone();
        self.assert_checkpoint_is_stored();
        self.wal_bytes = 0;
        self.follow_applied()?;
        self.current.set_generation(self.database.generation());
        self.is_vacuum_unfinished = false;
        // A database from elsewhere has commands that this node has never applied. An entry is observed with its batch.
        let last = self.applied.last_applied.filter(|_| replacement != Replacement::Entry);
        self.observe(last.map(|last| (last, UnixTime::from_millis(self.applied.time_ms))));
        if replacement == Replacement::Repair {
            self.database.quarantine_replaced()?;
            self.observed.update(|observed| observed.repairs += 1);
        } else if replacement == Replacement::Entry {
            self.observed.update(|observed| observed.loaded_index = self.last_change());
        }
        self.database.remove_replaced(replacement)
    }
}
