//! Runs a transaction that arrives whole in one request, from BEGIN to COMMIT, as a single log entry. The client hasn't
//! seen any result yet, so there is nothing to check at the commit. Such a transaction needs no overlay, runs only
//! once, and can't conflict.
//!
//! The entry contains the statements whose conditions are met if no statement fails. If a statement does fail, the
//! entry is rolled back and has changed nothing. The transaction then runs again step by step, because the client's
//! conditions decide which statements follow an error.

use super::baton::Ending;
use super::messages::Rows;
use super::rows;
use super::runner::{Done, Runner, succeeded};
use super::task::Step;
use rqlite_base::sql::{BeginMode, Class, is_plain_control};
use rqlite_db::command::{Execute, Statement, Statements};
use rqlite_db::ledger::Ledger;
use rqlite_db::value::StatementResult;

impl Runner<'_> {
    /// Runs the transaction that begins with the first step that isn't `done`. Returns the results of the steps up to
    /// its COMMIT, or `None` if the transaction has to run step by step.
    pub(super) async fn whole(&mut self, steps: &[Step], done: &Done) -> Option<Done> {
        let runs = plan(steps, done)?;
        if self.write_refusal().await.is_some() || self.results.add(0).is_err() {
            return None;
        }
        let steps = &steps[done.len()..][..runs.len()];
        let inner = || (1..runs.len() - 1).filter(|at| runs[*at]);
        let texts: usize = inner().map(|at| steps[at].sql().map_or(0, str::len)).sum();
        Ledger::new(&self.stream.memory).add(texts.saturating_sub(self.body_bytes)).ok()?;
        let statement =
            |at: usize| Some(Statement { sql: steps[at].sql().ok()?.into(), parameters: steps[at].arguments.clone() });
        let statements = inner().map(statement).collect::<Option<Statements>>()?;
        let executed = match self.write(Execute { statements, transaction: true }).await {
            Ok(executed) => executed,
            Err(error) => {
                let ending = if error.is_unknown() { Ending::Unknown } else { Ending::Failed };
                self.stream.skip_transaction(ending, error.clone());
                return Some(vec![Some(Err(error))]);
            }
        };
        let has_failed =
            matches!(executed.results.last(), Some(StatementResult::Error(_) | StatementResult::ReadError(_)));
        if has_failed || executed.error.is_some() {
            return None;
        }
        self.stream.end_transaction(Ending::Usual);
        self.stream.baton.counts = *executed.row_counts.last().expect("the entry of a stream has counts");
        let mut whole: Done = runs.iter().map(|runs| runs.then(|| Ok(Rows::default()))).collect();
        for ((at, result), counts) in inner().zip(executed.results).zip(executed.row_counts) {
            whole[at] = Some(rows::result(&steps[at], result, counts, true, &mut self.results));
        }
        Some(whole)
    }
}

/// Returns, for each step from the BEGIN to the COMMIT, whether the step runs if no step fails. Returns `None` if the
/// transaction doesn't write, or can't be a single entry.
fn plan(steps: &[Step], done: &Done) -> Option<Vec<bool>> {
    let (begin, rest) = steps[done.len()..].split_first()?;
    let is_plain = |step: &Step| step.arguments.is_empty() && step.sql().is_ok_and(is_plain_control);
    if begin.class != Class::Begin || !(is_plain(begin) || BeginMode::of(begin.sql().ok()?) == BeginMode::Concurrent) {
        return None;
    }
    let mut runs = vec![true];
    let mut writes = false;
    for step in rest {
        let succeeds = |at: usize| match at.checked_sub(done.len()) {
            None => succeeded(done, at),
            Some(at) => runs.get(at).copied().filter(|runs| *runs),
        };
        let is_due = step.is_due(&succeeds, false);
        runs.push(is_due);
        match &step.class {
            _ if !is_due => {}
            Class::Commit => return (writes && is_plain(step)).then_some(runs),
            Class::Write(..) => writes = true,
            Class::Select | Class::Savepoint(_) | Class::Release(_) | Class::RollbackTo(_) => {}
            Class::Pragma(pragma) if ["user_version", "application_id"].contains(&pragma.name.as_str()) => {}
            _ => return None,
        }
    }
    None
}
