//! Transactions that a node keeps open, so that statements are answered before `COMMIT`.
//!
//! ```text
//! at a terminal   BEGIN ─► node    DELETE ─► node    SELECT ─► node    COMMIT ─► node
//! in a script     BEGIN            INSERT, INSERT    SELECT ─► node: BEGIN, INSERT, INSERT, SELECT
//!                 BEGIN            INSERT, INSERT                      COMMIT ─► node: one request
//! ```
//!
//! Nothing is written before `COMMIT`. So whatever breaks off before it leaves nothing behind, and says so. What follows up to
//! `COMMIT` or `ROLLBACK` is then refused, because it must not run by itself.

use std::time::Duration;

use super::error::Error;
use super::explain::explained;
use super::hrana::{Failure, Ran, Statement};
use super::past;
use super::pending::{Stage, Transaction, Waiting};
use super::results::Spool;
use super::script::is_for_sqlite;
use super::session::Session;
use super::settings::{Settings, shows_bytes};
use super::source::Place;

/// Number of statements and bytes that a script sends at once.
const STATEMENTS_MAX: usize = 1000;
const BYTES_MAX: usize = 1 << 20;

/// How long the shell tries to tell the node that it ends. Without that, the node forgets the transaction a few minutes later.
const PATIENCE: Duration = Duration::from_secs(1);

/// What has become of a transaction.
const NOTHING: &str = "nothing of the transaction was written";
const UNCLEAR: &str = "the transaction was written as a whole, or not at all";

/// How a node ends its message if it doesn't have the transaction. The shell knows whether it has sent a COMMIT.
const GONE: &str = "; run it again, unless you have sent its COMMIT";

/// How a node says that a transaction is too large for it.
const TOO_MUCH: &str = "the transaction changes too much at once";

/// Runs what was typed in a transaction. From now on, errors don't end it.
pub(crate) async fn answer(session: &mut Session) -> Result<(), Error> {
    if begin(session).await? {
        set_stage(session, Stage::Typed);
        steps(session).await?;
    }
    Ok(())
}

/// Makes sure that a node has the open transaction, with the statements so far. Returns false if there is none, or if the node
/// can't keep it.
pub(crate) async fn reach(session: &mut Session) -> Result<bool, Error> {
    let is_new = session.script.stage() == Some(Stage::Waiting);
    if begin(session).await? && is_new && session.script.stage() == Some(Stage::Script) {
        run_waiting(session, TooLarge::Waits).await?;
    }
    Ok(session.script.stage().is_some_and(Stage::is_on_a_node))
}

/// Runs what waits, and then a statement. Prints the results.
pub(crate) async fn step(session: &mut Session, statement: &str) -> Result<(), Error> {
    steps(session).await?;
    let blob_array = shows_bytes(&session.settings);
    let mut results = run(session, statement, blob_array).await?;
    session.show(&mut results, &[statement.to_string()])
}

/// Runs the statements that wait. Those of a script all succeed, or it gets only the error.
pub(crate) async fn steps(session: &mut Session) -> Result<(), Error> {
    run_waiting(session, TooLarge::Fails).await
}

/// What becomes of a transaction that is too large for a node to keep it open.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TooLarge {
    Fails,
    /// Its statements wait until `COMMIT`.
    Waits,
}

async fn run_waiting(session: &mut Session, too_large: TooLarge) -> Result<(), Error> {
    let (statements, places) = take(session)?;
    let blob_array = shows_bytes(&session.settings);
    let (mut at, mut results) = (0, Vec::new());
    while at < statements.len() {
        let portion = &statements[at..at + portion(&statements[at..], session.settings.timer)];
        let sent: Vec<Statement> = portion.iter().map(|statement| statement.as_str().into()).collect();
        let (ran, failure) = match send(session, &sent, blob_array).await? {
            Ran::Done(ran) => (ran, None),
            Ran::Failed(ran, failure) => (ran, Some(failure)),
            Ran::Unknown => return Err(unknown()),
        };
        if too_large == TooLarge::Waits && failure.as_ref().is_some_and(|failure| failure.text.contains(TOO_MUCH)) {
            drop(results);
            set_stage(session, Stage::Alone);
            if let Some(open) = session.script.transaction() {
                open.put_back(statements, places);
            }
            return Ok(());
        }
        let done = failure.as_ref().map_or(portion.len(), |failure| failure.step);
        results.push((ran, &portion[..done]));
        at += done;
        if session.script.stage() == Some(Stage::Typed) {
            show(session, &mut results)?;
        }
        if let Some(failure) = failure {
            let error = failed(session, failure, &statements[at]).await;
            let place = places[at].clone();
            let goes_on = session.script.stage() == Some(Stage::Typed) && place.is_some();
            if !goes_on {
                session.failed_at = place;
                return Err(error);
            }
            // The rest of a file runs all the same, as in sqlite3.
            session.report_at(place, error)?;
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
    steps(session).await?;
    send(session, &["SAVEPOINT rqlite".into()], false).await?;
    for (chunk, sent) in statements.chunks(STATEMENTS_MAX).enumerate() {
        let Ran::Failed(_, failure) = send(session, sent, false).await? else { continue };
        let at = chunk * STATEMENTS_MAX + failure.step;
        if failure.is_open {
            send(session, &["ROLLBACK TO rqlite".into(), "RELEASE rqlite".into()], false).await?;
        }
        return Ok(Some((at, failed(session, failure, "").await.to_string())));
    }
    send(session, &["RELEASE rqlite".into()], false).await?;
    Ok(None)
}

/// Runs a query of the shell itself. `None`: there is no transaction that a node keeps open.
pub(crate) async fn query(session: &mut Session, settings: &Settings, sql: &str) -> Result<Option<Spool>, Error> {
    if !reach(session).await? {
        return Ok(None);
    }
    steps(session).await?;
    run(session, sql, shows_bytes(settings)).await.map(Some)
}

pub(crate) async fn commit(session: &mut Session) -> Result<(), Error> {
    if let Err(error) = steps(session).await {
        // This was its COMMIT.
        session.script.transaction().take_if(|open| open.stage == Stage::Undone);
        return Err(error);
    }
    let Some(mut open) = session.script.transaction().take() else { return Ok(()) };
    let mut told = Told(UNCLEAR);
    let commit = ["COMMIT".into()];
    let mut ran = open.stream.run(&mut session.client, &commit, false).await;
    let is_lost = ran.as_ref().is_err_and(|error| !matches!(error, Error::Unreachable(_) | Error::NoHost));
    if is_lost {
        // The node gives the same answer again, unless it has forgotten the transaction.
        ran = open.stream.run(&mut session.client, &commit, false).await;
    }
    told.0 = "";
    match ran {
        Ok(Ran::Done(_)) => Ok(()),
        // A foreign key is violated. SQLite lets the user mend that.
        Ok(Ran::Failed(_, Failure { text, is_open: true, .. })) if open.stage == Stage::Typed => {
            *session.script.transaction() = Some(open);
            Err(Error::Sql(format!("{text}; the transaction is still open")))
        }
        Ok(Ran::Failed(_, Failure { text, is_open, is_refusal, .. })) => {
            if is_open {
                leave(session, open).await;
            }
            // A refusal of the second request says nothing about the first one.
            let is_certain = is_open || (is_refusal && !is_lost);
            Err(Error::Sql(with(text, if is_certain { NOTHING } else { UNCLEAR })))
        }
        Ok(Ran::Unknown) => Err(unknown()),
        Err(error) => Err(Error::Transport(with(cause(error), if is_lost { UNCLEAR } else { NOTHING }))),
    }
}

/// Ends a transaction without `COMMIT`.
pub(crate) async fn roll_back(session: &mut Session) {
    if let Some(open) = session.script.transaction().take() {
        leave(session, open).await;
    }
}

/// Tells the node that a transaction has ended. If it doesn't get to know this, nothing is written either.
async fn leave(session: &mut Session, mut open: Transaction) {
    if open.stage.is_on_a_node() {
        let rollback = ["ROLLBACK".into()];
        let _ = tokio::time::timeout(PATIENCE, open.stream.run(&mut session.client, &rollback, false)).await;
    }
}

/// Makes sure that a node has the open transaction. Returns false if there is none, or if the node doesn't know such.
async fn begin(session: &mut Session) -> Result<bool, Error> {
    match session.script.stage() {
        Some(Stage::Waiting) if session.settings.past.is_some() => {
            *session.script.transaction() = None;
            return Err(past::refused());
        }
        Some(Stage::Waiting) => {}
        stage => return Ok(stage.is_some_and(Stage::is_on_a_node)),
    }
    let stage = match send(session, &["BEGIN".into()], false).await? {
        Ran::Done(_) if session.is_typed() => Stage::Typed,
        Ran::Done(_) => Stage::Script,
        Ran::Failed(_, failure) if failure.is_refusal => {
            return Err(Error::Request(format!("{}; the transaction didn't begin", failure.text)));
        }
        // Another node of the cluster is too old.
        Ran::Failed(..) | Ran::Unknown => Stage::Alone,
    };
    set_stage(session, stage);
    Ok(stage.is_on_a_node())
}

fn set_stage(session: &mut Session, stage: Stage) {
    if let Some(open) = session.script.transaction() {
        open.stage = stage;
    }
}

/// Takes the statements that wait, and their places. If one of them can't run, none does.
fn take(session: &mut Session) -> Result<(Vec<String>, Vec<Option<Place>>), Error> {
    let taken = session.script.transaction().as_mut().map_or(Ok(Vec::new()), Transaction::take);
    let is_needed = |it: &Waiting| if it.place.is_some() { is_for_sqlite(&it.statement) } else { Ok(true) };
    let taken = taken.and_then(|waiting| {
        let needed = waiting.into_iter().filter_map(|it| is_needed(&it).map(|is| is.then_some(it)).transpose());
        needed.map(|it| it.map(|it| (it.statement, it.place))).collect()
    });
    if taken.is_err() {
        set_stage(session, Stage::Undone);
    }
    taken
}

/// Returns how many of the statements are sent together.
fn portion(statements: &[String], is_timed: bool) -> usize {
    let mut bytes = 0;
    let fits = |statement: &&String| {
        bytes += statement.len();
        bytes <= BYTES_MAX
    };
    let most = if is_timed { 1 } else { STATEMENTS_MAX };
    statements.iter().take(most).take_while(fits).count().max(1)
}

async fn run(session: &mut Session, statement: &str, blob_array: bool) -> Result<Spool, Error> {
    match send(session, &[statement.into()], blob_array).await? {
        Ran::Done(results) => Ok(results),
        Ran::Failed(_, failure) => Err(failed(session, failure, statement).await),
        Ran::Unknown => Err(unknown()),
    }
}

/// Sends statements to the node that has the transaction.
async fn send(session: &mut Session, statements: &[Statement<'_>], blob_array: bool) -> Result<Ran, Error> {
    let Session { client, script, .. } = session;
    let open = script.transaction().get_or_insert_default();
    // This is so if there is no answer, or if Ctrl-C ends the waiting for it.
    let stage = std::mem::replace(&mut open.stage, Stage::Undone);
    let mut told = Told(NOTHING);
    let ran = open.stream.run(client, statements, blob_array).await;
    told.0 = "";
    if let Ok(Ran::Done(_) | Ran::Failed(_, Failure { is_open: true, .. })) = ran {
        open.stage = stage;
    }
    ran.map_err(|error| Error::Transport(with(cause(error), NOTHING)))
}

/// Returns the message of an error, without what it says of single writes.
fn cause(error: Error) -> String {
    match error {
        Error::Unknown(error) => error.to_string(),
        error => error.to_string(),
    }
}

/// Describes why a statement has failed. At a terminal, the transaction goes on without it, as in sqlite3. A script gets all of
/// its transaction or nothing.
async fn failed(session: &mut Session, failure: Failure, statement: &str) -> Error {
    let text = explained(failure.text, &[statement.to_string()]);
    if failure.is_open && session.script.stage() == Some(Stage::Typed) {
        return Error::Sql(text);
    }
    if failure.is_open {
        let _ = send(session, &["ROLLBACK".into()], false).await;
        set_stage(session, Stage::Undone);
    }
    Error::Sql(with(text, NOTHING))
}

/// Adds what has become of the transaction to a message, unless the node has said it.
fn with(text: String, outcome: &str) -> String {
    let text = text.replace(GONE, "");
    if text.contains("nothing was written") { text } else { format!("{text}; {outcome}") }
}

fn unknown() -> Error {
    Error::Unexpected("the node no longer knows transactions".into())
}

/// Prints what has become of the transaction if the user doesn't wait for an answer.
struct Told(&'static str);

impl Drop for Told {
    fn drop(&mut self) {
        if !self.0.is_empty() {
            eprintln!("interrupted; {}", self.0);
        }
    }
}
