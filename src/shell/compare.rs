//! `.compare`, and `.restore` without a file: shows how the database differs from an earlier one, and takes data back from there.

use std::path::Path;

use chrono::Local;
use hyper::StatusCode;
use serde::Deserialize;
use serde_json::Value;
use url::form_urlencoded;

use super::client::{Answer, Request, ResponseTimeout, accepted};
use super::confirm::confirm_by_word;
use super::error::Error;
use super::moment::Past;
use super::names;
use super::past;
use super::query_string::escape;
use super::session::Session;
use super::upload::{Source, warn};
use rqlite_base::escape;
use rqlite_base::sql::identifier;

/// What the user types before data is replaced.
const WORD: &str = "restore";

/// What a restore would change.
#[derive(Deserialize)]
struct Comparison {
    /// About how long a restore takes.
    seconds: Option<f64>,
    #[serde(default)]
    schema: Vec<Part>,
    #[serde(default)]
    tables: Vec<Table>,
}

/// A part of the schema.
#[derive(Deserialize)]
struct Part {
    r#type: String,
    name: String,
    change: String,
}

/// Numbers of rows that a restore adds, removes, changes, and leaves as they are because somebody has changed them since.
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
    /// The row as it is, if it has changed.
    now: Option<Vec<Value>>,
}

#[derive(Deserialize)]
struct Restored {
    /// The request that takes the restore back. `None`: it has changed nothing.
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

/// What to compare with, or to take back.
struct Wanted {
    /// For the query string.
    parameters: String,
    /// Describes it for people.
    description: String,
}

impl Wanted {
    /// Parses `--write INDEX`, or the names of tables. They may follow `--at MOMENT`, `--file FILE` or `--backup NAME`, or are about the
    /// moment of `.at`. The node opens a file or a backup now.
    async fn of(session: &mut Session, argument: Option<&str>) -> Result<Wanted, Error> {
        let (write, argument) = names::option(argument.unwrap_or_default(), "--write");
        if let Some(write) = write {
            return Ok(Wanted {
                parameters: format!("write={}", escape(&write)),
                description: format!("write {write}"),
            });
        }
        let (past, tables) = match ["--at", "--file", "--backup"].map(|name| names::option(argument, name)) {
            [(Some(moment), tables), ..] => (Some(Past::parse(&moment, &Local::now())?), tables),
            [_, (Some(file), tables), _] => {
                let source = Source::open(Path::new(&file)).await?;
                let answer = source.send(session, "db/open", Some("application/octet-stream")).await?;
                (Some(opened(answer, file).await?), tables)
            }
            [.., (Some(backup), tables)] => {
                let request = Request::post(format!("db/open?backup={}", escape(&backup)));
                let answer = session.client.send(Request { patience: ResponseTimeout::Unlimited, ..request }).await?;
                (Some(opened(answer, backup).await?), tables)
            }
            _ => (session.settings.past.clone(), argument),
        };
        let missing = || Error::Usage("choose a moment first, as in .at 14:02, or a write, as in --write 57".into());
        let past = past.ok_or_else(missing)?;
        let tables = names::list(tables);
        let parameters = tables.iter().map(|table| format!("&table={}", escape(table))).collect::<String>();
        let what = if tables.is_empty() { "the database".into() } else { tables.join(", ") };
        Ok(Wanted { parameters: past.parameter() + &parameters, description: format!("{what} from {}", past.label) })
    }
}

/// Returns the moment that stands for the file or the backup `name`.
async fn opened(answer: Answer, name: String) -> Result<Past, Error> {
    if answer.status == StatusCode::NOT_FOUND {
        return Err(Error::Usage("this node is too old to compare with a file".into()));
    }
    let Opened { at, backup, warnings } = parse(&accepted(answer).await?.collect().await?)?;
    warn(&warnings);
    Ok(Past { moment: at, label: escape::line(&backup.unwrap_or(name)).into_owned() })
}

pub(crate) async fn compare(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let wanted = Wanted::of(session, argument).await?;
    show(session, &wanted).await.map(drop)
}

/// Takes data back from the past, as one write.
pub(crate) async fn restore(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    session.refuse_in_transaction(".restore")?;
    let wanted = Wanted::of(session, argument).await?;
    if !show(session, &wanted).await? {
        return Ok(());
    }
    if session.manner.asks {
        confirm_by_word(&format!("This changes the database of {}.", session.client.host()), WORD)?;
    }
    let request = Request::post(format!("db/restore?{}", wanted.parameters));
    let request = Request { patience: ResponseTimeout::Unlimited, ..request };
    let body = accepted(session.client.send(request).await?).await?.collect().await?;
    let Restored { undo, tables } = parse(&body)?;
    // The next query is to show what has become of it.
    session.settings.past = None;
    let tables = tables.iter().map(|table| format!("  {}\n", table.describe())).collect::<String>();
    session.print(&format!("Restored.\n{tables}{}", undo.as_deref().map(offer).unwrap_or_default()))
}

/// Returns the command that does the same as the request `undo`, such as `/db/restore?write=57`.
fn offer(undo: &str) -> String {
    let mut parameters = form_urlencoded::parse(undo.split_once('?').unwrap_or_default().1.as_bytes());
    let Some((name, value)) = parameters.next() else { return String::new() };
    let tables: Vec<_> = parameters.map(|(_, table)| identifier(&table)).collect();
    format!(
        "To take this back: {}\n",
        escape::line(format!(".restore --{name} {value} {}", tables.join(",")).trim_end())
    )
}

/// Shows what a restore would change. Returns whether it would change anything.
async fn show(session: &mut Session, wanted: &Wanted) -> Result<bool, Error> {
    let answer = past::send(session, || Request::get(format!("db/compare?{}", wanted.parameters))).await?;
    if answer.status == StatusCode::NOT_FOUND {
        return Err(Error::Usage("this node is too old to compare with the past".into()));
    }
    let comparison: Comparison = parse(&accepted(answer).await?.collect().await?)?;
    let lines = comparison.describe();
    match lines.is_empty() {
        true => session.print(&format!("A restore of {} would change nothing\n", wanted.description))?,
        false => {
            let seconds = comparison.seconds.map_or_else(String::new, |seconds| format!(", in about {seconds:.0} s"));
            session.print(&format!("A restore of {} would change{seconds}:\n{lines}", wanted.description))?;
        }
    }
    Ok(!lines.is_empty())
}

fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Error> {
    serde_json::from_slice(body).map_err(|error| Error::Unexpected(error.to_string()))
}

impl Comparison {
    /// Returns a line for each difference, or an empty text.
    fn describe(&self) -> String {
        let mut lines = String::new();
        for Part { r#type, name, change } in &self.schema {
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
        let comparison: Comparison = parse(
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
        let same: Comparison = parse(br#"{"at":"x/8","tables":[{"name":"same"}]}"#).unwrap();
        assert_eq!(same.describe(), "");
        assert_eq!(offer("/db/restore?write=57"), "To take this back: .restore --write 57\n");
        assert_eq!(offer("/db/restore?at=9f2c/56"), "To take this back: .restore --at 9f2c/56\n");
        assert_eq!(
            offer("/db/restore?at=file/7&table=a&table=b%20c"),
            "To take this back: .restore --at file/7 \"a\",\"b c\"\n"
        );
    }
}
