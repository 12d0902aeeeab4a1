//! Shows the machine's state to those outside of the writer's lane: to the rest of the node, and to the simulation.

use super::Machine;
use crate::observed::Published;
use crate::types::LogId;
use rqlite_base::world::{Look, Origin, UnixTime};

impl Machine {
    /// The state that can be read without waiting for the writer's lane.
    pub fn observed(&self) -> &Published {
        &self.observed
    }

    /// Updates what [`Machine::observed`] shows, and wakes the tasks that wait for a change. `command` is the last
    /// entry that held a command, and the time when it was proposed.
    pub(super) fn observe(&mut self, command: Option<(LogId, UnixTime)>) {
        self.observe_quietly(command);
        self.observed.wake();
    }

    /// Like [`Machine::observe`], but wakes nobody.
    pub(super) fn observe_quietly(&mut self, command: Option<(LogId, UnixTime)>) {
        let database_bytes = self.database.writer().size();
        self.current.set_schema_changes(self.database.writer().schema_changes());
        self.observed.update(|observed| {
            observed.applied.copy_from(&self.applied);
            if let Some((log_id, proposed_at)) = command {
                observed.last_command = Some(log_id);
                observed.applied_at = Some(self.world.clock.now());
                observed.proposed_at = Some(proposed_at);
            }
            observed.database_bytes = database_bytes;
            observed.written = self.written;
            observed.command_bytes = self.command_bytes;
            observed.database = self.condition();
            observed.has_open_load = self.load.is_some();
            observed.is_vacuum_unfinished = self.is_vacuum_unfinished;
            let over = self.passed_over.as_ref();
            observed.required_fingerprint.clone_from(over.map_or(&self.applied.fingerprint, |over| &over.required));
            observed.chosen_instance = over.map_or(String::new(), |over| over.chosen.clone());
            observed.lacks_recovered_file = over.is_some_and(|over| over.lacks_file);
        });
    }

    /// Passes the state after the entry at `index` to the simulation, which checks it.
    pub(super) fn show_to_simulation(&mut self, index: u64, origin: Origin) {
        if self.abandoned.is_some() {
            return;
        }
        let chaos = self.world.chaos.clone();
        let applied = &self.applied;
        let open_load = self.open_load();
        let state = || applied.encode();
        let connection = self.database.writer().connection();
        connection.inspect(|connection| {
            let look = Look { index, origin, connection, state: &state, open_load };
            if applied.following.is_some() { chaos.restored(&look) } else { chaos.applied(&look) }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use futures::FutureExt;

    use crate::machine::fixture::{entry, execute, machine};
    use rqlite_db::command::{Kind, Settings};

    #[test]
    fn of_all_writes_only_the_first_wakes_a_waiting_task() {
        let (mut machine, _directory) = machine();
        let published = machine.observed().clone();
        let has_looked = Cell::new(false);
        let mut waiting = pin!(published.wait_until(|_| {
            has_looked.set(true);
            false
        }));
        let mut is_woken = || waiting.as_mut().now_or_never().is_none() && has_looked.take();
        assert!(is_woken());
        for (index, kind, wakes) in [
            (1, execute("CREATE TABLE t(v)"), true),
            (2, execute("INSERT INTO t VALUES(1)"), false),
            (3, Kind::Settings(Settings { archived: Some(2), ..Settings::default() }), true),
        ] {
            machine.apply(entry(index, kind), true).unwrap();
            assert_eq!(&published.get().applied, machine.applied());
            assert_eq!(is_woken(), wakes, "entry {index}");
        }
    }
}
