//! Hrana, the protocol by which a node keeps a transaction open between two requests.
//!
//! Statements are sent as a batch, in which each runs only if the previous one succeeded. The node responds with a line
//! per row. These lines are converted to the JSON of `/db/request`, so that results of any size are shown like all
//! others.
//!
//! Source: the specification of Hrana 3 (<https://github.com/tursodatabase/libsql>).

use std::borrow::Cow;
use std::io;
use std::time::Instant;

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::general_purpose::GeneralPurpose;
use base64::engine::{DecodePaddingMode, GeneralPurposeConfig};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::connection::client::{Client, Request, Response, accepted};
use crate::connection::results::Spool;
use crate::error::Error;
use rqlite_base::go::json_writer::Json;

/// Nodes send blobs without padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Number of buffered bytes after which results are flushed to their spool.
const FLUSH_BYTES: usize = 64 << 10;

/// A connection to the database, as the node sees it.
#[derive(Debug, Default)]
pub(crate) struct Stream {
    /// The token from the node's last response, which identifies the stream in the next request.
    baton: Option<String>,
}

/// A statement with its parameters.
#[derive(Serialize)]
pub(crate) struct Statement<'a> {
    sql: Cow<'a, str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    args: Vec<Value>,
}

impl<'a, T: Into<Cow<'a, str>>> From<T> for Statement<'a> {
    fn from(sql: T) -> Self {
        Statement { sql: sql.into(), args: Vec::new() }
    }
}

impl Statement<'_> {
    /// Adds a parameter.
    pub(crate) fn add(&mut self, value: Value) {
        self.args.push(match value {
            Value::Number(number) => match number.as_i64() {
                Some(integer) => json!({"type": "integer", "value": integer.to_string()}),
                None => json!({"type": "float", "value": number}),
            },
            Value::String(text) => json!({"type": "text", "value": text}),
            _ => json!({"type": "null"}),
        });
    }
}

/// Why a statement failed. Those after it didn't run.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The number of the statement, from 0.
    pub step: usize,
    pub text: String,
    /// Whether the node says that nothing was written.
    pub is_refusal: bool,
    /// Whether the transaction is still open.
    pub is_open: bool,
}

pub(crate) enum BatchOutcome {
    /// The results of all statements.
    Done(Spool),
    /// The results of the statements before the one that failed.
    Failed(Spool, Failure),
    /// The node doesn't support Hrana, or this user may not use it.
    Unsupported,
}

#[derive(Serialize)]
struct Cursor<'a> {
    baton: Option<&'a str>,
    batch: Batch<'a>,
}

#[derive(Serialize)]
struct Batch<'a> {
    steps: Vec<Step<'a>>,
}

#[derive(Serialize)]
struct Step<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    condition: Option<Value>,
    stmt: &'a Statement<'a>,
}

impl Stream {
    /// Runs statements. `blob_array`: BLOBs are to be shown as arrays of bytes.
    ///
    /// Errors: the response is missing or incomplete. The transaction is lost then.
    pub(crate) async fn run(
        &mut self,
        client: &mut Client,
        statements: &[Statement<'_>],
        blob_array: bool,
    ) -> Result<BatchOutcome, Error> {
        let began = Instant::now();
        let succeeded = |step: usize| json!({"type": "ok", "step": step});
        let step = |(at, stmt)| Step { condition: usize::checked_sub(at, 1).map(succeeded), stmt };
        let mut steps: Vec<Step> = statements.iter().enumerate().map(step).collect();
        // The batch ends with a probe that runs only if a statement has failed and the transaction is still open. The
        // probe isn't part of what is committed.
        let probe = "EXPLAIN SELECT 1".into();
        let has_failed = json!({"type": "not", "cond": succeeded(statements.len() - 1)});
        let is_in_transaction = json!({"type": "not", "cond": {"type": "is_autocommit"}});
        let condition = Some(json!({"type": "and", "conds": [has_failed, is_in_transaction]}));
        steps.push(Step { condition, stmt: &probe });
        let cursor = Cursor { baton: self.baton.as_deref(), batch: Batch { steps } };
        let body = serde_json::to_vec(&cursor).expect("statements can be written as JSON");

        // Hrana streams have their own default for foreign keys. This header makes the stream use the cluster's
        // setting, so that a statement does the same inside and outside of a transaction.
        let header = Some(("x-rqlite-foreign-keys", "cluster"));
        let response = client.send(Request { header, ..Request::post("v3/cursor").body(body) }).await?;
        if matches!(response.status.as_u16(), 401 | 403..=405) && self.baton.is_none() {
            // The connection can be reused only after the body was read.
            response.error_text().await;
            return Ok(BatchOutcome::Unsupported);
        }
        let mut lines = Lines { response: accepted(response).await?, text: Vec::new(), start: 0 };
        let head = lines.next().await?.and_then(|line| serde_json::from_slice::<Head>(line).ok());
        let baton = match head {
            Some(head) => head.baton,
            None if self.baton.is_none() => return Ok(BatchOutcome::Unsupported),
            None => return Err(Error::Unexpected("no baton".into())),
        };
        let mut results = Results::new(blob_array);
        let mut failure = None;
        let mut at = 0;
        while let Some(line) = lines.next().await? {
            let entry: Entry = serde_json::from_slice(line)?;
            at = entry.step.unwrap_or(at);
            match (entry.kind, &mut failure) {
                // A step that begins after a failure is the probe, so the transaction is still open.
                ("step_begin", Some(Failure { is_open, .. })) => *is_open = true,
                (_, Some(_)) => {}
                ("step_begin", None) => results.begin(&entry.cols),
                ("row", None) => results.row(&entry.row)?,
                ("step_end", None) => {
                    let seconds = began.elapsed().as_secs_f64() / statements.len() as f64;
                    results.end(&entry, seconds)?;
                }
                ("step_error" | "error", None) => {
                    let Message { message: text, code } = entry.error.unwrap_or_default();
                    let is_refusal = code == "SQLITE_BUSY" || code.starts_with("SQLITE_CONSTRAINT");
                    failure = Some(Failure { step: at, text, is_refusal, is_open: false });
                }
                _ => {}
            }
        }
        if results.count != failure.as_ref().map_or(statements.len(), |failure| failure.step) {
            return Err(Error::Unexpected("results are missing".into()));
        }
        self.baton = baton;
        let results = results.finish()?;
        Ok(match failure {
            Some(failure) => BatchOutcome::Failed(results, failure),
            None => BatchOutcome::Done(results),
        })
    }
}

/// The first line of a response.
#[derive(Deserialize)]
struct Head {
    #[serde(deserialize_with = "Option::deserialize")]
    baton: Option<String>,
}

/// Any other line.
#[derive(Deserialize)]
struct Entry<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    step: Option<usize>,
    #[serde(default)]
    cols: Vec<Column>,
    #[serde(default, borrow)]
    row: Vec<Cell<'a>>,
    #[serde(default)]
    affected_row_count: u64,
    last_insert_rowid: Option<String>,
    error: Option<Message>,
}

#[derive(Deserialize)]
struct Column {
    name: Option<String>,
}

#[derive(Deserialize)]
struct Cell<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    base64: Option<String>,
}

#[derive(Default, Deserialize)]
struct Message {
    message: String,
    #[serde(default)]
    code: String,
}

/// Splits a response into its lines.
struct Lines {
    response: Response,
    text: Vec<u8>,
    /// Where the next line begins in `text`.
    start: usize,
}

impl Lines {
    async fn next(&mut self) -> Result<Option<&[u8]>, Error> {
        let mut seen = self.start;
        loop {
            if let Some(length) = memchr::memchr(b'\n', &self.text[seen..]) {
                let start = std::mem::replace(&mut self.start, seen + length + 1);
                return Ok(Some(&self.text[start..seen + length]));
            }
            self.text.drain(..self.start);
            self.start = 0;
            seen = self.text.len();
            match self.response.chunk().await? {
                Some(chunk) => self.text.extend_from_slice(&chunk),
                None if self.text.is_empty() => return Ok(None),
                None => self.text.push(b'\n'),
            }
        }
    }
}

/// Writes results in the JSON format of `/db/request?stored`.
struct Results {
    json: Json,
    spool: Spool,
    blob_array: bool,
    /// Whether the current result has columns.
    has_columns: bool,
    count: usize,
}

impl Results {
    fn new(blob_array: bool) -> Results {
        let mut json = Json::new(false);
        json.open(b'{');
        json.key("results");
        json.open(b'[');
        Results { json, spool: Spool::default(), blob_array, has_columns: false, count: 0 }
    }

    fn begin(&mut self, columns: &[Column]) {
        self.json.item();
        self.json.open(b'{');
        self.has_columns = !columns.is_empty();
        if !self.has_columns {
            return;
        }
        self.json.key("columns");
        self.json.open(b'[');
        for column in columns {
            self.json.item();
            self.json.string(column.name.as_deref().unwrap_or_default().as_bytes());
        }
        self.json.close(b']');
        self.json.key("values");
        self.json.open(b'[');
    }

    fn row(&mut self, row: &[Cell]) -> Result<(), Error> {
        self.json.item();
        self.json.open(b'[');
        for cell in row {
            self.json.item();
            self.cell(cell).ok_or_else(|| Error::Unexpected(format!("a value of the type {}", cell.kind)))?;
        }
        self.json.close(b']');
        Ok(self.flush(FLUSH_BYTES)?)
    }

    fn cell(&mut self, cell: &Cell) -> Option<()> {
        let json = &mut self.json;
        let value = cell.value.map(RawValue::get);
        match cell.kind {
            "null" => json.literal("null"),
            "integer" => json.integer(serde_json::from_str::<Cow<str>>(value?).ok()?.parse().ok()?),
            "float" => match value.map(str::parse::<f64>).transpose().ok()? {
                Some(real) if real.is_finite() => {
                    json.real(real);
                    // A whole number gets `.0` to show that it is a REAL, as in responses to other requests.
                    if real.fract() == 0.0 && real.abs() < 1e21 {
                        json.literal(".0");
                    }
                }
                Some(real) => json.literal(if real > 0.0 { "9.0e+999" } else { "-9.0e+999" }),
                // JSON can't represent infinity, so the node sends no number, and the sign is lost.
                None => json.string("±Infinity".as_bytes()),
            },
            "text" => json.string(serde_json::from_str::<Cow<str>>(value?).ok()?.as_bytes()),
            "blob" => {
                let blob = BASE64.decode(cell.base64.as_deref()?).ok()?;
                if self.blob_array { json.byte_array(&blob) } else { json.base64(&blob) }
            }
            _ => return None,
        }
        Some(())
    }

    fn end(&mut self, entry: &Entry, seconds: f64) -> Result<(), Error> {
        if self.has_columns {
            self.json.close(b']');
        } else {
            self.json.key("rows_affected");
            self.json.unsigned(entry.affected_row_count);
            let id = entry.last_insert_rowid.as_deref().and_then(|id| id.parse().ok());
            self.json.key("last_insert_id");
            self.json.integer(id.unwrap_or_default());
        }
        self.json.key("time");
        self.json.real(seconds);
        self.json.close(b'}');
        self.count += 1;
        Ok(self.flush(FLUSH_BYTES)?)
    }

    fn finish(mut self) -> io::Result<Spool> {
        self.json.close(b']');
        self.json.key("stored");
        self.json.literal("true");
        self.json.close(b'}');
        self.flush(0)?;
        Ok(self.spool)
    }

    /// Moves the buffered JSON to the spool if it exceeds `bytes_max`.
    fn flush(&mut self, bytes_max: usize) -> io::Result<()> {
        if self.json.buffered() > bytes_max { self.spool.add(&self.json.take()) } else { Ok(()) }
    }
}
