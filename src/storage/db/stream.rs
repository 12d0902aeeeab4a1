//! Lends the writer to a Hrana stream for one request. Its statements find the pragmas and the counts that they would find on a
//! connection of their own, and leave nothing behind for others.

use super::authorizer::seen;
use super::fault::Fault;
use super::writer::Writer;
use crate::command::StreamState;

impl StreamState {
    /// Whether a pragma is on that is off at the start of other requests.
    pub(super) fn has_pragmas(&self) -> bool {
        self.defer_foreign_keys || self.recursive_triggers || self.legacy_alter_table
    }
}

impl Writer {
    /// Runs the request in `work` for `stream`, if there is one.
    pub(super) fn for_stream<R>(
        &mut self,
        stream: Option<StreamState>,
        work: impl FnOnce(&mut Self) -> Result<R, Fault>,
    ) -> Result<R, Fault> {
        self.stream = stream;
        let done = work(self);
        self.stream = None;
        done
    }

    /// Gives the connection the stream's state at the start of a request, except for its foreign keys.
    pub(super) fn resume_stream(&mut self) -> Result<(), Fault> {
        let Some(stream) = self.stream else { return Ok(()) };
        let counts = stream.counts.unwrap_or_default();
        if counts != Default::default() {
            self.connection.set_row_counts(counts);
        }
        if stream.has_pragmas() {
            let StreamState { defer_foreign_keys, recursive_triggers, legacy_alter_table, .. } = stream;
            // Reading the schema later would end `defer_foreign_keys`. If it has an error, the statements will fail.
            let _ = self.connection.run("SELECT 1 FROM sqlite_schema WHERE 0");
            self.internal(&format!(
                "PRAGMA defer_foreign_keys={defer_foreign_keys}; PRAGMA recursive_triggers={recursive_triggers}; \
                 PRAGMA legacy_alter_table={legacy_alter_table}"
            ))?;
            // SQLite would prepare the cached statements again while they run.
            self.connection.statements.clear();
            // So the end of the request switches them off.
            self.connection.authorizer.see(seen::PRAGMA);
            self.connection.authorizer.take_seen();
        }
        Ok(())
    }
}
