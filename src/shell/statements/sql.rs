//! Runs SQL from the prompt or from a file, and shows the schema.

use std::io::{self, Write};

use hyper::StatusCode;

use crate::connection::client::{Request, accepted};
use crate::connection::query_string::escape;
use crate::connection::results::{Names, Sink, Spool, Value, Written};
use crate::error::Error;
use crate::names;
use crate::node_error::NodeError;
use crate::output::explain::explained;
use crate::past::recovery_point::RecoveryPoint;
use crate::past::time_travel;
use crate::session::Session;
use crate::settings::{Consistency, Settings, shows_bytes};
use crate::statements::runnable::Runnable;
use crate::statements::script::{affects_cluster, is_read};
use crate::statements::transaction;
use rqlite_base::sql::flag::switched_to;
use rqlite_base::sql::{Class, Verb, classify, literal, words};

/// A caveat for the message that a failed transaction wrote nothing. It is added if the transaction was sent to
/// /db/request.
const RQLITE_COMMITS_THE_REST: &str =
    ", unless the node runs rqlite, which commits the other statements if one doesn't compile";

/// Sends statements, and shows their results.
pub(crate) async fn run(session: &mut Session, runnable: Runnable) -> Result<(), Error> {
    let (mut statements, is_transaction) = match runnable {
        Runnable::Statement(statement) => {
            if !session.sources.is_empty() && !affects_cluster(&statement)? {
                return Ok(());
            }
            refuse_counts(&statement)?;
            (vec![statement], false)
        }
        Runnable::Discarded(count) => {
            notice!("The node has not seen what came before ROLLBACK (statements: {count}).");
            return Ok(());
        }
        Runnable::Read(statement, buffered) => {
            if transaction::open_on_node(session).await? {
                return transaction::run_and_show(session, &statement).await;
            }
            if buffered > 0 {
                notice!("This doesn't show the changes of the transaction: they happen at COMMIT.");
            }
            (vec![statement], false)
        }
        Runnable::Transaction(statements) => {
            let statements = without_no_ops(session, statements)?;
            // SQLite ignores this pragma in a transaction, but a node would run a lone one outside of it.
            if statements.is_empty() || matches!(&statements[..], [only] if switched_to(only).is_some()) {
                return Ok(());
            }
            (statements, true)
        }
        Runnable::Flush => return transaction::flush(session).await,
        Runnable::Commit => return transaction::commit(session).await,
        Runnable::Rollback => {
            transaction::roll_back(session).await;
            return Ok(());
        }
        // A script has already got the error that aborted its transaction.
        Runnable::Refused if !session.is_typed() => return Ok(()),
        Runnable::Refused => {
            let why = match session.script.stage() {
                Some(_) => "the transaction was rolled back, so this didn't run; type ROLLBACK, and begin again",
                None => "there is nothing to commit: the transaction was rolled back; run it again",
            };
            return Err(Error::Usage(why.into()));
        }
    };
    if session.settings.recovery_point.is_some() {
        if is_transaction {
            return Err(time_travel::refused());
        }
        let parameters = parameters(&session.settings, None).join("&");
        return time_travel::run(session, statements.swap_remove(0), &parameters).await;
    }
    if !session.sources.is_empty() && statements.iter().any(|statement| switched_to(statement) == Some(false)) {
        note_foreign_keys(session).await?;
    }
    // In a transaction, rqlite's /db/request skips a statement that doesn't compile, and commits the others. Its
    // /db/execute rolls back instead, but doesn't return the rows of queries. A transaction that only writes is
    // therefore sent to /db/execute.
    let may_read = |statement: &String| is_read(statement) || matches!(classify(statement), Class::Pragma(_));
    let executes = session.settings.force_writes || (is_transaction && !statements.iter().any(may_read));
    let endpoint = if executes { "db/execute" } else { "db/request" };
    let mut query_string = parameters(&session.settings, None);
    if is_transaction {
        query_string.push("transaction=".into());
    }
    let path = format!("{endpoint}?{}", query_string.join("&"));
    let body = serde_json::to_string(&statements).expect("a list of strings can be written as JSON");
    let mut response = session.client.send(Request::post(path).body(body.clone())).await?;
    if response.status == StatusCode::UNAUTHORIZED && !is_transaction && is_read(&statements[0]) {
        // This user may only have the permission to query, so the statement is tried as a query.
        response =
            session.client.send(Request::post(format!("db/query?{}", query_string.join("&"))).body(body)).await?;
    }
    let mut spool = Spool::take(accepted(response).await?).await?;
    session.show(&mut spool, &statements).map_err(|error| match error {
        Error::Sql(text) if is_transaction => {
            let mut before = Count(0);
            // This pass stops at the same error, and thereby counts the statements before it.
            let _ = spool.parse(&mut before);
            let text = format!("{text} in statement {}", before.0 + 1);
            let exception = if executes { "" } else { RQLITE_COMMITS_THE_REST };
            Error::Sql(explained(text, &statements) + "; nothing of the transaction was written" + exception)
        }
        Error::Sql(text) => Error::Sql(explained(text, &statements)),
        Error::Request(text) => Error::Request(match NodeError::of(&text) {
            NodeError::DisallowedPragma => explained(text, &statements),
            NodeError::NoLeader => {
                text + " (the cluster may be electing a leader; nothing was written, so try again in a few seconds)"
            }
            _ => text,
        }),
        error => error,
    })
}

/// Leaves out the statements of a script that have no effect on a cluster.
fn without_no_ops(session: &Session, mut statements: Vec<String>) -> Result<Vec<String>, Error> {
    if !session.sources.is_empty() {
        let are_needed = statements.iter().map(|statement| affects_cluster(statement));
        let mut are_needed = are_needed.collect::<Result<Vec<_>, _>>()?.into_iter();
        statements.retain(|_| are_needed.next() == Some(true));
    }
    Ok(statements)
}

/// Fails if a statement calls `last_insert_rowid()`, `changes()` or `total_changes()` outside of a transaction. Each
/// statement is sent as a separate request, so these functions would return 0, and a script would silently continue
/// with that wrong value.
fn refuse_counts(statement: &str) -> Result<(), Error> {
    // A trigger calls the function when it fires, not now.
    if matches!(classify(statement), Class::Write(Verb::Create, _)) {
        return Ok(());
    }
    let called = words(statement).zip(words(statement).skip(1)).filter(|(_, next)| next.is("("));
    let mut names = called.filter_map(|(function, _)| Some(function.name()?.to_ascii_lowercase()));
    match names.find(|name| ["last_insert_rowid", "changes", "total_changes"].contains(&name.as_str())) {
        Some(name) => Err(Error::Usage(format!(
            "{name}() would be 0 here; write BEGIN before the INSERT, and COMMIT after this statement"
        ))),
        None => Ok(()),
    }
}

/// Records that a script switches off foreign keys. Dumps begin with that pragma, and expect its effect to end with
/// their connection. Here it applies to the whole cluster, so [`end_source`] switches foreign keys on again.
async fn note_foreign_keys(session: &mut Session) -> Result<(), Error> {
    let settings = session.settings.clone();
    let mut state = Names::default();
    query(session, &settings, "PRAGMA foreign_keys").await?.parse(&mut state)?;
    if let Some(source) = session.sources.last_mut() {
        source.had_foreign_keys |= state.0 == ["1"];
    }
    Ok(())
}

/// Ends the innermost script.
pub(crate) async fn end_source(session: &mut Session) -> Result<(), Error> {
    if session.sources.pop().is_some_and(|source| source.had_foreign_keys) {
        let body = r#"["PRAGMA foreign_keys=ON"]"#;
        accepted(session.client.send(Request::post("db/execute").body(body)).await?).await?.collect().await?;
        notice!("Foreign keys are enforced again, as before the script.");
    }
    Ok(())
}

/// Counts the statements that succeeded.
struct Count(usize);

impl Sink for Count {
    fn end(&mut self, _seconds: Option<f64>) -> io::Result<()> {
        self.0 += 1;
        Ok(())
    }

    fn written(&mut self, _written: Written) -> io::Result<()> {
        self.0 += 1;
        Ok(())
    }
}

pub(crate) async fn tables(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let settings = session.settings.clone();
    let like = argument.map_or(String::new(), |pattern| format!(" AND name LIKE {}", literal(&names::only(pattern))));
    let sql = format!("SELECT name FROM sqlite_schema WHERE type IN ('table', 'view'){like} ORDER BY name");
    let mut spool = query(session, &settings, &sql).await?;
    session.show(&mut spool, &[])
}

pub(crate) async fn indexes(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    definitions(session, &format!("type = 'index'{}", of_table(argument))).await
}

pub(crate) async fn schema(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    definitions(session, &format!("true{}", of_table(argument))).await
}

fn of_table(argument: Option<&str>) -> String {
    argument.map_or(String::new(), |table| format!(" AND tbl_name = {} COLLATE NOCASE", literal(&names::only(table))))
}

/// Prints the statements that have created a part of the schema.
async fn definitions(session: &mut Session, which: &str) -> Result<(), Error> {
    let sql = format!("SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL AND {which} ORDER BY rowid");
    let settings = session.settings.clone();
    let mut spool = query(session, &settings, &sql).await?;
    let mut lines = Definitions { out: &mut io::sink(), lines: 0 };
    spool.parse(&mut lines)?;
    let lines = lines.lines;
    session.write(lines, |out| spool.parse(&mut Definitions { out, lines: 0 }))
}

/// Writes the only column of a result as statements.
struct Definitions<'a> {
    out: &'a mut dyn Write,
    lines: usize,
}

impl Sink for Definitions<'_> {
    fn row(&mut self, row: &[Value]) -> io::Result<()> {
        let text = row[0].text();
        self.lines += text.lines().count();
        writeln!(self.out, "{text};")
    }
}

/// Sends a query, which belongs to the open transaction if there is one.
pub(crate) async fn query(session: &mut Session, settings: &Settings, sql: &str) -> Result<Spool, Error> {
    match transaction::query(session, settings, sql).await? {
        Some(results) => Ok(results),
        None => query_outside_transaction(session, settings, sql).await,
    }
}

/// Sends a query that doesn't see the open transaction.
pub(crate) async fn query_outside_transaction(
    session: &mut Session,
    settings: &Settings,
    sql: &str,
) -> Result<Spool, Error> {
    let query_string = parameters(settings, Some(sql)).join("&");
    let request = || Request::get(format!("db/query?{query_string}"));
    let response = match settings.recovery_point {
        Some(_) => time_travel::send(session, request).await?,
        None => session.client.send(request()).await?,
    };
    Spool::take(accepted(response).await?).await
}

/// Returns the parameters for the settings, sorted by name. `weak` is the server's default, so it is left out.
fn parameters(settings: &Settings, sql: Option<&str>) -> Vec<String> {
    let mut parameters: Vec<String> = settings.recovery_point.iter().map(RecoveryPoint::parameter).collect();
    if shows_bytes(settings) {
        parameters.push("blob_array=".to_string());
    }
    if settings.consistency != Consistency::Weak {
        parameters.push(format!("level={}", settings.consistency.name()));
    }
    if let Some(sql) = sql {
        parameters.push(format!("q={}", escape(sql)));
    }
    parameters.push("stored=".to_string());
    if settings.timer {
        parameters.push("timings=".to_string());
    }
    parameters
}
