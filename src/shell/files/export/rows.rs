//! Fetches the rows of an export with their values exactly as they are stored. The response is spooled, so that the
//! rows can be read several times.
//!
//! Normally the node sends the values as plain JSON, with the parameters `stored` and `blob_array`. That isn't exact in
//! three cases:
//!
//! - The node runs rqlite or an early release, which convert some values.
//! - The query runs in a transaction, whose protocol (Hrana) loses the sign of infinity.
//! - A string isn't valid UTF-8, which JSON can't represent.
//!
//! In these cases the query itself [encodes](Rows::encoded) each value as a string, which takes several times as long.

use std::borrow::Cow;
use std::io::{self, Read};

use jiter::{Jiter, JiterResult, Peek};
use rqlite_base::encoding;
use rqlite_base::sql::dump::TextEncoding;
use rqlite_base::sql::identifier;

use crate::connection::results::{Names, Spool};
use crate::error::Error;
use crate::session::Session;
use crate::settings::Settings;
use crate::statements::sql::query;
use crate::terminal::interrupt::Interrupts;

/// Number of bytes that are read from the spool at once, unless a row is longer.
const CHUNK_BYTES: usize = 256 << 10;

/// How a node writes a byte that isn't UTF-8. It writes a real U+FFFD without an escape.
const LOST_BYTE: &[u8] = br"\ufffd";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Kind {
    #[default]
    Null,
    /// The bytes are its digits. A REAL has a point or an exponent.
    Number,
    Text,
    Blob,
}

/// A value of a row. Its buffer is reused for the next row.
#[derive(Default)]
pub(super) struct Field {
    pub kind: Kind,
    pub bytes: Vec<u8>,
}

impl Field {
    pub(super) fn text(&self) -> Cow<'_, str> {
        encoding::lossy(&self.bytes)
    }
}

/// The result of a query.
pub(super) struct Rows {
    spool: Spool,
    /// The encoding of the database's texts, if the query has encoded its values.
    encoding: Option<TextEncoding>,
}

impl Rows {
    /// Fetches the `columns` of `source`, which is a table or a query in brackets.
    pub(super) async fn stored(
        session: &mut Session,
        settings: &Settings,
        columns: &[String],
        source: &str,
    ) -> Result<Rows, Error> {
        let columns: Vec<String> = columns.iter().map(|name| identifier(name)).collect();
        let settings = Settings { blob_array: true, ..settings.clone() };
        let spool = query(session, &settings, &format!("SELECT {} FROM {source}", columns.join(", "))).await?;
        Ok(Rows { spool, encoding: None })
    }

    /// Does the same as [`Self::stored`], but lets the query encode the values: a string as `T` followed by its bytes
    /// in hex, and any other value as an SQL literal.
    pub(super) async fn encoded(
        session: &mut Session,
        settings: &Settings,
        columns: &[String],
        source: &str,
    ) -> Result<Rows, Error> {
        let mut letter = Names::default();
        query(session, settings, "SELECT hex(CAST('a' AS BLOB))").await?.parse(&mut letter)?;
        let encoding = match letter.0.first().map(String::as_str) {
            Some("6100") => TextEncoding::Utf16Le,
            Some("0061") => TextEncoding::Utf16Be,
            _ => TextEncoding::Utf8,
        };
        let encode =
            |name: String| format!("CASE typeof({name}) WHEN 'text' THEN 'T' || hex({name}) ELSE quote({name}) END");
        let columns: Vec<String> = columns.iter().map(|name| encode(identifier(name))).collect();
        // Each expression uses its column several times. OFFSET keeps SQLite from merging the two queries, which would
        // evaluate something like `random()` once for each use.
        let sql = format!("SELECT {} FROM (SELECT * FROM {source} LIMIT -1 OFFSET 0)", columns.join(", "));
        Ok(Rows { spool: query(session, settings, &sql).await?, encoding: Some(encoding) })
    }

    /// Whether the node may have replaced bytes of a string that isn't valid UTF-8. A string that literally contains
    /// `\ufffd` gives a false positive, which only causes the slower fetch.
    pub(super) fn may_have_lost_bytes(&mut self) -> io::Result<bool> {
        let mut buffer = Buffer::new(self.spool.reader()?);
        while buffer.fill()? {
            if memchr::memmem::find(&buffer.bytes, LOST_BYTE).is_some() {
                return Ok(true);
            }
            buffer.at = buffer.bytes.len().saturating_sub(LOST_BYTE.len());
        }
        Ok(false)
    }

    /// Calls `take` with each row, and returns their number.
    pub(super) fn for_each(
        &mut self,
        interrupts: &Interrupts,
        mut take: impl FnMut(&mut [Field]) -> io::Result<()>,
    ) -> Result<u64, Error> {
        let mut buffer = Buffer::new(self.spool.reader()?);
        let has_values = buffer.parse(find_values)?;
        let mut row = Vec::new();
        let mut count = 0;
        while has_values && buffer.parse(|json| next_row(json, count == 0, &mut row))? {
            if interrupts.is_set() {
                return Err(Error::Interrupted);
            }
            if let Some(encoding) = self.encoding {
                row.iter_mut()
                    .try_for_each(|field| decode(field, encoding))
                    .ok_or(Error::Unexpected("a value that isn't encoded".into()))?;
            }
            take(&mut row)?;
            count += 1;
        }
        let may_have_failed = !has_values || buffer.parse(ends_with_error)?;
        drop(buffer);
        if may_have_failed {
            // The general parser is run to extract the error, because it knows all kinds of errors that a response can
            // have.
            self.spool.parse(&mut Names::default())?;
        }
        Ok(count)
    }
}

/// A sliding window over JSON text that may not fit into memory.
struct Buffer<R> {
    source: R,
    bytes: Vec<u8>,
    /// Number of bytes that were parsed.
    at: usize,
}

impl<R: Read> Buffer<R> {
    fn new(source: R) -> Self {
        Buffer { source, bytes: Vec::new(), at: 0 }
    }

    /// Runs one `step` of parsing. A failure may only mean that the window ends too early, so the step is retried with
    /// more data until the source is exhausted.
    fn parse<T>(&mut self, mut step: impl FnMut(&mut Jiter<'_>) -> JiterResult<T>) -> Result<T, Error> {
        loop {
            let mut json = Jiter::new(&self.bytes[self.at..]);
            match step(&mut json) {
                Ok(parsed) => {
                    self.at += json.current_index();
                    return Ok(parsed);
                }
                Err(error) if !self.fill()? => return Err(Error::Unexpected(error.to_string())),
                Err(_) => {}
            }
        }
    }

    /// Drops what was parsed, and reads more. Returns false at the end of the source.
    fn fill(&mut self) -> io::Result<bool> {
        self.bytes.drain(..std::mem::take(&mut self.at));
        let length = CHUNK_BYTES.max(self.bytes.len()) as u64;
        Ok(self.source.by_ref().take(length).read_to_end(&mut self.bytes)? > 0)
    }
}

/// Moves to the array of rows in the first result. Returns false if there is none.
fn find_values(json: &mut Jiter<'_>) -> JiterResult<bool> {
    Ok(find_key(json, "results")?
        && json.next_array()?.is_some()
        && find_key(json, "values")?
        && json.peek()? == Peek::Array)
}

/// Enters an object, and moves to the value of `wanted`.
fn find_key(json: &mut Jiter<'_>, wanted: &str) -> JiterResult<bool> {
    let mut is_wanted = json.next_object()?.map(|key| key == wanted);
    while is_wanted == Some(false) {
        json.next_skip()?;
        is_wanted = json.next_key()?.map(|key| key == wanted);
    }
    Ok(is_wanted.is_some())
}

/// Parses what follows the rows. Returns whether the result or the whole response has an error.
fn ends_with_error(json: &mut Jiter<'_>) -> JiterResult<bool> {
    let has_error = |json: &mut Jiter<'_>| {
        while let Some(key) = json.next_key()? {
            if key == "error" {
                return Ok(true);
            }
            json.next_skip()?;
        }
        JiterResult::Ok(false)
    };
    Ok(has_error(json)? || json.array_step()?.is_some() || has_error(json)?)
}

/// Parses the next row into `row`. Returns false after the last one.
fn next_row(json: &mut Jiter<'_>, is_first: bool, row: &mut Vec<Field>) -> JiterResult<bool> {
    if if is_first { json.next_array()? } else { json.array_step()? }.is_none() {
        return Ok(false);
    }
    let mut next = json.next_array()?;
    let mut count = 0;
    while let Some(peek) = next {
        if row.len() == count {
            row.push(Field::default());
        }
        let Field { kind, bytes } = &mut row[count];
        bytes.clear();
        // Otherwise each column would keep the memory of its longest value.
        bytes.shrink_to(256);
        *kind = match peek {
            Peek::Null => json.known_null().map(|()| Kind::Null)?,
            Peek::String => json.known_str().map(|text| bytes.extend(text.as_bytes())).map(|()| Kind::Text)?,
            Peek::Array => blob(json, bytes).map(|()| Kind::Blob)?,
            _ => json.known_number_bytes(peek).map(|digits| bytes.extend(digits)).map(|()| Kind::Number)?,
        };
        count += 1;
        next = json.array_step()?;
    }
    row.truncate(count);
    Ok(true)
}

fn blob(json: &mut Jiter<'_>, bytes: &mut Vec<u8>) -> JiterResult<()> {
    let mut next = json.known_array()?;
    while let Some(peek) = next {
        let digits = json.known_number_bytes(peek)?;
        bytes.push(digits.iter().fold(0_u8, |byte, digit| byte.wrapping_mul(10).wrapping_add(digit & 15)));
        next = json.array_step()?;
    }
    Ok(())
}

/// Turns a string from [`Rows::encoded`] into the value that it stands for.
fn decode(field: &mut Field, encoding: TextEncoding) -> Option<()> {
    let unhex = |digits: &[u8]| -> Option<Vec<u8>> {
        digits.chunks(2).map(|pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok()).collect()
    };
    *field = match &field.bytes[..] {
        b"NULL" => Field::default(),
        [b'X', b'\'', digits @ .., b'\''] => Field { kind: Kind::Blob, bytes: unhex(digits)? },
        [b'T', digits @ ..] => {
            let stored = unhex(digits)?;
            let bytes = match encoding {
                TextEncoding::Utf8 => stored,
                TextEncoding::Utf16Le => from_utf16(&stored, u16::from_le_bytes),
                TextEncoding::Utf16Be => from_utf16(&stored, u16::from_be_bytes),
            };
            Field { kind: Kind::Text, bytes }
        }
        digits => Field { kind: Kind::Number, bytes: digits.into() },
    };
    Some(())
}

fn from_utf16(stored: &[u8], unit: fn([u8; 2]) -> u16) -> Vec<u8> {
    let units: Vec<u16> = stored.as_chunks().0.iter().copied().map(unit).collect();
    String::from_utf16_lossy(&units).into_bytes()
}
