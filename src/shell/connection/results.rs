//! Parses the results of statements from the server's JSON, and passes them to a [`Sink`].
//!
//! The whole body is received before anything is shown: a broken transfer then shows no partial results, and a table
//! needs two passes, the first one for the widths of its columns. What exceeds [`MEMORY_MAX`] is kept in an unnamed
//! temporary file, so a result of any size takes constant memory.
//!
//! ```text
//!   socket ─► Spool (memory, then file) ─► parse ─► Sink: columns, row*, ..
//!                                        └► again, for the second pass
//! ```

use std::fmt;
use std::io::{self, BufReader, Read, Seek, SeekFrom};

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use tempfile::SpooledTempFile;

use crate::connection::client::Response;
use crate::error::Error;

/// Number of bytes of a body that are kept in memory.
const MEMORY_MAX: usize = 4 << 20;

/// A body that can be read more than once.
pub(crate) struct Spool(SpooledTempFile);

impl Spool {
    pub(crate) async fn take(mut response: Response) -> Result<Spool, Error> {
        let mut spool = Spool::default();
        while let Some(chunk) = response.chunk().await? {
            spool.add(&chunk)?;
        }
        Ok(spool)
    }

    /// Appends a part of the body.
    pub(crate) fn add(&mut self, part: &[u8]) -> io::Result<()> {
        io::Write::write_all(&mut self.0, part)
    }

    /// Parses the results in the body, and passes them to `sink`.
    ///
    /// Errors: [`Error::Request`] if the request failed, [`Error::Sql`] if one of its statements failed; otherwise the
    /// errors of `sink`.
    pub(crate) fn parse(&mut self, sink: &mut dyn Sink) -> Result<(), Error> {
        parse(BufReader::with_capacity(64 << 10, self.reader()?), sink)
    }

    /// Returns the body from its beginning.
    pub(crate) fn reader(&mut self) -> io::Result<impl Read> {
        self.0.seek(SeekFrom::Start(0))?;
        Ok(&mut self.0)
    }
}

impl Default for Spool {
    fn default() -> Self {
        Spool(tempfile::spooled_tempfile(MEMORY_MAX))
    }
}

/// A value as the server sent it: JSON text, in which numbers have all their digits.
pub(crate) enum Value {
    Json(Box<RawValue>),
    /// A REAL without a fraction, such as `2.0`. rqlite shows it as `2`.
    Whole(Box<RawValue>),
}

impl Value {
    pub(crate) fn string(text: &str) -> Value {
        Value::Json(serde_json::value::to_raw_value(text).expect("a string can be written as JSON"))
    }

    /// A number, or NULL, as SQL has it.
    pub(crate) fn number(sql: &str) -> Value {
        // SQLite writes infinity as `9.0e+999`, which is valid JSON.
        let json = if sql == "NULL" { "null" } else { sql };
        Value::Json(RawValue::from_string(json.into()).expect("SQLite writes numbers as JSON does"))
    }

    /// Returns the JSON text as rqlite's shell shows it.
    pub(crate) fn json(&self) -> &str {
        match self {
            Value::Json(json) => json.get(),
            Value::Whole(json) => json.get().trim_end_matches(".0"),
        }
    }

    /// Returns the JSON text as the server sent it. It tells REAL from INTEGER.
    pub(crate) fn exact_json(&self) -> &str {
        match self {
            Value::Json(json) | Value::Whole(json) => json.get(),
        }
    }

    pub(crate) fn is_null(&self) -> bool {
        self.json() == "null"
    }

    /// Returns the text of a string, the elements of an array as Go prints them (`[0 255]`), or the JSON of anything
    /// else.
    pub(crate) fn text(&self) -> String {
        let json = self.json();
        match json.as_bytes().first() {
            Some(b'"') => serde_json::from_str(json).unwrap_or_else(|_| json.to_string()),
            Some(b'[') => match serde_json::from_str::<Vec<Box<RawValue>>>(json) {
                Ok(elements) => {
                    let elements: Vec<String> =
                        elements.into_iter().map(|element| Value::Json(element).text()).collect();
                    format!("[{}]", elements.join(" "))
                }
                Err(_) => json.to_string(),
            },
            _ => json.to_string(),
        }
    }
}

/// The result of a statement that returned no rows.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Written {
    pub(crate) last_insert_id: i64,
    pub(crate) rows_affected: i64,
    pub seconds: Option<f64>,
}

/// The response to a request that only writes, with a result for each statement.
#[derive(Deserialize)]
pub(crate) struct Writes {
    #[serde(default)]
    pub results: Vec<Write>,
    #[serde(default)]
    pub warnings: Vec<String>,
    pub error: Option<String>,
    /// Where a loaded SQL text has failed: a line such as `7`, or lines such as `7-12`.
    #[serde(skip)]
    pub lines: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct Write {
    #[serde(default)]
    pub last_insert_id: i64,
    #[serde(default)]
    pub rows_affected: i64,
    pub error: Option<String>,
}

/// Receives results in the order in which they arrive.
pub(crate) trait Sink {
    fn columns(&mut self, _columns: &[Value]) -> io::Result<()> {
        Ok(())
    }
    /// Called with the declared types of the columns, in lower case.
    fn types(&mut self, _types: &[String]) {}
    fn row(&mut self, _row: &[Value]) -> io::Result<()> {
        Ok(())
    }
    /// Called after the last row.
    fn end(&mut self, _seconds: Option<f64>) -> io::Result<()> {
        Ok(())
    }
    fn written(&mut self, _written: Written) -> io::Result<()> {
        Ok(())
    }
    /// Called at the end if the node has sent the values as they are stored. Older nodes convert some types.
    fn stored(&mut self) {}
}

/// The texts in the first column.
#[derive(Default)]
pub(crate) struct Names(pub Vec<String>);

impl Sink for Names {
    fn row(&mut self, row: &[Value]) -> io::Result<()> {
        self.0.push(row[0].text());
        Ok(())
    }
}

fn parse(reader: impl Read, sink: &mut dyn Sink) -> Result<(), Error> {
    let mut stop = None;
    let mut deserializer = serde_json::Deserializer::from_reader(reader);
    let envelope = deserializer.deserialize_map(Envelope { sink, stop: &mut stop });
    if let Some(error) = stop {
        return Err(error);
    }
    let parsed = envelope.and_then(|envelope| deserializer.end().map(|()| envelope));
    match parsed {
        Err(error) => Err(Error::Json(error)),
        Ok(End { error: Some(text), .. }) => Err(Error::Request(text)),
        Ok(End { results: 0, .. }) => Err(Error::Unexpected("no results".into())),
        Ok(_) => Ok(()),
    }
}

/// Parses the object around the results. If a result is an error, or the sink fails, `stop` gets that error.
struct Envelope<'a> {
    sink: &'a mut dyn Sink,
    stop: &'a mut Option<Error>,
}

#[derive(Default)]
struct End {
    results: usize,
    error: Option<String>,
}

impl<'de> Visitor<'de> for Envelope<'_> {
    type Value = End;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("an object with results")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<End, A::Error> {
        let mut end = End::default();
        while let Some(key) = map.next_key::<String>()? {
            match key.as_str() {
                "results" => end.results = map.next_value_seed(Results { sink: self.sink, stop: self.stop })?,
                "error" => end.error = Some(map.next_value()?),
                "stored" => {
                    map.next_value::<IgnoredAny>()?;
                    self.sink.stored();
                }
                _ => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        Ok(end)
    }
}

/// Parses the array of results, and returns their number.
struct Results<'a> {
    sink: &'a mut dyn Sink,
    stop: &'a mut Option<Error>,
}

impl<'de> DeserializeSeed<'de> for Results<'_> {
    type Value = usize;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<usize, D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for Results<'_> {
    type Value = usize;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("an array of results")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut results: A) -> Result<usize, A::Error> {
        let mut count = 0;
        while results.next_element_seed(OneResult { sink: self.sink, stop: self.stop })?.is_some() {
            count += 1;
        }
        Ok(count)
    }
}

struct OneResult<'a> {
    sink: &'a mut dyn Sink,
    stop: &'a mut Option<Error>,
}

impl<'de> DeserializeSeed<'de> for OneResult<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for OneResult<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("a result")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut written = Written::default();
        let mut has_columns = false;
        while let Some(key) = map.next_key::<String>()? {
            match key.as_str() {
                "columns" => {
                    let columns = map.next_value::<Vec<Raw>>()?;
                    has_columns = true;
                    let outcome = self.sink.columns(&values(columns));
                    stop_parsing(self.stop, outcome.map_err(Error::Output))?;
                }
                "types" => self.sink.types(&map.next_value::<Vec<String>>()?),
                "values" => map.next_value_seed(Rows { sink: self.sink, stop: self.stop })?,
                "error" => stop_parsing(self.stop, Err(Error::Sql(map.next_value()?)))?,
                "last_insert_id" => written.last_insert_id = map.next_value()?,
                "rows_affected" => written.rows_affected = map.next_value()?,
                "time" => written.seconds = Some(map.next_value()?),
                _ => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        let outcome = if has_columns { self.sink.end(written.seconds) } else { self.sink.written(written) };
        stop_parsing(self.stop, outcome.map_err(Error::Output))
    }
}

struct Rows<'a> {
    sink: &'a mut dyn Sink,
    stop: &'a mut Option<Error>,
}

impl<'de> DeserializeSeed<'de> for Rows<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Rows<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("an array of rows")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut rows: A) -> Result<(), A::Error> {
        while let Some(row) = rows.next_element::<Vec<Raw>>()? {
            let outcome = self.sink.row(&values(row));
            stop_parsing(self.stop, outcome.map_err(Error::Output))?;
        }
        Ok(())
    }
}

#[derive(Deserialize)]
struct Raw(Box<RawValue>);

fn values(raw: Vec<Raw>) -> Vec<Value> {
    // In JSON, only a number can end with `.0`.
    let value = |json: Box<RawValue>| if json.get().ends_with(".0") { Value::Whole(json) } else { Value::Json(json) };
    raw.into_iter().map(|Raw(json)| value(json)).collect()
}

/// Stores an error in `stop`, because an error of serde can't carry it.
fn stop_parsing<E: serde::de::Error>(stop: &mut Option<Error>, outcome: Result<(), Error>) -> Result<(), E> {
    outcome.map_err(|error| {
        let text = error.to_string();
        *stop = Some(error);
        E::custom(text)
    })
}

#[cfg(test)]
pub(crate) fn parse_text(json: &str, sink: &mut dyn Sink) -> Result<(), Error> {
    parse(json.as_bytes(), sink)
}
