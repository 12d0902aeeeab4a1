//! Decides how the writer treats foreign keys in each request.
//!
//! A request of a stream brings its own setting. All others have the cluster's, which is replicated state, and which their
//! `PRAGMA foreign_keys` changes. SQLite's flag is switched only when a request needs another value than the one before it, because each
//! switch ends the shared transaction and empties the cache of statements.
//!
//! Migration tools rebuild a table like this: switch off foreign keys, fill a new table, drop the old one, and rename the new one. If the
//! pragma is lost, `DROP TABLE` deletes the rows that refer to the old table, and nobody is told. It can be lost in two ways:
//!
//! - The client sends it on another stream. So `DROP TABLE` spares other tables unless its own stream has switched foreign keys on.
//! - The client sends it inside a transaction, where SQLite ignores it. So `DROP TABLE` spares other tables for the rest of that
//!   transaction. For a stream nothing else changes, because it is to behave like a connection to SQLite. Other clients can't send a
//!   pragma before the transaction of their request begins, so for them foreign keys are off until the transaction ends, or until they
//!   switch them on again.

use super::fault::Fault;
use super::writer::Writer;
use crate::command::StreamState;
use rqlite_import::foreign_keys::is_on;

impl Writer {
    /// Whether foreign keys are enforced in requests that come from no stream.
    pub fn foreign_keys(&self) -> bool {
        self.foreign_keys.are_on_in_cluster
    }

    /// Sets whether foreign keys are enforced in requests that come from no stream.
    pub fn set_foreign_keys(&mut self, on: bool) -> Result<(), Fault> {
        self.foreign_keys.are_on_in_cluster = on;
        self.enforce(on)
    }

    /// Whether a request of `stream` needs another value of SQLite's flag than it has now.
    pub(super) fn must_switch_foreign_keys_for(&self, stream: Option<StreamState>) -> Result<bool, Fault> {
        Ok(self.is_enforcing()? != self.are_foreign_keys_on_for(stream))
    }

    /// Gives the connection the setting of the running request.
    pub(super) fn reset_foreign_keys(&mut self) -> Result<(), Fault> {
        self.foreign_keys.are_off_in_transaction = false;
        self.spare_children(self.stream.is_some_and(|stream| stream.drop_spares_children))?;
        self.enforce(self.are_foreign_keys_on_for(self.stream))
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
                self.foreign_keys.are_on_in_cluster = self.is_enforcing()?;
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
            self.enforce(self.are_foreign_keys_on_for(self.stream) && is_on(&value))?;
        }
        Ok(())
    }

    fn are_foreign_keys_on_for(&self, stream: Option<StreamState>) -> bool {
        stream.map_or(self.foreign_keys.are_on_in_cluster, |stream| stream.foreign_keys)
    }

    fn is_enforcing(&self) -> Result<bool, Fault> {
        self.connection.foreign_keys().map_err(Fault::of)
    }

    fn enforce(&mut self, on: bool) -> Result<(), Fault> {
        if self.is_enforcing()? != on {
            // SQLite would prepare the cached statements again while they run.
            self.connection.statements.clear();
            self.connection.set_foreign_keys(on).map_err(Fault::of)?;
        }
        Ok(())
    }

    /// This needn't empty the cache of statements, because that never has a DROP.
    fn spare_children(&mut self, spares: bool) -> Result<(), Fault> {
        if std::mem::replace(&mut self.foreign_keys.drop_spares_children, spares) != spares {
            rusqlite::set_drop_spares_children(&self.connection.raw, spares).map_err(Fault::of)?;
        }
        Ok(())
    }
}
