//! Puts the settings in the replicated state into effect: in the writer's connection, for readers, and in the
//! handshake.

use super::Machine;
use rqlite_db::database::Fault;
use rqlite_db::rules::Rules;

impl Machine {
    /// Puts a replicated state into effect that has replaced the previous one as a whole.
    pub(super) fn follow_applied(&mut self) -> Result<(), Fault> {
        self.cluster.set(self.applied.cluster_info());
        self.set_foreign_keys(self.applied.foreign_keys);
        self.database.writer().set_next_auto_vacuum(self.applied.next_auto_vacuum);
        self.database.writer().set_secure_delete(self.applied.secure_delete);
        self.current.set_secure_delete(self.applied.secure_delete);
        self.follow_rules()?;
        self.set_capture()
    }

    pub(super) fn set_foreign_keys(&mut self, on: bool) {
        self.applied.foreign_keys = on;
        self.current.set_foreign_keys(on);
        self.database.writer().set_foreign_keys(on);
    }

    /// Makes the writer follow the SQL rules (`src/db/semantics/rules.rs`) for which the next entries were written.
    pub(super) fn follow_rules(&mut self) -> Result<(), Fault> {
        let rules = Rules::of(self.log_fingerprint());
        self.database.writer().follow(rules)
    }

    /// Returns the fingerprint of the SQLite that the next entries were written for; empty if it isn't known.
    pub(super) fn log_fingerprint(&self) -> &str {
        if self.applied.fingerprint.is_empty() { &self.written_for } else { &self.applied.fingerprint }
    }
}
