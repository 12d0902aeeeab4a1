//! Reads the roots and the log segments of the log archive.
//!
//! Source: `docs/reference/archive-format.md`.

use std::io::Read;
use std::sync::Arc;

use bytes::Buf;
use flate2::read::GzDecoder;
use rqlite::raft::applied::Applied;

use crate::checks::operations::Index;

/// What the checks need to know of an object.
#[derive(Clone, Debug)]
pub enum Content {
    Root(Arc<Root>),
    Segment(Arc<[Entry]>),
    Other,
}

/// The root of a base backup.
#[derive(Clone, Debug, Default)]
pub struct Root {
    pub index: Index,
    /// The time of that entry, and the latest time of any entry since the base backup before.
    pub time_ms: u64,
    pub latest_ms: u64,
    pub page_count: u32,
    /// The names of the objects with its pages.
    pub needs: Vec<String>,
    /// The timeline before its own, and the last entry that both have.
    pub previous: String,
    pub previous_end: Index,
    /// The SQLite that the cluster required, and the entry from which it did.
    pub fingerprint: String,
    pub fingerprint_since: Index,
    /// Changes with each boot, and with each recovery by `peers.json`.
    pub incarnation: String,
}

/// An entry in a log segment.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    pub index: Index,
    /// `None` if it has no command.
    pub time_ms: Option<u64>,
    /// Whether it is a load that can't be replayed, because a base backup stands for it.
    pub needs_base: bool,
}

/// The directory that a root is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shelf {
    Base,
    Kept,
    Retired,
}

/// Returns where the object with this `name` is, if it is a root.
pub fn shelf(name: &str) -> Option<Shelf> {
    match name.strip_suffix(".root.gz")?.rsplit('/').nth(1)? {
        "base" => Some(Shelf::Base),
        "kept" => Some(Shelf::Kept),
        "retired" => Some(Shelf::Retired),
        _ => None,
    }
}

/// Returns the directory of the timeline that has the object with this `name`, without the last slash.
pub fn directory(name: &str) -> &str {
    name.rsplitn(3, '/').nth(2).unwrap_or_default()
}

impl Content {
    /// Reads an object, of which `plain` returns the decrypted bytes. `None`: it doesn't have the format of its name.
    pub fn read(name: &str, plain: impl FnOnce() -> Vec<u8>) -> Option<Self> {
        Some(match shelf(name) {
            Some(_) => Self::Root(Arc::new(root(name, &plain())?)),
            None if name.contains("/log/") && name.ends_with(".gz") => Self::Segment(entries(&plain())?.into()),
            None => Self::Other,
        })
    }
}

/// Returns the description in the header of a gzip file, and its content.
fn unpack(file: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut decoder = GzDecoder::new(file);
    let mut content = Vec::new();
    decoder.read_to_end(&mut content).ok()?;
    Some((decoder.header()?.extra()?.strip_prefix(b"rq")?.get(2..)?.to_vec(), content))
}

fn root(name: &str, file: &[u8]) -> Option<Root> {
    let (description, content) = unpack(file)?;
    let mut rest = content.get(32..)?;
    let own = directory(name);
    let archive = directory(own);
    let mut directories = vec![format!("{own}/")];
    // The next number is the page size, unless a list of other timelines comes first.
    if rest.try_get_u32_le().ok()? == 0 {
        for _ in 0..rest.try_get_u32_le().ok()? {
            let length = rest.try_get_u32_le().ok()? as usize;
            directories.push(format!("{archive}/{}", str::from_utf8(rest.split_off(..length)?).ok()?));
        }
        rest.split_off(..4)?;
    }
    let page_count = rest.try_get_u32_le().ok()?;
    let fan_out = rest.try_get_u32_le().ok()?;
    let mut links = page_count;
    while links > 8 * fan_out {
        links = links.div_ceil(fan_out);
    }
    rest.split_off(..4 + 28 * links as usize)?;
    let mut needs = Vec::new();
    for _ in 0..rest.try_get_u32_le().ok()? {
        let mut id = rest.split_off(..56)?.get(4..)?;
        let (index, random) = (id.get_u64_le(), id.get_u64_le());
        let home = if directories.len() > 1 { rest.try_get_u32_le().ok()? } else { 0 };
        needs.push(format!("{}pages/{index:020}-{random:016x}", directories.get(home as usize)?));
    }

    let mut numbers = name.rsplit('/').next()?.split('.').map(|number| number.parse::<u64>().ok());
    let applied = Applied::decode(nested(&description, 1)).ok()?;
    Some(Root {
        index: numbers.next()??,
        time_ms: numbers.next()??,
        latest_ms: numbers.next()??,
        page_count,
        needs,
        previous: str::from_utf8(nested(&description, 3)).ok()?.into(),
        previous_end: number(&description, 4),
        fingerprint: applied.fingerprint,
        fingerprint_since: applied.fingerprint_since,
        incarnation: applied.incarnation,
    })
}

fn entries(file: &[u8]) -> Option<Vec<Entry>> {
    let (_, content) = unpack(file)?;
    let mut rest = content.as_slice();
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let length = rest.try_get_u32_le().ok()? as usize;
        let head = rest.split_off(..length)?;
        let command = rest.split_off(..number(head, 2) as usize)?;
        entries.push(Entry {
            index: number(nested(head, 1), 3),
            time_ms: (!command.is_empty()).then(|| number(command, 1)),
            needs_base: number(nested(command, 15), 8) != 0,
        });
    }
    (!entries.is_empty()).then_some(entries)
}

/// Returns the varint with this `tag` in a message of Protocol Buffers, or 0.
fn number(message: &[u8], tag: u64) -> u64 {
    field(message, tag).unwrap_or_default().0
}

/// Returns the message or the string with this `tag`, or an empty one.
fn nested(message: &[u8], tag: u64) -> &[u8] {
    field(message, tag).unwrap_or_default().1
}

/// Returns the value of a field if it is a varint, and its bytes if it isn't.
fn field(mut message: &[u8], tag: u64) -> Option<(u64, &[u8])> {
    loop {
        let key = varint(&mut message)?;
        let (value, length) = match key & 7 {
            0 => (varint(&mut message)?, 0),
            1 => (0, 8),
            2 => (0, varint(&mut message)? as usize),
            _ => (0, 4),
        };
        let bytes = message.split_off(..length)?;
        if key >> 3 == tag {
            return Some((value, bytes));
        }
    }
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let length = bytes.iter().position(|byte| *byte < 0x80)? + 1;
    Some(bytes.split_off(..length)?.iter().rev().fold(0, |value, byte| (value << 7) | u64::from(byte & 0x7f)))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::{Compression, GzBuilder};

    use super::*;

    #[test]
    fn a_segment_has_entries_without_commands_and_loads() {
        let without_command: [u8; 8] = [4, 0, 0, 0, 0x0a, 2, 0x18, 7];
        let load = [6, 0, 0, 0, 0x0a, 2, 0x18, 8, 0x10, 7, 0x08, 0xac, 0x02, 0x7a, 2, 0x40, 1];
        let mut file = GzBuilder::new().extra(b"rq\0\0".to_vec()).write(Vec::new(), Compression::fast());
        file.write_all(&[&without_command[..], &load[..]].concat()).unwrap();
        let found = entries(&file.finish().unwrap()).unwrap();
        let found = Vec::from_iter(found.iter().map(|entry| (entry.index, entry.time_ms, entry.needs_base)));
        assert_eq!(found, [(7, None, false), (8, Some(300), true)]);
    }
}
