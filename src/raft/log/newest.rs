//! Reads the log from its end to its beginning, for people who want to see what happened. Nothing depends on what they see, so a
//! large entry is cut off instead of taking memory, and damage doesn't stop the node.

use std::io;

use super::Log;
use super::error::{Context, Error};
use super::memory::{Memory, Place, take_bytes};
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
    Disk(Place),
    /// A single entry of which only the beginning is read.
    Beginning(Place),
}

impl Log {
    /// Returns the last entries before the one at `end`, in the order of the log: those that take about `bytes_max` bytes together, or
    /// the beginning of the last one if that alone takes more. None means that the log begins there.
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
                Plan::Disk(place) => {
                    let entries = self.reads.call(move |disk| (place.changes, read(&**disk, &place))).await;
                    (entries.0, entries.1.map(|entries| entries.into_iter().map(archived).collect()))
                }
                Plan::Beginning(place) => {
                    let entry = self.reads.call(move |disk| (place.changes, beginning(&**disk, &place))).await;
                    (entry.0, entry.1.map(|entry| vec![entry]))
                }
            };
            match found {
                Ok(entries) => return Ok(entries),
                // The entries were purged while they were read: look again.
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
    let place = Place { segment: segment.without_offsets(), first, count, from, to, changes: memory.changes };
    if is_large { Plan::Beginning(place) } else { Plan::Disk(place) }
}

/// Reads the beginning of an entry. Its checksum covers the whole entry, so it isn't verified.
fn beginning(disk: &dyn Disk, place: &Place) -> Result<Archived, Error> {
    let segment = &place.segment;
    let mut bytes = vec![0; (place.to - place.from) as usize];
    segment.open(disk, Open::Read)?.read_at(&mut bytes, place.from).context("read", &segment.path)?;
    let head = record::peek(&bytes).filter(|head| head.index == place.first);
    let head = head.ok_or_else(|| Error::Damaged {
        segment: segment.path.clone(),
        offset: place.from,
        reason: format!("entry {} is damaged", place.first),
    })?;
    let length = (head.length as usize).min(bytes.len() - HEAD);
    let command = (head.kind == Kind::Normal).then(|| bytes[HEAD..HEAD + length].to_vec().into());
    Ok(Archived { term: head.term, index: head.index, command })
}
