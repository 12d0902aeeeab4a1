//! The protobuf fields that the commands of rqlite have, up to v10.11.
//!
//! A protobuf decoder skips the fields that it doesn't know. But a new field can change what a command does, so each
//! command is first checked against these lists.

use std::io::{self, Read};

use super::error::{invalid, unknown};
use Field::{Bytes, Double, Nested, Varint};

/// A type of message: its name for an operator, and its fields by their numbers.
pub(crate) struct Shape(&'static str, &'static [(u64, Field)]);

enum Field {
    Varint,
    Double,
    Bytes,
    Nested(&'static Shape),
}

/// The body of a command for `/db/execute`: the request, and `timings`.
pub(crate) const EXECUTE: Shape = Shape("command's body", &[(1, Nested(&REQUEST)), (2, Varint)]);

/// The body of a command for `/db/query` or `/db/request`. The further fields are the options of a read.
pub(crate) const READ: Shape =
    Shape("command's body", &[(1, Nested(&REQUEST)), (2, Varint), (3, Varint), (4, Varint), (5, Varint), (6, Varint)]);

pub(crate) const NO_OP: Shape = Shape("no-op", &[(1, Bytes)]);

/// The decoder leaves out field 5 of a request, and the fields 4 and 5 of a statement. They change no data.
const REQUEST: Shape = Shape(
    "request",
    &[
        (1, Varint),
        (2, Nested(&STATEMENT)),
        (3, Varint),
        (4, Varint),
        (5, Varint),
        (6, Varint),
        (7, Bytes),
        (8, Varint),
    ],
);
const STATEMENT: Shape = Shape(
    "statement",
    &[(1, Bytes), (2, Nested(&PARAMETER)), (3, Varint), (4, Varint), (5, Varint), (6, Nested(&TIME))],
);
const PARAMETER: Shape =
    Shape("parameter", &[(1, Varint), (2, Double), (3, Varint), (4, Bytes), (5, Bytes), (6, Bytes)]);
const TIME: Shape = Shape("statement's time", &[(1, Varint)]);

impl Shape {
    /// Fails if `message` has, at any depth, a field with an unknown number or with another type than the known one.
    pub(crate) fn check(&self, mut message: &[u8]) -> io::Result<()> {
        let Self(name, fields) = self;
        while !message.is_empty() {
            let key = varint(&mut message)?;
            let field = fields.iter().find(|(number, _)| *number == key >> 3).map(|(_, field)| field);
            let length = match (field, key & 7) {
                (Some(Varint), 0) => varint(&mut message).map(|_| 0)?,
                (Some(Double), 1) => 8,
                (Some(Bytes | Nested(_)), 2) => varint(&mut message)?,
                _ => return Err(unknown_field(key, name)),
            };
            let length = usize::try_from(length).unwrap_or(usize::MAX);
            let (value, rest) = message.split_at_checked(length).ok_or(io::ErrorKind::UnexpectedEof)?;
            if let Some(Nested(shape)) = field {
                shape.check(value)?;
            }
            message = rest;
        }
        Ok(())
    }
}

/// Returns the error for the field with this protobuf `key`, in the message called `name`.
pub(crate) fn unknown_field(key: u64, name: &str) -> io::Error {
    unknown(format!("has the unknown field {} in a {name}", key >> 3))
}

pub(crate) fn varint(from: &mut impl Read) -> io::Result<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let mut byte = [0];
        from.read_exact(&mut byte)?;
        number |= u64::from(byte[0] & 0x7f) << shift;
        if byte[0] < 0x80 {
            return Ok(number);
        }
    }
    Err(invalid("a number is too long"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nested(number: u8, content: &[u8]) -> Vec<u8> {
        [&[number << 3 | 2, content.len() as u8][..], content].concat()
    }

    #[test]
    fn an_unknown_field_is_found_at_any_depth() {
        let in_statement = |content: &[u8]| nested(1, &nested(2, content));
        for (body, want) in [
            (in_statement(&nested(6, &[0o10, 7])), ""),
            (in_statement(&nested(2, &[0o21, 0, 0, 0, 0, 0, 0, 0, 0])), ""),
            (vec![0o30, 1], "has the unknown field 3 in a command's body"),
            (nested(1, &[0o110, 0]), "has the unknown field 9 in a request"),
            (nested(1, &[0o70, 1]), "has the unknown field 7 in a request"),
            (in_statement(&nested(7, b"new")), "has the unknown field 7 in a statement"),
            (in_statement(&nested(2, &[0o70, 1])), "has the unknown field 7 in a parameter"),
            (in_statement(&nested(6, &[0o20, 1])), "has the unknown field 2 in a statement's time"),
        ] {
            assert_eq!(EXECUTE.check(&body).err().map(|error| error.to_string()).unwrap_or_default(), want);
        }
    }
}
