//! Records the troubles of a machine in [`crate::checks::faults`], from what its clock and its disk really do.

use std::time::Duration;

use super::Machine;
use crate::checks::faults::Trouble;
use crate::world::clock;

/// How many of the disk's silent corruptions are over.
#[derive(Default)]
pub(super) struct Corruptions {
    /// So many came before the node last got another database.
    replaced: u64,
    /// So many have left nothing behind, neither on the disk nor in the memory of a process.
    gone: u64,
}

impl Machine {
    /// Moves the wall clock by this many milliseconds, forwards or backwards.
    pub fn shift_clock(&self, ms: i64) {
        self.clock.jump(ms);
        self.record_troubles();
    }

    /// Records which troubles the machine has now. The nemesis calls this at each step.
    pub fn record_troubles(&self) {
        let has_wrong_bytes = self.disk.corruptions() > self.state().corruptions.gone;
        let troubles = [
            (Trouble::WrongClock, !self.clock.is_right()),
            (Trouble::FullDisk, self.disk.is_small() || self.disk.was_full()),
            (Trouble::FilledDisk, self.disk.is_limited()),
            (Trouble::BadDisk, self.disk.has_failed() || has_wrong_bytes),
            (Trouble::WrongBytes, has_wrong_bytes),
        ];
        let now = clock::elapsed();
        let mut history = self.shared.history();
        for (trouble, has) in troubles {
            history.faults.set(trouble, &self.name, has, now);
        }
    }

    /// Whether the machine has had this `trouble` at some time `since` then.
    pub(super) fn has_had(&self, trouble: Trouble, since: Duration) -> bool {
        self.record_troubles();
        self.shared.history().faults.had(trouble, &self.name, since..Duration::MAX)
    }
}

impl Corruptions {
    /// Notes that the node has got another database, after `so_far` corruptions.
    pub(super) fn replace_database(&mut self, so_far: u64) {
        self.replaced = so_far;
    }

    /// Notes that a new process begins on a disk, which may still have wrong bytes in files that were set aside.
    pub(super) fn begin_process(&mut self, has_wrong_bytes: bool) {
        self.gone = if has_wrong_bytes { 0 } else { self.replaced };
    }
}
