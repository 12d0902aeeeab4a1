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

use super::error::invalid;
use super::region::Region;
use rqlite_db::command::{self, Parameter};
use rqlite_db::rqlite::{Request, Text};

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
    /// An entry that this reader doesn't support. The string describes it for an error message.
    Unknown(String),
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
}

#[derive(Message)]
struct WireStatement {
    #[prost(bytes = "bytes", tag = "1")]
    sql: Bytes,
    #[prost(message, repeated, tag = "2")]
    parameters: Vec<WireParameter>,
    #[prost(bool, tag = "3")]
    is_query: bool,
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
    /// Decodes the entry that the log has at `index`.
    pub(crate) fn decode(index: u64, value: Region<'a>) -> io::Result<Self> {
        Self::read(index, value, true).map_err(|error| in_entry(index, error))
    }

    /// Like [`Self::decode`], but doesn't read the body of a request, and returns an empty request instead.
    pub(crate) fn outline(index: u64, value: Region<'a>) -> io::Result<Self> {
        Self::read(index, value, false)
    }

    fn read(index: u64, mut value: Region<'a>, reads_request: bool) -> io::Result<Self> {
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
                _ => drop(small_value(&mut value)?),
            }
        }
        let (Some(term), Some(kind), Some(mut data)) = (term, kind, data) else {
            return Err(invalid("a field is missing"));
        };
        if own_index != Some(index) || value.left() > 0 {
            return Err(invalid("it doesn't fit its place"));
        }
        let content = match kind {
            0 => command(data, reads_request)?,
            1 | 4 => Content::Nothing,
            5 => Content::Members(configuration(&small_value(&mut data)?).members()?),
            other => Content::Unknown(format!("has the unknown type {other}")),
        };
        Ok(Self { position: LogPosition { term, index }, time_ms, content })
    }
}

impl Read for Load<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self.0.read(into)? {
            0 if self.0.limit() > 0 => Err(io::ErrorKind::UnexpectedEof.into()),
            0 => io::copy(self.0.get_mut(), &mut io::sink()).map(|_| 0),
            length => Ok(length),
        }
    }
}

/// Adds the entry's index to an error that indicates damage. Returns other errors unchanged.
pub(crate) fn in_entry(index: u64, error: io::Error) -> io::Error {
    use io::ErrorKind::{InvalidData, InvalidInput, UnexpectedEof};
    match error.kind() {
        InvalidData | InvalidInput | UnexpectedEof => invalid(format!("entry {index} of its log is damaged ({error})")),
        _ => error,
    }
}

fn command(mut data: Region<'_>, reads_request: bool) -> io::Result<Content<'_>> {
    let mut kind = 0;
    let mut body = data.split(0)?;
    let mut is_gzipped = false;
    while data.left() > 0 {
        // A protobuf key, written in octal: the first digit is the field's number, and the last digit is its wire type,
        // 0 for a varint or 2 for a length followed by bytes.
        match (varint(&mut data)?, varint(&mut data)?) {
            (0o10, number) => kind = number,
            (0o22, length) => body = data.split(length)?,
            (0o30, number) => is_gzipped = number != 0,
            (key, _) => return Ok(Content::Unknown(format!("has the unknown field {}", key >> 3))),
        }
    }
    Ok(match kind {
        1 | 3 => Content::Nothing,
        2 | 6 if !reads_request => Content::Request(Request::default()),
        2 | 6 if is_gzipped => Content::Request(request(GzDecoder::new(body), kind == 6)?),
        2 | 6 => Content::Request(request(body, kind == 6)?),
        4 => load(GzDecoder::new(body))?,
        7 => Content::Unknown("is a load in chunks, of an old version".into()),
        other => Content::Unknown(format!("is the unknown command {other}")),
    })
}

fn request(body: impl Read, may_read: bool) -> io::Result<Request> {
    let mut bytes = Vec::new();
    if body.take(REQUEST_MAX).read_to_end(&mut bytes)? as u64 == REQUEST_MAX {
        return Err(invalid("it is larger than 1 GiB"));
    }
    let body = Body::decode(Bytes::from(bytes)).map_err(|error| invalid(error.to_string()))?;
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
    let text = |WireStatement { sql, parameters, is_query }| Text {
        sql,
        parameters: parameters.into_iter().map(parameter).collect(),
        is_query,
    };
    Ok(Request {
        texts: request.statements.into_iter().map(text).collect(),
        is_transaction: request.transaction,
        may_read,
        rolls_back: request.rollback_on_error,
        timeout: Duration::from_nanos(request.timeout_ns.try_into().unwrap_or(0)),
    })
}

fn load(mut body: GzDecoder<Region<'_>>) -> io::Result<Content<'_>> {
    let mut key = [0];
    let length = match (body.read(&mut key)?, key) {
        (0, _) => 0,
        (_, [0o12]) => varint(&mut body)?,
        _ => return Err(invalid("it loads no file")),
    };
    Ok(Content::Load(Load(Box::new(body).take(length))))
}

fn varint(from: &mut impl Read) -> io::Result<u64> {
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
fn configuration(value: &Value) -> Configuration {
    let server = |server: &Value| {
        let suffrage = server["Suffrage"].as_u64();
        let text = |name: &str| suffrage.and(server[name].as_str()).unwrap_or_default().into();
        Server { id: text("ID"), address: text("Address"), suffrage: suffrage.unwrap_or_default() }
    };
    Configuration { servers: value["Servers"].as_array().map(|servers| servers.iter().map(server).collect()) }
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
