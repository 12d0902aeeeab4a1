//! The *shared transaction*: the writer runs several small writes in one SQLite transaction, because a commit costs
//! more than a small write.
//!
//! Each client expects its write to have a transaction of its own, and must not be able to notice the sharing. As soon
//! as sharing could change a result, the shared transaction is *undone*: it is rolled back, and its writes run again
//! one by one (`docs/design/hazards.md#h4`).
//!
//! ```text
//!              ┌── plain write ◄──┐
//!              ▼                  │
//! BEGIN ─► shared transaction ────┼─ anything else, or the end ─► COMMIT ───► the answers
//!                                 └─ an error, … ───────────────► ROLLBACK ─► all of them again, one by one
//! ```
//!
//! A *plain write* is an INSERT, UPDATE or DELETE. The plain writes at the beginning of a request share a transaction.
//! If the caller has more requests, these join the transaction, which stays open until [`Writer::commit_shared`].
//! Undoing the transaction affects all these requests, and only the caller can run them again. The caller must
//! therefore send no response before the commit.
//!
//! A request that is itself a transaction joins as a whole, with its reads. If it fails in any way, the shared
//! transaction is undone.
//!
//! A full-text index buffers its changes, and writes them when the transaction is committed. Its pages therefore depend
//! on which statements share that transaction, and nodes group requests differently. To keep the files equal, a request
//! that uses a virtual table is the last one in the shared transaction. The transaction then ends exactly where it
//! would if the request had come alone.

use std::sync::atomic::Ordering;

use rusqlite::statements::has_deferred_counts;

use super::execute::{Executed, Options, run};
use super::writer::{DatabaseKind, Scope, Shared, Writer};
use crate::binding::cache::Cached;
use crate::binding::fault::{Failure, Fault};
use crate::command::{Execute, Limits};
use crate::semantics::authorizer::seen;
use crate::semantics::entry;
use crate::semantics::growth::{self, Count};

/// What the authorizer sees in a plain INSERT, UPDATE or DELETE.
const PLAIN_WRITE: u32 = seen::WRITE | seen::INSERT | seen::DELETE;

impl Writer {
    /// Runs a request. `None`: its shared transaction was undone. All requests since the last commit must then run
    /// again, each by itself.
    pub fn execute(&mut self, request: &Execute, options: &Options<'_>) -> Result<Option<Executed>, Fault> {
        self.for_stream(options.stream, |writer| writer.run_request(request, options))
    }

    fn run_request(&mut self, request: &Execute, options: &Options<'_>) -> Result<Option<Executed>, Fault> {
        // An atomic statement runs differently in a shared transaction, so it must begin in one on every node, as the
        // statements of a longer request do.
        let is_atomic = self.rules.has_atomic_statements && request.statements.is_atomic(0);
        let has_several = !request.transaction && (request.statements.len() > 1 || is_atomic);
        let attempt = |writer: &mut Self, scope, count| {
            writer.attempt(options.limits, scope, count, |writer| run(writer, request, options, count))
        };
        if options.shares && self.may_share(options.limits)? {
            let scope = if request.transaction {
                Scope::Transaction { is_last: false }
            } else {
                Scope::Requests { has_several }
            };
            return attempt(self, scope, Count::Loose);
        }
        // This request can't join, so the shared transaction is committed first. The request must not begin a new
        // shared transaction for later requests. If that one were undone, the caller would also repeat the earlier
        // requests, which are already committed.
        if !self.commit_shared()? {
            return Ok(None);
        }
        let mut scope = if has_several { Scope::Statements } else { Scope::Unshared };
        let mut count = Count::Loose;
        loop {
            if let Some(executed) = attempt(self, scope, count)? {
                return Ok(Some(executed));
            }
            (scope, count) = match count {
                // The request came close to its limit on disk space, and runs again with an exact count. Its writes
                // must still share a transaction, because they take less space together than one by one. Another node
                // may not have come close to the limit, and has then run them together.
                Count::Loose if growth::is_over() => (scope, Count::Exact),
                _ => (Scope::Unshared, Count::Loose),
            };
            entry::restart();
        }
    }

    /// Whether a fault has left a request partly committed.
    pub fn is_partly_applied(&self) -> bool {
        self.shared.is_partly_applied
    }

    /// Rolls back the open transaction after a fault, if that is still possible. The writer must run no more SQL
    /// afterwards.
    pub(crate) fn abandon(&mut self) {
        // An error is ignored. The transaction then stays open and is never committed, so no reader sees its writes.
        let _ = self.roll_back();
        self.shared = Shared { is_partly_applied: self.shared.is_partly_applied, ..Default::default() };
        self.passed_over.clear();
    }

    /// Switches sharing off for the next statements. Each of them commits by itself, or runs in a transaction that was
    /// begun explicitly.
    pub(crate) fn disable_sharing(&mut self) {
        assert!(!self.shared.is_open, "a shared transaction ends before another one begins");
        self.shared.scope = Scope::Unshared;
    }

    /// Whether the shared transaction is open.
    pub fn is_sharing(&self) -> bool {
        self.shared.is_open
    }

    /// Commits the shared transaction, if it is open. Returns false if it was undone instead: see [`Writer::execute`].
    pub fn commit_shared(&mut self) -> Result<bool, Fault> {
        let committed = self.close_shared();
        Ok(self.undo_if_failed(committed)?.is_some())
    }

    /// Whether a request with these `limits` may share a transaction with other requests. No request may if the
    /// database uses auto-vacuum, where each commit moves pages. The nodes group entries into transactions differently,
    /// so their files would differ.
    pub(crate) fn may_share(&mut self, limits: &Limits) -> Result<bool, Fault> {
        const AUTO_VACUUM: &str = "SELECT auto_vacuum != 0 FROM pragma_auto_vacuum";
        const VIRTUAL_TABLES: &str = "SELECT EXISTS(SELECT 1 FROM sqlite_schema WHERE type = 'table' AND rootpage = 0)";
        if !self.is_limited_to(limits.max_bytes)? {
            return Ok(false);
        }
        if self.shared.database.is_none() {
            self.shared.database = Some(DatabaseKind {
                has_auto_vacuum: self.connection.value(AUTO_VACUUM).map_err(Fault::of)?,
                has_virtual_tables: self.connection.value(VIRTUAL_TABLES).map_err(Fault::of)?,
            });
        }
        Ok(self.shared.database.is_some_and(|database| !database.has_auto_vacuum))
    }

    /// Runs the request in `work` once. `None`: it was undone.
    pub(crate) fn attempt(
        &mut self,
        limits: &Limits,
        scope: Scope,
        count: Count,
        work: impl FnOnce(&mut Self) -> Result<Executed, Failure>,
    ) -> Result<Option<Executed>, Fault> {
        self.shared.scope = scope;
        if !self.shared.is_open {
            self.shared.before = (self.last_insert_id, self.passed_over.len());
        }
        self.begin(limits, count)?;
        if matches!(scope, Scope::Transaction { .. }) {
            self.open_shared()?;
        }
        let committed = self.connection.commits.load(Ordering::Relaxed);
        let mut ran = work(self);
        if self.shared.scope == Scope::Statements && ran.is_ok() {
            ran = self.close_shared().and(ran);
        }
        let ended = self.undo_if_failed(ran).and_then(|executed| self.end().map(|()| executed));
        self.shared.is_partly_applied = ended.is_err() && self.connection.commits.load(Ordering::Relaxed) > committed;
        ended
    }

    /// Called before each statement. A plain write joins the shared transaction, and begins it if necessary. Any other
    /// statement commits the shared transaction first. If the running request is itself a transaction, it can't be
    /// committed halfway, so the shared transaction is undone instead.
    pub(crate) fn join_or_stop_sharing(&mut self, Cached { statement, seen, .. }: &Cached) -> Result<(), Failure> {
        let is_plain = seen & !PLAIN_WRITE == 0;
        let uses_virtual_table = || {
            self.shared.database.is_none_or(|database| database.has_virtual_tables) && statement.uses_virtual_table()
        };
        match self.shared.scope {
            Scope::Unshared => return Ok(()),
            // A request with a savepoint is the last one in the shared transaction too, because the commit releases any
            // savepoints that the request has left open.
            Scope::Transaction { .. } if *seen == seen::SAVEPOINT || is_plain && uses_virtual_table() => {
                self.shared.scope = Scope::Transaction { is_last: true };
            }
            // The authorizer sees nothing in a VACUUM while it is prepared. A statement with no bits that isn't
            // read-only is therefore excluded here.
            Scope::Transaction { .. } if is_plain && (*seen != 0 || statement.is_readonly()) => {}
            _ if !is_plain || seen & seen::WRITE == 0 => return self.stop_sharing(),
            Scope::Requests { has_several: true } if uses_virtual_table() => self.shared.scope = Scope::Statements,
            Scope::Requests { has_several: false } if uses_virtual_table() => return self.stop_sharing(),
            _ => {}
        }
        Ok(self.open_shared()?)
    }

    fn open_shared(&mut self) -> Result<(), Fault> {
        if !std::mem::replace(&mut self.shared.is_open, true) {
            self.internal("BEGIN")?;
        }
        Ok(())
    }

    /// Called after each statement. Fails with [`Failure::Undo`] if the statement would have ended differently in a
    /// transaction of its own: it has rolled back the shared transaction, or its own commit would have checked deferred
    /// foreign keys.
    pub(crate) fn check_sharing(&self) -> Result<(), Failure> {
        let would_commit = !self.is_in_joined_transaction();
        let differs = || self.connection.is_autocommit() || would_commit && has_deferred_counts(&self.connection.raw);
        if self.shared.is_open && differs() { Err(Failure::Undo) } else { Ok(()) }
    }

    /// Whether the running request is itself a transaction, and has joined the shared transaction.
    pub(crate) fn is_in_joined_transaction(&self) -> bool {
        matches!(self.shared.scope, Scope::Transaction { .. })
    }

    /// Called instead of a COMMIT for a request that has joined the shared transaction. Fails if a real commit might
    /// have failed. Also fails if the request may have changed the connection's state, which a pragma can do even if
    /// preparing it has failed.
    pub(crate) fn end_joined_transaction(&mut self) -> Result<(), Failure> {
        let is_plain = self.connection.authorizer.seen_in_request() & !(PLAIN_WRITE | seen::SAVEPOINT) == 0;
        if !is_plain || has_deferred_counts(&self.connection.raw) {
            return Err(Failure::Undo);
        }
        if self.shared.scope == (Scope::Transaction { is_last: true }) {
            return self.close_shared().map_err(|failure| match failure {
                Failure::Result(_) => Failure::Undo,
                other => other,
            });
        }
        self.end_recorded_transaction();
        Ok(())
    }

    /// Commits the shared transaction in the middle of a request. The statements that follow can't be undone together
    /// with it, so they don't share. The disk space that the shared transaction took isn't counted against their limit,
    /// so that transaction is only allowed to take little.
    pub(crate) fn stop_sharing(&mut self) -> Result<(), Failure> {
        if self.is_in_joined_transaction() {
            return Err(Failure::Undo);
        }
        self.shared.scope = Scope::Unshared;
        if self.shared.is_open {
            growth::require_exact();
        }
        self.close_shared()
    }

    fn close_shared(&mut self) -> Result<(), Failure> {
        if self.shared.is_open {
            self.commit()?;
            self.shared.is_open = false;
        }
        Ok(())
    }

    /// Undoes the open transaction if `result` is an error, as if nothing in it had run.
    fn undo_if_failed<T>(&mut self, result: Result<T, Failure>) -> Result<Option<T>, Fault> {
        match result {
            Ok(done) => Ok(Some(done)),
            Err(Failure::Fault(fault)) => Err(fault),
            Err(Failure::Result(_) | Failure::Undo) => {
                self.roll_back()?;
                let (last_insert_id, passed_over) = self.shared.before;
                self.last_insert_id = last_insert_id;
                self.passed_over.truncate(passed_over);
                self.shared.is_open = false;
                Ok(None)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::testing::{self, execute};

    fn writer(directory: &TempDir) -> Writer {
        let mut writer = testing::writer(&directory.path().join("db"));
        writer.set_foreign_keys(true);
        let schema = [
            "CREATE TABLE t(v UNIQUE)",
            "CREATE VIRTUAL TABLE words USING fts5(text)",
            "CREATE TABLE parent(id INTEGER PRIMARY KEY)",
            "CREATE TABLE child(parent REFERENCES parent(id) DEFERRABLE INITIALLY DEFERRED)",
        ];
        assert!(execute(&mut writer, &schema, false).is_some());
        writer
    }

    #[test]
    fn a_request_joins_or_ends_or_undoes_the_transaction_before_it() {
        check(&["UPDATE t SET v = 2"], "joins");
        check(&["INSERT INTO t VALUES (2)", "DELETE FROM t"], "joins");
        check(&["INSERT INTO parent VALUES (1)", "INSERT INTO child VALUES (1)"], "joins");
        check(&["SELECT 1"], "ends");
        check(&["PRAGMA foreign_keys=0"], "ends");
        check(&["CREATE TABLE u(v)", "INSERT INTO t VALUES (1)"], "ends");
        check(&["BEGIN", "INSERT INTO t VALUES (2)", "COMMIT"], "ends");
        check(&["INSERT INTO words VALUES ('one')"], "ends");
        check(&["INSERT INTO t VALUES (2)", "INSERT INTO t SELECT text FROM words"], "ends");
        check(&["INSERT INTO t VALUES (1)"], "joins");
        check(&["INSERT INTO t VALUES (2), (1)"], "undoes");
        check(&["INSERT OR ROLLBACK INTO t VALUES (1)"], "undoes");
        check(&["INSERT INTO nowhere VALUES (1)"], "undoes");
        check(&["INSERT INTO child VALUES (1)", "INSERT INTO parent VALUES (1)"], "undoes");

        #[track_caller]
        fn check(request: &[&str], want: &str) {
            let directory = TempDir::new().unwrap();
            let mut writer = writer(&directory);
            execute(&mut writer, &["INSERT INTO t VALUES (1)"], true).unwrap();
            assert!(writer.is_sharing());
            let found = match execute(&mut writer, request, true) {
                Some(_) if writer.is_sharing() => "joins",
                Some(_) => "ends",
                None => "undoes",
            };
            assert_eq!(found, want);
            assert!(writer.commit_shared().unwrap());
            assert!(want != "undoes" || writer.connection.value::<bool>("SELECT NOT EXISTS(SELECT 1 FROM t)").unwrap());
        }
    }

    /// The writer must learn the new size from such a commit. Otherwise it would count the growth of a later request
    /// from an outdated number of pages. A node that has just restarted would use the right number, and only one of the
    /// two nodes might refuse the request.
    #[test]
    fn a_transaction_that_ends_within_a_request_counts_for_the_size() {
        let directory = TempDir::new().unwrap();
        let mut writer = writer(&directory);
        execute(&mut writer, &["INSERT INTO t VALUES (zeroblob(1000000))", "SELECT 1"], false).unwrap();
        let pages = writer.connection.pragma("page_count").unwrap().unwrap();
        assert!(pages > 200);
        assert_eq!(writer.size(), pages as u64 * 4096);
    }
}
