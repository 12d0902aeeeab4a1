//! Reads entries that Raft has purged, but that are still on disk. The *recent past* is the history that a node keeps
//! for time-travel queries, and it takes over purged segments instead of deleting them. Purged entries can be in those
//! segments, and at the beginning of the log's first segment.
//!
//! Callers must ask only for entries that this node has applied, and that follow a state of the recent past. Other
//! entries may never have been committed, because installing a snapshot purges the whole log, including uncommitted
//! entries.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::Log;
use super::error::{Context, Error};
use super::memory::DiskRange;
use super::newest::{read_truncated, span_before};
use super::reader::read;
use super::record::{self, HEAD, Kind};
use super::segment::{self, HEADER, Segment};
use crate::archive::Archived;
use crate::types::Entry;
use rqlite_base::world::{Disk, Open};
use rqlite_db::past::RecentPast;

/// Bytes that are read at once while a segment is scanned for its records.
const SCAN_BYTES: usize = 256 << 10;

impl Log {
    /// From now on, purged segments are handed to `past` instead of being deleted.
    pub fn keep_purged(&self, past: Arc<RecentPast>) {
        self.shared.past.get_or_init(|| past);
    }

    /// Returns the first entries of `from..=upto`, purged or not. The result is empty if the entry at `from` is gone.
    pub async fn recent_from(&self, from: u64, upto: u64) -> io::Result<Vec<Entry>> {
        if from >= self.shared.memory().first {
            let entries = self.chunk(from, upto + 1).await?;
            if entries.first().is_some_and(|entry| entry.log_id.index == from) {
                return Ok(entries);
            }
        }
        let bytes_max = self.chunk_bytes as u64;
        self.read_purged(from, move |disk, segment| {
            let offset = |index: u64| {
                segment.offsets.get((index - segment.first) as usize).map_or(segment.end, |at| (*at).into())
            };
            let fits = (from + 1..=upto.min(segment.next() - 1))
                .take_while(|index| offset(index + 1) - offset(from) <= bytes_max);
            let count = 1 + fits.count();
            let start = offset(from);
            let to = offset(from + count as u64);
            read(
                disk,
                &DiskRange { segment: segment.without_offsets(), first: from, count, from: start, to, changes: 0 },
            )
        })
        .await
    }

    /// Like [`Log::before`], but continues into the purged entries, down to the index `least`.
    pub async fn recent_before(&self, least: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Archived>> {
        let entries = self.before(end, bytes_max).await?;
        if !entries.is_empty() || end <= least {
            return Ok(entries);
        }
        self.read_purged(end - 1, move |disk, segment| {
            read_truncated(disk, span_before(segment, least..end, bytes_max), bytes_max)
        })
        .await
    }

    /// Calls `read` with the segment that contains the purged entry at `index`. The result is empty if no such segment
    /// exists.
    async fn read_purged<T: Send + 'static>(
        &self,
        index: u64,
        read: impl Fn(&dyn Disk, &Segment) -> Result<Vec<T>, Error> + Copy + Send + 'static,
    ) -> io::Result<Vec<T>> {
        let attempt = || {
            let shared = self.shared.clone();
            self.reads.call(move |disk| {
                let has_entry = |segment: &&Segment| (segment.first..segment.next()).contains(&index);
                let listed = shared.memory().segments.iter().find(has_entry).cloned();
                let segment = match (listed, shared.past.get().and_then(|past| past.segment(index))) {
                    (Some(segment), _) => segment,
                    (None, Some(path)) => scan(&**disk, path)?,
                    (None, None) => return Ok(Vec::new()),
                };
                if has_entry(&&segment) { read(&**disk, &segment) } else { Ok(Vec::new()) }
            })
        };
        match attempt().await {
            Ok(entries) if !entries.is_empty() => Ok(entries),
            _ => {
                // A purge may be moving the segment right now. Wait until the queued jobs are done, and try once more.
                self.sync().await?;
                Ok(attempt().await?)
            }
        }
    }
}

/// Finds the records of the segment at `path`. Their checksums are verified when they are read.
fn scan(disk: &dyn Disk, path: PathBuf) -> Result<Segment, Error> {
    let file = disk.open(&path, Open::Read).context("open", &path)?;
    let mut buffer = vec![0; SCAN_BYTES];
    let mut filled = 0..file.read_at(&mut buffer, 0).context("read", &path)? as u64;
    let damaged = || Error::Damaged { segment: path.clone(), offset: 0, reason: "its header is damaged".into() };
    let sealed = segment::decode(&buffer, &path)?.ok_or_else(damaged)?;
    let mut offsets = Vec::new();
    let mut end = HEADER as u64;
    loop {
        if end + HEAD as u64 > filled.end {
            filled = end..end + file.read_at(&mut buffer, end).context("read", &path)? as u64;
        }
        let rest = &buffer[(end - filled.start) as usize..(filled.end - filled.start) as usize];
        let Some((head, offset)) = record::peek(rest).zip(u32::try_from(end).ok()) else { break };
        if head.kind != Kind::Committed {
            offsets.push(offset);
        }
        end += record::size(head.length as usize) as u64;
    }
    let bytes = file.len().context("read", &path)?;
    let segment::Header { first, chain, .. } = sealed.header;
    Ok(Segment { path, first, seed: sealed.seed, head_crc: sealed.crc, chain, offsets, end: end.min(bytes), bytes })
}
