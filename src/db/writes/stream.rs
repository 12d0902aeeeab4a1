//! Lends the writer to a Hrana stream for one request. A stream is a client's connection in the Hrana protocol. Its
//! statements see the pragmas and the row counts that they would see on an SQLite connection of their own, and leave no
//! state behind for other requests.

use rusqlite::statements::Pragmas;

use super::writer::Writer;
use crate::binding::fault::Fault;
use crate::command::StreamState;

impl Writer {
    /// Runs the request in `work` for `stream`, if there is one.
    pub(crate) fn for_stream<R>(
        &mut self,
        stream: Option<StreamState>,
        work: impl FnOnce(&mut Self) -> Result<R, Fault>,
    ) -> Result<R, Fault> {
        self.stream = stream;
        let done = work(self);
        if self.stream.take().is_some() {
            self.set_pragmas_of(StreamState::default());
        }
        done
    }

    /// Gives the connection the stream's state at the start of a request, except for its foreign keys.
    pub(crate) fn resume_stream(&mut self) {
        let stream = self.stream.unwrap_or_default();
        let counts = stream.counts.unwrap_or_default();
        if counts != Default::default() {
            self.connection.set_row_counts(counts);
        }
        if stream.defer_foreign_keys {
            // Reading the schema resets this pragma, so the schema is read before the pragma is set. If the schema has
            // an error, the statements will fail.
            let _ = self.connection.run("SELECT 1 FROM sqlite_schema WHERE 0");
        }
        self.set_pragmas_of(stream);
    }

    fn set_pragmas_of(&self, stream: StreamState) {
        let StreamState { defer_foreign_keys, recursive_triggers, legacy_alter_table, .. } = stream;
        let foreign_keys = self.connection.foreign_keys();
        self.connection.set_pragmas(Pragmas {
            foreign_keys,
            defer_foreign_keys,
            recursive_triggers,
            legacy_alter_table,
        });
    }
}
