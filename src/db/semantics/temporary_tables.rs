//! Temporary tables, views and triggers, which last for one request or transaction.
//!
//! In SQLite, such objects belong to a connection. The writer's connection serves all clients, and a node that restarts
//! or joins has a new connection without them. No temporary object may therefore be left when an entry ends. Otherwise
//! later entries would have different results on different nodes.
//!
//! A client that leaves a temporary table behind probably expects to find it again. It may even be the only copy of a
//! table that the client has dropped. Removing it silently could lose these rows, so such a transaction is refused
//! instead.

use super::authorizer::seen;
use crate::SqlError;
use crate::binding::fault::Fault;
use crate::writes::writer::Writer;
use rusqlite::OptionalExtension;

impl Writer {
    /// Whether the running request has used the temporary database.
    pub(crate) fn has_used_temporary_database(&self) -> bool {
        self.connection.authorizer.seen_in_request() & seen::TEMPORARY != 0
    }

    /// Returns the error for a temporary object that still exists, if there is one.
    pub(crate) fn temporary_leftover(&self) -> Result<Option<SqlError>, Fault> {
        if !self.has_used_temporary_database() {
            return Ok(None);
        }
        // SQLite's internal tables are ignored, because a client can't drop them.
        const SQL: &str = "SELECT type, name FROM sqlite_temp_schema WHERE name NOT LIKE 'sqlite!_%' ESCAPE '!'";
        let error = |row: &rusqlite::Row| {
            let text =
                |column| row.get_ref(column).map(|value| String::from_utf8_lossy(value.as_bytes().unwrap_or_default()));
            Ok(SqlError::outlasting(&text(0)?, &text(1)?))
        };
        self.connection.inspect(|raw| raw.query_row(SQL, [], error)).optional().map_err(Fault::of)
    }

    /// Removes the temporary database with its file. SQLite forgets the schema too. No transaction may be open.
    pub(crate) fn close_temporary_database(&self) -> Result<(), Fault> {
        // SQLite closes the temporary database whenever the value of `temp_store` changes.
        self.internal("PRAGMA temp_store=FILE; PRAGMA temp_store=DEFAULT")
    }
}
