//! The command `.import`, which writes the table in a file to a table of the database. All rows are written, or none.
//!
//! [`Table`] reads the file. Nothing is sent before the whole file is parsed. A small table is sent as one transaction
//! with a statement for each row. That doesn't need the permission `load`, and also works inside an open transaction. A
//! large table is sent to `/db/load` as SQL text, which goes through the log in chunks. Either way, the node's response
//! tells which row has failed.

use std::fs::File;
use std::io::{BufWriter, IsTerminal, Seek};
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::connection::client::{Request, accepted};
use crate::connection::hrana::Statement;
use crate::connection::results::{Names, Writes};
use crate::error::Error;
use crate::files::source_file::{self, temporary};
use crate::files::upload::{Upload, loaded, place};
use crate::names;
use crate::session::Session;
use crate::statements::sql::query;
use crate::statements::transaction;
use crate::terminal::interrupt::InterruptNotice;
use rqlite_base::escape;
use rqlite_base::sql::{literal, words};
use rqlite_import::table::sql::write_list;
use rqlite_import::table::{Limits, Options, Table, Target, Value as Stored, separator};

/// Number of bytes up to which all rows are sent in one request.
const REQUEST_MAX: usize = 16 << 20;

/// What to import, and to which table.
#[derive(Debug)]
struct Arguments {
    file: String,
    table: String,
    options: Options,
}

pub(crate) async fn import(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let defaults = Options {
        lacks_names: !session.settings.headers,
        null: session.settings.null.clone().unwrap_or_default(),
        separator: session.separator,
        ..Options::default()
    };
    let Arguments { file: name, table: target, options } = arguments(argument.unwrap_or_default(), defaults)?;
    session.refuse_in_time_travel(".import")?;
    let is_in_transaction = transaction::open_on_node(session).await?;
    if !is_in_transaction {
        session.refuse_in_transaction(".import")?;
    }
    let options = Options { table: columns(session, &target).await?, ..options };
    let may_drop_rows = !options.table.is_empty() && resolves_conflicts(session, &target).await?;
    let path = PathBuf::from(&name);
    let into = target.clone();
    let read = move || {
        let mut table =
            Table::open(source_file::open(&path)?, options, Limits::default()).map_err(Error::file_content(&path))?;
        let rows = Payload::new(&mut table, &into, &path)?;
        Ok::<_, Error>((table, rows))
    };
    let (table, rows) = tokio::task::spawn_blocking(read).await.map_err(std::io::Error::other)??;
    report(&name, &table);
    if may_drop_rows {
        eprint_escaped(&format!("Warning: {target} has ON CONFLICT or a trigger that may ignore or replace rows"));
    }

    let notice = InterruptNotice((!is_in_transaction).then_some("either all rows were imported, or none"));
    let sent = match rows {
        Payload::Request { body, lines } if is_in_transaction => {
            add_to_transaction(session, &body, &lines, &name).await.map(|()| None)
        }
        Payload::Text(_) if is_in_transaction => {
            Err(Error::Usage(format!("{name} is too long for a transaction; type COMMIT or ROLLBACK first")))
        }
        Payload::Request { body, lines } => send(session, body, &lines, &name).await.map(Some),
        Payload::Text(file) => load(session, file, &name, table.keeps_lines(&target)).await.map(|()| None),
    };
    notice.dismiss();
    let count = sent?.filter(|_| may_drop_rows).unwrap_or(table.count);
    session.print(&format!("{count} {} imported\n", if count == 1 { "row" } else { "rows" }))
}

/// Returns the columns of the table `target`; none if it doesn't exist.
async fn columns(session: &mut Session, target: &str) -> Result<Vec<Target>, Error> {
    let sql = format!(
        "SELECT json_array(name, type, \"notnull\", hidden) FROM pragma_table_xinfo({}) WHERE hidden != 1",
        literal(target)
    );
    let column = |json: &String| {
        let (name, kind, not_null, hidden): (_, _, u8, u8) = serde_json::from_str(json).map_err(Error::Json)?;
        Ok(Target { name, kind, is_not_null: not_null != 0, is_generated: hidden != 0 })
    };
    texts(session, &sql).await?.iter().map(column).collect()
}

/// Whether an INSERT into `target` may succeed without adding a row.
async fn resolves_conflicts(session: &mut Session, target: &str) -> Result<bool, Error> {
    let sql =
        format!("SELECT sql FROM sqlite_schema WHERE tbl_name = {} COLLATE NOCASE AND sql NOT NULL", literal(target));
    let resolves = |sql: &String| {
        let words: Vec<_> = words(sql).filter(|word| !word.is("(")).collect();
        words.windows(2).any(|pair| {
            (pair[0].is("CONFLICT") || pair[0].is("RAISE")) && (pair[1].is("IGNORE") || pair[1].is("REPLACE"))
        })
    };
    Ok(texts(session, &sql).await?.iter().any(resolves))
}

async fn texts(session: &mut Session, sql: &str) -> Result<Vec<String>, Error> {
    let settings = session.settings.clone();
    let mut texts = Names::default();
    query(session, &settings, sql).await?.parse(&mut texts)?;
    Ok(texts.0)
}

/// Prints how the file `name` is read.
fn report(name: &str, table: &Table<File>) {
    eprint_escaped(&format!("{name}: {}", table.description));
    table.lines.iter().for_each(|line| eprint_escaped(&format!("  {line}")));
    let columns: Vec<_> =
        table.columns.iter().map(|it| format!("{} {}", it.name, it.kind).trim_end().to_string()).collect();
    eprint_escaped(&format!("  columns: {}", columns.join(", ")));
    for column in &table.columns {
        column.notes.iter().for_each(|note| eprint_escaped(&format!("  {}: {note}", column.name)));
    }
    table.warnings.iter().for_each(|warning| eprint_escaped(&format!("Warning: {name}: {warning}")));
}

/// Prints a message that may contain values from the file. On a terminal, control characters are escaped.
fn eprint_escaped(text: &str) {
    notice!("{}", if std::io::stderr().is_terminal() { escape::screen(text) } else { text.into() });
}

/// Returns how many rows were written.
async fn send(session: &mut Session, body: Vec<u8>, lines: &[u64], name: &str) -> Result<u64, Error> {
    let request = Request::post("db/execute?transaction=").body(body).without_timeout();
    let written: Writes = accepted(session.client.send(request).await?).await?.json().await?;
    let count = written.results.iter().skip(1).filter(|write| write.rows_affected > 0).count() as u64;
    let failed = written.results.into_iter().zip(lines).find_map(|(write, line)| Some((write.error?, line)));
    match (failed, written.error) {
        (Some((why, line)), _) => Err(Error::Sql(format!("{name}:{line}: {why}; nothing was imported"))),
        (None, Some(why)) => Err(Error::Request(format!("{name}: {why}"))),
        (None, None) => Ok(count),
    }
}

/// Runs the statements of a request in the open transaction.
async fn add_to_transaction(session: &mut Session, body: &[u8], lines: &[u64], name: &str) -> Result<(), Error> {
    let rows: Vec<Vec<Value>> = serde_json::from_slice(body).map_err(std::io::Error::from)?;
    let mut statements = Vec::with_capacity(rows.len());
    for mut row in rows.into_iter().map(Vec::into_iter) {
        let sql = row.next().and_then(|sql| sql.as_str().map(String::from));
        let mut statement = Statement::from(sql.unwrap_or_default());
        row.for_each(|value| statement.add(value));
        statements.push(statement);
    }
    match transaction::write(session, &statements).await? {
        Some((at, why)) => Err(Error::Sql(format!("{name}:{}: {why}; nothing was imported", lines[at]))),
        None => Ok(()),
    }
}

/// Sends SQL text. `keeps_lines` says whether its lines are those of the imported file.
async fn load(session: &mut Session, file: File, name: &str, keeps_lines: bool) -> Result<(), Error> {
    let response = Upload::new(file, false)?.send(session, "db/load", Some("text/plain")).await?;
    let written = loaded(response).await?;
    let failed = written.results.into_iter().find_map(|write| write.error);
    let name = place(name, written.lines.as_deref().filter(|_| keeps_lines));
    match (failed, written.error) {
        (Some(why), _) => Err(Error::Sql(format!("{name}: {why}; nothing was imported"))),
        (None, Some(why)) => Err(Error::Request(format!("{name}: {why}"))),
        (None, None) => Ok(()),
    }
}

enum Payload {
    /// A JSON array of statements with their parameters, and the line of the file for each of them.
    Request { body: Vec<u8>, lines: Vec<u64> },
    /// SQL text, if there are too many rows for one request.
    Text(File),
}

impl Payload {
    /// Makes statements of the whole table in the file at `path`.
    fn new(table: &mut Table<File>, target: &str, path: &Path) -> Result<Payload, Error> {
        if let Some(request) = Payload::request(table, target).map_err(Error::file_content(path))? {
            return Ok(request);
        }
        let mut text = BufWriter::new(temporary()?);
        table.write_sql(target, &mut text).map_err(|error| match error {
            rqlite_import::Error::Write(error) => Error::file("write", &std::env::temp_dir())(error),
            error => Error::file_content(path)(error),
        })?;
        let finished = text.into_inner().map_err(std::io::IntoInnerError::into_error);
        let file = finished.and_then(|mut file| file.rewind().map(|()| file));
        file.map(Payload::Text).map_err(Error::file("write", &std::env::temp_dir()))
    }

    /// Returns a request with all rows, or `None` if it would be too large.
    fn request(table: &mut Table<File>, target: &str) -> Result<Option<Payload>, rqlite_import::Error> {
        if table.bytes > REQUEST_MAX as u64 {
            return Ok(None);
        }
        let mut body = b"[[".to_vec();
        write_json(&table.definition(target), &mut body);
        let mut lines = vec![1];
        let mut inserts = table.inserts(target);
        // The INSERT with a parameter for each value, as a JSON string.
        let mut with_parameters = Vec::new();
        table.rows(&mut |line, row| {
            let statement = |start: &str, write: fn(&Stored, &mut Vec<u8>), out: &mut Vec<u8>| {
                let mut sql = start.as_bytes().to_vec();
                write_list(row, &mut sql, write);
                write_json(&String::from_utf8_lossy(&sql), out);
            };
            if !inserts.prepare(row) {
                with_parameters.clear();
                statement(inserts.start(), |_, sql| sql.push(b'?'), &mut with_parameters);
            }
            body.extend(b"],[");
            if row.iter().flatten().all(can_be_parameter) {
                body.extend(&with_parameters);
                row.iter().flatten().for_each(|value| add_parameter(value, &mut body));
            } else {
                statement(inserts.start(), Stored::write_literal, &mut body);
            }
            lines.push(line);
            Ok(body.len() <= REQUEST_MAX)
        })?;
        body.extend(b"]]");
        Ok((body.len() <= REQUEST_MAX).then_some(Payload::Request { body, lines }))
    }
}

fn write_json(value: &impl serde::Serialize, out: &mut Vec<u8>) {
    serde_json::to_writer(out, value).expect("a vector takes everything");
}

/// Whether a value arrives unchanged if it is sent as a JSON parameter. A string such as `x'00ff'` doesn't, because the
/// API takes it for a BLOB.
fn can_be_parameter(value: &Stored) -> bool {
    match value {
        Stored::Null | Stored::Integer(_) => true,
        Stored::Real(real) => real.is_finite(),
        Stored::Text(text) => !(text.trim_start().starts_with(['x', 'X']) && text.trim_end().ends_with('\'')),
        Stored::Blob(_) => false,
    }
}

/// Appends a value that [can be a parameter](can_be_parameter) to a JSON array.
fn add_parameter(value: &Stored, body: &mut Vec<u8>) {
    body.push(b',');
    match value {
        Stored::Null => body.extend(b"null"),
        Stored::Text(text) => write_json(text, body),
        // JSON spells numbers as SQL does.
        number => number.write_literal(body),
    }
}

/// Parses the arguments of `.import`.
fn arguments(argument: &str, options: Options) -> Result<Arguments, Error> {
    let (options, rest) = options.parse(argument)?;
    let missing = || Error::Usage("please specify a file to import, and a table".into());
    let (file, table) = names::last(rest).ok_or_else(missing)?;
    Ok(Arguments { file: names::only(file), table, options })
}

/// The command `.separator`, which sets the field separator for `.import`.
pub(crate) fn set_separator(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    session.separator = match argument.map(str::trim) {
        // The separator is detected again.
        None | Some("" | "auto") => None,
        // `sqlite3` takes a row separator as a second argument. Here the ends of rows are always detected.
        Some(argument) => Some(separator(&names::first(argument).0)?),
    };
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_of_import() {
        check("a.csv t", "a.csv|t|None");
        check("--csv 'a b.csv' \"my table\"", "a b.csv|my table|Some(44)");
        check("--separator tab - t", "-|t|Some(9)");
        check("--quick a.csv t", "unknown option --quick");
        check("a.csv", "please specify a file to import, and a table");
        check("", "please specify a file to import, and a table");

        #[track_caller]
        fn check(argument: &str, want: &str) {
            let got = match arguments(argument, Options::default()) {
                Ok(Arguments { file, table, options }) => format!("{file}|{table}|{:?}", options.separator),
                Err(error) => error.to_string(),
            };
            assert!(got.starts_with(want), "{got}");
        }
    }
}
