//! The content of log entries: the generated protobuf messages, and their encoding. This module knows neither Raft nor
//! SQLite.

pub mod selection;
pub mod undone;
pub mod writes;

mod statements;

#[allow(unreachable_pub, reason = "generated")]
mod generated {
    include!("generated/rqlite.command.rs");
}

use std::net::IpAddr;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};

pub use generated::{
    Author, Barrier, Boot, Capture, Command, Distrust, Inspect, Limits, LoadAbort, LoadBegin, LoadChunk, LoadCommit,
    LoadContent, LocalTime, Parameter, Recompute, Restore, RowCounts, Settings, Statement, Step, StreamState,
    Transaction,
};
pub use generated::{DutyRecord, Outline, Rowids, Saved, Undo, Vacuum, VacuumPlace, command::Kind, parameter::Value};
pub use statements::{Borrowed, Execute, Statements};

/// Maximum size in bytes of a request's body with SQL statements. It is defined here because limits in several crates
/// depend on it: those on memory (`src/http/middleware/memory.rs`), on batches of queued writes
/// (`src/cluster/forward.rs`) and on log entries (`src/raft/log/record.rs`).
pub const BODY_MAX: usize = 256 << 20;

/// Field numbers of `Command`: the lowest number in its `oneof kind`, and the numbers of [`Recompute`],
/// [`Distrust`] and [`Restore`].
const FIRST_KIND: u32 = 10;
const CHOICES: [u32; 3] = [20, 21, 26];
/// Those of [`LoadChunk`] and [`LoadCommit`].
const LOAD_PARTS: [u32; 2] = [14, 15];
/// Those of [`Boot`] and [`Restore`].
const FROM_FILES: [u32; 2] = [18, 26];
/// That of [`Settings`], and those of [`Settings`] and [`Recompute`].
const SETTINGS: u32 = 12;
const VERSIONED: [u32; 2] = [SETTINGS, 20];

/// Returns the field number of an encoded command's kind. This is much faster than decoding the command.
fn kind_number(mut command: &[u8]) -> Option<u32> {
    loop {
        let (field, wire_type) = decode_key(&mut command).ok()?;
        if field >= FIRST_KIND {
            return Some(field);
        }
        skip_field(wire_type, field, &mut command, DecodeContext::default()).ok()?;
    }
}

/// Whether the encoded `command` decides which nodes have the authoritative database.
pub fn chooses_database(command: &[u8]) -> bool {
    kind_number(command).is_some_and(|kind| CHOICES.contains(&kind))
}

/// Returns the format version that the encoded `command` sets, if it sets one.
pub fn format_version_of(command: &Bytes) -> Option<u32> {
    let kind = kind_number(command).filter(|kind| VERSIONED.contains(kind));
    match kind.and_then(|_| Command::decode(command.clone()).ok()?.kind) {
        Some(Kind::Settings(settings)) => settings.format_version,
        Some(Kind::Recompute(recompute)) => Some(recompute.format_version),
        _ => None,
    }
}

/// Whether a segment of the log archive ends with the encoded `command`: it says how far the archive reaches, and
/// nothing else.
pub fn ends_segment(command: &Bytes) -> bool {
    let kind = kind_number(command).filter(|kind| *kind == SETTINGS);
    match kind.and_then(|_| Command::decode(command.clone()).ok()?.kind) {
        Some(Kind::Settings(settings @ Settings { archived: Some(_), .. })) => {
            Settings { archived: None, ..settings } == Settings::default()
        }
        _ => false,
    }
}

fn part_of_load(command: &Bytes) -> Option<Command> {
    kind_number(command).filter(|kind| LOAD_PARTS.contains(kind))?;
    Command::decode(command.clone()).ok()
}

/// See [`LoadCommit::is_archived_as_base`].
pub fn is_archived_as_base(command: &Bytes) -> bool {
    matches!(part_of_load(command).and_then(|part| part.kind), Some(Kind::LoadCommit(commit)) if commit.is_archived_as_base)
}

/// Whether the encoded `command` replaces the database with a file that a replay of the log may not have.
pub fn needs_file(command: &Bytes) -> bool {
    kind_number(command).is_some_and(|kind| FROM_FILES.contains(&kind)) || is_archived_as_base(command)
}

/// Decodes `command` if it is a chunk of a load.
pub fn load_chunk(command: &Bytes) -> Option<LoadChunk> {
    if let Kind::LoadChunk(chunk) = part_of_load(command)?.kind? { Some(chunk) } else { None }
}

/// Returns an encoded command as the log archive stores it.
pub fn for_archive(command: Bytes) -> Bytes {
    let Some(mut part) = part_of_load(&command) else { return command };
    let Some(Kind::LoadChunk(LoadChunk { is_archived_as_base: true, data, .. })) = &mut part.kind else {
        return command;
    };
    data.clear();
    part.to_bytes()
}

/// Returns the encoded `command` with only the first `count` of the queued requests that share it. Returns `None` if
/// the command has no more than `count` requests.
pub fn first_requests(command: Bytes, count: usize) -> Option<Bytes> {
    let mut command = Command::decode(command).ok()?;
    let Some(Kind::Execute(request)) = &mut command.kind else { return None };
    request.statements.keep_requests(count).then(|| command.to_bytes())
}

impl Command {
    /// Encodes the command, as the log stores it and nodes send it to each other.
    pub fn to_bytes(&self) -> Bytes {
        self.encode_to_vec().into()
    }
}

impl Author {
    pub fn new(user: Option<&str>, address: Option<IpAddr>) -> Self {
        let address = match address.map(|address| address.to_canonical()) {
            Some(IpAddr::V4(address)) => Bytes::copy_from_slice(&address.octets()),
            Some(IpAddr::V6(address)) => Bytes::copy_from_slice(&address.octets()),
            None => Bytes::new(),
        };
        Self { user: user.unwrap_or_default().into(), address, client: 0 }
    }

    /// Returns the client's address, if it is known.
    pub fn ip(&self) -> Option<IpAddr> {
        let bytes = &self.address[..];
        <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_kept_in_their_usual_form() {
        let kept = |address: &str| Author::new(None, address.parse().ok()).ip().map(|ip| ip.to_string());
        let found = ["10.0.0.7", "::ffff:10.0.0.7", "2001:db8::1", ""].map(|address| kept(address).unwrap_or_default());
        assert_eq!(found, ["10.0.0.7", "10.0.0.7", "2001:db8::1", ""]);
    }

    #[test]
    fn a_choice_of_database_is_recognised_without_decoding() {
        let bytes = |kind| {
            Command {
                time_ms: 7,
                seed: vec![1; 16].into(),
                limits: Some(Limits::default()),
                kind,
                ..Command::default()
            }
            .to_bytes()
        };
        assert!(chooses_database(&bytes(Some(Kind::Recompute(Recompute::default())))));
        assert!(chooses_database(&bytes(Some(Kind::Distrust(Distrust::default())))));
        assert!(!chooses_database(&bytes(Some(Kind::Barrier(Barrier {})))));
        assert!(!chooses_database(&bytes(None)));
        assert!(!chooses_database(b"\xff\xff"));
    }
}
