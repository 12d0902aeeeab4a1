//! Reads the log backwards, to list recent writes. The result is only displayed, so a large entry is truncated to save
//! memory, and corruption is an ordinary error that doesn't stop the node.

use std::io;
use std::ops::Range;

use super::Log;
use super::error::{Context, Error};
use super::memory::{DiskRange, Memory, take_bytes};
use super::reader::read;
use super::record::{self, HEAD, Kind};
use super::segment::Segment;
use super::writer::check;
use crate::archive::Archived;
use crate::types::Entry;
use rqlite_base::world::{Disk, Open};

/// Where the last entries before an index are.
enum Plan {
    /// The log has no entries before the index.
    Nothing,
    Entries(Vec<Entry>),
    Disk(DiskRange),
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
                    self.reads.call(move |disk| (span.changes, read_truncated(&**disk, span, bytes_max))).await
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
    let span = span_before(segment, memory.first..end, bytes_max);
    Plan::Disk(DiskRange { changes: memory.changes, ..span })
}

/// Returns the location in `segment` of the last entries of the given range of indexes: about `bytes_max` bytes of
/// entries, or a single larger entry.
pub(super) fn span_before(segment: &Segment, Range { start: least, end }: Range<u64>, bytes_max: usize) -> DiskRange {
    let offset = |index: u64| segment.offsets.get((index - segment.first) as usize).copied().map(u64::from);
    let to = offset(end).unwrap_or(segment.end);
    let least = least.max(segment.first);
    let mut first = end - 1;
    let start = |index| offset(index).expect("a segment has an offset for each of its entries");
    while first > least && to - start(first - 1) <= bytes_max as u64 {
        first -= 1;
    }
    let from = start(first);
    DiskRange { segment: segment.without_offsets(), first, count: (end - first) as usize, from, to, changes: 0 }
}

/// Reads the entries that [`span_before`] has chosen. A single entry that is larger than `bytes_max` is truncated.
pub(super) fn read_truncated(disk: &dyn Disk, mut span: DiskRange, bytes_max: usize) -> Result<Vec<Archived>, Error> {
    let end = span.from + (bytes_max + HEAD) as u64;
    if span.to <= end {
        return Ok(read(disk, &span)?.into_iter().map(|entry| Archived::of(entry, &[].into())).collect());
    }
    span.to = end;
    Ok(vec![beginning(disk, &span)?])
}

/// Reads the beginning of an entry. The checksum can't be verified, because it covers the whole entry.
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
