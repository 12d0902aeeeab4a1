//! Extracts the writes from encoded commands, for listings of the log. Some commands have hundreds of megabytes, so a
//! caller may pass only the beginning of one. This module therefore reads the protobuf fields by hand, and accepts a
//! truncated command. The last statement that it returns may then be truncated too.

use std::borrow::Cow;

use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};

use super::statements::BORDERS;
use super::{Author, Outline, Parameter, StreamState};

/// Field numbers of `Command` in `src/db/command/command.proto`.
const TIME: u32 = 1;
const AUTHOR: u32 = 4;
const STREAM: u32 = 5;
const EXECUTE: u32 = 10;
const LOAD_COMMIT: u32 = 15;
const REQUEST: u32 = 17;
const BOOT: u32 = 18;
const TRANSACTION: u32 = 23;
const VACUUM: u32 = 24;
const UNDO: u32 = 25;
const RESTORE: u32 = 26;
/// Field numbers in the nested messages: the statements of a request and whether they are atomic, the steps of a
/// transaction and its seed, the size of a load, and where a part of a VACUUM begins.
const STATEMENTS: u32 = 1;
const IS_TRANSACTION: u32 = 2;
const STEPS: u32 = 5;
const SEED: u32 = 2;
const SIZE: u32 = 2;
const FROM: u32 = 1;
/// Field numbers of the outline in a load and in an undo, and of `undone` and `statements` in an outline.
const LOAD_OUTLINE: u32 = 6;
const UNDO_OUTLINE: u32 = 1;
const UNDONE: u32 = 1;
const OUTLINED: u32 = 3;
/// Fields of a statement or a step.
const SQL: u32 = 1;
const PARAMETERS: u32 = 2;
const IS_READ: u32 = 3;

/// The kind of request that made a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Execute,
    Request,
    Transaction,
    /// A load of this many bytes, which have replaced the database or were run as SQL text.
    Load(u64),
    Boot,
    /// The first part of a VACUUM. Later parts aren't listed as writes.
    Vacuum,
    /// Rows, tables or the whole database were reverted.
    Undo,
}

/// A write, seen through its encoded command.
#[derive(Clone, Copy, Debug)]
pub struct Write<'a> {
    pub origin: Origin,
    /// Whether the command is complete, and not truncated.
    pub is_whole: bool,
    content: &'a [u8],
    /// The field of `content` that has the statements.
    list: Option<u32>,
}

/// A statement of a write.
#[derive(Debug)]
pub struct Written<'a> {
    pub sql: Cow<'a, str>,
    content: &'a [u8],
}

/// Returns when a command was proposed, as the entry has it: in milliseconds since 1970.
pub fn time_ms(command: &[u8]) -> u64 {
    let first = Fields(command).next();
    first.filter(|(field, _)| *field == TIME).map_or(0, |(_, value)| value.number())
}

/// Returns the client whose request has become a command, as far as it is known.
pub fn author(command: &[u8]) -> Author {
    let found = Fields(command).find(|(field, _)| *field == AUTHOR);
    found.and_then(|(_, value)| Author::decode(value.bytes()).ok()).unwrap_or_default()
}

/// Returns [`StreamState::request`], if a stream has sent the command.
pub fn request(command: &[u8]) -> Option<u64> {
    let (_, stream) = Fields(command).find(|(field, _)| *field == STREAM)?;
    Some(StreamState::decode(stream.bytes()).ok()?.request)
}

impl<'a> Write<'a> {
    /// Returns the write in `command`. `None`: the command is something else.
    pub fn of(command: &'a [u8]) -> Option<Self> {
        let (field, value) = Fields(command).find(|(field, _)| *field >= super::FIRST_KIND)?;
        let content = value.bytes();
        let is_whole = !matches!(value, Value::Bytes { is_whole: false, .. });
        let number = |wanted| Fields(content).find(|(field, _)| *field == wanted).map(|(_, value)| value);
        if let Some(outline) = [(LOAD_COMMIT, LOAD_OUTLINE), (UNDO, UNDO_OUTLINE)]
            .iter()
            .find_map(|(kind, at)| number(*at).filter(|_| *kind == field))
        {
            let is_undo = Fields(outline.bytes()).any(|(field, _)| field == UNDONE);
            let origin =
                if is_undo { Origin::Undo } else { Origin::Load(number(SIZE).map_or(0, |size| size.number())) };
            return Some(Self { origin, is_whole: is_undo, content: outline.bytes(), list: Some(OUTLINED) });
        }
        let origin = match field {
            EXECUTE => Origin::Execute,
            // A Hrana stream has sent this whole transaction in one request.
            REQUEST if request(command).is_some() && number(IS_TRANSACTION).is_some() => Origin::Transaction,
            REQUEST => Origin::Request,
            TRANSACTION => Origin::Transaction,
            LOAD_COMMIT | RESTORE => Origin::Load(number(SIZE).map_or(0, |size| size.number())),
            BOOT => Origin::Boot,
            VACUUM if number(FROM).is_none() => Origin::Vacuum,
            _ => return None,
        };
        let list = match field {
            EXECUTE | REQUEST => Some(STATEMENTS),
            TRANSACTION => Some(STEPS),
            _ => None,
        };
        Some(Self { origin, is_whole, content, list })
    }

    /// Returns the summary that an undo or a load carries for listings.
    pub fn outline(&self) -> Option<Outline> {
        Outline::decode(self.content).ok().filter(|_| self.list == Some(OUTLINED))
    }

    /// If queued requests share the write: how many statements come before each of them but the first.
    pub fn borders(&self) -> Vec<u64> {
        let first =
            Fields(self.content).next().filter(|(field, _)| self.origin == Origin::Execute && *field == BORDERS);
        let mut numbers = first.map_or(&[][..], |(_, value)| value.bytes());
        std::iter::from_fn(|| decode_varint(&mut numbers).ok()).collect()
    }

    /// Returns the random seed of a transaction, which identifies it uniquely.
    pub fn seed(&self) -> Option<&'a [u8]> {
        let is_seed = |(field, _): &(u32, Value<'_>)| self.list == Some(STEPS) && *field == SEED;
        Fields(self.content).find(is_seed).map(|(_, value)| value.bytes())
    }

    /// Returns the statements. The steps of a transaction that only read are left out.
    pub fn statements(self) -> impl Iterator<Item = Written<'a>> {
        let of_statements = Fields(self.content).filter(move |(field, _)| Some(*field) == self.list);
        let of_vacuum = (self.origin == Origin::Vacuum).then_some(Written { sql: "VACUUM".into(), content: &[] });
        of_statements.filter_map(|(_, value)| Written::of(value.bytes())).chain(of_vacuum)
    }
}

impl<'a> Written<'a> {
    fn of(content: &'a [u8]) -> Option<Self> {
        let mut sql = Cow::Borrowed("");
        for (field, value) in Fields(content) {
            match field {
                SQL => sql = String::from_utf8_lossy(value.bytes()),
                IS_READ if value.number() != 0 => return None,
                _ => {}
            }
        }
        Some(Self { sql, content })
    }

    /// Returns the parameters. A parameter that is truncated is left out.
    pub fn parameters(&self) -> impl Iterator<Item = Parameter> {
        let parameters = Fields(self.content).filter(|(field, _)| *field == PARAMETERS);
        parameters.filter_map(|(_, value)| match value {
            Value::Bytes { bytes, is_whole: true } => Parameter::decode(bytes).ok(),
            _ => None,
        })
    }
}

/// Iterates over the fields of an encoded message that may be truncated.
struct Fields<'a>(&'a [u8]);

enum Value<'a> {
    Number(u64),
    Bytes { bytes: &'a [u8], is_whole: bool },
}

impl<'a> Value<'a> {
    fn number(&self) -> u64 {
        match self {
            Self::Number(number) => *number,
            Self::Bytes { .. } => 0,
        }
    }

    fn bytes(&self) -> &'a [u8] {
        match self {
            Self::Number(_) => &[],
            Self::Bytes { bytes, .. } => bytes,
        }
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (u32, Value<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let (field, wire_type) = decode_key(&mut self.0).ok()?;
        let length = match wire_type {
            WireType::Varint => return Some((field, Value::Number(decode_varint(&mut self.0).ok()?))),
            WireType::LengthDelimited => usize::try_from(decode_varint(&mut self.0).ok()?).ok()?,
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        let (bytes, rest) = self.0.split_at(length.min(self.0.len()));
        self.0 = rest;
        Some((field, Value::Bytes { bytes, is_whole: bytes.len() == length }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{
        self, Barrier, Boot, Command, Execute, Kind, LoadChunk, LoadCommit, Statement, Step, Transaction, Vacuum,
        VacuumPlace,
    };

    fn command(kind: Kind) -> Vec<u8> {
        let limits = Some(Default::default());
        let author = Some(Author::new(Some("ada"), None));
        Command { time_ms: 1500, seed: vec![7; 16].into(), limits, author, stream: None, kind: Some(kind) }
            .encode_to_vec()
    }

    fn execute() -> Execute {
        let text = |text: &str| Parameter {
            name: String::new(),
            value: Some(command::Value::Text(text.into())),
            is_spelled: false,
        };
        let statement = |sql: &str, value: &str| Statement { sql: sql.into(), parameters: vec![text(value)] };
        let statements = [statement("INSERT INTO a VALUES(?)", "one"), statement("DELETE FROM b WHERE ü=?", "two")];
        Execute { statements: statements.into(), transaction: true }
    }

    #[test]
    fn writes_are_distinguished_from_other_commands() {
        let step = |sql: &str, is_read| Step { sql: sql.into(), is_read, ..Step::default() };
        let steps = vec![step("SELECT 1", true), step("DELETE FROM t", false)];
        let later = Vacuum { from: Some(VacuumPlace::default()), ..Vacuum::default() };
        check(Kind::Execute(execute()), Some((Origin::Execute, 2)));
        check(Kind::Request(execute()), Some((Origin::Request, 2)));
        check(Kind::Transaction(Transaction { steps, ..Transaction::default() }), Some((Origin::Transaction, 1)));
        check(Kind::LoadCommit(LoadCommit { size: 4096, ..LoadCommit::default() }), Some((Origin::Load(4096), 0)));
        check(Kind::Boot(Boot::default()), Some((Origin::Boot, 0)));
        check(Kind::Vacuum(Vacuum::default()), Some((Origin::Vacuum, 1)));
        check(Kind::Vacuum(later), None);
        check(Kind::LoadChunk(LoadChunk::default()), None);
        check(Kind::Barrier(Barrier {}), None);

        #[track_caller]
        fn check(kind: Kind, want: Option<(Origin, usize)>) {
            let command = command(kind);
            assert_eq!((time_ms(&command), &*author(&command).user), (1500, "ada"));
            assert_eq!(Write::of(&command).map(|write| (write.origin, write.statements().count())), want);
        }
    }

    #[test]
    fn transactions_are_identified_by_their_seeds() {
        let seed = |kind| Write::of(&command(kind)).unwrap().seed().map(<[u8]>::to_vec);
        assert_eq!(
            seed(Kind::Transaction(Transaction { seed: vec![3; 16].into(), ..Default::default() })),
            Some(vec![3; 16])
        );
        assert_eq!(seed(Kind::Execute(execute())), None);
    }

    #[test]
    fn what_is_cut_off_is_left_out() {
        let whole = command(Kind::Execute(execute()));
        let texts = |bytes: &[u8]| -> Vec<(String, usize)> {
            let Some(write) = Write::of(bytes) else { return Vec::new() };
            write.statements().map(|one| (one.sql.to_string(), one.parameters().count())).collect()
        };
        let all = texts(&whole);
        assert!(Write::of(&whole).unwrap().is_whole);
        assert_eq!(all, [("INSERT INTO a VALUES(?)".into(), 1), ("DELETE FROM b WHERE ü=?".into(), 1)]);
        for length in 0..whole.len() {
            assert!(Write::of(&whole[..length]).is_none_or(|write| !write.is_whole));
            for ((sql, parameters), (whole, max)) in texts(&whole[..length]).iter().zip(&all) {
                assert!(whole.starts_with(sql.trim_end_matches('\u{fffd}')) && parameters <= max, "{length}: {sql}");
            }
        }
    }
}
