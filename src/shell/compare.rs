//! Undo. `.compare` shows how the database differs from an earlier state, and `.restore` without a file reverts to that
//! state.

use std::path::Path;

use chrono::Local;
use hyper::StatusCode;
use serde::Deserialize;
use serde_json::Value;
use url::form_urlencoded;

use super::client::{Request, Response, accepted};
use super::confirm::confirm_by_word;
use super::error::Error;
use super::names;
use super::query_string::escape;
use super::recovery_point::RecoveryPoint;
use super::session::Session;
use super::time_travel;
use super::upload::{Upload, warn};
use rqlite_base::escape;
use rqlite_base::sql::identifier;

/// What the user types before data is replaced.
const CONFIRMATION: &str = "restore";

/// What a restore would change.
#[derive(Deserialize)]
struct Comparison {
    /// Estimated duration of the restore.
    seconds: Option<f64>,
    #[serde(default)]
    schema: Vec<SchemaChange>,
    #[serde(default)]
    tables: Vec<Table>,
}

#[derive(Deserialize)]
struct SchemaChange {
    r#type: String,
    name: String,
    change: String,
}

/// Numbers of rows that a restore adds, removes, changes, and keeps because a later write has changed them.
#[derive(Deserialize)]
struct Table {
    name: String,
    #[serde(default)]
    added: u64,
    #[serde(default)]
    removed: u64,
    #[serde(default)]
    changed: u64,
    #[serde(default)]
    kept: u64,
    #[serde(default)]
    columns: Vec<String>,
    #[serde(default)]
    samples: Vec<Sample>,
}

/// A row that differs.
#[derive(Deserialize)]
struct Sample {
    change: String,
    row: Vec<Value>,
    /// The current row, if it has changed.
    now: Option<Vec<Value>>,
}

#[derive(Deserialize)]
struct Restored {
    /// The request that undoes the restore. `None`: the restore changed nothing.
    undo: Option<String>,
    #[serde(default)]
    tables: Vec<Table>,
}

#[derive(Deserialize)]
struct Opened {
    at: String,
    /// Describes an automatic backup.
    backup: Option<String>,
    #[serde(default)]
    warnings: Vec<String>,
}

/// What to compare with, or to restore.
struct RestoreTarget {
    /// The target as a query string.
    parameters: String,
    /// The target in words.
    description: String,
}

impl RestoreTarget {
    /// Parses `--write INDEX`, or the names of tables. The names may follow `--at POINT`, `--file FILE` or `--backup NAME`;
    /// the default is the recovery point of `.at`. A file or a backup is opened on the node right away.
    async fn parse(session: &mut Session, argument: Option<&str>) -> Result<RestoreTarget, Error> {
        let (write, argument) = names::option(argument.unwrap_or_default(), "--write");
        if let Some(write) = write {
            let parameters = format!("write={}", escape(&write));
            return Ok(RestoreTarget { parameters, description: format!("write {write}") });
        }
        let (point, tables) = match ["--at", "--file", "--backup"].map(|name| names::option(argument, name)) {
            [(Some(at), tables), ..] => (Some(RecoveryPoint::parse(&at, &Local::now())?), tables),
            [_, (Some(file), tables), _] => {
                let upload = Upload::open(Path::new(&file)).await?;
                let response = upload.send(session, "db/open", Some("application/octet-stream")).await?;
                (Some(opened(response, file).await?), tables)
            }
            [.., (Some(backup), tables)] => {
                let request = Request::post(format!("db/open?backup={}", escape(&backup)));
                let response = session.client.send(request.without_timeout()).await?;
                (Some(opened(response, backup).await?), tables)
            }
            _ => (session.settings.recovery_point.clone(), argument),
        };
        let missing =
            || Error::Usage("choose a recovery point first, as in .at 14:02, or a write, as in --write 57".into());
        let point = point.ok_or_else(missing)?;
        let tables = names::list(tables);
        let parameters = tables.iter().map(|table| format!("&table={}", escape(table))).collect::<String>();
        let what = if tables.is_empty() { "the database".into() } else { tables.join(", ") };
        Ok(RestoreTarget {
            parameters: point.parameter() + &parameters,
            description: format!("{what} from {}", point.label),
        })
    }
}

/// Returns the recovery point that the node has assigned to the file or the backup `name`.
async fn opened(response: Response, name: String) -> Result<RecoveryPoint, Error> {
    if response.status == StatusCode::NOT_FOUND {
        return Err(Error::TooOld("comparisons with a file"));
    }
    let Opened { at, backup, warnings } = accepted(response).await?.json().await?;
    warn(&warnings);
    Ok(RecoveryPoint { value: at, label: escape::line(&backup.unwrap_or(name)).into_owned() })
}

pub(crate) async fn compare(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let target = RestoreTarget::parse(session, argument).await?;
    show(session, &target).await.map(drop)
}

/// Restores earlier data, as one write.
pub(crate) async fn restore(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    session.refuse_in_transaction(".restore")?;
    let target = RestoreTarget::parse(session, argument).await?;
    if !show(session, &target).await? {
        return Ok(());
    }
    if session.behaviour.confirms {
        confirm_by_word(&format!("This changes the database of {}.", session.client.host()), CONFIRMATION)?;
    }
    let request = Request::post(format!("db/restore?{}", target.parameters)).without_timeout();
    let Restored { undo, tables } = accepted(session.client.send(request).await?).await?.json().await?;
    // Time travel ends, so that the next query shows the result of the restore.
    session.settings.recovery_point = None;
    let tables = tables.iter().map(|table| format!("  {}\n", table.describe())).collect::<String>();
    session.print(&format!("Restored.\n{tables}{}", undo.as_deref().map(undo_hint).unwrap_or_default()))
}

/// Returns the command that does the same as the request `undo`, such as `/db/restore?write=57`.
fn undo_hint(undo: &str) -> String {
    let mut parameters = form_urlencoded::parse(undo.split_once('?').unwrap_or_default().1.as_bytes());
    let Some((name, value)) = parameters.next() else { return String::new() };
    let tables: Vec<_> = parameters.map(|(_, table)| identifier(&table)).collect();
    format!("To undo this: {}\n", escape::line(format!(".restore --{name} {value} {}", tables.join(",")).trim_end()))
}

/// Shows what a restore would change. Returns whether it would change anything.
async fn show(session: &mut Session, target: &RestoreTarget) -> Result<bool, Error> {
    let response = time_travel::send(session, || Request::get(format!("db/compare?{}", target.parameters))).await?;
    if response.status == StatusCode::NOT_FOUND {
        return Err(Error::TooOld("comparisons with a recovery point"));
    }
    let comparison: Comparison = accepted(response).await?.json().await?;
    let lines = comparison.describe();
    if lines.is_empty() {
        session.print(&format!("A restore of {} would change nothing\n", target.description))?;
        return Ok(false);
    }
    let seconds = comparison.seconds.map_or_else(String::new, |seconds| format!(", in about {seconds:.0} s"));
    session.print(&format!("A restore of {} would change{seconds}:\n{lines}", target.description))?;
    Ok(true)
}

impl Comparison {
    /// Returns a line for each difference, or an empty text.
    fn describe(&self) -> String {
        let mut lines = String::new();
        for SchemaChange { r#type, name, change } in &self.schema {
            lines += &format!("  {} {}: {}\n", r#type, escape::line(name), change);
        }
        for table in self.tables.iter().filter(|table| table.differs()) {
            lines += &format!("  {}\n", table.describe());
            table.samples.iter().for_each(|sample| lines += &format!("    {}\n", sample.describe(&table.columns)));
        }
        lines
    }
}

impl Table {
    fn differs(&self) -> bool {
        self.added + self.removed + self.changed + self.kept > 0
    }

    fn describe(&self) -> String {
        let counts = [
            (self.added, "added"),
            (self.removed, "removed"),
            (self.changed, "changed"),
            (self.kept, "left alone, because they were changed since"),
        ];
        let counts = counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}"));
        let counts = counts.collect::<Vec<_>>().join(", ");
        format!("{}: rows {}", escape::line(&self.name), if counts.is_empty() { "unchanged" } else { &counts })
    }
}

impl Sample {
    fn describe(&self, columns: &[String]) -> String {
        let sign = match self.change.as_str() {
            "added" => '+',
            "removed" => '-',
            _ => '~',
        };
        let now = self.now.as_ref().map_or_else(String::new, |now| format!("  (now {})", row(columns, now)));
        format!("{sign} {}{now}", row(columns, &self.row))
    }
}

/// Returns a row in one line.
fn row(columns: &[String], values: &[Value]) -> String {
    let value = |value: &Value| match value {
        Value::Null => "NULL".into(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let values = columns.iter().zip(values).map(|(column, it)| format!("{column}={}", value(it))).collect::<Vec<_>>();
    escape::line(&values.join(" ")).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparisons_are_described() {
        let comparison: Comparison = serde_json::from_slice(
            br#"{"at":"x/8","time":"2026-12-21T14:03:00Z","seconds":3,"schema":[{"type":"index","name":"i","change":"added"}],
            "tables":[{"name":"orders","added":2,"removed":0,"changed":1,"kept":0,"columns":["id","customer"],"samples":[
            {"change":"added","row":[1,"Ada\n"]},{"change":"changed","row":[2,null],"now":[2,1.5]}]},{"name":"same"}]}"#,
        )
        .unwrap();
        insta::assert_snapshot!(comparison.describe(), @r"
          index i: added
          orders: rows 2 added, 1 changed
            + id=1 customer=Ada\n
            ~ id=2 customer=NULL  (now id=2 customer=1.5)
        ");
        let same: Comparison = serde_json::from_slice(br#"{"at":"x/8","tables":[{"name":"same"}]}"#).unwrap();
        assert_eq!(same.describe(), "");
        assert_eq!(undo_hint("/db/restore?write=57"), "To undo this: .restore --write 57\n");
        assert_eq!(undo_hint("/db/restore?at=9f2c/56"), "To undo this: .restore --at 9f2c/56\n");
        assert_eq!(
            undo_hint("/db/restore?at=file/7&table=a&table=b%20c"),
            "To undo this: .restore --at file/7 \"a\",\"b c\"\n"
        );
    }
}
