//! Decodes the entries of rqlite's log. An entry is MessagePack, its data is a protobuf command, and the body of that
//! command may be gzipped.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use flate2::read::GzDecoder;
use prost::Message;
use rmp::Marker;
use rmpv::Value;
use serde::{Deserialize, Serialize};

use super::error::{invalid, is_unknown, unknown};
use super::fields::{self, unknown_field, varint};
use super::region::Region;
use rqlite_base::escape;
use rqlite_db::command::{self, Parameter};
use rqlite_db::rqlite::{Request, Stamp, Text};

/// Maximum size of a request, which is held in memory whole, as it was in rqlite. SQLite accepts no longer SQL.
const REQUEST_MAX: u64 = 1 << 30;

/// Limits on all other values of an entry.
const VALUE_MAX: u64 = 1 << 20;
const VALUE_DEPTH_MAX: usize = 32;

/// The term and index of an entry, usually the last one of a log. Positions are ordered by term first, and then by
/// index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    pub term: u64,
    pub index: u64,
}

/// A member of rqlite's cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Member {
    pub id: String,
    /// The Raft address.
    pub address: String,
    pub is_voter: bool,
}

pub(crate) struct Entry<'a> {
    pub position: LogPosition,
    /// When the leader appended it, in milliseconds since 1970.
    pub time_ms: Option<u64>,
    pub content: Content<'a>,
}

pub(crate) enum Content<'a> {
    /// Nothing that changes the database or the members.
    Nothing,
    Members(Vec<Member>),
    Request(Request),
    /// A file that replaces the database.
    Load(Load<'a>),
    /// A part of a load in chunks, which only old releases wrote. It can't be replayed.
    Chunk,
}

/// The database file of a load, as a stream. The gzip checksum is verified when the end of the stream is reached.
pub(crate) struct Load<'a>(io::Take<Box<GzDecoder<Region<'a>>>>);

/// The members, in a snapshot's `meta.json` and in the log.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Configuration {
    servers: Option<Vec<Server>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Server {
    #[serde(rename = "ID")]
    id: String,
    address: String,
    suffrage: u64,
}

#[derive(Message)]
struct Body {
    #[prost(message, optional, tag = "1")]
    request: Option<WireRequest>,
}

#[derive(Message)]
struct WireRequest {
    #[prost(bool, tag = "1")]
    transaction: bool,
    #[prost(message, repeated, tag = "2")]
    statements: Vec<WireStatement>,
    #[prost(int64, tag = "3")]
    timeout_ns: i64,
    #[prost(bool, tag = "4")]
    rollback_on_error: bool,
    #[prost(bool, tag = "6")]
    uses_times: bool,
    #[prost(bytes = "bytes", tag = "7")]
    seed: Bytes,
    #[prost(bool, tag = "8")]
    uses_seed: bool,
}

#[derive(Message)]
struct WireStatement {
    #[prost(bytes = "bytes", tag = "1")]
    sql: Bytes,
    #[prost(message, repeated, tag = "2")]
    parameters: Vec<WireParameter>,
    #[prost(bool, tag = "3")]
    is_query: bool,
    #[prost(message, optional, tag = "6")]
    received: Option<WireTime>,
}

#[derive(Message)]
struct WireTime {
    #[prost(int64, tag = "1")]
    unix_ns: i64,
}

#[derive(Message)]
struct WireParameter {
    #[prost(oneof = "WireValue", tags = "1, 2, 3, 4, 5")]
    value: Option<WireValue>,
    #[prost(string, tag = "6")]
    name: String,
}

#[derive(prost::Oneof)]
enum WireValue {
    #[prost(sint64, tag = "1")]
    Integer(i64),
    #[prost(double, tag = "2")]
    Real(f64),
    #[prost(bool, tag = "3")]
    Bool(bool),
    #[prost(bytes = "bytes", tag = "4")]
    Blob(Bytes),
    #[prost(string, tag = "5")]
    Text(String),
}

impl fmt::Display for LogPosition {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "entry {} of term {}", self.index, self.term)
    }
}

impl Configuration {
    /// Returns the members, if they are valid.
    pub(crate) fn members(self) -> io::Result<Vec<Member>> {
        let member = |server: Server| Member { id: server.id, address: server.address, is_voter: server.suffrage == 0 };
        let members: Vec<_> = self.servers.into_iter().flatten().map(member).collect();
        let ids: BTreeSet<_> = members.iter().map(|member| &member.id).collect();
        let is_name = |text: &String| !text.is_empty() && !text.contains(char::is_control);
        let are_named = members.iter().all(|member| is_name(&member.id) && is_name(&member.address));
        if !are_named || ids.len() < members.len() || !members.iter().any(|member| member.is_voter) {
            return Err(invalid("its list of members is invalid"));
        }
        Ok(members)
    }
}

impl<'a> Entry<'a> {
    /// Decodes the entry that the log has at `index`. Fails if the entry has anything that this reader doesn't know.
    pub(crate) fn decode(index: u64, value: Region<'a>) -> io::Result<Self> {
        Self::read(index, value).map_err(|error| in_entry(index, error))
    }

    fn read(index: u64, mut value: Region<'a>) -> io::Result<Self> {
        let mut own_index = None;
        let mut term = None;
        let mut kind = None;
        let mut data = None;
        let mut time_ms = None;
        for _ in 0..rmp::decode::read_map_len(&mut value).map_err(|error| unpacking(error.into()))? {
            match small_value(&mut value)?.as_str() {
                Some("Data") => data = Some(bytes(&mut value)?),
                Some("Index") => own_index = small_value(&mut value)?.as_u64(),
                Some("Term") => term = small_value(&mut value)?.as_u64(),
                Some("Type") => kind = small_value(&mut value)?.as_u64(),
                Some("AppendedAt") => time_ms = time(&small_value(&mut value)?),
                Some("Extensions") => {
                    if bytes(&mut value)?.left() > 0 {
                        return Err(unknown("has something in the field Extensions"));
                    }
                }
                name => return Err(unknown_name(name)),
            }
        }
        let (Some(term), Some(kind), Some(mut data)) = (term, kind, data) else {
            return Err(invalid("a field is missing"));
        };
        if own_index != Some(index) || value.left() > 0 {
            return Err(invalid("it doesn't fit its place"));
        }
        let content = match kind {
            0 => command(data)?,
            1 | 4 => Content::Nothing,
            5 => Content::Members(configuration(&small_value(&mut data)?)?.members()?),
            other => return Err(unknown(format!("has the unknown type {other}"))),
        };
        Ok(Self { position: LogPosition { term, index }, time_ms, content })
    }
}

impl Read for Load<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self.0.read(into)? {
            0 if self.0.limit() > 0 => Err(io::ErrorKind::UnexpectedEof.into()),
            0 => next_key(self.0.get_mut())?.map_or(Ok(0), |key| Err(unknown_field(key, "load"))),
            length => Ok(length),
        }
    }
}

/// Adds the entry's index to an error about its content. Returns other errors unchanged.
pub(crate) fn in_entry(index: u64, error: io::Error) -> io::Error {
    use io::ErrorKind::{InvalidData, InvalidInput, UnexpectedEof};
    match error.kind() {
        _ if is_unknown(&error) => unknown(format!("entry {index} of its log {error}")),
        InvalidData | InvalidInput | UnexpectedEof => invalid(format!("entry {index} of its log is damaged ({error})")),
        _ => error,
    }
}

fn command(mut data: Region<'_>) -> io::Result<Content<'_>> {
    let mut kind = 0;
    let mut body = data.split(0)?;
    let mut is_gzipped = false;
    let mut is_skipped = false;
    while let Some(key) = next_key(&mut data)? {
        // A protobuf key, written in octal: the first digit is the field's number, and the last digit is its wire type,
        // 0 for a varint or 2 for a length followed by bytes.
        match key {
            0o10 => kind = varint(&mut data)?,
            0o22 => {
                let length = varint(&mut data)?;
                body = data.split(length)?;
            }
            0o30 => is_gzipped = varint(&mut data)? != 0,
            0o40 => is_skipped = varint(&mut data)? != 0,
            _ => return Err(unknown_field(key, "command")),
        }
    }
    let content = match kind {
        1 => message(body, is_gzipped, &fields::READ).map(|_| Content::Nothing)?,
        2 => Content::Request(request(message(body, is_gzipped, &fields::EXECUTE)?, false)?),
        3 => message(body, is_gzipped, &fields::NO_OP).map(|_| Content::Nothing)?,
        4 => load(GzDecoder::new(body))?,
        6 => Content::Request(request(message(body, is_gzipped, &fields::READ)?, true)?),
        7 => Content::Chunk,
        other => return Err(unknown(format!("is the unknown command {other}"))),
    };
    Ok(if is_skipped { Content::Nothing } else { content })
}

/// Reads the `body` of a command, and checks that it has only the fields of its `shape`.
fn message(body: Region<'_>, is_gzipped: bool, shape: &fields::Shape) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    let length = if is_gzipped {
        GzDecoder::new(body).take(REQUEST_MAX).read_to_end(&mut bytes)?
    } else {
        body.take(REQUEST_MAX).read_to_end(&mut bytes)?
    };
    if length as u64 == REQUEST_MAX {
        return Err(invalid("it is larger than 1 GiB"));
    }
    shape.check(&bytes)?;
    Ok(bytes.into())
}

fn request(body: Bytes, may_read: bool) -> io::Result<Request> {
    let body = Body::decode(body).map_err(|error| invalid(error.to_string()))?;
    let request = body.request.ok_or_else(|| invalid("it has no request"))?;
    let parameter = |WireParameter { value, name }| {
        let value = value.map(|value| match value {
            WireValue::Integer(integer) => command::Value::Integer(integer),
            WireValue::Real(real) => command::Value::Real(real),
            WireValue::Bool(truth) => command::Value::Integer(truth.into()),
            WireValue::Blob(blob) => command::Value::Blob(blob),
            WireValue::Text(text) => command::Value::Text(text),
        });
        Parameter { value, name, is_spelled: false }
    };
    let stamp = if request.uses_seed || !request.seed.is_empty() {
        Stamp::Seed
    } else if request.uses_times || request.statements.iter().any(|statement| statement.received.is_some()) {
        Stamp::Time
    } else {
        Stamp::Nothing
    };
    let uses_times = request.uses_times;
    let text = |WireStatement { sql, parameters, is_query, received }| {
        let time_ns = received.map(|time| time.unix_ns).filter(|time_ns| uses_times && *time_ns != 0);
        Text {
            sql,
            parameters: parameters.into_iter().map(parameter).collect(),
            is_query,
            time_ms: time_ns.map(|time_ns| (time_ns / 1_000_000) as u64),
        }
    };
    Ok(Request {
        texts: request.statements.into_iter().map(text).collect(),
        is_transaction: request.transaction,
        may_read,
        rolls_back: request.rollback_on_error,
        timeout: Duration::from_nanos(request.timeout_ns.try_into().unwrap_or(0)),
        seed: (request.uses_seed && !request.seed.is_empty()).then_some(request.seed),
        stamp,
    })
}

fn load(mut body: GzDecoder<Region<'_>>) -> io::Result<Content<'_>> {
    let length = match next_key(&mut body)? {
        None => 0,
        Some(0o12) => varint(&mut body)?,
        Some(key) => return Err(unknown_field(key, "load")),
    };
    Ok(Content::Load(Load(Box::new(body).take(length))))
}

/// Reads the key of the next protobuf field. Returns `None` at the end of the message.
fn next_key(from: &mut impl Read) -> io::Result<Option<u64>> {
    let mut first = [0];
    if from.read(&mut first)? == 0 {
        return Ok(None);
    }
    varint(&mut Read::chain(&first[..], from)).map(Some)
}

/// Skips a MessagePack byte string, and returns the region that holds its bytes.
fn bytes<'a>(value: &mut Region<'a>) -> io::Result<Region<'a>> {
    let length = match Marker::from_u8(value.array::<1>()?[0]) {
        Marker::Null => 0,
        Marker::FixStr(length) => length.into(),
        Marker::Str8 | Marker::Bin8 => u8::from_be_bytes(value.array()?).into(),
        Marker::Str16 | Marker::Bin16 => u16::from_be_bytes(value.array()?).into(),
        Marker::Str32 | Marker::Bin32 => u32::from_be_bytes(value.array()?).into(),
        _ => return Err(invalid("its data are no bytes")),
    };
    value.split(length)
}

fn small_value(value: &mut Region<'_>) -> io::Result<Value> {
    rmpv::decode::read_value_with_max_depth(&mut value.take(VALUE_MAX), VALUE_DEPTH_MAX).map_err(unpacking)
}

fn unpacking(error: rmpv::decode::Error) -> io::Error {
    use rmpv::decode::Error::{InvalidDataRead, InvalidMarkerRead};
    match error {
        InvalidMarkerRead(error) | InvalidDataRead(error) if error.raw_os_error().is_some() => error,
        other => invalid(other.to_string()),
    }
}

/// Converts the members in a log entry. A server that lacks a field gets an empty name, so that
/// [`Configuration::members`] rejects the list.
fn configuration(value: &Value) -> io::Result<Configuration> {
    let servers = value["Servers"].as_array();
    check_names(value, &["Servers"])?;
    servers.into_iter().flatten().try_for_each(|server| check_names(server, &["Address", "ID", "Suffrage"]))?;
    let server = |server: &Value| {
        let suffrage = server["Suffrage"].as_u64();
        let text = |name: &str| suffrage.and(server[name].as_str()).unwrap_or_default().into();
        Server { id: text("ID"), address: text("Address"), suffrage: suffrage.unwrap_or_default() }
    };
    Ok(Configuration { servers: servers.map(|servers| servers.iter().map(server).collect()) })
}

/// Fails if `map` has a field whose name isn't among the `known` ones.
fn check_names(map: &Value, known: &[&str]) -> io::Result<()> {
    let mut names = map.as_map().into_iter().flatten().map(|(name, _)| name.as_str());
    match names.find(|name| !name.is_some_and(|name| known.contains(&name))) {
        Some(name) => Err(unknown_name(name)),
        None => Ok(()),
    }
}

/// Returns the error for an unknown field in MessagePack. `name` is `None` if it isn't a text.
fn unknown_name(name: Option<&str>) -> io::Error {
    unknown(format!("has the unknown field \"{}\"", escape::line(name.unwrap_or_default())))
}

/// Converts a timestamp to milliseconds since 1970. The timestamp has one of MessagePack's three formats, or Go's own
/// binary format.
fn time(value: &Value) -> Option<u64> {
    const GO_EPOCH: u64 = 62_135_596_800;
    let bytes = value.as_slice().or(value.as_ext().map(|(_, bytes)| bytes))?;
    let number = |bytes: &[u8]| bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
    let (seconds, nanos) = match bytes.len() {
        4 => (number(bytes), 0),
        8 => (number(bytes) & ((1 << 34) - 1), number(bytes) >> 34),
        12 => (number(&bytes[4..]), number(&bytes[..4])),
        15 | 16 => (number(&bytes[1..9]).checked_sub(GO_EPOCH)?, number(&bytes[9..13])),
        _ => return None,
    };
    (1..1 << 34).contains(&seconds).then(|| seconds * 1000 + nanos / 1_000_000)
}
