//! The machine of a standby. It applies the entries of another cluster, which come from the log archive, and has that
//! cluster's replicated state. Raft knows nothing of them until the promotion (`docs/design/standby.md`).

use std::path::Path;

use super::Machine;
use crate::applied::Applied;
use crate::types::proto::Following;
use rqlite_base::world::Origin;
use rqlite_db::database::{Fault, Replacement};

/// Earlier releases would take the state of a standby for their own.
const FORMAT_VERSION: u32 = 9;

impl Machine {
    pub fn is_standby(&self) -> bool {
        self.applied.following.is_some()
    }

    /// Stores `following` durably, without a checkpoint.
    pub fn set_following(&mut self, following: Option<Following>) -> Result<(), Fault> {
        self.unless_faulted(|machine| {
            let mut stored = Applied::decode(machine.database.applied()).expect("a node can read what it writes");
            for state in [&mut stored, &mut machine.applied, &mut machine.last_checkpoint] {
                state.following.clone_from(&following);
            }
            machine.observe(None);
            machine.database.amend_applied(&stored.encode())
        })
    }

    /// Replaces the database with the prepared base backup at `staged`. Unlike a snapshot, that may belong to an earlier
    /// entry, or to another log.
    pub fn install_base(&mut self, staged: &Path, applied: Applied, replacement: Replacement) -> Result<(), Fault> {
        self.unless_faulted(|machine| {
            machine.database.raise_format_version(FORMAT_VERSION)?;
            machine.leave_log(&applied)?;
            machine.replace(staged, applied, replacement)?;
            machine.database.forget_past();
            Ok(())
        })
    }

    /// Makes the database the first state of a new cluster. That is durable with the next checkpoint, after which
    /// [`Machine::end_promotion`] has to follow.
    pub fn begin_promotion(&mut self, first: Applied) -> Result<(), Fault> {
        self.unless_faulted(|machine| {
            machine.database.raise_format_version(first.format_version)?;
            machine.leave_log(&first)?;
            let Applied { undos, secure_delete, .. } = machine.applied.clone();
            machine.applied = Applied { undos, secure_delete, ..first };
            machine.follow_applied()?;
            machine.observe(None);
            Ok(())
        })
    }

    pub fn end_promotion(&mut self) {
        self.database.forget_past();
        self.restart_attestation();
        self.show_to_simulation(self.last_change(), Origin::Restored);
    }

    /// Forgets everything that refers to the entries so far, because the state `next` doesn't follow from them.
    fn leave_log(&mut self, next: &Applied) -> Result<(), Fault> {
        self.load = None;
        self.rolled_back = None;
        *self.outcomes.lock() = Default::default();
        if let Some(file) = &mut self.request_file {
            file.clear(&*self.world.disk).map_err(Fault::io("cannot remove the requests of streams"))?;
        }
        self.observed.update(|observed| observed.last_command = next.last_applied);
        self.applied.captures = false;
        self.set_capture()
    }
}
