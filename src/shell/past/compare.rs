//! Undo. `.compare` shows how the database differs from an earlier state, and `.restore` without a file reverts to that
//! state.

use std::path::Path;

use chrono::Local;
use hyper::StatusCode;
use serde::Deserialize;
use serde_json::Value;
use url::form_urlencoded;

use crate::connection::client::{Request, Response, accepted};
use crate::connection::query_string::escape;
use crate::error::Error;
use crate::files::upload::{Upload, warn};
use crate::names;
use crate::node_error::{Advice, split_advice};
use crate::past::recovery_point::RecoveryPoint;
use crate::past::time_travel;
use crate::session::Session;
use crate::terminal::confirm::confirm_by_word;
use rqlite_base::escape;
use rqlite_base::sql::identifier;

/// The words that confirm an undo, any other `.restore`, and one that leaves some changes in place.
const UNDO: &[&str] = &["undo", "restore"];
const RESTORE: &[&str] = &["restore"];
const PARTIAL: &[&str] = &["partial"];

/// The options that narrow a range of writes, each with the word for it in a description.
const NARROWING: [(&str, &str); 3] = [("text", "with"), ("user", "by"), ("address", "from")];

/// Maximum number of rows that are listed for a table because they can't be reverted.
const KEPT_ROWS_MAX: usize = 20;

/// What a restore would change.
#[derive(Deserialize)]
struct Comparison {
    /// Estimated duration of the restore.
    seconds: Option<f64>,
    refusal: Option<String>,
    kept_schema: Option<KeptSchema>,
    #[serde(default)]
    schema: Vec<SchemaChange>,
    #[serde(default)]
    tables: Vec<Table>,
}

/// Changes of the schema that can't be reverted.
#[derive(Deserialize)]
struct KeptSchema {
    reason: String,
    changes: Vec<SchemaChange>,
}

#[derive(Deserialize)]
struct SchemaChange {
    r#type: String,
    name: String,
    change: String,
}

/// Numbers of rows that a restore adds, removes, changes, and keeps as they are.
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
    #[serde(default)]
    kept_rows: Vec<Sample>,
}

/// A row that differs.
#[derive(Deserialize)]
struct Sample {
    change: String,
    row: Vec<Value>,
    /// The current row, if it has changed.
    now: Option<Vec<Value>>,
    /// Why the row can't be reverted. `None` if it can.
    reason: Option<String>,
}

#[derive(Deserialize)]
struct Restored {
    /// The request that undoes the restore. `None`: the restore changed nothing.
    undo: Option<String>,
    kept_schema: Option<KeptSchema>,
    #[serde(default)]
    schema: Vec<SchemaChange>,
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
    /// The operation and its target in words, as the beginning of a sentence.
    description: String,
    confirmation: &'static [&'static str],
}

impl RestoreTarget {
    /// Parses the names of tables, if there are any. They may follow `--write INDEX`, `--at POINT`, `--file FILE` or
    /// `--backup NAME`; the default is the recovery point of `.at`. A file or a backup is opened on the node right
    /// away. `--beside NAME` and the filters of a range may stand anywhere.
    async fn parse(session: &mut Session, argument: &str) -> Result<RestoreTarget, Error> {
        let mut argument = argument.to_string();
        let mut options = Vec::new();
        for (name, word) in NARROWING.into_iter().chain([("beside", "as")]) {
            let option = format!("--{name}");
            let (first, rest) = split_at_option(&argument, &option);
            let (value, rest) = names::option(rest, &option);
            options.extend(value.map(|value| (name, word, value)));
            argument = format!("{first} {rest}");
        }
        let is_beside = options.iter().any(|(name, ..)| *name == "beside");
        let mut target = Self::parse_source(session, argument.trim(), is_beside).await?;
        options.into_iter().for_each(|(name, word, value)| target.add(&(name, word), &value));
        Ok(target)
    }

    fn add(&mut self, (name, word): &(&str, &str), value: &str) {
        self.parameters += &format!("&{name}={}", escape(value));
        self.description += &format!(" {word} {value}");
    }

    async fn parse_source(session: &mut Session, argument: &str, is_beside: bool) -> Result<RestoreTarget, Error> {
        let parameters =
            |tables: &[String]| tables.iter().map(|table| format!("&table={}", escape(table))).collect::<String>();
        let (write, argument) = names::option(argument, "--write");
        if let Some(write) = write {
            let tables = names::list(argument);
            let writes = if write.contains("..") { format!("all writes {write}") } else { format!("write {write}") };
            let description = match tables.join(", ") {
                names if names.is_empty() => format!("An undo of {writes}"),
                names if is_beside => format!("A copy of {names} from before {writes}"),
                names => format!("An undo of {writes} in {names}"),
            };
            let parameters = format!("write={}{}", escape(&write), parameters(&tables));
            return Ok(RestoreTarget { parameters, description, confirmation: if is_beside { RESTORE } else { UNDO } });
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
        let what = if tables.is_empty() { "the database".into() } else { tables.join(", ") };
        let description = if is_beside {
            format!("A copy of {what} from {}", point.label)
        } else {
            format!("A rollback of {what} to {}", point.label)
        };
        Ok(RestoreTarget { parameters: point.parameter() + &parameters(&tables), description, confirmation: RESTORE })
    }
}

/// Splits an argument before the word `option`, or at its end.
fn split_at_option<'a>(argument: &'a str, option: &str) -> (&'a str, &'a str) {
    let is_word = |at: &usize| {
        let before = argument[..*at].chars().next_back();
        let after = argument[at + option.len()..].chars().next();
        before.is_none_or(char::is_whitespace) && after.is_none_or(|next| next.is_whitespace() || next == '=')
    };
    argument.split_at(argument.match_indices(option).map(|(at, _)| at).find(is_word).unwrap_or(argument.len()))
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
    let target = RestoreTarget::parse(session, argument.unwrap_or_default()).await?;
    let comparison = show(session, &target).await?;
    comparison.refusal.map_or(Ok(()), |why| session.print(&format!("It would be refused: {}\n", for_shell(&why))))
}

/// Restores earlier data, as one write. By default it reverts everything or nothing. With `--partial`, or if the user
/// confirms it at the prompt, data that was changed again later stays as it is, and the rest is reverted. That consent
/// also covers changes that are made while the user reads the comparison.
pub(crate) async fn restore(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    session.refuse_in_transaction(".restore")?;
    let (argument, allows_part) = without_partial(argument.unwrap_or_default());
    let target = RestoreTarget::parse(session, &argument).await?;
    restore_target(session, target, allows_part).await
}

/// Like [`restore`], for a write or a range that `filters` may narrow. `rest` has the other arguments.
pub(super) async fn restore_writes(
    session: &mut Session,
    writes: &str,
    filters: Vec<(&str, String)>,
    rest: &str,
) -> Result<(), Error> {
    let (rest, allows_part) = without_partial(rest);
    let mut target = RestoreTarget::parse(session, &format!("--write {writes} {rest}")).await?;
    for (name, value) in filters {
        let unfit = || Error::Usage(format!("--{name} searches for a write, so it doesn't go with the number of one"));
        target.add(NARROWING.iter().find(|(option, _)| *option == name).ok_or_else(unfit)?, &value);
    }
    restore_target(session, target, allows_part).await
}

/// Removes `--partial` from an argument, and says whether it was there.
fn without_partial(argument: &str) -> (String, bool) {
    let (first, rest) = split_at_option(argument, "--partial");
    (format!("{first} {}", rest.trim_start_matches("--partial")), !rest.is_empty())
}

async fn restore_target(session: &mut Session, target: RestoreTarget, allows_part: bool) -> Result<(), Error> {
    let comparison = show(session, &target).await?;
    let refuse = |why: &str| Err(Error::Request(format!("nothing was changed: {why}")));
    let staying = staying(&comparison.tables, comparison.kept_schema.is_some());
    let changes_something = !comparison.schema.is_empty() || comparison.tables.iter().any(Table::changes);
    let warning = format!("This changes the database of {}.", session.client.host());
    match (&comparison.refusal, &staying) {
        (Some(why), _) => return refuse(&for_shell(why)),
        (None, None) if !changes_something => return Ok(()),
        (None, _) if !changes_something => return refuse(&format!("no row can go back. {WAY_OUT}")),
        (None, None) if session.behaviour.confirms => confirm_by_word(&warning, target.confirmation)?,
        (None, Some(staying)) if session.behaviour.confirms => {
            confirm_by_word(&format!("{warning} {staying}, and neither can what changes meanwhile."), PARTIAL)?
        }
        (None, Some(staying)) if !allows_part => {
            return refuse(&format!("{staying}. With --partial, the others go back. {WAY_OUT}"));
        }
        (None, _) => {}
    }
    // `complete` is the default, but not on a node of release 0.5.0.
    let rule = if allows_part || staying.is_some() { "&partial" } else { "&complete" };
    let request = Request::post(format!("db/restore?{}{rule}", target.parameters)).without_timeout();
    let Restored { undo, kept_schema, schema, tables } = match accepted(session.client.send(request).await?).await {
        Err(Error::Request(refusal)) => {
            return Err(Error::Request(match split_advice(&refusal) {
                (why, Some(Advice::Compare)) => format!("{}. With --partial, the others go back", escape::line(why)),
                (_, Some(Advice::RestoreBeside)) => for_shell(&refusal),
                (_, None) => refusal,
            }));
        }
        response => response?.json().await?,
    };
    // Time travel ends, so that the next query shows the result of the restore.
    session.settings.recovery_point = None;
    let is_partial = kept_schema.is_some() || tables.iter().any(|table| table.kept > 0);
    let lines = describe(&schema, kept_schema.as_ref(), &tables);
    match (undo, is_partial) {
        (None, false) => session.print("Nothing was left to change\n"),
        (None, true) => refuse("no row can go back any more"),
        (Some(undo), false) => session.print(&format!("Done.\n{lines}{}", undo_hint(&undo))),
        (Some(undo), true) => session.print(&format!("Done in part.\n{lines}{}", undo_hint(&undo))),
    }
}

const WAY_OUT: &str = "Any table can still be restored beside the present one: add TABLE --beside OTHER_NAME";

/// Replaces the advice at the end of a node's refusal, which is written for the HTTP API, by the advice for the shell.
fn for_shell(refusal: &str) -> String {
    let (why, _) = split_advice(refusal);
    format!("{}. {WAY_OUT}", escape::line(why))
}

/// Describes what can't be reverted. Returns `None` if everything can.
fn staying(tables: &[Table], has_kept_schema: bool) -> Option<String> {
    let what = match (tables.iter().map(|table| table.kept).sum::<u64>(), has_kept_schema) {
        (0, false) => return None,
        (0, true) => "The schema".into(),
        (1, false) => "1 row".into(),
        (count, false) => format!("{count} rows"),
        (count, true) => format!("The schema and {count} of the rows"),
    };
    Some(format!("{what} can't go back"))
}

/// Returns the command that does the same as the request `undo`, such as `/db/restore?write=57`.
fn undo_hint(undo: &str) -> String {
    let mut parameters = form_urlencoded::parse(undo.split_once('?').unwrap_or_default().1.as_bytes());
    let Some((name, value)) = parameters.next() else { return String::new() };
    let tables: Vec<_> = parameters.map(|(_, table)| identifier(&table)).collect();
    let command = if name == "write" { ".undo".to_string() } else { format!(".restore --{name}") };
    format!("To undo this: {}\n", escape::line(format!("{command} {value} {}", tables.join(",")).trim_end()))
}

/// Shows what a restore would change.
async fn show(session: &mut Session, target: &RestoreTarget) -> Result<Comparison, Error> {
    let response = time_travel::send(session, || Request::get(format!("db/compare?{}", target.parameters))).await?;
    if response.status == StatusCode::NOT_FOUND {
        return Err(Error::TooOld("comparisons with a recovery point"));
    }
    let comparison: Comparison = accepted(response).await?.json().await?;
    let lines = comparison.describe();
    if lines.is_empty() {
        session.print(&format!("{} would change nothing\n", target.description))?;
        return Ok(comparison);
    }
    let seconds = comparison.seconds.map_or_else(String::new, |seconds| format!(", in about {seconds:.0} s"));
    session.print(&format!("{} would change{seconds}:\n{lines}", target.description))?;
    Ok(comparison)
}

impl Comparison {
    /// Returns a line for each difference, or an empty text.
    fn describe(&self) -> String {
        describe(&self.schema, self.kept_schema.as_ref(), &self.tables)
    }
}

/// Returns the lines for what a restore changes, and for what it leaves as it is.
fn describe(schema: &[SchemaChange], kept_schema: Option<&KeptSchema>, tables: &[Table]) -> String {
    let mut lines: String = schema.iter().map(SchemaChange::describe).collect();
    if let Some(KeptSchema { reason, changes }) = kept_schema {
        let names = changes.iter().map(|change| format!("{} {}", change.r#type, change.name)).collect::<Vec<_>>();
        lines += &format!("  ! {}\n", escape::line(&format!("{}: left as it is, because {reason}", names.join(", "))));
    }
    for table in tables.iter().filter(|table| table.changes() || table.kept > 0) {
        lines += &format!("  {}\n", table.describe());
        let kept = &table.kept_rows[..table.kept_rows.len().min(KEPT_ROWS_MAX)];
        table.samples.iter().chain(kept).for_each(|row| lines += &format!("    {}\n", row.describe(&table.columns)));
        if let more @ 1.. = table.kept.saturating_sub(kept.len() as u64) {
            lines += &format!("    ! and {more} more\n");
        }
    }
    lines
}

impl SchemaChange {
    fn describe(&self) -> String {
        format!("  {} {}: {}\n", self.r#type, escape::line(&self.name), self.change)
    }
}

impl Table {
    fn changes(&self) -> bool {
        self.added + self.removed + self.changed > 0
    }

    fn describe(&self) -> String {
        let counts = [
            (self.added, "added"),
            (self.removed, "removed"),
            (self.changed, "changed"),
            (self.kept, "left as they are"),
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
        let not = match sign {
            '+' => "not added",
            '-' => "not removed",
            _ => "not changed",
        };
        match &self.reason {
            Some(reason) => format!("! {}{now}: {not}, because {}", row(columns, &self.row), escape::line(reason)),
            None => format!("{sign} {}{now}", row(columns, &self.row)),
        }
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
        assert_eq!(undo_hint("/db/restore?write=57"), "To undo this: .undo 57\n");
        assert_eq!(undo_hint("/db/restore?at=9f2c/56"), "To undo this: .restore --at 9f2c/56\n");
        assert_eq!(
            undo_hint("/db/restore?at=file/7&table=a&table=b%20c"),
            "To undo this: .restore --at file/7 \"a\",\"b c\"\n"
        );
    }
}
