//! Transactions over Hrana, and what their answers mean.
//!
//! The history records a transaction as an operation, like any write. The usual invariants then show that transactions
//! are strictly serializable. A committed transaction has a position in the log between its beginning and its answer.
//! At that position, plain SQLite returns the same results that the client got, including the results of reads. A
//! read-only transaction sees a single state, which is no older than any state that was seen before.

mod concurrent;
mod habits;

use std::time::Duration;

use generator::Schema;
use rqlite::world::Event;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::http::Client;
use super::stream::{BUSY_TIMEOUT_MS, Failed, Stream};
use crate::checks::invariants::answers::UNSEEN;
use crate::checks::invariants::reads;
use crate::checks::operations::{Answer, Claim, Seen, Work};
use crate::cluster::shared::Shared;
use crate::database::execute::{Statement, statement};
use crate::database::ops::{MARK, OpId, append, mark_in};
use crate::database::{generated, schema};
use crate::random::Random;

/// Pairs of a statement that begins a transaction and the statement that commits it.
const FORMS: [(&str, &str); 4] =
    [("BEGIN IMMEDIATE", "COMMIT"), ("BEGIN IMMEDIATE", "END"), ("BEGIN", "COMMIT"), ("SAVEPOINT s", "RELEASE s")];

/// Maximum number of times that a client sends a committing request while its outcome is unknown.
const TRIES: usize = 3;

/// A client with its stream.
struct Caller<'a> {
    stream: Stream<'a>,
    /// The value of `PRAGMA foreign_keys`, if the stream has set it.
    foreign_keys: Option<bool>,
    random: &'a mut Random,
    shared: &'a Shared,
}

/// Runs a random transaction on a new stream. Returns whether it has ended with an answer.
pub async fn call(
    client: &mut Client,
    application: Option<&Schema>,
    random: &mut Random,
    value_bytes: u64,
    shared: &Shared,
) -> bool {
    let mut caller = Caller { stream: Stream::new(client), foreign_keys: None, random, shared };
    // A pragma must affect only its own stream. If it leaked to other clients, their results would differ from the
    // model's.
    let busy = format!("busy_timeout={BUSY_TIMEOUT_MS}");
    let pragma = caller.random.one_of(["foreign_keys=ON", "foreign_keys=OFF", "recursive_triggers=ON", &busy]);
    if caller.random.chance(2, 3) {
        let Some(ran) = caller.run(&format!("PRAGMA {pragma}")).await else { return false };
        caller.foreign_keys = pragma.strip_prefix("foreign_keys=").filter(|_| ran.is_ok()).map(|value| value == "ON");
    }
    let kind = caller.random.below(9);
    match kind {
        0 => return caller.report().await.is_some(),
        6 => return caller.habit().await.is_some(),
        7 | 8 => return caller.concurrent().await,
        _ => {}
    }
    let op = shared.history().next_id();
    let statements = match application.filter(|_| caller.foreign_keys.is_some()) {
        Some(application) if caller.random.chance(2, 3) => generated::writes(op, application, caller.random),
        _ => schema::transaction(op, caller.random, value_bytes),
    };
    shared.history().call(Work::Stream { statements: statements.clone(), foreign_keys: caller.foreign_keys });
    if kind < 3 { caller.whole(op, &statements).await } else { caller.step_by_step(op, &statements).await }
}

/// Runs a short transaction in three requests. Returns the reason unless it was committed.
pub async fn commit_one(client: &mut Client, shared: &Shared) -> Result<(), String> {
    let checked = |ran: Option<Result<Value, Failed>>| ran.ok_or("no answer")?.map_err(|failed| failed.message);
    let op = shared.history().next_id();
    let mut caller = Caller { stream: Stream::new(client), foreign_keys: None, random: &mut Random::new(op), shared };
    shared.history().call(Work::Stream { statements: vec![append(op)], foreign_keys: None });
    checked(caller.run("BEGIN IMMEDIATE").await)?;
    let result = checked(caller.stream.execute(&append(op)).await)?;
    checked(caller.run("COMMIT").await)?;
    caller.committed(op, vec![result], Event::TransactionCommitted);
    Ok(())
}

impl Caller<'_> {
    async fn run(&mut self, sql: &str) -> Option<Result<Value, Failed>> {
        self.stream.execute(&statement(sql, vec![])).await
    }

    /// Waits between two requests, sometimes for so long that the transaction loses the write lock. May also switch to
    /// another node for the next request.
    async fn pause(&mut self) {
        let longest_ms = if self.random.chance(1, 25) { 2_000 } else { 10 };
        sleep(Duration::from_millis(self.random.below(longest_ms))).await;
        if self.random.chance(1, 8) {
            self.stream.client.switch_to(self.random.below(self.stream.client.servers() as u64) as usize);
        }
    }

    /// Reads the state of the database several times in one transaction.
    async fn report(&mut self) -> Option<()> {
        let begin = self.random.one_of(["BEGIN", "BEGIN TRANSACTION READONLY"]);
        self.run(begin).await?.ok()?;
        let baseline = self.shared.history().baseline();
        let mut marks = Vec::new();
        for _ in 0..3 {
            let row = self.run(MARK).await?.ok()?["values"][0].take();
            marks.push(mark_in(&row));
            {
                let mut history = self.shared.history();
                let first = marks[0].unwrap_or_default();
                history.record_check(reads::check_rows(marks.iter().copied(), first));
                history.record_check(reads::check_total(row[3].as_i64()));
                history.read("weak", baseline, first);
            }
            self.pause().await;
        }
        self.shared.history().reached.note(Event::TransactionOnlyRead);
        self.run("COMMIT").await.map(drop)
    }

    /// Sends a whole transaction in one request, and resends that request while the outcome is unknown.
    async fn whole(&mut self, op: OpId, statements: &[Statement]) -> bool {
        // A resent request is recognised by its baton, so the stream needs an answer first. Without one, the request
        // might be applied twice, and the client doesn't resend.
        let has_baton = matches!(self.run("SELECT last_insert_rowid()").await, Some(Ok(_)));
        let baton = self.stream.baton.clone();
        let tries = if has_baton { TRIES } else { 1 };
        for earlier in 0..tries {
            self.stream.baton.clone_from(&baton);
            match self.stream.batch(statements).await {
                Some(Ok(results)) => {
                    self.committed(op, results, Event::WholeTransaction);
                    return true;
                }
                // This attempt has failed, but an earlier attempt may still commit. The outcome stays unknown.
                Some(Err(failed)) if !failed.is_unknown() && earlier > 0 => return true,
                Some(Err(failed)) if !failed.is_unknown() => {
                    self.shared.history().refuse(op);
                    return true;
                }
                _ => self.before_another_try().await,
            }
        }
        false
    }

    async fn step_by_step(&mut self, op: OpId, statements: &[Statement]) -> bool {
        let (begin, commit) = self.random.one_of(FORMS);
        let first = self.shared.history().baseline();
        let mut results = Vec::new();
        let is_ready = self.steps(begin, op, statements, &mut results).await.is_some();
        // Check the results even if the transaction is never committed, because a client may act on what it has read.
        if !results.is_empty() {
            let mut history = self.shared.history();
            let statements = statements[..results.len()].to_vec();
            let foreign_keys = self.foreign_keys;
            let seen = Seen::Results { statements, foreign_keys, results: results.clone() };
            let indexes = first..=history.operations().applied();
            history.claim(Claim {
                what: format!("answers: what transaction {op} has seen"),
                indexes,
                mark: None,
                seen,
            });
        }
        self.end(op, is_ready, commit, results).await
    }

    /// Ends a transaction. If it `is_ready`, it is committed nine times out of ten; otherwise it is abandoned. Returns
    /// whether it has ended with an answer.
    async fn end(&mut self, op: OpId, is_ready: bool, commit: &str, results: Vec<Value>) -> bool {
        if !is_ready || self.random.chance(1, 10) {
            self.shared.history().reached.note(Event::TransactionNotCommitted);
            self.shared.history().refuse(op);
            // Some clients vanish, and leave their transaction open.
            return self.random.chance(7, 8) && self.run("ROLLBACK").await.is_some();
        }
        let baton = self.stream.baton.clone();
        for earlier in 0..TRIES {
            self.stream.baton.clone_from(&baton);
            // A client without an answer may send another statement instead of retrying the commit. If the server then
            // says that nothing was committed, that must be true, so the operation is recorded as refused.
            if earlier > 0 && self.random.chance(1, 2) {
                let ran = self.run("SELECT 1").await;
                if ran.is_some_and(|ran| ran.is_err_and(|failed| failed.message.contains("nothing of it has happened")))
                {
                    self.shared.history().refuse(op);
                }
                return false;
            }
            match self.run(commit).await {
                Some(Ok(_)) => {
                    self.committed(op, results, Event::TransactionCommitted);
                    return true;
                }
                Some(Err(failed)) if !failed.is_unknown() => {
                    let mut history = self.shared.history();
                    history.reached.note(Event::TransactionCommitRefused);
                    let is_unproposed = earlier == 0 && failed.message.contains("there was an election");
                    if is_unproposed {
                        history.deny(op)
                    } else {
                        history.refuse(op)
                    }
                    return true;
                }
                _ => self.before_another_try().await,
            }
        }
        false
    }

    /// Runs a transaction up to its commit. Adds to `results`, and returns `None` if it can't be committed.
    async fn steps(&mut self, begin: &str, op: OpId, statements: &[Statement], results: &mut Vec<Value>) -> Option<()> {
        self.run(begin).await?.ok()?;
        for statement in statements {
            self.pause().await;
            // Usually hide the result of the insert into `ops`. If the client learned the id of the new row, its
            // transaction would conflict with every other write.
            let ran = if *statement == append(op) && self.random.chance(3, 4) {
                self.stream.sequence(&schema::inlined(statement.clone()).sql).await?.map(|()| UNSEEN.into())
            } else {
                self.stream.execute(statement).await?
            };
            results.push(match ran {
                Ok(result) => result,
                Err(Failed { code, message }) if code == "SQLITE_CONSTRAINT" && schema::may_fail(statement) => {
                    json!({"error": message})
                }
                Err(failed) if failed.code == "ARGS_INVALID" => {
                    self.shared.history().record_violation(format!("answers: operation {op} gets {failed:?}"));
                    return None;
                }
                // A client may have sent its next statement already. That statement must not run on its own, outside of
                // the failed transaction.
                Err(failed) if failed.code == "SQLITE_BUSY" => {
                    self.stream.execute(&append(op)).await;
                    return None;
                }
                Err(_) => return None,
            });
        }
        self.pause().await;
        Some(())
    }

    async fn before_another_try(&mut self) {
        self.shared.history().reached.note(Event::TransactionSentAgain);
        sleep(Duration::from_millis(self.random.below(1_500))).await;
    }

    fn committed(&self, op: OpId, results: Vec<Value>, event: Event) {
        let mut history = self.shared.history();
        history.reached.note(event);
        history.reached.note(Event::Write);
        history.answer(op, Answer { index: None, results });
        history.acknowledge(op, None);
    }
}
