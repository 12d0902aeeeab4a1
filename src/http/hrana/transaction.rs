//! Begins and ends the transactions of a stream, and runs their statements one by one.

use super::baton::Ending;
use super::messages::{Error, Rows};
use super::rows;
use super::runner::{Outcome, Runner};
use super::state::{Open, TransactionState};
use super::task::{Step, Wanted};
use rqlite_base::sql::{BeginMode, Class, TemporaryObjects, is_plain_control};
use rqlite_db::SqlError;
use rqlite_db::command;
use rqlite_db::stream_settings::check_syntax;
use rqlite_db::value::StatementResult;
use rqlite_store::transaction::{Begin, Locking, Transaction};

const ROLLED_BACK: &str =
    "an earlier statement of this request has rolled back the transaction, so its other statements don't run";

impl Runner<'_> {
    /// Runs a statement that begins or ends a transaction. Returns `None`, and does nothing, for any other statement.
    pub(super) async fn control(&mut self, step: &Step, sql: &str, is_whole: bool) -> Option<Outcome<()>> {
        let is_control = match &step.class {
            Class::Begin | Class::Commit | Class::Rollback => true,
            Class::Savepoint(_) => self.stream.is_autocommit(),
            Class::Release(name) => self.is_outermost(name),
            _ => false,
        };
        if !is_control {
            return None;
        }
        let mode = if step.class == Class::Begin { BeginMode::of(sql) } else { BeginMode::Deferred };
        let is_of_libsql = matches!(mode, BeginMode::Concurrent | BeginMode::Readonly);
        if !is_of_libsql
            && !is_plain_control(sql)
            && let Err(error) = check_syntax(sql)
        {
            return Some(Err(error.into()));
        }
        if !step.arguments.is_empty() {
            return Some(Err(Error::arguments("the statement has no parameters, but got arguments")));
        }
        Some(match &step.class {
            Class::Begin => self.begin(mode, is_whole).await,
            Class::Savepoint(name) => self.begin_with_savepoint(step, sql, name, is_whole).await,
            Class::Rollback => self.roll_back(),
            _ => self.commit().await,
        })
    }

    /// Whether releasing this savepoint commits the transaction.
    fn is_outermost(&self, name: &str) -> bool {
        self.stream.baton.savepoint == Some(checksum(name))
            && match &self.stream.state {
                TransactionState::Open(open) => open.savepoints.iter().rposition(|other| other == name) == Some(0),
                _ => true,
            }
    }

    pub(super) async fn new_transaction(&self, locking: Locking) -> Outcome<Transaction> {
        let stream = self.state();
        let memory = self.stream.memory.clone();
        let busy_timeout = self.stream.baton.settings.busy_timeout();
        Ok(self
            .store
            .transactions()
            .begin(Begin { locking, stream, busy_timeout, memory, pass: self.pass.clone() })
            .await?)
    }

    pub(super) async fn begin(&mut self, mode: BeginMode, is_whole: bool) -> Outcome<()> {
        if let TransactionState::Open(_) = self.stream.state {
            return Err(Error::text("cannot start a transaction within a transaction"));
        }
        let is_readonly = mode == BeginMode::Readonly;
        let wants_lock = !is_readonly && (is_whole || mode == BeginMode::Immediate);
        let refusal = if wants_lock { self.write_refusal().await } else { None };
        let locking = match mode {
            // A client that may not write must not block other writes. With this mode it never gets the lock, because
            // its first write is refused.
            _ if refusal.is_some() => Locking::AtFirstWrite,
            BeginMode::Readonly => Locking::Never,
            _ if is_whole => Locking::ForThisRequest,
            BeginMode::Immediate => Locking::AtOnce,
            BeginMode::Deferred => Locking::AtFirstWrite,
            BeginMode::Concurrent => Locking::Never,
        };
        let begun = match refusal {
            Some(refusal) if mode == BeginMode::Immediate && refusal == SqlError::readonly() => Err(refusal.into()),
            _ => self.new_transaction(locking).await,
        };
        let transaction = begun.inspect_err(|error| self.stream.skip_transaction(Ending::Failed, error.clone()))?;
        let baton = &mut self.stream.baton;
        baton.transaction = Some(transaction.name());
        baton.savepoint = None;
        baton.ending = Ending::Usual;
        let transaction = Box::new(transaction);
        let open = Open { transaction, is_readonly, savepoints: Vec::new() };
        self.stream.state = TransactionState::Open(open);
        Ok(())
    }

    async fn begin_with_savepoint(&mut self, step: &Step, sql: &str, name: &str, is_whole: bool) -> Outcome<()> {
        if let TransactionState::Skipping(error) = &self.stream.state {
            return Err(error.clone());
        }
        let begun = self.begin(BeginMode::Deferred, is_whole).await;
        self.stream.baton.savepoint = Some(checksum(name));
        begun?;
        self.in_transaction(step, sql).await.map(drop)
    }

    pub(super) async fn commit(&mut self) -> Outcome<()> {
        let before = self.stream.baton.clone();
        let open = match self.end(Ending::Failed) {
            (TransactionState::Open(open), _) => open,
            (_, Ending::Committed) => {
                self.stream.baton.ending = Ending::Usual;
                return Ok(());
            }
            (TransactionState::Skipping(error) | TransactionState::Lost(error), _) => return Err(error),
            (_, Ending::Unknown) => return Err(Error::unknown()),
            _ => return Err(Error::text("cannot commit - no transaction is active")),
        };
        if open.transaction.has_written() {
            // The client may have lost the permission since its last write.
            if !self.has_permission().await {
                return Err(SqlError::unauthorized().into());
            }
            if let Err(error) = self.check_unwritten().await {
                self.stream.baton.ending = if error.is_unknown() { Ending::Unknown } else { Ending::Failed };
                return Err(error);
            }
        }
        match open.transaction.commit(self.author(), self.mark, self.writes).await {
            Ok(counts) => {
                self.may_have_written = true;
                self.stream.baton.counts = counts.unwrap_or(before.counts);
                self.stream.baton.ending = Ending::Usual;
                Ok(())
            }
            Err(failed) => {
                let error = self.write_error(failed.error);
                if let Some(transaction) = failed.open {
                    self.stream.baton = before;
                    self.stream.state = TransactionState::Open(Open { transaction, ..open });
                } else if error.is_unknown() {
                    self.stream.baton.ending = Ending::Unknown;
                }
                Err(error)
            }
        }
    }

    fn roll_back(&mut self) -> Outcome<()> {
        let ended = self.end(Ending::Usual);
        self.stream.baton.ending = Ending::Usual;
        match ended {
            (_, Ending::Committed) => Err(Error::results_lost()),
            (_, Ending::Unknown) => Err(Error::too_late()),
            (TransactionState::Open(_), _) | (_, Ending::Failed) => Ok(()),
            (_, Ending::Usual) => Err(Error::text("cannot rollback - no transaction is active")),
        }
    }

    /// Ends the transaction. Returns the previous state, and how the transaction has ended. The latter is `ending` if
    /// the transaction was still open.
    fn end(&mut self, ending: Ending) -> (TransactionState, Ending) {
        let ending = match &self.stream.state {
            TransactionState::Open(_) => ending,
            TransactionState::Autocommit | TransactionState::Skipping(_) => self.stream.baton.ending,
            TransactionState::Lost(error) if !error.is_unknown() => Ending::Failed,
            TransactionState::Lost(_) | TransactionState::InDoubt => Ending::Unknown,
        };
        // Without a transaction there is nothing to end, and `end_transaction` would wrongly reset `PRAGMA
        // defer_foreign_keys`.
        if let TransactionState::Autocommit = self.stream.state {
            return (TransactionState::Autocommit, ending);
        }
        (self.stream.end_transaction(ending), ending)
    }

    /// Runs a statement in the open transaction.
    pub(super) async fn in_transaction(&mut self, step: &Step, sql: &str) -> Outcome<Rows> {
        let refusal = self.write_refusal().await;
        let busy_timeout = self.stream.baton.settings.busy_timeout();
        let logged = command::Step {
            sql: sql.into(),
            parameters: step.arguments.clone(),
            hides_rows: step.wanted != Wanted::Rows,
            hides_counts: step.wanted == Wanted::Nothing || !step.class.counts_rows(),
            ..command::Step::default()
        };
        let TransactionState::Open(open) = &mut self.stream.state else {
            unreachable!("the caller checked that a transaction is open")
        };
        let ran = match (&step.class, refusal) {
            // A write is normally refused when SQLite requests the lock on the database file. SQLite makes no such
            // request for its temporary database, so the write is refused here.
            (_, Some(refusal)) if TemporaryObjects::are_created_by(sql) => return Err(refusal.into()),
            // After the transaction's first write, SQLite already has that lock and doesn't request it again, so later
            // writes are refused here too.
            (Class::Write(..), Some(refusal)) if open.transaction.has_written() => return Err(refusal.into()),
            (class, refusal) => {
                open.transaction.run(logged, matches!(class, Class::Write(..)), refusal, busy_timeout).await
            }
        };
        let response = match ran {
            Ok(response) => response?,
            Err(error) => {
                let error = Error::from(error);
                self.stream.state = TransactionState::Lost(error.clone());
                return Err(error);
            }
        };
        if !matches!(response.ran.result, StatementResult::Error(_)) {
            open.note_savepoint(&step.class);
        }
        let result = response.ran.result;
        let counts = response.ran.counts;
        self.stream.baton.counts = counts;
        if response.is_rolled_back {
            self.stream.skip_transaction(Ending::Usual, Error::new("SQLITE_ABORT", ROLLED_BACK));
        }
        rows::result(step, result, counts, response.ran.is_write, &mut self.results)
    }
}

impl Open {
    /// Updates the list of savepoints after a statement of this class has succeeded.
    fn note_savepoint(&mut self, class: &Class) {
        let position = |name: &String| self.savepoints.iter().rposition(|other| other == name);
        let kept = match class {
            Class::Savepoint(name) => return self.savepoints.push(name.clone()),
            Class::Release(name) => position(name),
            Class::RollbackTo(name) => position(name).map(|at| at + 1),
            _ => None,
        };
        self.savepoints.truncate(kept.unwrap_or(usize::MAX));
    }
}

fn checksum(savepoint: &str) -> u32 {
    crc32c::crc32c(savepoint.as_bytes())
}
