//! The statements of a request, in the encoding of a log entry. Each statement is decoded only when it is used. A
//! request therefore takes about as much memory as it took on the network, whatever the number and size of its
//! statements.

use std::fmt;

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};

use super::{Parameter, Statement};

/// Field numbers of `Execute` in `src/db/command/command.proto`.
const STATEMENTS: u32 = 1;
const TRANSACTION: u32 = 2;
pub(super) const BORDERS: u32 = 3;
const ATOMIC: u32 = 4;

/// The first byte of an encoded statement whose SQL isn't empty: the protobuf key of the field `sql`.
const SQL_KEY: u8 = 1 << 3 | WireType::LengthDelimited as u8;

/// A list of encoded statements.
#[derive(Clone, Default, PartialEq)]
pub struct Statements {
    /// For each statement a key, a length and the encoded [`Statement`].
    encoded: Vec<u8>,
    count: usize,
    /// If several queued requests were appended: the position of the first statement of each request but the first.
    borders: Vec<u32>,
    /// The positions of the statements that are [atomic](Statements::make_atomic).
    atomic: Vec<u32>,
}

/// The message `Execute` of command.proto.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Execute {
    pub statements: Statements,
    /// All statements in one SQLite transaction.
    pub transaction: bool,
}

/// A decoded statement that borrows its text.
#[derive(Clone, Debug, PartialEq)]
pub struct Borrowed<'a> {
    pub sql: &'a str,
    pub parameters: Vec<Parameter>,
}

impl Statements {
    /// Creates an empty list with room for `bytes` bytes.
    pub fn with_capacity(bytes: usize) -> Self {
        Self { encoded: Vec::with_capacity(bytes), ..Self::default() }
    }

    /// Adds a statement.
    pub fn push(&mut self, statement: &Statement) {
        encoding::message::encode(STATEMENTS, statement, &mut self.encoded);
        self.count += 1;
    }

    /// Returns the encoded size of the largest statement, in bytes.
    pub fn largest(&self) -> usize {
        let mut rest = &self.encoded[..];
        let next_size = || {
            // Stop at the end before decoding, because decoding an empty slice would allocate an error.
            rest.first()?;
            encoding::decode_key(&mut rest).ok()?;
            let size = encoding::decode_varint(&mut rest).ok()? as usize;
            rest = rest.get(size..)?;
            Some(size)
        };
        std::iter::from_fn(next_size).max().unwrap_or(0)
    }

    /// Whether the statement with this number is the first of a request that was [appended](Statements::append).
    pub fn begins_request(&self, number: usize) -> bool {
        self.borders.binary_search(&(number as u32)).is_ok()
    }

    /// Makes each statement a transaction of its own, so that it changes nothing if it fails. Otherwise the conflict
    /// resolution FAIL keeps the rows before the failure.
    pub fn make_atomic(&mut self) {
        self.atomic = (0..self.count as u32).collect();
    }

    /// Whether the statement with this number is [atomic](Statements::make_atomic).
    pub(crate) fn is_atomic(&self, number: usize) -> bool {
        self.atomic.binary_search(&(number as u32)).is_ok()
    }

    /// Adds the statements of another request.
    pub fn append(&mut self, others: Self) {
        if self.count == 0 {
            *self = others;
            return;
        }
        self.borders.extend((others.count > 0).then_some(self.count as u32));
        let before = self.count as u32;
        self.atomic.extend(others.atomic.iter().map(|number| before + number));
        self.encoded.extend_from_slice(&others.encoded);
        self.count += others.count;
    }

    /// Removes all but the first `count` requests. Returns whether there were others.
    pub(super) fn keep_requests(&mut self, count: usize) -> bool {
        let Some(kept) = count.checked_sub(1).and_then(|last| self.borders.get(last)).map(|kept| *kept as usize) else {
            return false;
        };
        self.encoded.truncate(self.iter_from(0).take(kept).last().map_or(0, |(end, _)| end));
        self.borders.truncate(count - 1);
        self.atomic.retain(|number| (*number as usize) < kept);
        self.count = self.count.min(kept);
        true
    }

    /// Returns the number of statements.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether the list is empty.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the size of all encoded statements in bytes.
    pub fn size(&self) -> usize {
        self.encoded.len()
    }

    /// Returns the SQL texts. A text that can't be decoded is empty.
    pub fn texts(&self) -> impl Iterator<Item = &str> {
        self.iter_from(0).map(|(_, encoded)| split(encoded).map_or("", |(sql, _)| sql))
    }

    /// Decodes the statements one after the other.
    pub fn iter(&self) -> impl Iterator<Item = Result<Borrowed<'_>, DecodeError>> {
        self.iter_from(0).map(|(_, encoded)| {
            let (sql, rest) = split(encoded)?;
            let parameters = if rest.is_empty() { Vec::new() } else { Statement::decode(rest)?.parameters };
            Ok(Borrowed { sql, parameters })
        })
    }

    /// Decodes the statement at the offset `at`, and moves `at` to the next one. The first statement is at 0.
    pub fn next_at(&self, at: &mut usize) -> Option<Result<Statement, DecodeError>> {
        let (next, encoded) = self.iter_from(*at).next()?;
        *at = next;
        Some(Statement::decode(encoded))
    }

    /// Returns the encoded statements from the offset `at` on, each with the offset of the next one.
    fn iter_from(&self, mut at: usize) -> impl Iterator<Item = (usize, &[u8])> {
        std::iter::from_fn(move || {
            let mut rest = self.encoded.get(at + 1..)?;
            let length = encoding::decode_varint(&mut rest).expect("this module wrote the length") as usize;
            let start = self.encoded.len() - rest.len();
            at = start + length;
            Some((at, &self.encoded[start..at]))
        })
    }
}

/// Splits an encoded statement into its text and the remaining fields.
fn split(encoded: &[u8]) -> Result<(&str, &[u8]), DecodeError> {
    let Some(mut rest) = encoded.strip_prefix(&[SQL_KEY]) else {
        return Ok(("", encoded));
    };
    let length = encoding::decode_varint(&mut rest)?;
    let parts = usize::try_from(length).ok().and_then(|length| rest.split_at_checked(length));
    match parts.map(|(sql, rest)| (std::str::from_utf8(sql), rest)) {
        Some((Ok(sql), rest)) => Ok((sql, rest)),
        _ => Err(Statement::decode(encoded).expect_err("prost can't decode this statement either")),
    }
}

impl Message for Execute {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        encoding::uint32::encode_packed(BORDERS, &self.statements.borders, buffer);
        buffer.put_slice(&self.statements.encoded);
        if self.transaction {
            encoding::bool::encode(TRANSACTION, &true, buffer);
        }
        encoding::uint32::encode_packed(ATOMIC, &self.statements.atomic, buffer);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            STATEMENTS => {
                let mut statement = Bytes::new();
                encoding::bytes::merge(wire_type, &mut statement, buffer, context)?;
                let Statements { encoded, count, .. } = &mut self.statements;
                if *count == 0 {
                    // Reserve the memory for all statements at once. Nearly all of the remaining buffer is more
                    // statements.
                    encoded.reserve_exact(statement.len() + buffer.remaining() + 12);
                }
                encoding::bytes::encode(STATEMENTS, &statement, encoded);
                *count += 1;
                Ok(())
            }
            TRANSACTION => encoding::bool::merge(wire_type, &mut self.transaction, buffer, context),
            BORDERS => encoding::uint32::merge_repeated(wire_type, &mut self.statements.borders, buffer, context),
            ATOMIC => encoding::uint32::merge_repeated(wire_type, &mut self.statements.atomic, buffer, context),
            _ => encoding::skip_field(wire_type, tag, buffer, context),
        }
    }

    fn encoded_len(&self) -> usize {
        self.statements.encoded.len()
            + encoding::uint32::encoded_len_packed(BORDERS, &self.statements.borders)
            + encoding::uint32::encoded_len_packed(ATOMIC, &self.statements.atomic)
            + if self.transaction { encoding::bool::encoded_len(TRANSACTION, &true) } else { 0 }
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

impl Extend<Statement> for Statements {
    fn extend<I: IntoIterator<Item = Statement>>(&mut self, statements: I) {
        statements.into_iter().for_each(|statement| self.push(&statement));
    }
}

impl FromIterator<Statement> for Statements {
    fn from_iter<I: IntoIterator<Item = Statement>>(statements: I) -> Self {
        let mut all = Self::default();
        all.extend(statements);
        all
    }
}

impl<const N: usize> From<[Statement; N]> for Statements {
    fn from(statements: [Statement; N]) -> Self {
        statements.into_iter().collect()
    }
}

impl From<Vec<Statement>> for Statements {
    fn from(statements: Vec<Statement>) -> Self {
        // This is enough for statements without parameters, which have two keys and two lengths each.
        let mut all = Self::with_capacity(statements.iter().map(|statement| statement.sql.len() + 8).sum());
        all.extend(statements);
        all
    }
}

impl fmt::Debug for Statements {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Value;

    /// The same message, as prost generates it.
    #[derive(Clone, PartialEq, Message)]
    struct Plain {
        #[prost(message, repeated, tag = "1")]
        statements: Vec<Statement>,
        #[prost(bool, tag = "2")]
        transaction: bool,
    }

    #[test]
    fn the_encoding_is_that_of_the_protobuf_message() {
        let parameter = |name: &str, value| Parameter { name: name.into(), value, is_spelled: false };
        let values = [None, Some(Value::Integer(-1)), Some(Value::Text("ü".into())), Some(Value::Blob("x".into()))];
        let parameters: Vec<_> = values.into_iter().map(|value| parameter("a", value)).collect();
        let statement = |sql: &str, parameters: &[_]| Statement { sql: sql.into(), parameters: parameters.to_vec() };
        let long = "x".repeat(300);
        let all = [statement("a", &[]), statement("", &[]), statement("", &parameters), statement(&long, &parameters)];
        for count in 0..=all.len() {
            for transaction in [false, true] {
                let plain = Plain { statements: all[..count].to_vec(), transaction };
                let ours = Execute { statements: all[..count].iter().cloned().collect(), transaction };
                assert_eq!(ours.encode_to_vec(), plain.encode_to_vec());
                let decoded = Execute::decode(Bytes::from(plain.encode_to_vec())).unwrap();
                assert_eq!(decoded, ours);
                assert_eq!(decoded.statements.len(), count);
                let mut at = 0;
                let mut again = Vec::new();
                while let Some(statement) = decoded.statements.next_at(&mut at) {
                    again.push(statement.unwrap());
                }
                assert_eq!(again, plain.statements);
                let borrowed = decoded.statements.iter().map(|statement| statement.unwrap());
                assert!(borrowed.zip(&again).all(|(a, b)| a.sql == b.sql && a.parameters == b.parameters));
                assert!(decoded.statements.texts().eq(again.iter().map(|statement| &statement.sql)));
            }
        }
    }

    #[test]
    fn what_is_no_statement_is_an_error_and_no_panic() {
        // The text is longer than its statement or isn't UTF-8, or a field ends early.
        for statement in [&[SQL_KEY, 9, b'a'][..], &[SQL_KEY, 1, 0xff], &[SQL_KEY, 1, b'a', 0x12, 7], &[0xff]] {
            let mut encoded = vec![SQL_KEY, statement.len() as u8];
            encoded.extend_from_slice(statement);
            let execute = Execute::decode(&encoded[..]).unwrap();
            assert!(execute.statements.iter().next().unwrap().is_err(), "{statement:?}");
            assert!(execute.statements.next_at(&mut 0).unwrap().is_err());
        }
        assert!(Execute::decode(&[SQL_KEY, 9, 1][..]).is_err());
    }
}
