//! Decides how the writer treats foreign keys in each request.
//!
//! A request of a stream brings its own setting. All others have the cluster's, which is replicated state, and which their
//! `PRAGMA foreign_keys` changes. Switching SQLite's flag between two requests costs nothing: they can still share a transaction, and the
//! cache keeps the statements for each value.
//!
//! Migration tools rebuild a table like this: switch off foreign keys, fill a new table, drop the old one, and rename the new one. If the
//! pragma is lost, `DROP TABLE` deletes the rows that refer to the old table, and nobody is told. It can be lost in two ways:
//!
//! - The client sends it on another stream. So `DROP TABLE` spares other tables unless its own stream has switched foreign keys on.
//! - The client sends it inside a transaction, where SQLite ignores it. So `DROP TABLE` spares other tables for the rest of that
//!   transaction. For a stream nothing else changes, because it is to behave like a connection to SQLite. Other clients can't send a
//!   pragma before the transaction of their request begins, so for them foreign keys are off until the transaction ends, or until they
//!   switch them on again.

use rusqlite::Switch;

use super::fault::Fault;
use super::writer::Writer;
use rqlite_import::foreign_keys::is_on;

impl Writer {
    /// Whether foreign keys are enforced in requests that come from no stream.
    pub fn foreign_keys(&self) -> bool {
        self.foreign_keys.are_on_in_cluster
    }

    /// Sets whether foreign keys are enforced in requests that come from no stream.
    pub fn set_foreign_keys(&mut self, on: bool) {
        self.foreign_keys.are_on_in_cluster = on;
        self.connection.set_foreign_keys(on);
    }

    /// Gives the connection the setting of the running request.
    pub(super) fn reset_foreign_keys(&mut self) -> Result<(), Fault> {
        self.foreign_keys.are_off_in_transaction = false;
        self.spare_children(self.stream.is_some_and(|stream| stream.drop_spares_children))?;
        self.connection.set_foreign_keys(self.wants_foreign_keys());
        Ok(())
    }

    /// Called before each statement. It ends the effect of a pragma in a transaction that is over.
    pub(super) fn reset_foreign_keys_after_transaction(&mut self) -> Result<(), Fault> {
        if self.foreign_keys.are_off_in_transaction && self.connection.is_autocommit() {
            self.reset_foreign_keys()?;
        }
        Ok(())
    }

    /// Called after SQLite has tried to prepare a statement, which is when `PRAGMA foreign_keys` takes effect.
    pub(super) fn follow_foreign_keys_pragma(&mut self) -> Result<(), Fault> {
        let Some(value) = self.connection.authorizer.take_foreign_keys() else { return Ok(()) };
        if self.connection.is_autocommit() {
            if self.stream.is_none() {
                self.foreign_keys.are_on_in_cluster = self.connection.foreign_keys();
            }
            return Ok(());
        }
        // The client knows nothing of a shared transaction. The pragma is prepared again after its end.
        if self.is_sharing() || !self.rules.obeys_late_foreign_keys_off {
            return Ok(());
        }
        if !is_on(&value) {
            self.foreign_keys.are_off_in_transaction = true;
            self.spare_children(true)?;
        }
        if self.stream.is_none_or(|stream| stream.obeys_late_foreign_keys_off) {
            self.connection.set_foreign_keys(self.wants_foreign_keys() && is_on(&value));
        }
        Ok(())
    }

    /// Whether the running request begins with foreign keys on.
    fn wants_foreign_keys(&self) -> bool {
        self.stream.map_or(self.foreign_keys.are_on_in_cluster, |stream| stream.foreign_keys)
    }

    /// This needn't empty the cache of statements, because that never has a DROP.
    fn spare_children(&mut self, spares: bool) -> Result<(), Fault> {
        if std::mem::replace(&mut self.foreign_keys.drop_spares_children, spares) != spares {
            rusqlite::set_switch(&self.connection.raw, Switch::DropSparesChildren, spares).map_err(Fault::of)?;
        }
        Ok(())
    }
}
