//! Runs a statement outside of a transaction. Such a statement takes the same path as one in `/db/request`: a read runs
//! on a reader, and a write becomes a log entry.

use super::messages::Rows;
use super::params::StreamParams;
use super::rows;
use super::runner::{Outcome, Runner};
use super::task::Step;
use crate::api::Call;
use crate::endpoints::data::query::{LINEARIZABLE_TIMEOUT, level};
use crate::requests::params::Parameters;
use rqlite_base::sql::Class;
use rqlite_db::command::{Execute, RowCounts, Statement, Statements, StreamState};
use rqlite_db::execute::Executed;
use rqlite_db::ledger::Ledger;
use rqlite_db::session::STEP_COPIES;
use rqlite_db::value::StatementResult;
use rqlite_store::Store;
use rqlite_store::query::{Query, Reads};
use rqlite_store::stream::Sender;

impl Runner<'_> {
    pub(super) async fn autocommit(&mut self, step: &Step, sql: &str) -> Outcome<Rows> {
        let is_read = match step.class {
            _ if step.is_plain_read() => true,
            Class::Write(..) => false,
            _ => self.store.classify([Statement { sql: sql.into(), parameters: Vec::new() }].into()).await?.reads_only,
        };
        if is_read {
            return self.read(step, sql).await;
        }
        if let Some(refusal) = self.write_refusal().await {
            return Err(refusal.into());
        }
        let statements = [Statement { sql: sql.into(), parameters: step.arguments.clone() }].into();
        let mut executed = self.write(Execute { statements, transaction: false }).await?;
        let result = executed.results.pop();
        // A VACUUM returns no `row_counts`, so its counts are derived from the result.
        let changes = match &result {
            Some(StatementResult::Write { rows_affected, .. }) => *rows_affected,
            Some(StatementResult::Rows { rows, .. }) => rows.len() as i64,
            _ => 0,
        };
        let own = RowCounts { last_insert_rowid: executed.counts[1], changes, total_changes: 0 };
        let counts = executed.row_counts.pop().inspect(|counts| self.stream.baton.counts = *counts).unwrap_or(own);
        match (executed.error, result) {
            (Some(error), _) => Err(error.into()),
            (None, Some(result)) => rows::result(step, result, counts, true, &mut self.results),
            (None, None) => Ok(Rows::default()),
        }
    }

    /// Runs `sql`, with the arguments of `step`, on a reader.
    pub(super) async fn read(&mut self, step: &Step, sql: &str) -> Outcome<Rows> {
        let reads = begin_read(self.call, self.store, self.state_of_reads().await?, step, sql).await?;
        let ledger = std::mem::replace(&mut self.results, Ledger::new(&self.stream.memory));
        let read;
        (read, self.results) = rows::read(reads.reading, step.wanted, ledger).await;
        self.store.confirm_lease(reads.basis).await?;
        read
    }

    /// Returns the state of the stream that a reader's connection is given for a read.
    pub(super) async fn state_of_reads(&mut self) -> Outcome<StreamState> {
        Ok(StreamState { foreign_keys: self.has_foreign_keys().await?, ..self.state() })
    }

    /// Executes `request` as one log entry.
    pub(super) async fn write(&mut self, request: Execute) -> Outcome<Executed> {
        let mut ledger = Ledger::new(&self.stream.memory);
        // Memory has already been reserved for the request's body. But the statements may be much larger than the body,
        // because they can use a stored SQL text many times.
        ledger.add(STEP_COPIES * request.statements.size().saturating_sub(self.body_bytes))?;
        let term = self.check_unwritten().await?;
        let author = self.author();
        let busy_timeout = self.stream.baton.settings.busy_timeout();
        let sender =
            Sender { author: Some(&author), term, stream: Some(self.state()), busy_timeout, writes: Some(self.writes) };
        let limit = StreamParams::read("", &self.call.query).time_limit();
        let executed = self.store.execute_for(sender, request, limit).await.map_err(|error| self.write_error(error))?;
        self.may_have_written = true;
        Ok(executed)
    }
}

/// Starts the read `sql`, with the arguments of `step`. The caller may send the rows only after it has confirmed the
/// read's lease.
pub(super) async fn begin_read(
    call: &Call,
    store: &Store,
    state: StreamState,
    step: &Step,
    sql: &str,
) -> Outcome<Reads> {
    let params = StreamParams::read("", &call.query);
    let query = Query {
        statements: Statements::from([Statement { sql: sql.into(), parameters: step.arguments.clone() }]),
        level: level(call, params.level),
        transaction: false,
        db_timeout: params.time_limit(),
        linearizable_timeout: LINEARIZABLE_TIMEOUT,
    };
    Ok(store.query_for(Some(state), query).await?)
}
