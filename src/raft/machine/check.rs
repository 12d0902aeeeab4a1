//! The invariants of a [`Machine`], which are asserted after each of its jobs. A violation would otherwise show up much
//! later, as a database that differs from the others or can't be rebuilt from the log.

use super::Machine;
use crate::applied::Applied;
use crate::types::LogId;

impl Machine {
    /// Asserts the invariants. They don't hold after a fault, but nothing is applied after a fault either.
    pub(super) fn check(&self) {
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        let applied = index(self.applied.last_applied);
        let clean = index(self.last_checkpoint.last_applied);
        assert!(clean <= applied, "the last checkpoint ({clean}) is ahead of what is applied ({applied})");
        assert!(self.last_change() <= applied, "the database was changed by an entry that isn't applied yet");
        if let Some(load) = &self.load {
            // With a checkpoint inside a load, a restart wouldn't replay the load's first chunks
            // (docs/design/hazards.md#h13).
            assert!(clean < load.id && load.id <= applied, "the last checkpoint ({clean}) is within load {}", load.id);
        }
        if cfg!(debug_assertions) && self.database.is_clean() {
            self.assert_checkpoint_is_stored();
        }
    }

    /// Asserts that `db.state` describes the main file. Otherwise a restarted node, or the receiver of a snapshot,
    /// would skip entries or apply them twice. The check has to decode the state, so release builds don't run it after
    /// each batch.
    pub(super) fn assert_checkpoint_is_stored(&self) {
        let stored = Applied::decode(self.database.applied()).expect("a node can read what it writes");
        assert_eq!(stored, self.last_checkpoint, "db.state has another state than the last checkpoint");
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;
    use crate::convert::log_id;
    use crate::machine::fixture::{entry, execute, machine};

    #[test]
    #[should_panic(expected = "db.state has another state")]
    fn a_snapshot_is_never_sent_with_the_state_of_another_index() {
        let (mut machine, _directory) = machine();
        machine.apply(entry(1, execute("CREATE TABLE t(v)")), true).unwrap();
        machine.last_checkpoint = machine.applied.clone();
        let _ = machine.pin_last_checkpoint();
    }

    #[test]
    fn a_checkpoint_ahead_of_what_is_applied_is_found() {
        let (mut machine, _directory) = machine();
        machine.check();
        for wrong in [
            Applied { last_change: Some(log_id(1, 7)), ..Applied::default() },
            Applied { last_applied: Some(log_id(1, 7)), foreign_keys: true, ..Applied::default() },
        ] {
            machine.applied = wrong.clone();
            machine.last_checkpoint = wrong;
            assert!(catch_unwind(AssertUnwindSafe(|| machine.check())).is_err());
        }
        machine.applied = Applied::default();
        machine.last_checkpoint = Applied { last_applied: Some(log_id(1, 7)), ..Applied::default() };
        assert!(catch_unwind(AssertUnwindSafe(|| machine.check())).is_err());
    }
}
