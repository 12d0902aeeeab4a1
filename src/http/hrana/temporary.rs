//! Runs the statements of a request that share a temporary table, when the client hasn't begun a transaction.
//!
//! Outside of a transaction each statement is a log entry of its own, and no temporary object survives the end of its
//! entry. The statements from the `CREATE TEMP` to the last `DROP` therefore run in an implicit transaction. The client
//! notices this transaction only if the `DROP` doesn't happen: then none of the statements takes effect, and all of
//! them report an error. This rollback also keeps a migration from losing rows that existed only in its temporary
//! table.

use super::baton::Ending;
use super::messages::Error;
use super::runner::{Done, Outcome, Runner, succeeded};
use super::state::TransactionState;
use super::task::Step;
use rqlite_base::sql::{BeginMode, Class, TemporaryObjects, Verb};
use rqlite_db::SqlError;

const ROLLED_BACK: &str =
    "this statement was rolled back, because another one that shares a temporary table with it has failed";

const INTERRUPTED: &str = "a temporary table, view or trigger can't be kept across BEGIN, SAVEPOINT, VACUUM or PRAGMA foreign_keys; \
                           begin a transaction before its CREATE, and drop it there";

impl Runner<'_> {
    /// Whether `step` creates a temporary object outside of a transaction.
    pub(super) fn begins_temporary_objects(&self, step: &Step) -> bool {
        matches!((&step.class, &self.stream.state), (Class::Write(Verb::Create, _), TransactionState::Autocommit))
            && self.abandoned.is_none()
            && step.sql().is_ok_and(TemporaryObjects::are_created_by)
    }

    /// Runs the first of the `steps` that isn't `done`, which creates a temporary object, and the following steps up to
    /// the last `DROP`.
    pub(super) async fn with_temporary_objects(&mut self, steps: &[Step], done: &mut Done) {
        match count_up_to_last_drop(&steps[done.len()..]) {
            Ok(count) => self.in_own_transaction(&steps[..done.len() + count], done).await,
            Err(error) => {
                // The following steps must not run. SQLite wouldn't have refused the `CREATE`, so the client may not
                // have made them depend on its success. They could then delete the rows that were to be copied to the
                // temporary table.
                self.abandoned = Some(error.clone());
                done.push(Some(Err(error)));
            }
        }
    }

    /// Runs all `steps` that aren't `done` in one transaction.
    async fn in_own_transaction(&mut self, steps: &[Step], done: &mut Done) {
        let first = done.len();
        // The error can be ignored here: if the transaction can't begin, each of its steps fails with that error.
        let _ = self.begin(BeginMode::Deferred, true).await;
        for step in &steps[first..] {
            let is_due = step.is_due(&|at| succeeded(done, at), true);
            done.push(if is_due { Some(self.step(step, false).await) } else { None });
        }
        let committed = self.commit().await;
        // The client doesn't know about this transaction, so it would never end the transaction itself.
        self.stream.end_transaction(Ending::Usual);
        let Err(error) = committed else { return };
        // Most clients look only at the first error. The steps that were rolled back therefore report the error of the
        // step that failed.
        let cause = done[first..].iter().flatten().find_map(|result| result.as_ref().err());
        let error = match cause {
            Some(cause) if !error.is_unknown() => {
                Error { message: format!("{}; {ROLLED_BACK}", cause.message), ..cause.clone() }
            }
            _ => error,
        };
        for result in done[first..].iter_mut().flatten().filter(|result| result.is_ok()) {
            self.results.add_allocated(2 * error.message.len());
            *result = Err(error.clone());
        }
    }
}

/// Returns the number of `steps` after which no temporary object is left. Fails if an object is never dropped, or if
/// these steps can't run in one transaction.
fn count_up_to_last_drop(steps: &[Step]) -> Outcome<usize> {
    let mut objects = TemporaryObjects::default();
    for (number, step) in steps.iter().enumerate() {
        let interrupts = match &step.class {
            Class::Begin | Class::Commit | Class::Rollback | Class::Savepoint(_) | Class::Vacuum => true,
            Class::Pragma(pragma) => pragma.name == "foreign_keys" && pragma.value.is_some(),
            _ => false,
        };
        if interrupts {
            return Err(Error::refused(INTERRUPTED));
        }
        objects.follow(step.sql().unwrap_or_default());
        if objects.is_empty() {
            return Ok(number + 1);
        }
    }
    let (kind, name) = objects.first().expect("the first step has created one");
    Err(SqlError::outlasting(kind, name).into())
}
