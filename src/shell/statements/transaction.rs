//! Interactive transactions: a node keeps them open, so that statements get their results before `COMMIT`.
//!
//! ```text
//! at a terminal   BEGIN ─► node    DELETE ─► node    SELECT ─► node    COMMIT ─► node
//! in a script     BEGIN            INSERT, INSERT    SELECT ─► node: BEGIN, INSERT, INSERT, SELECT
//!                 BEGIN            INSERT, INSERT                      COMMIT ─► node: one request
//! ```
//!
//! Nothing is written before `COMMIT`, so a transaction that fails earlier leaves nothing behind, and its error says
//! so. The statements up to `COMMIT` or `ROLLBACK` are then refused, because they must not run in autocommit mode.

use std::time::Duration;

use crate::connection::hrana::{BatchOutcome, Failure, Statement};
use crate::connection::results::Spool;
use crate::error::{Error, with_outcome};
use crate::output::explain::explained;
use crate::past::time_travel;
use crate::session::Session;
use crate::settings::{Settings, shows_bytes};
use crate::statements::pending::{BufferedStatement, Stage, Transaction};
use crate::statements::script::affects_cluster;
use crate::statements::source::ScriptLine;
use crate::terminal::interrupt::InterruptNotice;
use rqlite_base::sql::BeginMode;

/// Number of statements and bytes that a script sends at once.
const STATEMENTS_MAX: usize = 1000;
const BYTES_MAX: usize = 1 << 20;

/// How long the shell waits for a `ROLLBACK`. Without one, the node drops the transaction after a few minutes.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(1);

/// The outcomes of a failed transaction, for messages.
const NOTHING_WRITTEN: &str = "nothing of the transaction was written";
const OUTCOME_UNKNOWN: &str = "the transaction was written as a whole, or not at all";

/// Runs the statements that the user has typed in a transaction. From here on, an error doesn't end the transaction.
pub(crate) async fn run_typed(session: &mut Session) -> Result<(), Error> {
    if begin(session).await? {
        set_stage(session, Stage::Typed);
        flush(session).await?;
    }
    Ok(())
}

/// Opens the current transaction on a node, with the statements so far. Returns false if there is no transaction, or if
/// the node can't keep it open.
pub(crate) async fn open_on_node(session: &mut Session) -> Result<bool, Error> {
    let is_new = session.script.stage() == Some(Stage::Buffered);
    if begin(session).await? && is_new && session.script.stage() == Some(Stage::Script) {
        flush(session).await?;
    }
    Ok(session.script.stage().is_some_and(Stage::is_on_a_node))
}

/// Runs the buffered statements, and then `statement`. Prints the results.
pub(crate) async fn run_and_show(session: &mut Session, statement: &str) -> Result<(), Error> {
    flush(session).await?;
    let blob_array = shows_bytes(&session.settings);
    let mut results = run(session, statement, blob_array).await?;
    session.show(&mut results, &[statement.to_string()])
}

/// Runs the buffered statements. If a statement from a script fails, only its error is shown.
pub(crate) async fn flush(session: &mut Session) -> Result<(), Error> {
    let (statements, positions) = take_buffered(session)?;
    let blob_array = shows_bytes(&session.settings);
    let mut at = 0;
    let mut results = Vec::new();
    while at < statements.len() {
        let batch = &statements[at..at + batch_length(&statements[at..], session.settings.timer)];
        let sent: Vec<Statement> = batch.iter().map(|statement| statement.as_str().into()).collect();
        let (ran, failure) = match send(session, &sent, blob_array).await? {
            BatchOutcome::Done(ran) => (ran, None),
            BatchOutcome::Failed(ran, failure) => (ran, Some(failure)),
            BatchOutcome::Unsupported => return Err(unsupported()),
        };
        let done = failure.as_ref().map_or(batch.len(), |failure| failure.step);
        results.push((ran, &batch[..done]));
        at += done;
        if session.script.stage() == Some(Stage::Typed) {
            show(session, &mut results)?;
        }
        if let Some(failure) = failure {
            let error = statement_error(session, failure, &statements[at]).await;
            let position = positions[at].clone();
            let continues = session.script.stage() == Some(Stage::Typed) && position.is_some();
            if !continues {
                session.failed_at = position;
                return Err(error);
            }
            // The rest of a file runs all the same, as in sqlite3.
            session.report_at(position, error)?;
            at += 1;
        }
    }
    show(session, &mut results)
}

fn show(session: &mut Session, results: &mut Vec<(Spool, &[String])>) -> Result<(), Error> {
    let some = results.drain(..).filter(|(_, statements)| !statements.is_empty());
    some.into_iter().try_for_each(|(mut spool, statements)| session.show(&mut spool, statements))
}

/// Runs all of the statements, or none. Returns the number of the one that has failed, and why.
pub(crate) async fn write(
    session: &mut Session,
    statements: &[Statement<'_>],
) -> Result<Option<(usize, String)>, Error> {
    flush(session).await?;
    send(session, &["SAVEPOINT rqlite".into()], false).await?;
    for (chunk, sent) in statements.chunks(STATEMENTS_MAX).enumerate() {
        let BatchOutcome::Failed(_, failure) = send(session, sent, false).await? else { continue };
        let at = chunk * STATEMENTS_MAX + failure.step;
        if failure.is_open {
            send(session, &["ROLLBACK TO rqlite".into(), "RELEASE rqlite".into()], false).await?;
        }
        return Ok(Some((at, statement_error(session, failure, "").await.to_string())));
    }
    send(session, &["RELEASE rqlite".into()], false).await?;
    Ok(None)
}

/// Runs a query of the shell itself. `None`: there is no transaction that a node keeps open.
pub(crate) async fn query(session: &mut Session, settings: &Settings, sql: &str) -> Result<Option<Spool>, Error> {
    if !open_on_node(session).await? {
        return Ok(None);
    }
    flush(session).await?;
    run(session, sql, shows_bytes(settings)).await.map(Some)
}

pub(crate) async fn commit(session: &mut Session) -> Result<(), Error> {
    if let Err(error) = flush(session).await {
        // This `COMMIT` ends the transaction even if it has just been aborted.
        session.script.transaction().take_if(|open| open.stage == Stage::Aborted);
        return Err(error);
    }
    let Some(mut open) = session.script.transaction().take() else { return Ok(()) };
    let notice = InterruptNotice(Some(OUTCOME_UNKNOWN));
    let commit = ["COMMIT".into()];
    let mut ran = open.stream.run(&mut session.client, &commit, false).await;
    let is_lost = ran.as_ref().is_err_and(|error| !error.is_unreachable());
    if is_lost {
        // The retry is idempotent: the node repeats its response, unless it has dropped the transaction.
        ran = open.stream.run(&mut session.client, &commit, false).await;
    }
    notice.dismiss();
    match ran {
        Ok(BatchOutcome::Done(_)) => Ok(()),
        // A deferred foreign key is violated. SQLite lets the user fix that and commit again.
        Ok(BatchOutcome::Failed(_, Failure { text, is_open: true, .. })) if open.stage == Stage::Typed => {
            *session.script.transaction() = Some(open);
            Err(Error::Sql(format!("{text}; the transaction is still open")))
        }
        Ok(BatchOutcome::Failed(_, Failure { text, is_open, is_refusal, .. })) => {
            if is_open {
                send_rollback(session, open).await;
            }
            // If the first COMMIT got no response, it may have succeeded even though the retry was refused.
            let is_certain = is_open || (is_refusal && !is_lost);
            Err(Error::Sql(with_outcome(text, if is_certain { NOTHING_WRITTEN } else { OUTCOME_UNKNOWN })))
        }
        Ok(BatchOutcome::Unsupported) => Err(unsupported()),
        Err(error) => Err(request_error(error, if is_lost { OUTCOME_UNKNOWN } else { NOTHING_WRITTEN })),
    }
}

/// Ends a transaction without `COMMIT`.
pub(crate) async fn roll_back(session: &mut Session) {
    if let Some(open) = session.script.transaction().take() {
        send_rollback(session, open).await;
    }
}

/// Sends `ROLLBACK`. A failure is ignored, because the node writes nothing without a `COMMIT` anyway.
async fn send_rollback(session: &mut Session, mut open: Transaction) {
    if open.stage.is_on_a_node() {
        let rollback = ["ROLLBACK".into()];
        let _ = tokio::time::timeout(ROLLBACK_TIMEOUT, open.stream.run(&mut session.client, &rollback, false)).await;
    }
}

/// Sends `BEGIN` unless that was done. Returns false if there is no transaction, or if the node lacks interactive
/// transactions.
async fn begin(session: &mut Session) -> Result<bool, Error> {
    match session.script.stage() {
        Some(Stage::Buffered) if session.settings.recovery_point.is_some() => {
            *session.script.transaction() = None;
            return Err(time_travel::refused());
        }
        Some(Stage::Buffered) => {}
        stage => return Ok(stage.is_some_and(Stage::is_on_a_node)),
    }
    let begin = match session.script.transaction().as_ref().map(|open| open.mode).unwrap_or_default() {
        BeginMode::Deferred => "BEGIN",
        BeginMode::Immediate => "BEGIN IMMEDIATE",
        BeginMode::Concurrent => "BEGIN CONCURRENT",
        BeginMode::Readonly => "BEGIN TRANSACTION READONLY",
    };
    let stage = match send(session, &[begin.into()], false).await? {
        BatchOutcome::Done(_) if session.is_typed() => Stage::Typed,
        BatchOutcome::Done(_) => Stage::Script,
        BatchOutcome::Failed(_, failure) if failure.is_refusal => {
            return Err(Error::Request(format!("{}; the transaction didn't begin", failure.text)));
        }
        // The server has no interactive transactions, as with rqlite.
        BatchOutcome::Failed(..) | BatchOutcome::Unsupported => Stage::BufferedUntilCommit,
    };
    set_stage(session, stage);
    Ok(stage.is_on_a_node())
}

fn set_stage(session: &mut Session, stage: Stage) {
    if let Some(open) = session.script.transaction() {
        open.stage = stage;
    }
}

/// Takes the buffered statements and their positions. If one of them can't run, none does.
fn take_buffered(session: &mut Session) -> Result<(Vec<String>, Vec<Option<ScriptLine>>), Error> {
    let taken = session.script.transaction().as_mut().map_or(Ok(Vec::new()), Transaction::take);
    let is_needed =
        |it: &BufferedStatement| if it.position.is_some() { affects_cluster(&it.statement) } else { Ok(true) };
    let taken = taken.and_then(|buffered| {
        let needed = buffered.into_iter().filter_map(|it| is_needed(&it).map(|is| is.then_some(it)).transpose());
        needed.map(|it| it.map(|it| (it.statement, it.position))).collect()
    });
    if taken.is_err() {
        set_stage(session, Stage::Aborted);
    }
    taken
}

/// Returns how many of the statements are sent together.
fn batch_length(statements: &[String], is_timed: bool) -> usize {
    let mut bytes = 0;
    let fits = |statement: &&String| {
        bytes += statement.len();
        bytes <= BYTES_MAX
    };
    let count_max = if is_timed { 1 } else { STATEMENTS_MAX };
    statements.iter().take(count_max).take_while(fits).count().max(1)
}

async fn run(session: &mut Session, statement: &str, blob_array: bool) -> Result<Spool, Error> {
    match send(session, &[statement.into()], blob_array).await? {
        BatchOutcome::Done(results) => Ok(results),
        BatchOutcome::Failed(_, failure) => Err(statement_error(session, failure, statement).await),
        BatchOutcome::Unsupported => Err(unsupported()),
    }
}

/// Sends statements to the node that has the transaction.
async fn send(session: &mut Session, statements: &[Statement<'_>], blob_array: bool) -> Result<BatchOutcome, Error> {
    let Session { client, script, .. } = session;
    let open = script.transaction().get_or_insert_default();
    // The transaction stays aborted if there is no response, or if Ctrl-C drops this future.
    let stage = std::mem::replace(&mut open.stage, Stage::Aborted);
    let notice = InterruptNotice(Some(NOTHING_WRITTEN));
    let ran = open.stream.run(client, statements, blob_array).await;
    notice.dismiss();
    if let Ok(BatchOutcome::Done(_) | BatchOutcome::Failed(_, Failure { is_open: true, .. })) = ran {
        open.stage = stage;
    }
    ran.map_err(|error| request_error(error, NOTHING_WRITTEN))
}

/// Adds the transaction's outcome to the error of a request, in place of what the error says about a single write.
fn request_error(error: Error, outcome: &'static str) -> Error {
    match error {
        Error::OutcomeUnknown(source) => Error::Transaction { source, outcome },
        error => Error::Transaction { source: error.into(), outcome },
    }
}

/// Returns the error for a failed statement. At a terminal, the transaction stays open and continues without the
/// statement, as in sqlite3. In a script, the whole transaction is rolled back.
async fn statement_error(session: &mut Session, failure: Failure, statement: &str) -> Error {
    let text = explained(failure.text, &[statement.to_string()]);
    if failure.is_open && session.script.stage() == Some(Stage::Typed) {
        return Error::Sql(text);
    }
    if failure.is_open {
        let _ = send(session, &["ROLLBACK".into()], false).await;
        set_stage(session, Stage::Aborted);
    }
    Error::Sql(with_outcome(text, NOTHING_WRITTEN))
}

fn unsupported() -> Error {
    Error::Unexpected("the node no longer supports interactive transactions".into())
}
