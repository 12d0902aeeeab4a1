//! Judges the end of a node's process ([`stops`]).

use std::path::Path;
use std::time::Duration;

use rqlite::node::Error;
use rqlite::world::{Disk, Event};

use super::{DATA, Machine};
use crate::checks::faults::Trouble;
use crate::checks::invariants::stops::{self, Causes};
use crate::cluster::shared::Phase;
use crate::world::clock;

impl Machine {
    /// Records that the process ended with `result`, and checks that it had a reason.
    pub(super) fn end(&self, result: Result<(), Error>) {
        let causes = self.causes();
        let has_faults = self.shared.phase() < Phase::Healed;
        let mut state = self.state();
        state.has_ended = true;
        let was_asked = state.stop.take().is_some_and(|stop| *stop.borrow());
        let error = match result {
            // A node that was asked to stop may report that it couldn't leave the cluster, for example because it found
            // no leader. That counts as a normal stop.
            Ok(()) | Err(Error::Canceled(_) | Error::Leave(_)) => None,
            Err(Error::Unarchived(reason)) if has_faults && state.stop_faults.explain(&reason) => {
                self.shared.trace.line(format_args!("{} stop is hindered: {reason}", self.name));
                state.is_end_excused = true;
                None
            }
            Err(error) => Some(error),
        };
        if error.is_none() && was_asked {
            return self.shared.trace.line(format_args!("{} stop as asked", self.name));
        }
        let reason = error.as_ref().map(ToString::to_string).unwrap_or_default();
        self.shared.trace.line(format_args!("{} stop {reason}", self.name));
        let mut history = self.shared.history();
        if let Some(copied) = &state.copied {
            // The process's remaining tasks would still answer other nodes. Normally the next restart ends them, but
            // nobody restarts the spare machine, so they are paused instead.
            self.gate.close_after(0);
            history.reached.note(Event::NodeCopyRefused);
            let refused = stops::check_copy(copied, &self.shared.raft_addr(copied), &reason);
            history.check("stops: a copy of a node is refused", refused);
        } else if std::mem::take(&mut state.is_recovering_alone) {
            history.reached.note(Event::RecoveryRefused);
            history.check("stops: no recovery beside a running cluster", stops::check_refused_recovery(&reason));
            // The operator does what the message says, and removes the file.
            let directory = Path::new(DATA).join("raft");
            let remove =
                || self.disk.remove(&directory.join("peers.json")).and_then(|()| self.disk.sync_dir(&directory));
            history.record_check(self.disk.undisturbed(remove).map_err(|error| format!("stops: peers.json: {error}")));
        } else {
            state.was_full |= self.disk.was_full();
            history.reached.note(Event::Stop);
            let is_explained = error.as_ref().is_some_and(|error| causes.explain(error));
            state.is_end_excused = is_explained || state.is_disturbed || state.is_left_behind;
            if reason.trim().is_empty() {
                history.record_violation(format!("stops: {} stopped and gave no reason", self.name));
            } else if !state.is_end_excused {
                history.record_violation(format!("stops: no fault explains {error:?} of {}: {causes:?}", self.name));
            }
        }
    }

    /// Returns the faults that the process has met.
    fn causes(&self) -> Causes {
        let began = self.state().began;
        let filled_disk = self.has_had(Trouble::FilledDisk, began);
        let wrong_bytes = self.has_had(Trouble::WrongBytes, began);
        let damaged_first_database = wrong_bytes && self.has_damaged_first_database();
        let has_faulty_store = self.options.storage.as_ref().is_some_and(|it| it.refused > 0 || it.unanswered > 0);
        let failing_store = has_faulty_store && self.shared.phase() < Phase::Healed;
        let mut history = self.shared.history();
        let member = *history.members.of(&self.name);
        let had_anybody = |trouble| history.faults.nodes_with(trouble, began..Duration::MAX).next().is_some();
        let disk_of_any_node = had_anybody(Trouble::FilledDisk) || had_anybody(Trouble::BadDisk);
        Causes {
            lifetime: clock::elapsed().saturating_sub(began),
            failed_operation: self.disk.has_failed() || filled_disk && self.disk.was_full(),
            filled_disk,
            wrong_bytes,
            damaged_first_database,
            disk_of_any_node,
            failing_store,
            member_left_out: member.is_to_recover && member.recovers_without_some,
        }
    }
}
