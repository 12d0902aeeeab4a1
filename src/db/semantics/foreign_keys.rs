//! Decides how the writer treats foreign keys in each request.
//!
//! A request of a Hrana stream carries the stream's own setting. All other requests use the cluster's setting, which is
//! replicated state, and which a `PRAGMA foreign_keys` in such a request changes. Switching SQLite's flag between two
//! requests costs nothing: the requests can still share a transaction, and the statement cache keeps separate
//! statements for each value of the flag.
//!
//! Migration tools rebuild a table like this: switch off foreign keys, fill a new table, drop the old table, and rename
//! the new one. If the pragma has no effect, `DROP TABLE` silently deletes the rows of other tables that refer to the
//! old table. To prevent this, `DROP TABLE` can be made to *spare children*, that is, to leave the referring rows
//! alone. The pragma can fail to have an effect in two ways:
//!
//! - The client sends the pragma on another stream than the `DROP TABLE`. For a stream, `DROP TABLE` therefore spares
//!   children unless that same stream has switched foreign keys on, or has asked to follow the cluster's setting, as
//!   the shell's streams do.
//! - The client sends the pragma inside a transaction, where SQLite ignores it. `DROP TABLE` therefore spares children
//!   for the rest of that transaction. For a stream nothing else changes, because a stream should behave like a
//!   connection to SQLite. Other clients have no way to send a pragma before the transaction of their request begins.
//!   For them, foreign keys are really off until the transaction ends, or until they switch them on again.

use rusqlite::Switch;

use crate::binding::fault::Fault;
use crate::writes::writer::Writer;
use rqlite_base::sql::flag::is_on;

impl Writer {
    /// Whether foreign keys are enforced in requests that don't belong to a Hrana stream.
    pub fn foreign_keys(&self) -> bool {
        self.foreign_keys.are_on_in_cluster
    }

    /// Sets whether foreign keys are enforced in requests that don't belong to a Hrana stream.
    pub fn set_foreign_keys(&mut self, on: bool) {
        self.foreign_keys.are_on_in_cluster = on;
        self.connection.set_foreign_keys(on);
    }

    /// Gives the connection the setting of the running request.
    pub(crate) fn reset_foreign_keys(&mut self) -> Result<(), Fault> {
        self.foreign_keys.are_off_in_transaction = false;
        self.spare_children(self.stream.is_some_and(|stream| stream.drop_spares_children))?;
        self.connection.set_foreign_keys(self.wants_foreign_keys());
        Ok(())
    }

    /// Called before each statement. If a transaction has switched foreign keys off and has ended since, this restores
    /// the request's setting.
    pub(crate) fn reset_foreign_keys_after_transaction(&mut self) -> Result<(), Fault> {
        if self.foreign_keys.are_off_in_transaction && self.connection.is_autocommit() {
            self.reset_foreign_keys()?;
        }
        Ok(())
    }

    /// Called after SQLite has tried to prepare a statement, which is when `PRAGMA foreign_keys` takes effect.
    pub(crate) fn follow_foreign_keys_pragma(&mut self) -> Result<(), Fault> {
        let Some(value) = self.connection.authorizer.take_foreign_keys() else { return Ok(()) };
        if self.connection.is_autocommit() {
            if self.stream.is_none() {
                self.foreign_keys.are_on_in_cluster = self.connection.foreign_keys();
            }
            return Ok(());
        }
        // The client doesn't know about the shared transaction, so this pragma doesn't count as one inside a
        // transaction. The caller ends the shared transaction, and prepares the pragma again.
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

    /// Sets whether `DROP TABLE` spares children. The statement cache needn't be cleared, because a DROP is never
    /// cached.
    fn spare_children(&mut self, spares: bool) -> Result<(), Fault> {
        if std::mem::replace(&mut self.foreign_keys.drop_spares_children, spares) != spares {
            rusqlite::set_switch(&self.connection.raw, Switch::DropSparesChildren, spares).map_err(Fault::of)?;
        }
        Ok(())
    }
}
