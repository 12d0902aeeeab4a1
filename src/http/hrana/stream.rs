//! Runs the statements of a stream. Outside a transaction, a statement takes the same path as in `/db/request`.

use super::messages::{
    Batch, BatchResult, Condition, Description, Error, Request, Response, Rows, SqlRef, Statement, StreamResult, Work,
};
use super::params::StreamParams;
use super::rows::{self, WantRows};
use super::state::{Open, Stream, TransactionState};
use crate::api::Call;
use crate::error::Failure;
use crate::params::Parameters;
use crate::query::{LINEARIZABLE_TIMEOUT, level};
use rqlite_base::sql::{self, Class, classify};
use rqlite_net::auth::Permission;
use rqlite_storage::command::{self, Author, Parameter, Statements};
use rqlite_storage::db::execute::step::StepResult;
use rqlite_storage::db::read_memory::Held;
use rqlite_store::query::Query;
use rqlite_store::request::{Classified, Requested};
use rqlite_store::transaction::TransactionOutcome;

/// The result of one request in a stream. Further requests run even after an error.
type Outcome<T> = Result<T, Error>;

impl Stream {
    /// Whether `work` contains a COMMIT for the open transaction, or may be the retry of one that an earlier leader
    /// received.
    pub(super) fn may_commit(&self, work: &Work) -> bool {
        // Only that leader knew the stored texts.
        let is_in_doubt = matches!(self.state, TransactionState::InDoubt(_));
        let is_commit = |text: &SqlRef| {
            let has_commit = |text: &str| sql::statements(text).any(|sql| classify(sql) == Class::Commit);
            self.stored(text).map_or(is_in_doubt, has_commit)
        };
        let in_batch = |batch: &Batch| batch.steps.iter().any(|step| is_commit(&step.stmt.text));
        let in_request = |request: &Request| match request {
            Request::Execute { stmt } => is_commit(&stmt.text),
            Request::Batch { batch } => in_batch(batch),
            Request::Sequence(text) => is_commit(text),
            _ => false,
        };
        (is_in_doubt || matches!(self.state, TransactionState::Open(_)))
            && match work {
                Work::Requests(requests) => requests.iter().any(in_request),
                Work::Cursor(batch) => in_batch(batch),
            }
    }

    /// Looks up the outcome of an in-doubt transaction, if `work` may have committed it.
    pub(crate) async fn resolve_transaction(&mut self, call: &Call, work: &Work) -> Result<(), Failure> {
        if let TransactionState::InDoubt(name) = self.state {
            // Each response has a new baton, so a request without a COMMIT isn't the retry of one.
            let fate = if self.may_commit(work) {
                call.store()?.transactions().outcome(name).await?
            } else {
                TransactionOutcome::Aborted
            };
            self.state = match fate {
                TransactionOutcome::Committed => TransactionState::Committed,
                TransactionOutcome::Aborted => TransactionState::Lost(Error::gone()),
                TransactionOutcome::Unknown => TransactionState::Lost(Error::unknown()),
            };
        }
        Ok(())
    }

    pub(crate) async fn answer(&mut self, call: &Call, request: Request) -> StreamResult {
        match self.respond(call, request).await {
            Ok(response) => StreamResult::Ok { response },
            Err(error) => StreamResult::Error { error },
        }
    }

    async fn respond(&mut self, call: &Call, request: Request) -> Outcome<Response> {
        Ok(match request {
            Request::Close => {
                self.state = TransactionState::Autocommit { allows_rollback: false };
                self.texts.clear();
                Response::Close
            }
            Request::Execute { stmt } => Response::Execute { result: self.execute(call, stmt).await? },
            Request::Batch { batch } => Response::Batch { result: self.batch(call, batch).await },
            Request::Sequence(text) => {
                let text = self.text(text)?;
                for sql in sql::statements(&text) {
                    self.run(call, sql.into(), Vec::new(), WantRows::No).await?;
                }
                Response::Sequence
            }
            Request::Describe(text) => Response::Describe { result: self.describe(call, text).await? },
            Request::StoreSql { sql_id, sql } => {
                let held = call.api.memory.reserve(sql.len())?;
                self.texts.insert(sql_id, (sql, held));
                Response::StoreSql
            }
            Request::CloseSql { sql_id } => {
                self.texts.remove(&sql_id);
                Response::CloseSql
            }
            Request::GetAutocommit => Response::GetAutocommit { is_autocommit: self.is_autocommit() },
        })
    }

    fn is_autocommit(&self) -> bool {
        matches!(self.state, TransactionState::Autocommit { .. })
    }

    /// Returns the text of a statement, if there is one.
    fn stored<'a>(&'a self, text: &'a SqlRef) -> Option<&'a str> {
        text.sql.as_deref().or_else(|| self.texts.get(&text.sql_id?).map(|(text, _)| text.as_str()))
    }

    fn text(&self, text: SqlRef) -> Outcome<String> {
        match text {
            SqlRef { sql: Some(sql), sql_id: None } => Ok(sql),
            SqlRef { sql: None, sql_id: Some(id) } => match (self.texts.get(&id), &self.state) {
                (Some((text, _)), _) => Ok(text.clone()),
                // Only the previous leader had the text. It may be the COMMIT, so the client must learn the outcome.
                (None, TransactionState::Committed) => Err(Error::results_lost()),
                (None, TransactionState::Lost(error)) => Err(error.clone()),
                (None, _) => Err(Error::text(format!("no SQL text is stored with sql_id {id}"))),
            },
            _ => Err(Error::text("a statement needs either sql or sql_id")),
        }
    }

    async fn execute(&mut self, call: &Call, statement: Statement) -> Outcome<Rows> {
        let Statement { text, args, named_args, want_rows } = statement;
        let mut sql = self.text(text)?;
        let (first, second) = {
            let mut statements = sql::statements(&sql);
            (statements.next(), statements.next())
        };
        if second.is_some() {
            return Err(Error {
                message: "only one statement may be sent at once".into(),
                code: "SQL_MANY_STATEMENTS",
            });
        }
        // As in `/db/request`, a comment or a semicolon after the statement would replace its result with an empty one.
        if let Some(first) = first.filter(|first| first.len() < sql.len()) {
            sql = first.to_owned();
        }
        let parameters = rows::parameters(args, named_args);
        self.run(call, sql, parameters, if want_rows == Some(false) { WantRows::No } else { WantRows::Yes }).await
    }

    /// Runs those steps of a batch whose conditions are met.
    pub(crate) async fn batch(&mut self, call: &Call, batch: Batch) -> BatchResult {
        let mut done = BatchResult::default();
        for step in batch.steps {
            let runs = step.condition.is_none_or(|condition| self.is_met(&condition, &done));
            let outcome = if runs { Some(self.execute(call, step.stmt).await) } else { None };
            let (result, error) = match outcome {
                Some(Ok(result)) => (Some(result), None),
                Some(Err(error)) => (None, Some(error)),
                None => (None, None),
            };
            done.step_results.push(result);
            done.step_errors.push(error);
        }
        done
    }

    fn is_met(&self, condition: &Condition, done: &BatchResult) -> bool {
        match condition {
            Condition::Ok { step } => matches!(done.step_results.get(*step), Some(Some(_))),
            Condition::Error { step } => matches!(done.step_errors.get(*step), Some(Some(_))),
            Condition::Not { cond } => !self.is_met(cond, done),
            Condition::And { conds } => conds.iter().all(|condition| self.is_met(condition, done)),
            Condition::Or { conds } => conds.iter().any(|condition| self.is_met(condition, done)),
            Condition::IsAutocommit => self.is_autocommit(),
        }
    }

    /// Runs one statement.
    async fn run(
        &mut self,
        call: &Call,
        sql: String,
        parameters: Vec<Parameter>,
        want_rows: WantRows,
    ) -> Outcome<Rows> {
        match classify(&sql) {
            Class::Begin => return self.begin(call).await,
            Class::Commit => return self.commit(call).await,
            Class::Rollback => return self.roll_back(),
            _ => {}
        }
        match &self.state {
            TransactionState::Lost(error) | TransactionState::NotBegun(error) => Err(error.clone()),
            TransactionState::InDoubt(_) => Err(Error::gone()),
            TransactionState::Committed => Err(Error::results_lost()),
            TransactionState::Open(_) => self.step(call, sql, parameters, want_rows).await,
            TransactionState::Autocommit { .. } => {
                self.state = TransactionState::Autocommit { allows_rollback: false };
                autocommit(call, command::Statement { sql, parameters }, want_rows, &mut self.results).await
            }
        }
    }

    async fn begin(&mut self, call: &Call) -> Outcome<Rows> {
        if let TransactionState::Open(_) = self.state {
            return Err(Error::text("cannot start a transaction within a transaction"));
        }
        let begun = match call.store() {
            Ok(store) => store.transactions().begin().await.map_err(Error::from),
            Err(failure) => Err(failure.into()),
        };
        let (state, done) = match begun {
            Ok(transaction) => {
                let transaction = Box::new(transaction);
                let held = call.api.memory.reservation();
                (TransactionState::Open(Open { transaction, has_written: false, held }), Ok(Rows::default()))
            }
            Err(error) => (TransactionState::NotBegun(error.clone()), Err(error)),
        };
        self.state = state;
        done
    }

    async fn commit(&mut self, call: &Call) -> Outcome<Rows> {
        match std::mem::replace(&mut self.state, TransactionState::Autocommit { allows_rollback: true }) {
            TransactionState::Autocommit { .. } => Err(Error::text("cannot commit - no transaction is active")),
            TransactionState::Lost(error) | TransactionState::NotBegun(error) => Err(error),
            TransactionState::InDoubt(_) => Err(Error::gone()),
            TransactionState::Committed => {
                self.state = TransactionState::Autocommit { allows_rollback: false };
                Ok(Rows::default())
            }
            // The client may have lost the permission since its last write.
            TransactionState::Open(open) if open.has_written && !may_write(call).await => Err(Error::unauthorized()),
            TransactionState::Open(Open { transaction, has_written, held }) => {
                match transaction.commit(author(call)).await {
                    Ok(_) => {
                        self.state = TransactionState::Autocommit { allows_rollback: false };
                        Ok(Rows::default())
                    }
                    Err(failed) => {
                        if let Some(transaction) = failed.open {
                            self.state = TransactionState::Open(Open { transaction, has_written, held });
                        }
                        let error = Error::from(failed.error);
                        self.is_outcome_known &= !error.is_unknown();
                        Err(error)
                    }
                }
            }
        }
    }

    fn roll_back(&mut self) -> Outcome<Rows> {
        match std::mem::replace(&mut self.state, TransactionState::Autocommit { allows_rollback: false }) {
            TransactionState::Autocommit { allows_rollback: false } => {
                Err(Error::text("cannot rollback - no transaction is active"))
            }
            TransactionState::Committed => Err(Error::results_lost()),
            _ => Ok(Rows::default()),
        }
    }

    /// Runs a statement in the open transaction.
    async fn step(
        &mut self,
        call: &Call,
        sql: String,
        parameters: Vec<Parameter>,
        want_rows: WantRows,
    ) -> Outcome<Rows> {
        let TransactionState::Open(Open { transaction, has_written, held }) = &mut self.state else {
            unreachable!("the caller checked that a transaction is open")
        };
        let size = sql.len() + parameters.iter().map(rows::size).sum::<usize>();
        call.api.memory.add(held, size)?;
        let is_change = classify(&sql).counts_rows();
        let ended = match transaction.run(sql, parameters).await {
            Ok(answer) if answer.ran.is_write && !may_write(call).await => Err(Error::unauthorized()),
            Ok(answer) => {
                *has_written |= answer.ran.is_write;
                self.results.extend(answer.held);
                let StepResult { result, last_insert_rowid, .. } = answer.ran;
                let done = rows::result(result, is_change, last_insert_rowid, want_rows);
                if !answer.is_rolled_back {
                    return done;
                }
                Err(done.err().unwrap_or_else(|| Error::text("the statement has ended the transaction")))
            }
            Err(error) => Err(error.into()),
        };
        self.state = TransactionState::Lost(ended.clone().expect_err("the transaction has ended"));
        ended
    }

    async fn describe(&mut self, call: &Call, text: SqlRef) -> Outcome<Description> {
        let sql = self.text(text)?;
        let store = call.store()?;
        let described = match &self.state {
            TransactionState::Open(Open { transaction, .. }) => transaction.describe(sql).await?,
            _ => store.transactions().begin().await?.describe(sql).await?,
        };
        Ok(rows::description(described))
    }
}

/// Returns the client's user name.
pub(crate) fn user(call: &Call) -> Option<String> {
    call.credentials.as_ref().map(|credentials| credentials.username.clone())
}

/// Whether the client has the permission `execute`. The route has already checked `query`.
async fn may_write(call: &Call) -> bool {
    call.api.auth.check(call.credentials.as_ref(), &[Permission::Execute]).await.is_ok()
}

/// Describes a client that [`may_write`].
fn author(call: &Call) -> Author {
    call.author(&[Permission::Query, Permission::Execute])
}

/// Runs a statement outside of a transaction.
async fn autocommit(
    call: &Call,
    statement: command::Statement,
    want_rows: WantRows,
    results: &mut Vec<Held>,
) -> Outcome<Rows> {
    let is_change = classify(&statement.sql).counts_rows();
    let store = call.store()?;
    let Classified { statements, reads_only } = store.classify(Statements::from([statement])).await?;
    if !reads_only {
        if !may_write(call).await {
            return Err(Error::unauthorized());
        }
        store.check_foreign_keys(&statements, false)?;
    }
    let params = StreamParams::read("", &call.query);
    let (level, db_timeout) = (level(call, params.level), params.db_timeout.and_then(|limit| limit.positive()));
    let query = Query { statements, level, transaction: false, db_timeout, linearizable_timeout: LINEARIZABLE_TIMEOUT };
    match store.on_behalf_of(author(call)).request(query, reads_only).await? {
        Requested::Reads(reads) => {
            let basis = reads.basis;
            let read = rows::read(reads.reading, want_rows, results).await;
            store.confirm_lease(basis).await?;
            read
        }
        Requested::Logged(executed, _) => match (executed.error, executed.results.into_iter().next()) {
            (Some(error), _) => Err(Error::sql(&error)),
            (None, Some(result)) => rows::result(result, is_change, executed.counts[1], want_rows),
            (None, None) => Ok(Rows::default()),
        },
    }
}
