//! The shared transaction: several small writes in one, because a commit costs more than a small write.
//!
//! Each of these writes should have a transaction of its own, and no client may notice that it has none. So as soon as
//! something could show it, everything in the shared transaction is undone, and runs again one by one
//! (`docs/design/hazards.md#h4`).
//!
//! ```text
//!              ┌── plain write ◄──┐
//!              ▼                  │
//! BEGIN ─► shared transaction ────┼─ anything else, or the end ─► COMMIT ───► the answers
//!                                 └─ an error, … ───────────────► ROLLBACK ─► all of them again, one by one
//! ```
//!
//! The first writes of a request share a transaction. If the caller has more requests, they join it: the transaction
//! stays open until [`Writer::commit_shared`]. If it is undone, that concerns all these requests, and only the caller
//! can run them again. So no answer may leave before the commit.

use std::sync::atomic::Ordering;

use super::authorizer::seen;
use super::entry;
use super::execute::{Executed, Options, run};
use super::fault::{Failure, Fault};
use super::growth::{self, Count};
use super::writer::{Scope, Writer};
use crate::command::Execute;

impl Writer {
    /// Runs a request. `None`: its shared transaction was undone. All requests since the last commit must then run again,
    /// each by itself.
    pub fn execute(&mut self, request: &Execute, options: &Options<'_>) -> Result<Option<Executed>, Fault> {
        // A request that has to end the shared transaction doesn't begin the next one. If that were undone, the caller would also run
        // the requests again that are committed by then.
        let differs = options.stream.is_some_and(|stream| stream.has_pragmas())
            || (self.is_sharing() && self.must_switch_foreign_keys_for(options.stream)?);
        let may_share = options.shares && !request.transaction && !differs;
        self.for_stream(options.stream, |writer| writer.run_request(request, options, may_share))
    }

    fn run_request(
        &mut self,
        request: &Execute,
        options: &Options<'_>,
        may_share: bool,
    ) -> Result<Option<Executed>, Fault> {
        if may_share && self.is_limited_to(options.limits.max_bytes)? && self.is_sharing_allowed()? {
            return self.attempt(request, options, Scope::Requests, Count::Loose);
        }
        if !self.commit_shared()? {
            return Ok(None);
        }
        let has_several = !request.transaction && request.statements.len() > 1;
        let mut scope = if has_several { Scope::Statements } else { Scope::Unshared };
        let mut count = Count::Loose;
        loop {
            if let Some(executed) = self.attempt(request, options, scope, count)? {
                return Ok(Some(executed));
            }
            (scope, count) = match count {
                // The request came close to its limit on disk space, and must be counted exactly. Its writes take less
                // space together than one by one, so they still share: on another node, they may not have come close
                // to the limit.
                Count::Loose if growth::is_over() => (scope, Count::Exact),
                _ => (Scope::Unshared, Count::Loose),
            };
            entry::restart();
        }
    }

    /// Whether the database holds a part of a request, but not all of it.
    pub fn is_partly_applied(&self) -> bool {
        self.shared.is_partly_applied
    }

    /// Gives up the open transaction after a fault, as far as that is possible. The writer runs no more SQL.
    pub(super) fn abandon(&mut self) {
        // If this fails, the transaction stays open, and nobody sees what it has written.
        let _ = self.roll_back();
        self.shared = Default::default();
    }

    /// Lets each of the next statements have a transaction of its own, or be in one that was begun for it.
    pub(super) fn disable_sharing(&mut self) {
        assert!(!self.shared.is_open, "a shared transaction ends before another one begins");
        self.shared.scope = Scope::Unshared;
    }

    /// Whether the transaction is open.
    pub fn is_sharing(&self) -> bool {
        self.shared.is_open
    }

    /// Commits the transaction, if it is open. Returns false if it was undone instead: see [`Writer::execute`].
    pub fn commit_shared(&mut self) -> Result<bool, Fault> {
        let committed = self.close_shared();
        Ok(self.undo_if_failed(committed)?.is_some())
    }

    /// Whether requests may share transactions in this database. They may not if a commit changes data itself: FTS5
    /// writes what it has collected, and auto-vacuum moves pages. The nodes divide entries into transactions differently,
    /// so their databases would differ.
    fn is_sharing_allowed(&mut self) -> Result<bool, Fault> {
        const SQL: &str = "SELECT auto_vacuum = 0 AND NOT EXISTS(SELECT 1 FROM sqlite_schema WHERE type = 'table' AND \
             rootpage = 0) FROM pragma_auto_vacuum";
        if let Some(is_allowed) = self.shared.is_allowed {
            return Ok(is_allowed);
        }
        let is_allowed = self.connection.value(SQL).map_err(Fault::of)?;
        self.shared.is_allowed = Some(is_allowed);
        Ok(is_allowed)
    }

    /// Runs a request once. `None`: it was undone.
    fn attempt(
        &mut self,
        request: &Execute,
        options: &Options<'_>,
        scope: Scope,
        count: Count,
    ) -> Result<Option<Executed>, Fault> {
        self.shared.scope = scope;
        if !self.shared.is_open {
            self.shared.before = self.counters;
        }
        self.begin(options.limits, count)?;
        let committed = self.connection.commits.load(Ordering::Relaxed);
        let mut ran = run(self, request, options, count);
        if scope == Scope::Statements && ran.is_ok() {
            ran = self.close_shared().and(ran);
        }
        let is_fault = matches!(ran, Err(Failure::Fault(_)));
        self.shared.is_partly_applied = is_fault && self.connection.commits.load(Ordering::Relaxed) > committed;
        let executed = self.undo_if_failed(ran)?;
        self.end()?;
        Ok(executed)
    }

    /// Called before each statement. A plain write joins the transaction, or begins it; anything else ends it. `seen` is
    /// what the authorizer saw in the statement.
    pub(super) fn join_or_stop_sharing(&mut self, seen: u32) -> Result<(), Failure> {
        let is_plain_write = seen & seen::WRITE != 0 && seen & !(seen::WRITE | seen::INSERT | seen::DELETE) == 0;
        if self.shared.scope == Scope::Unshared {
            return Ok(());
        }
        if !is_plain_write {
            return self.stop_sharing();
        }
        if !self.shared.is_open {
            self.internal("BEGIN")?;
            self.shared.is_open = true;
        }
        Ok(())
    }

    /// Called after each statement. Fails if a write in the transaction would have ended differently in one of its own.
    pub(super) fn check_sharing(&self) -> Result<(), Failure> {
        let connection = &self.connection;
        let differs = self.shared.is_open && (connection.is_autocommit() || connection.has_deferred_violations());
        if differs { Err(Failure::Undo) } else { Ok(()) }
    }

    /// Commits the transaction in the middle of a request. The statements that follow can't be undone together with it,
    /// so they don't share. The disk space that it took doesn't count for them, so it must be little.
    pub(super) fn stop_sharing(&mut self) -> Result<(), Failure> {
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
                self.counters = self.shared.before;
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
    use crate::db::testing::{self, execute};

    fn writer(directory: &TempDir) -> Writer {
        let mut writer = testing::writer(&directory.path().join("db"));
        writer.set_foreign_keys(true).unwrap();
        let schema = [
            "CREATE TABLE t(v UNIQUE)",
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
        check(&["INSERT INTO t VALUES (1)"], "undoes");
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

    /// Otherwise this node would count how much a later request takes from another number of pages than a node that has
    /// just restarted, and only one of them might refuse it.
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
