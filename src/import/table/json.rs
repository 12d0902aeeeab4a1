//! Reads the objects of a JSON file: an array, or one after the other.

use std::cell::Cell as Counter;
use std::io::{self, BufReader, Read};

use serde::de::{Deserializer, Error as _, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::Cell;
use crate::Error;
use crate::encoding::Utf8;

/// A table can't have more columns in SQLite.
const COLUMNS_MAX: usize = 2000;

/// Where the parser is.
#[derive(Default)]
struct Position {
    /// The last byte.
    last: Counter<u8>,
    lines: Counter<u64>,
    since_object: Counter<usize>,
}

/// Counts what is read. The parser reads single bytes.
struct Counted<'a, R> {
    text: R,
    position: &'a Position,
    /// Number of bytes that an object may have. It must fit into memory.
    object_max: usize,
}

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.text.read(buffer)?;
        let Position { last, lines, since_object } = self.position;
        last.set(buffer[..length].last().copied().unwrap_or_default());
        lines.set(lines.get() + memchr::memchr_iter(b'\n', &buffer[..length]).count() as u64);
        since_object.set(since_object.get() + length);
        if since_object.get() > self.object_max {
            let why = format!("an object is longer than {} MiB", self.object_max >> 20);
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Ok(length)
    }
}

type Consumer<'a> = &'a mut dyn FnMut(u64, Map<String, Value>) -> Result<bool, Error>;

/// Calls `take` with each object and its last line, until that returns false. `is_array` says whether the text begins with a
/// bracket.
pub(crate) fn for_each_object(
    text: Utf8<impl Read>,
    is_array: bool,
    object_max: usize,
    take: Consumer<'_>,
) -> Result<(), Error> {
    let position = Position::default();
    let counted = Counted { text: BufReader::new(text), position: &position, object_max };
    let mut deserializer = serde_json::Deserializer::from_reader(counted);
    // The last result of `take`. Only an error can stop the parser, so `pass` makes one up.
    let mut taken = Ok(true);
    let mut pass = |object| {
        position.since_object.set(0);
        taken = take(position.lines.get() + 1, object);
        if matches!(taken, Ok(true)) { Ok(()) } else { Err(serde_json::Error::custom("stopped")) }
    };
    let read = if is_array {
        deserializer.deserialize_seq(Objects(&mut pass)).and_then(|()| deserializer.end())
    } else {
        deserializer.into_iter().try_for_each(|object| pass(object?))
    };
    let (true, Err(error)) = (taken?, read) else { return Ok(()) };
    // Python writes NaN, Infinity and None.
    let is_name = error.is_syntax() && matches!(position.last.get(), b'N' | b'I' | b'n');
    let remedy = if is_name { "; JSON has neither NaN nor Infinity, and null stands for a missing value" } else { "" };
    Err(Error::unusable(format!("the JSON isn't valid: {error}{remedy}")))
}

/// Passes the objects of an array on, one by one.
struct Objects<'a>(&'a mut dyn FnMut(Map<String, Value>) -> Result<(), serde_json::Error>);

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

/// Adds the names in an object to those of the columns. SQLite doesn't distinguish upper and lower case in them.
pub(crate) fn add_names(names: &mut Vec<String>, object: &Map<String, Value>) -> Result<(), Error> {
    for name in object.keys() {
        if !names.iter().any(|known| known.eq_ignore_ascii_case(name)) {
            names.push(name.clone());
        }
    }
    if names.len() > COLUMNS_MAX {
        return Err(Error::unusable(format!("the objects have more than {COLUMNS_MAX} different names")));
    }
    Ok(())
}

/// Returns the values of an object in the order of `names`.
pub(crate) fn cells(mut object: Map<String, Value>, names: &[String]) -> Vec<Cell> {
    // Usually each object has the same names in the same order.
    let mut cell = |name: &String| match object.swap_remove(name) {
        Some(value) => cell(value),
        None => {
            let other = object.keys().find(|known| known.eq_ignore_ascii_case(name)).cloned();
            other.and_then(|other| object.swap_remove(&other)).map_or(Cell::Absent, self::cell)
        }
    };
    names.iter().map(&mut cell).collect()
}

/// Arrays and objects are stored as JSON text, and integers that SQLite would round as texts.
fn cell(value: Value) -> Cell {
    match value {
        Value::Null => Cell::Missing,
        Value::String(text) => Cell::Literal(text),
        Value::Number(number) if number.is_u64() && !number.is_i64() => Cell::Literal(number.to_string()),
        Value::Array(_) | Value::Object(_) => Cell::Literal(value.to_string()),
        value => Cell::Typed(value),
    }
}
