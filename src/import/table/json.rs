//! Reads the objects of a JSON file, which is either an array of objects or a sequence of them, as in JSON Lines.

use std::cell::Cell as Counter;
use std::io::{self, BufReader, Read};

use serde::de::{Deserialize, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::cell::{Cell, Form, Row, TakeRow};
use crate::Error;
use rqlite_base::encoding::Utf8;

/// A table can't have more columns in SQLite.
const COLUMNS_MAX: usize = 2000;

/// Where the parser is.
#[derive(Default)]
struct ParserProgress {
    /// The last byte.
    last: Counter<u8>,
    lines: Counter<u64>,
    /// Number of bytes since the end of the last object.
    since_object: Counter<usize>,
    /// The line in which the current object begins, once its brace was read.
    object_line: Counter<Option<u64>>,
}

/// A reader that keeps [`ParserProgress`] up to date. The position is exact, because the parser reads one byte at a
/// time.
struct Counted<'a, R> {
    text: R,
    position: &'a ParserProgress,
    /// Number of bytes that an object may have. It must fit into memory.
    object_max: usize,
}

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.text.read(buffer)?;
        let ParserProgress { last, lines, since_object, object_line } = self.position;
        last.set(buffer[..length].last().copied().unwrap_or_default());
        if object_line.get().is_none() && last.get() == b'{' {
            object_line.set(Some(lines.get() + 1));
        }
        lines.set(lines.get() + memchr::memchr_iter(b'\n', &buffer[..length]).count() as u64);
        since_object.set(since_object.get() + length);
        if since_object.get() > self.object_max {
            let why = format!("an object is longer than {} MiB", self.object_max >> 20);
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Ok(length)
    }
}

/// The keys and values of an object as they are written. A `serde_json::Value` would round long numbers, and hide
/// repeated keys.
#[derive(Default)]
struct Object(Vec<(String, Box<RawValue>)>);

/// Calls `take` with each object, until that returns false, and adds its keys to `names`. Returns the number of
/// objects. `is_array` says whether the text begins with a bracket.
pub(crate) fn for_each_row(
    text: Utf8<impl Read>,
    is_array: bool,
    object_max: usize,
    names: &mut Vec<String>,
    take: TakeRow<'_>,
) -> Result<u64, Error> {
    let position = ParserProgress::default();
    let counted = Counted { text: BufReader::new(text), position: &position, object_max };
    let mut deserializer = serde_json::Deserializer::from_reader(counted);
    // The last result of `take`. Only an error can stop the parser, so `pass` returns a dummy error when `take` wants
    // to stop, and the real result is kept here.
    let mut taken = Ok(true);
    let mut number = 0;
    let mut pass = |object| {
        position.since_object.set(0);
        let line = position.object_line.take().unwrap_or(position.lines.get() + 1);
        number += 1;
        let cells = cells(object, names).map_err(|why| Error::unusable(format!("line {line}: {why}")));
        taken = cells.and_then(|cells| take(&mut Row { line, number, cells, has_total: false }));
        if matches!(taken, Ok(true)) { Ok(()) } else { Err(serde_json::Error::custom("stopped")) }
    };
    let read = if is_array {
        deserializer.deserialize_seq(Objects(&mut pass)).and_then(|()| deserializer.end())
    } else {
        deserializer.into_iter().try_for_each(|object| pass(object?))
    };
    let (true, Err(error)) = (taken?, read) else { return Ok(number) };
    // Python writes NaN, Infinity and None.
    let is_name = error.is_syntax() && matches!(position.last.get(), b'N' | b'I' | b'n');
    let remedy = if is_name { "; JSON has neither NaN nor Infinity, and null stands for a missing value" } else { "" };
    Err(Error::unusable(format!("the JSON isn't valid: {error}{remedy}")))
}

/// Passes the objects of an array on, one by one.
struct Objects<'a>(&'a mut dyn FnMut(Object) -> Result<(), serde_json::Error>);

impl<'de> Visitor<'de> for Objects<'_> {
    type Value = ();

    fn expecting(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.write_str("an array of objects")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        while let Some(object) = array.next_element()? {
            (self.0)(object).map_err(A::Error::custom)?;
        }
        Ok(())
    }
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Object, D::Error> {
        deserializer.deserialize_map(Object::default())
    }
}

impl<'de> Visitor<'de> for Object {
    type Value = Object;

    fn expecting(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Object, A::Error> {
        while let Some(entry) = map.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}

/// Returns the values of an object in the order of `names`, to which its new keys are added.
fn cells(object: Object, names: &mut Vec<String>) -> Result<Vec<Cell>, String> {
    let mut cells = vec![Cell::new(Form::Absent, ""); names.len()];
    for (index, (name, value)) in object.0.into_iter().enumerate() {
        // Usually each object has the same names in the same order.
        let known = if names.get(index) == Some(&name) { Some(index) } else { names.iter().position(|it| *it == name) };
        let text = value.get();
        let cell = match text.as_bytes()[0] {
            b'n' => Cell::new(Form::Null, ""),
            b't' | b'f' => Cell::new(Form::Bool, text),
            b'"' => Cell::new(
                Form::Literal,
                serde_json::from_str::<String>(text).map_err(|_| format!("{name} isn't Unicode"))?,
            ),
            b'[' | b'{' => Cell::new(Form::Literal, compact(text).unwrap_or_else(|| text.into())),
            _ => Cell::new(Form::Number, text),
        };
        match known {
            Some(at) if cells[at].form == Form::Absent => cells[at] = cell,
            Some(_) => return Err(format!("an object has the key {name} twice")),
            None if names.len() == COLUMNS_MAX => {
                return Err(format!("the objects have more than {COLUMNS_MAX} different names"));
            }
            None => {
                names.push(name);
                cells.push(cell);
            }
        }
    }
    Ok(cells)
}

/// Returns JSON without white space between its tokens, and without needless escapes. Returns `None` if a string isn't
/// valid Unicode.
fn compact(mut json: &str) -> Option<String> {
    let mut result = String::new();
    while let Some(at) = json.find('"') {
        let mut texts = serde_json::Deserializer::from_str(&json[at..]).into_iter::<String>();
        result.extend(json[..at].split_ascii_whitespace());
        result += &serde_json::Value::from(texts.next()?.ok()?).to_string();
        json = &json[at + texts.byte_offset()..];
    }
    Some(result + &String::from_iter(json.split_ascii_whitespace()))
}
