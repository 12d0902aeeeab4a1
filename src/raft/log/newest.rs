//! Reads the log backwards, to list recent writes. The result is only displayed, so a large entry is truncated to save
//! memory, and damage doesn't stop the node.

use std::io;

use super::Log;
use super::error::{Context, Error};
use super::memory::{DiskRange, Memory, take_bytes};
use super::reader::read;
use super::record::{self, HEAD, Kind};
use super::writer::check;
use crate::archive::Archived;
use crate::types::Entry;
use rqlite_base::world::{Disk, Open};

/// Where the last entries before an index are.
enum Plan {
    /// The log begins there.
    Nothing,
    Entries(Vec<Entry>),
    Disk(DiskRange),
    /// A single entry of which only the beginning is read.
    Beginning(DiskRange),
}

impl Log {
    /// Returns about `bytes_max` bytes of the entries just before `end`, in the order of the log. A single larger entry
    /// is truncated. The result is empty if the log begins at `end`.
    pub async fn before(&self, end: u64, bytes_max: usize) -> io::Result<Vec<Archived>> {
        loop {
            let plan = {
                let memory = self.shared.memory();
                check(&memory)?;
                plan(&memory, end, bytes_max)
            };
            let archived = |entry| Archived::of(entry, &[].into());
            let (changes, found) = match plan {
                Plan::Nothing => return Ok(Vec::new()),
                Plan::Entries(entries) => return Ok(entries.into_iter().map(archived).collect()),
                Plan::Disk(span) => {
                    let entries = self.reads.call(move |disk| (span.changes, read(&**disk, &span))).await;
                    (entries.0, entries.1.map(|entries| entries.into_iter().map(archived).collect()))
                }
                Plan::Beginning(span) => {
                    let entry = self.reads.call(move |disk| (span.changes, beginning(&**disk, &span))).await;
                    (entry.0, entry.1.map(|entry| vec![entry]))
                }
            };
            match found {
                Ok(entries) => return Ok(entries),
                // The entries were purged while they were read: retry.
                Err(_) if self.shared.memory().changes != changes => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

fn plan(memory: &Memory, end: u64, bytes_max: usize) -> Plan {
    let end = end.min(memory.next);
    if end <= memory.first {
        return Plan::Nothing;
    }
    let cached = memory.next - memory.cache.len() as u64;
    if end > cached {
        let mut entries = take_bytes(memory.cache.range(..(end - cached) as usize).rev(), bytes_max);
        entries.reverse();
        return Plan::Entries(entries);
    }

    let at = memory.segments.partition_point(|segment| segment.first < end);
    let segment = &memory.segments[at.checked_sub(1).expect("an entry is neither in memory nor on the disk")];
    let offset = |index: u64| segment.offsets.get((index - segment.first) as usize).copied().map(u64::from);
    let to = offset(end).unwrap_or(segment.end);
    let least = memory.first.max(segment.first);
    let mut first = end - 1;
    let start = |index| offset(index).expect("a segment has an offset for each of its entries");
    while first > least && to - start(first - 1) <= bytes_max as u64 {
        first -= 1;
    }
    let from = start(first);
    let is_large = to - from > (bytes_max + HEAD) as u64;
    let to = if is_large { from + (bytes_max + HEAD) as u64 } else { to };
    let count = (end - first) as usize;
    let span = DiskRange { segment: segment.without_offsets(), first, count, from, to, changes: memory.changes };
    if is_large { Plan::Beginning(span) } else { Plan::Disk(span) }
}

/// Reads the beginning of an entry. Its checksum covers the whole entry, so it isn't verified.
fn beginning(disk: &dyn Disk, span: &DiskRange) -> Result<Archived, Error> {
    let segment = &span.segment;
    let mut bytes = vec![0; (span.to - span.from) as usize];
    segment.open(disk, Open::Read)?.read_at(&mut bytes, span.from).context("read", &segment.path)?;
    let head = record::peek(&bytes).filter(|head| head.index == span.first);
    let head = head.ok_or_else(|| Error::Damaged {
        segment: segment.path.clone(),
        offset: span.from,
        reason: format!("entry {} is damaged", span.first),
    })?;
    let length = (head.length as usize).min(bytes.len() - HEAD);
    let command = (head.kind == Kind::Normal).then(|| bytes[HEAD..HEAD + length].to_vec().into());
    Ok(Archived { term: head.term, index: head.index, command })
}
