//! The commands `.restore` and `.boot`, which send a file to the node.
//!
//! Text is sent unchanged. (rqlite appends `PRAGMA foreign_keys=..` to SQL text. This breaks a text that doesn't end in
//! a semicolon, and turns enforcement off.) The node checks a file before it replaces anything, so a file that is
//! refused does no harm.

use std::path::Path;

use hyper::StatusCode;

use crate::connection::client::Request;
use crate::connection::query_string::escape;
use crate::connection::results::Writes;
use crate::error::Error;
use crate::files::upload::{Upload, loaded, place, warn};
use crate::names;
use crate::output::explain::explained;
use crate::past::compare;
use crate::session::Session;
use crate::terminal::confirm::confirm;

pub(crate) async fn restore(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    // After `.at`, the argument names tables.
    let option = argument.and_then(|argument| argument.split_whitespace().next());
    if session.settings.recovery_point.is_some()
        || matches!(
            option,
            Some(
                "--at"
                    | "--write"
                    | "--file"
                    | "--backup"
                    | "--partial"
                    | "--beside"
                    | "--text"
                    | "--user"
                    | "--address"
            )
        )
    {
        return compare::restore(session, argument).await;
    }
    let missing = || Error::Usage("please specify an input file to restore from".into());
    let argument = argument.ok_or_else(missing)?;
    session.refuse_in_transaction(".restore")?;
    let (encoding, name) = names::option(argument, "--encoding");
    let name = names::database_file(name);
    if !name.contains(['.', '/', '-']) && !Path::new(&name).exists() {
        let hint = "To roll back a table: .restore --at TIME TABLE. To undo a write: .undo INDEX";
        return Err(Error::Usage(format!("open {name}: no such file or directory. {hint}")));
    }
    let upload = Upload::open(Path::new(&name)).await?;
    if upload.length == 0 {
        return Err(Error::Usage(format!("{name} is empty: nothing to restore")));
    }
    // SQL text doesn't replace the database; it adds to it.
    if upload.is_database {
        ask_before_replacing(session).await?;
    }
    let content_type = if upload.is_database { "application/octet-stream" } else { "text/plain" };
    let parameter = encoding.map_or(String::new(), |encoding| format!("?encoding={}", escape(&encoding)));
    let response = upload.send(session, &format!("db/load{parameter}"), Some(content_type)).await?;
    let loaded = loaded(response).await?;
    warn(&loaded.warnings);
    session.print(&describe(loaded, &name)?)
}

pub(crate) async fn boot(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let name = argument.ok_or_else(|| Error::Usage("please specify an input file to boot with".into()))?;
    session.refuse_in_transaction(".boot")?;
    session.refuse_in_time_travel(".boot")?;
    let name = names::only(name);
    let upload = match Upload::open(Path::new(&name)).await {
        Ok(upload) if upload.is_database => upload,
        Ok(_) | Err(Error::File { .. } | Error::Input(_) | Error::Output(_)) => {
            return Err(Error::Usage(format!("{name} is not a valid SQLite file")));
        }
        Err(error) => return Err(error),
    };
    ask_before_replacing(session).await?;
    let response = upload.send(session, "boot", None).await?;
    match response.status {
        StatusCode::OK => {
            // Without warnings, the response is empty.
            warn(&response.json().await.map(|booted: Writes| booted.warnings).unwrap_or_default());
            session.print("Node booted successfully.\n")
        }
        StatusCode::UNAUTHORIZED => Err(Error::Unauthorized),
        _ => Err(response.into_error("boot failed, status code:", ", ").await),
    }
}

async fn ask_before_replacing(session: &mut Session) -> Result<(), Error> {
    if session.behaviour.confirms && !is_empty(session).await {
        confirm(&format!("This replaces the whole database of {}. Continue?", session.client.host()))?;
    }
    Ok(())
}

/// Whether the leader's database is known to have no schema. A user who may load, but not query, can't find that out.
async fn is_empty(session: &mut Session) -> bool {
    let request = Request::get(format!("db/query?q={}", escape("SELECT count(*) FROM sqlite_schema")));
    let Ok(Ok(body)) = session.client.fetch(request).await else { return false };
    serde_json::from_slice::<serde_json::Value>(&body).is_ok_and(|answer| answer["results"][0]["values"][0][0] == 0)
}

/// Describes the response to a load. It has one result for SQL text, and none for a database file.
fn describe(loaded: Writes, name: &str) -> Result<String, Error> {
    let errors = loaded.results.iter().filter_map(|write| write.error.clone());
    if let Some(error) = errors.chain(loaded.error).next() {
        let place = loaded.lines.map(|lines| place(name, Some(&lines)) + ": ").unwrap_or_default();
        return Err(Error::Sql(place + &explained(error, &[])));
    }
    let mut text = String::new();
    for write in loaded.results {
        if write.last_insert_id != 0 {
            text.push_str(&format!("last inserted ID: {}\n", write.last_insert_id));
        }
        if write.rows_affected != 0 {
            text.push_str(&format!("rows affected: {}\n", write.rows_affected));
        }
    }
    text.push_str("Database restored successfully.\n");
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::{Writes, describe};

    #[test]
    fn answers_to_a_load() {
        check(r#"{"results":[]}"#, "Database restored successfully.\n");
        check(r#"{"results":[{}]}"#, "Database restored successfully.\n");
        check(
            r#"{"results":[{"last_insert_id":2,"rows_affected":2}]}"#,
            "last inserted ID: 2\nrows affected: 2\nDatabase restored successfully.\n",
        );
        check(r#"{"results":[{"error":"table lt already exists"}]}"#, "table lt already exists");
        check(r#"{"results":[],"error":"not leader"}"#, "not leader");

        #[track_caller]
        fn check(json: &str, want: &str) {
            let loaded: Writes = serde_json::from_str(json).unwrap();
            assert_eq!(describe(loaded, "a.sql").unwrap_or_else(|error| error.to_string()), want);
        }
    }
}
