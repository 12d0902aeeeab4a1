//! The command `.export`, which writes a table or the result of a query to a file.

mod csv;
mod rows;

use std::io::{self, BufWriter, Write};
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use rusqlite::types::ValueRef;

use self::csv::Quotes;
use self::rows::{Field, Kind, Rows};
use crate::connection::results::{Names, Sink, Value};
use crate::error::Error;
use crate::files::target_file::TargetFile;
use crate::names;
use crate::output::formulas::Formulas;
use crate::output::measure::Measure;
use crate::output::render::Writer;
use crate::session::Session;
use crate::settings::{Mode, Settings};
use crate::statements::sql::query;
use crate::terminal::interrupt::Interrupts;
use rqlite_base::escape;
use rqlite_base::sql::{Class, classify, identifier, literal};
use rqlite_db::dump::write_value;
use rqlite_import::table::quoting::is_for_blobs;

/// Formats by the extension of the file.
const FORMATS: &[(&str, Mode)] = &[
    ("csv", Mode::Csv),
    ("json", Mode::Json),
    ("jsonl", Mode::JsonLines),
    ("ndjson", Mode::JsonLines),
    ("md", Mode::Markdown),
    ("sql", Mode::Insert),
];

/// What the user has asked for, beside the file and the rows.
#[derive(Clone, Copy, Default)]
struct Options {
    /// Whether strings are written exactly, even if a spreadsheet would run them or Markdown would format them.
    is_raw: bool,
    /// Whether the file begins with a byte-order mark. Without one, Excel doesn't read a CSV file as UTF-8.
    has_bom: bool,
    /// Whether BLOBs are written as hex instead of base64.
    has_hex: bool,
}

pub(crate) async fn export(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let (options, rest) = options(argument.unwrap_or_default())?;
    let (name, what) = names::first(rest);
    if what.is_empty() {
        return Err(Error::Usage("please specify a file, and a table or a query".into()));
    }
    let path = Path::new(&name);
    let extension = names::extension(path);
    let &(_, mode) = FORMATS.iter().find(|(known, _)| *known == extension).ok_or_else(|| {
        let known: Vec<&str> = FORMATS.iter().map(|(extension, _)| *extension).collect();
        Error::Usage(format!("the format depends on the file's name: it must end with one of {}", known.join(", ")))
    })?;
    if options.has_bom && mode != Mode::Csv {
        return Err(Error::Usage("--bom is for .csv files".into()));
    }
    let table = (classify(what) != Class::Select).then(|| names::only(what));
    // If the query ends with a `--` comment, the line break keeps the closing parenthesis out of it.
    let source = table.as_deref().map_or_else(|| format!("({}\n)", what.trim_end_matches([';', ' '])), identifier);
    let file = TargetFile::create(path)?;

    // An empty field is NULL in most programs, and in `.import`.
    let null = session.settings.null.clone().or_else(|| (mode == Mode::Csv).then(String::new));
    let target = table.clone().or_else(|| session.settings.table.clone());
    let settings = Settings {
        mode,
        null,
        table: target,
        timer: false,
        widths: Vec::new(),
        keeps_markup: options.is_raw,
        ..session.settings.clone()
    };
    let mut columns = Columns::default();
    query(session, &settings, &format!("SELECT * FROM {source} LIMIT 0")).await?.parse(&mut columns)?;
    if let Some(table) = table.as_ref().filter(|_| mode == Mode::Insert) {
        // SQLite refuses an INSERT that names a generated column.
        let sql = format!("SELECT name FROM pragma_table_xinfo({}) WHERE hidden IN (2, 3)", literal(table));
        let mut generated = Names::default();
        query(session, &settings, &sql).await?.parse(&mut generated)?;
        columns.names.retain(|name| !generated.0.contains(name));
    }
    let mut rows = fetch(session, &settings, &columns, &source).await?;
    if table.is_none() && matches!(mode, Mode::Json | Mode::JsonLines) && columns.may_be_renamed() {
        // The keys are those of the mode `json`, which are made of the query's own names.
        query(session, &settings, what).await?.parse(&mut columns)?;
    }

    let formulas = Formulas::default();
    let mut out = BufWriter::with_capacity(64 << 10, file);
    let mut export =
        Export { rows: &mut rows, interrupts: &session.interrupts, options, has_blobs: false, has_lost_bytes: false };
    if mode != Mode::Insert && mode != Mode::Markdown {
        export.warn_of_texts_among_blobs(&columns)?;
    }
    let count = match mode {
        Mode::Insert => export.inserts(&columns.names, &settings, &mut out)?,
        Mode::Csv => export.csv(&columns, &settings, (!options.is_raw).then_some(&formulas), &mut out)?,
        _ => export.rendered(&columns.names, &settings, &mut out)?,
    };
    if export.has_blobs {
        let notation = if options.has_hex { "hex" } else { "base64" };
        notice!(
            "Warning: BLOBs are written as {notation}, and come back only into a BLOB column. A .sql file keeps them"
        );
    }
    if export.has_lost_bytes {
        notice!("Warning: texts that aren't UTF-8 are changed. A .sql file keeps them");
    }
    out.flush()?;
    out.into_inner().map_err(|error| error.into_error())?.finish()?;
    formulas.report(&name);
    session.print(&format!("{count} {} exported\n", if count == 1 { "row" } else { "rows" }))
}

/// Parses the options at the beginning of `text`, and returns what follows them.
fn options(mut text: &str) -> Result<(Options, &str), Error> {
    crate::set::refuse_late_raw(text)?;
    let mut options = Options::default();
    while text.trim_start().starts_with("--") {
        let (name, rest) = names::first(text.trim_start());
        let (value, after_value) = names::first(rest);
        text = rest;
        match (name.as_str(), value.as_str()) {
            ("--raw", _) => options.is_raw = true,
            ("--no-formulas", _) => options.is_raw = false,
            ("--bom", _) => options.has_bom = true,
            ("--blobs", "hex" | "base64") => {
                options.has_hex = value == "hex";
                text = after_value;
            }
            _ => {
                let known = "--raw, --bom, --blobs hex and --blobs base64";
                return Err(Error::Usage(format!("unknown option {name}; there are {known}")));
            }
        }
    }
    Ok((options, text.trim()))
}

/// Fetches the rows in the fastest way that gives their exact values.
async fn fetch(session: &mut Session, settings: &Settings, columns: &Columns, source: &str) -> Result<Rows, Error> {
    if columns.are_stored && session.script.stage().is_none() {
        let mut rows = Rows::stored(session, settings, &columns.names, source).await?;
        if !rows.may_have_lost_bytes()? {
            return Ok(rows);
        }
    }
    Rows::encoded(session, settings, &columns.names, source).await
}

/// Writes rows in one of the formats. Each method returns the number of rows.
struct Export<'a> {
    rows: &'a mut Rows,
    interrupts: &'a Interrupts,
    options: Options,
    /// Whether a BLOB was written as a hex or base64 string.
    has_blobs: bool,
    /// Whether a string wasn't valid UTF-8, so that some of its bytes were replaced.
    has_lost_bytes: bool,
}

impl Export<'_> {
    fn inserts(&mut self, names: &[String], settings: &Settings, out: &mut impl Write) -> Result<u64, Error> {
        let table = identifier(settings.table.as_deref().unwrap_or("table"));
        let names: Vec<String> = names.iter().map(|name| identifier(name)).collect();
        let mut line = format!("INSERT INTO {table}({}) VALUES", names.join(",")).into_bytes();
        let start = line.len();
        self.rows.for_each(self.interrupts, |row| {
            line.truncate(start);
            for (at, field) in row.iter().enumerate() {
                line.push(if at == 0 { b'(' } else { b',' });
                match field.kind {
                    Kind::Null => line.extend(b"NULL"),
                    Kind::Text => write_value(ValueRef::Text(&field.bytes), &mut line),
                    Kind::Blob => write_value(ValueRef::Blob(&field.bytes), &mut line),
                    Kind::Number => line.extend(&field.bytes),
                }
            }
            line.extend(b");\n");
            out.write_all(&line)
        })
    }

    fn csv(
        &mut self,
        columns: &Columns,
        settings: &Settings,
        formulas: Option<&Formulas>,
        out: &mut impl Write,
    ) -> Result<u64, Error> {
        let mut quotes = Quotes::new(settings, columns.names.len(), &columns.types, formulas);
        self.for_each_as_text(|row| {
            quotes.add(row);
            Ok(())
        })?;
        if self.options.has_bom {
            out.write_all("\u{feff}".as_bytes())?;
        }
        quotes.write_names(&columns.names, out)?;
        let count = self.for_each_as_text(|row| quotes.write_row(row, out))?;
        if quotes.has_false_escapes {
            notice!("Warning: texts such as '=1 lose an apostrophe in an import. An export without --raw keeps it");
        }
        Ok(count)
    }

    /// Writes JSON or Markdown, as the shell shows them.
    fn rendered(&mut self, names: &[String], settings: &Settings, out: &mut dyn Write) -> Result<u64, Error> {
        let names: Vec<Value> = names.iter().map(|name| Value::string(name)).collect();
        let value = |field: &Field| match field.kind {
            Kind::Null => Value::number("NULL"),
            Kind::Number => Value::number(&field.text()),
            Kind::Text | Kind::Blob => Value::string(&field.text()),
        };
        let mut measure = Measure::new(settings);
        measure.columns(&names)?;
        if settings.mode == Mode::Markdown {
            self.for_each_as_text(|row| measure.row(&Vec::from_iter(row.iter().map(value))))?;
        }
        let mut writer = Writer::new(out, None, measure).in_order();
        writer.columns(&names)?;
        let count = self.for_each_as_text(|row| writer.row(&Vec::from_iter(row.iter().map(value))))?;
        writer.end(None)?;
        Ok(count)
    }

    /// Warns if a `BLOB` column has strings or numbers. In the exported file, they can't be distinguished from encoded
    /// BLOBs.
    fn warn_of_texts_among_blobs(&mut self, columns: &Columns) -> Result<(), Error> {
        let blobs: Vec<usize> = (0..columns.types.len()).filter(|at| is_for_blobs(&columns.types[*at])).collect();
        let mut found = None;
        if !blobs.is_empty() {
            self.rows.for_each(self.interrupts, |row| {
                found = found.or(blobs.iter().find(|at| matches!(row[**at].kind, Kind::Text | Kind::Number)));
                Ok(())
            })?;
        }
        if let Some(&at) = found {
            let name = escape::line(&columns.names[at]);
            notice!(
                "Warning: the BLOB column {name} has other values too, which an import may decode. A .sql file keeps them"
            );
        }
        Ok(())
    }

    /// Calls `take` with each row, after encoding its BLOBs as strings and replacing invalid UTF-8.
    fn for_each_as_text(&mut self, mut take: impl FnMut(&[Field]) -> io::Result<()>) -> Result<u64, Error> {
        self.rows.for_each(self.interrupts, |row| {
            for field in row.iter_mut() {
                if field.kind == Kind::Blob {
                    self.has_blobs = true;
                    let hex = || field.bytes.iter().map(|byte| format!("{byte:02X}")).collect();
                    let text: String = if self.options.has_hex { hex() } else { BASE64_STANDARD.encode(&field.bytes) };
                    *field = Field { kind: Kind::Text, bytes: text.into() };
                } else if !field.bytes.is_ascii() && str::from_utf8(&field.bytes).is_err() {
                    self.has_lost_bytes = true;
                    field.bytes = field.text().into_owned().into();
                }
            }
            take(row)
        })
    }
}

/// The names and the declared types of a result's columns.
#[derive(Default)]
struct Columns {
    names: Vec<String>,
    types: Vec<String>,
    /// Whether the node sends values as they are stored.
    are_stored: bool,
}

impl Columns {
    /// Whether a name is like `id:1`, which SQLite makes of a name that a subquery has twice.
    fn may_be_renamed(&self) -> bool {
        self.names.iter().any(|name| name.rsplit_once(':').is_some_and(|(_, number)| number.parse::<u32>().is_ok()))
    }
}

impl Sink for Columns {
    fn columns(&mut self, names: &[Value]) -> io::Result<()> {
        self.names = names.iter().map(Value::text).collect();
        Ok(())
    }

    fn types(&mut self, types: &[String]) {
        self.types = types.into();
    }

    fn stored(&mut self) {
        self.are_stored = true;
    }
}
