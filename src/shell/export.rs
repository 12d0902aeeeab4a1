//! The command `.export`, which writes a table or the result of a query to a file.

use std::io::{self, BufWriter, Write};
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use rusqlite::types::ValueRef;

use super::csv::{Csv, Quotes};
use super::error::Error;
use super::measure::Measure;
use super::names;
use super::render::Writer;
use super::results::{Sink, Value};
use super::session::Session;
use super::settings::{Mode, Settings};
use super::sql::query;
use super::target_file::TargetFile;
use rqlite_base::escape::cell;
use rqlite_base::sql::{Class, classify, identifier};
use rqlite_storage::db::dump::write_value;

/// Formats by the extension of the file.
const FORMATS: &[(&str, Mode)] = &[
    ("csv", Mode::Csv),
    ("json", Mode::Json),
    ("jsonl", Mode::JsonLines),
    ("ndjson", Mode::JsonLines),
    ("md", Mode::Markdown),
    ("sql", Mode::Insert),
];

/// The option that escapes texts which a spreadsheet would run as formulas.
const NO_FORMULAS: &str = "--no-formulas ";

pub(crate) async fn export(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let argument = argument.map(str::trim_start);
    let without_option = argument.and_then(|argument| argument.strip_prefix(NO_FORMULAS));
    let has_formulas = without_option.is_none();
    let (name, what) = without_option
        .or(argument)
        .map(names::first)
        .filter(|(_, what)| !what.is_empty())
        .ok_or_else(|| Error::Usage("please specify a file, and a table or a query".into()))?;
    let path = Path::new(&name);
    let extension = names::extension(path);
    let (_, mode) = FORMATS.iter().find(|(known, _)| *known == extension).ok_or_else(|| {
        let known: Vec<&str> = FORMATS.iter().map(|(extension, _)| *extension).collect();
        Error::Usage(format!("the format depends on the file's name: it must end with one of {}", known.join(", ")))
    })?;
    let is_query = classify(what) == Class::Select;
    // The line break ends a comment.
    let table = (!is_query).then(|| names::only(what));
    let source = table.as_deref().map_or_else(|| format!("({}\n)", what.trim_end_matches([';', ' '])), identifier);
    let file = TargetFile::create(path)?;

    // An empty field is NULL in most programs, and in `.import`.
    let null = session.settings.null.clone().or_else(|| (*mode == Mode::Csv).then(String::new));
    let table = table.or_else(|| session.settings.table.clone());
    let settings = Settings { mode: *mode, null, table, timer: false, widths: Vec::new(), ..session.settings.clone() };
    let mut columns = Columns::default();
    query(session, &settings, &format!("SELECT * FROM {source} LIMIT 0")).await?.parse(&mut columns)?;
    let values: Vec<String> = columns.names.iter().map(|name| exact(name)).collect();
    let sql = format!("SELECT {} FROM {source}", values.join(", "));
    let mut spool = query(session, &settings, &sql).await?;
    let mut measure = Measure::new(&settings);
    let mut inexact = false;
    session.parse(&mut spool, &mut AsJson { sink: &mut measure, has_formulas, inexact: &mut inexact })?;
    let rows = measure.rows();
    let mut out = BufWriter::new(file);
    match mode {
        Mode::Insert => {
            let table = identifier(settings.table.as_deref().unwrap_or("table"));
            let start = format!("INSERT INTO {table}({}) VALUES(", columns.names.join(","));
            session.parse(&mut spool, &mut Inserts { out: &mut out, start })?;
        }
        Mode::Csv => {
            let mut quotes = Quotes::new(&settings, &columns.types);
            session.parse(&mut spool, &mut AsJson { sink: &mut quotes, has_formulas, inexact: &mut inexact })?;
            let sink = &mut Csv { out: &mut out, quotes };
            session.parse(&mut spool, &mut AsJson { sink, has_formulas, inexact: &mut inexact })?;
        }
        _ => {
            let sink = &mut Writer::new(&mut out, None, measure).in_order();
            session.parse(&mut spool, &mut AsJson { sink, has_formulas, inexact: &mut inexact })?;
        }
    }
    if inexact && *mode != Mode::Insert {
        eprintln!(
            "Warning: BLOBs are written as base64, and come back only into a BLOB column; texts that aren't UTF-8 are changed. A \
             .sql file keeps both"
        );
    }
    out.flush()?;
    out.into_inner().map_err(|error| error.into_error())?.finish()?;
    session.print(&format!("{rows} {} exported\n", if rows == 1 { "row" } else { "rows" }))
}

/// Returns an expression for the exact value of a column. JSON can't hold all texts and numbers, and a node changes the
/// values of dates, booleans and some BLOBs. So a text comes as `T` and its bytes in hexadecimal digits, and everything
/// else as SQL.
fn exact(column: &str) -> String {
    format!("CASE typeof({column}) WHEN 'text' THEN 'T' || hex({column}) ELSE quote({column}) END AS {column}")
}

/// A value that [`exact`] has encoded.
enum Exact {
    Text(Vec<u8>),
    Blob(Vec<u8>),
    /// A number or NULL, as SQL.
    Other(String),
}

impl From<&Value> for Exact {
    fn from(value: &Value) -> Exact {
        let text = value.text();
        let digits = |from: usize, to: usize| {
            let pairs = text.as_bytes()[from..to].chunks(2).map(|pair| std::str::from_utf8(pair).unwrap_or_default());
            pairs.map(|pair| u8::from_str_radix(pair, 16).unwrap_or_default()).collect()
        };
        match text.as_bytes().first() {
            Some(b'T') => Exact::Text(digits(1, text.len())),
            Some(b'X') => Exact::Blob(digits(2, text.len() - 1)),
            _ => Exact::Other(text),
        }
    }
}

/// Writes rows as `INSERT` statements.
struct Inserts<'a> {
    out: &'a mut dyn Write,
    start: String,
}

impl Sink for Inserts<'_> {
    fn row(&mut self, row: &[Value]) -> io::Result<()> {
        let mut line = self.start.clone().into_bytes();
        for (n, value) in row.iter().enumerate() {
            if n > 0 {
                line.push(b',');
            }
            match Exact::from(value) {
                // A script has to be UTF-8.
                Exact::Text(text) if std::str::from_utf8(&text).is_err() => {
                    line.extend(b"CAST(");
                    write_value(ValueRef::Blob(&text), &mut line);
                    line.extend(b" AS TEXT)");
                }
                Exact::Text(text) => write_value(ValueRef::Text(&text), &mut line),
                Exact::Blob(blob) => write_value(ValueRef::Blob(&blob), &mut line),
                Exact::Other(sql) => line.extend(sql.bytes()),
            }
        }
        line.extend(b");\n");
        self.out.write_all(&line)
    }
}

/// Passes the values on as a node would send them if their columns had no types: a BLOB is base64.
struct AsJson<'a> {
    sink: &'a mut dyn Sink,
    /// Whether a text may be a formula for a spreadsheet.
    has_formulas: bool,
    /// Is set if a value can't be written as it is.
    inexact: &'a mut bool,
}

impl Sink for AsJson<'_> {
    fn columns(&mut self, columns: &[Value]) -> io::Result<()> {
        if self.has_formulas {
            return self.sink.columns(columns);
        }
        let columns: Vec<Value> = columns.iter().map(|name| Value::string(&cell(&name.text()))).collect();
        self.sink.columns(&columns)
    }

    fn row(&mut self, row: &[Value]) -> io::Result<()> {
        let row: Vec<Exact> = row.iter().map(Exact::from).collect();
        let is_inexact = |value: &Exact| match value {
            Exact::Text(text) => std::str::from_utf8(text).is_err(),
            value => matches!(value, Exact::Blob(_)),
        };
        *self.inexact |= row.iter().any(is_inexact);
        let json = |value| match value {
            Exact::Text(text) if self.has_formulas => Value::string(&String::from_utf8_lossy(&text)),
            Exact::Text(text) => Value::string(&cell(&String::from_utf8_lossy(&text))),
            Exact::Blob(blob) => Value::string(&BASE64_STANDARD.encode(blob)),
            Exact::Other(sql) => Value::number(&sql),
        };
        self.sink.row(&row.into_iter().map(json).collect::<Vec<_>>())
    }

    fn end(&mut self, seconds: Option<f64>) -> io::Result<()> {
        self.sink.end(seconds)
    }
}

/// The quoted names of a result's columns, and their types.
#[derive(Default)]
struct Columns {
    names: Vec<String>,
    types: Vec<String>,
}

impl Sink for Columns {
    fn columns(&mut self, names: &[Value]) -> io::Result<()> {
        self.names = names.iter().map(|name| identifier(&name.text())).collect();
        Ok(())
    }

    fn types(&mut self, types: &[String]) {
        self.types = types.into();
    }
}
