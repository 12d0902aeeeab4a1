//! Opens the log after a restart. This module first reads everything and decides what to keep, and only then changes
//! the disk.
//!
//! ```text
//!   vote ──► what to discard, if a purge or truncation had begun
//!   segments ──► records in a chain ──► the first bad one ──► a torn batch that was never acknowledged: zeroed
//!                                                        └──► proof that it was durable: an error, nothing is changed
//! ```
//!
//! An invalid record is harmless if a crash interrupted its write, because the entry was then never acknowledged. If
//! the entry had been durable, the invalid record is corruption. Each of the following proves that the entry was
//! durable:
//! - a later valid record whose `durable_next` is larger than the entry's index;
//! - a later segment, since a segment is synced before the next segment is created;
//! - a `durable_next` in the vote file that is larger than the entry's index.
//!
//! The saved commit index proves nothing, because a quorum can commit an entry before it is on this node's disk.
//! Segments are read one at a time, to limit memory use.

use std::io;
use std::path::{Path, PathBuf};

use super::error::{Context, Error};
use super::record::{self, Kind};
use super::segment::{self, HEADER, Segment};
use super::terms::Terms;
use super::vote_file::VoteFile;
use crate::convert::log_id;
use crate::types::LogId;
use rqlite_base::world::{Disk, File, Open};

/// The log as found at start, after repairs.
pub(crate) struct Started {
    pub file: VoteFile,
    pub segments: Vec<Segment>,
    /// File of the last segment.
    pub last: Option<Box<dyn File>>,
    pub terms: Terms,
    /// The newest saved commit index. It may lie beyond the end of the log, because a quorum can commit an entry before
    /// it is on this disk.
    pub committed: Option<LogId>,
    /// The index after the last entry.
    pub next: u64,
    /// CRC of the last record, which the next record names as its predecessor.
    pub(crate) chain: u32,
    /// Whether a torn tail was removed: the power failed while the last batch was being written.
    pub(crate) was_torn: bool,
}

/// The directories and files of one log.
pub(crate) struct Paths {
    pub root: PathBuf,
    pub log: PathBuf,
    pub vote: PathBuf,
}

impl Paths {
    pub(crate) fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), log: root.join("log"), vote: root.join("vote") }
    }
}

/// What the scan has found, and which repairs are needed.
struct Scan {
    segments: Vec<Segment>,
    /// File of the last segment.
    file: Option<Box<dyn File>>,
    terms: Terms,
    committed: Option<LogId>,
    /// Index after the last entry; `None` before the first segment is read.
    next: Option<u64>,
    last: Option<LogId>,
    chain: u32,
    /// Segments to remove, in this order: purged ones from the lowest up, then truncated ones from the highest down.
    obsolete: Vec<PathBuf>,
    zero: Option<Zero>,
    /// The index after the last entry that is known to have been durable, from a record or the vote file.
    proven_next: u64,
    /// Offset and content of the end of the last segment that isn't proven to be durable. These bytes are written
    /// again.
    unproven: Option<(u64, Vec<u8>)>,
}

/// Bytes of the last segment to overwrite with zeros.
struct Zero {
    from: u64,
    to: u64,
    /// True for a torn tail; false for the remains of an unfinished truncation.
    torn: bool,
}

/// Reads the log and repairs what a crash left.
pub(crate) fn start(disk: &dyn Disk, paths: &Paths) -> Result<Started, Error> {
    disk.create_dir(&paths.log).context("create", &paths.log)?;
    let found = list(disk, paths)?;
    let file = match VoteFile::read(disk, &paths.vote)? {
        Some(file) => file,
        None => first_start(disk, paths, &found)?,
    };
    // The previous process may have been killed while it replaced the vote file, or its sync of the directory may have
    // failed. The new vote file is then visible but not durable, and a power failure could bring the old file back. The
    // directory is therefore synced before any segment is removed on the authority of the new file.
    disk.sync_dir(&paths.root).context("sync directory", &paths.root)?;
    let scan = scan(disk, paths, &file, found)?;
    apply(disk, paths, file, scan)
}

/// Returns the first index and the path of each segment.
fn list(disk: &dyn Disk, paths: &Paths) -> Result<Vec<(u64, PathBuf)>, Error> {
    let names = disk.list(&paths.log).context("list", &paths.log)?;
    Ok(names.iter().filter_map(|name| Some((segment::parse_name(name)?, paths.log.join(name)))).collect())
}

/// Returns the segments that a start would find, and changes nothing.
pub(super) fn segments(disk: &dyn Disk, paths: &Paths) -> Result<Vec<Segment>, Error> {
    let file = VoteFile::read(disk, &paths.vote)?.unwrap_or_default();
    Ok(scan(disk, paths, &file, list(disk, paths)?)?.segments)
}

/// Repairs the log in `directory` (`DATA/raft`) in the same way as a start does. Returns the index after the last
/// entry.
pub fn repair(disk: &dyn Disk, directory: &Path) -> Result<u64, Error> {
    Ok(start(disk, &Paths::new(directory))?.next)
}

/// Whether the log in `directory` (`DATA/raft`) has ever held a vote or an entry. Opening a log for the first time
/// leaves at most an empty vote file.
pub fn was_used(disk: &dyn Disk, directory: &Path) -> io::Result<bool> {
    let paths = Paths::new(directory);
    // A vote file that can't be read counts as used; opening the log reports what is wrong with it.
    let is_empty = VoteFile::read(disk, &paths.vote).is_ok_and(|file| file.unwrap_or_default() == VoteFile::default());
    let names = if disk.exists(&paths.log)? { disk.list(&paths.log)? } else { Vec::new() };
    Ok(!is_empty || names.iter().any(|name| segment::parse_name(name).is_some()))
}

/// Creates the vote file of a new log. The vote file is always created before the first segment, so segments without a
/// vote file mean that the file was lost, which is an error.
fn first_start(disk: &dyn Disk, paths: &Paths, found: &[(u64, PathBuf)]) -> Result<VoteFile, Error> {
    if let Some((_, segment)) = found.first() {
        return Err(Error::VoteMissing { path: paths.vote.clone(), segment: segment.clone() });
    }
    if let Some(parent) = paths.root.parent() {
        disk.sync_dir(parent).context("sync directory", parent)?;
    }
    let file = VoteFile::default();
    file.write(disk, &paths.vote)?;
    Ok(file)
}

fn scan(disk: &dyn Disk, paths: &Paths, file: &VoteFile, mut found: Vec<(u64, PathBuf)>) -> Result<Scan, Error> {
    let after_purge = file.purged.map_or(0, |purged| purged.index + 1);
    let mut scan = Scan {
        segments: Vec::new(),
        file: None,
        terms: Terms::default(),
        committed: file.committed,
        next: None,
        last: None,
        chain: 0,
        obsolete: Vec::new(),
        zero: None,
        proven_next: file.durable_next,
        unproven: None,
    };

    let kept = found.iter().skip(1).take_while(|(first, _)| *first <= after_purge).count();
    scan.obsolete.extend(found.drain(..kept).map(|(_, path)| path));
    if let Some(cut) = file.cut {
        let kept = found.partition_point(|(first, _)| *first < cut);
        scan.obsolete.extend(found.drain(kept..).rev().map(|(_, path)| path));
    }

    let count = found.len();
    for (at, (first, path)) in found.into_iter().enumerate() {
        scan.segment(disk, file, first, path, at + 1 == count)?;
    }

    let next = scan.next.unwrap_or(0);
    if next <= after_purge {
        // The log ends before the last purged entry: a snapshot has replaced it.
        scan.obsolete.extend(scan.segments.drain(..).map(|segment| segment.path));
        scan.zero = None;
        scan.unproven = None;
        scan.terms = Terms::default();
        scan.last = file.purged;
        scan.chain = 0;
        scan.next = Some(after_purge);
    }
    let next = scan.next.unwrap_or(0);
    let durable = file.cut.map_or(file.durable_next, |cut| cut.min(file.durable_next));
    if next < durable {
        let (segment, offset) = match scan.segments.last() {
            Some(segment) => (segment.path.clone(), segment.end),
            None => (paths.log.join(segment::name(next)), 0),
        };
        let reason = format!("the log ends here, but entries up to {} were durable", durable - 1);
        return Err(Error::Damaged { segment, offset, reason });
    }
    Ok(scan)
}

impl Scan {
    fn segment(
        &mut self,
        disk: &dyn Disk,
        file: &VoteFile,
        first: u64,
        path: PathBuf,
        is_last: bool,
    ) -> Result<(), Error> {
        let handle = disk.open(&path, Open::Write).context("open", &path)?;
        let mut bytes = vec![0; handle.len().context("get the length of", &path)? as usize];
        let read = handle.read_at(&mut bytes, 0).context("read", &path)?;
        bytes.truncate(read);
        let damaged = |offset: usize, reason: String| {
            Err(Error::Damaged { segment: path.clone(), offset: offset as u64, reason })
        };

        let Some(sealed) = segment::decode(&bytes, &path)? else {
            let untouched = bytes.get(HEADER..).is_none_or(|records| used(records) == 0);
            let expected = self.next.unwrap_or(first);
            if is_last && untouched && file.durable_next <= expected {
                // The node stopped while it created the segment, which never held a record.
                tracing::info!(
                    "removed {}, which an earlier process had not finished; it held no entries",
                    path.display()
                );
                self.obsolete.push(path);
                return Ok(());
            }
            return damaged(0, "the header is not valid".into());
        };
        let header = &sealed.header;
        if header.first != first {
            return damaged(0, format!("the header belongs to segment {}", header.first));
        }
        match self.next {
            None => {
                let purged = file.purged.map_or(header.before.is_none(), |purged| first <= purged.index + 1);
                if !purged {
                    return damaged(0, "the entries before this segment are missing".into());
                }
                self.last = header.before;
            }
            Some(next) => {
                if next != first || header.before != self.last || header.chain != self.chain {
                    let end = self.segments.last().expect("a segment was read before");
                    let reason =
                        format!("entry {next} is missing or damaged, but segment {first}, created after it, exists");
                    return Err(Error::Damaged { segment: end.path.clone(), offset: end.end, reason });
                }
            }
        }
        self.next = Some(first);
        self.chain = sealed.crc;

        let mut segment = Segment {
            first,
            seed: sealed.seed,
            head_crc: sealed.crc,
            chain: header.chain,
            offsets: Vec::new(),
            end: HEADER as u64,
            bytes: bytes.len() as u64,
            path: path.clone(),
        };
        self.records(&bytes, &mut segment, file.cut);

        let end = bytes.len().min(segment.end as usize);
        let next = segment.next();
        let used = used(&bytes[end..]);
        if used > 0 {
            let torn = file.cut != Some(next);
            if torn {
                if !is_last {
                    return damaged(end, format!("entry {next} is damaged, but a later segment exists"));
                }
                if file.durable_next > next {
                    return damaged(end, format!("entry {next} is damaged, but it was durable"));
                }
                if let Some((offset, index)) = proof(&bytes, end, segment.seed, next) {
                    let reason = format!(
                        "entry {next} is damaged, but it was durable when the record at byte {offset} (index {index}) \
                         was written"
                    );
                    return damaged(end, reason);
                }
            }
            self.zero = Some(Zero { from: end as u64, to: (end + used) as u64, torn });
        }
        if is_last {
            if file.cut.is_some() {
                // Zero everything up to the end of the file. After a failed sync, bytes that read as zeros from the
                // page cache may be something else on disk.
                self.zero = Some(Zero { from: end as u64, to: bytes.len() as u64, torn: false });
            }
            let from = self.unproven_from(&segment);
            self.unproven = Some((from as u64, bytes[from..end].to_vec()));
        }
        self.segments.push(segment);
        self.file = Some(handle);
        Ok(())
    }

    /// Returns the offset from which `segment` isn't proven to be durable. The offset is the start of the last proven
    /// entry rather than its end. The end isn't known, because only the start offsets of entries are kept, and a saved
    /// commit index may lie between two entries. If no entry of the segment is proven, the offset is 0, which includes
    /// the header.
    fn unproven_from(&self, segment: &Segment) -> usize {
        if self.proven_next <= segment.first {
            return 0;
        }
        let proven = (self.proven_next - segment.first - 1) as usize;
        let last = segment.offsets.len().saturating_sub(1);
        segment.offsets.get(proven.min(last)).map_or(0, |offset| *offset as usize)
    }

    /// Reads records up to the first one that isn't valid, doesn't continue the chain, or was truncated.
    fn records(&mut self, bytes: &[u8], segment: &mut Segment, cut: Option<u64>) {
        while let Some(found) =
            bytes.get(segment.end as usize..).and_then(|rest| record::decode(rest, segment.seed, segment.end))
        {
            let head = found.head;
            let next = segment.next();
            if head.prev != self.chain {
                return;
            }
            self.proven_next = self.proven_next.max(head.durable_next);
            if head.kind == Kind::Committed {
                self.committed = self.committed.max(Some(log_id(head.term, head.index)));
            } else {
                let falls = self.last.is_some_and(|last| head.term < last.leader_id.term);
                if head.index != next || falls || cut == Some(next) {
                    return;
                }
                segment.offsets.push(segment.end as u32);
                self.terms.push(next, head.term);
                self.last = Some(log_id(head.term, next));
                self.next = Some(next + 1);
            }
            self.chain = found.crc;
            segment.end += found.size() as u64;
        }
    }
}

/// Returns the length of `bytes` without trailing zeros. A segment often consists mostly of such zeros, so they are
/// compared in blocks.
fn used(bytes: &[u8]) -> usize {
    const ZEROS: [u8; 4096] = [0; 4096];
    let mut end = bytes.len();
    for block in bytes.rchunks(ZEROS.len()) {
        if block != &ZEROS[..block.len()] {
            return end - block.iter().rev().take_while(|byte| **byte == 0).count();
        }
        end -= block.len();
    }
    0
}

/// Searches from offset `from` for a valid record that was written when entry `bad` was already durable, and returns
/// that record's offset and index. Every aligned offset is tried, because the length in the invalid record can't be
/// trusted.
fn proof(bytes: &[u8], from: usize, seed: u32, bad: u64) -> Option<(usize, u64)> {
    (from..bytes.len()).step_by(record::ALIGN).find_map(|offset| {
        let found = record::decode(&bytes[offset..], seed, offset as u64)?;
        (found.head.durable_next > bad).then_some((offset, found.head.index))
    })
}

/// Carries out the repairs that the scan has found necessary, and makes everything that was read durable. A killed
/// process may have left data only in the page cache. After a failed sync, the page cache can even mark data as clean
/// that isn't on disk, and another sync would skip that data. Everything that isn't proven to be durable is therefore
/// written again.
fn apply(disk: &dyn Disk, paths: &Paths, file: VoteFile, scan: Scan) -> Result<Started, Error> {
    for path in &scan.obsolete {
        disk.remove(path).context("remove", path)?;
    }
    disk.sync_dir(&paths.log).context("sync directory", &paths.log)?;
    if let (Some(segment), Some(file)) = (scan.segments.last(), &scan.file) {
        if let Some(Zero { from, to, torn }) = scan.zero {
            if torn {
                tracing::info!(
                    "removed {} bytes from the end of {}: the power failed or the process ended while they were \
                     written; no acknowledged write is lost",
                    to - from,
                    segment.path.display()
                );
            }
            zero(&**file, segment, from, to)?;
        }
        if let Some((offset, bytes)) = &scan.unproven {
            file.write_at(bytes, *offset).context("write", &segment.path)?;
        }
        file.sync().context("sync", &segment.path)?;
    }
    let next = scan.next.unwrap_or(0);
    let file = VoteFile { committed: scan.committed, durable_next: next, cut: None, ..file };
    file.write(disk, &paths.vote)?;
    let Scan { segments, file: last, terms, committed, chain, zero, .. } = scan;
    let last = last.filter(|_| !segments.is_empty());
    let was_torn = zero.is_some_and(|zero| zero.torn);
    Ok(Started { file, segments, last, terms, committed, next, chain, was_torn })
}

/// Overwrites the bytes `from..to` of `segment`, whose file is `file`, with zeros.
pub(crate) fn zero(file: &dyn File, segment: &Segment, from: u64, to: u64) -> Result<(), Error> {
    static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
    let mut at = from;
    while at < to {
        let length = ZEROS.len().min((to - at) as usize);
        file.write_at(&ZEROS[..length], at).context("write", &segment.path)?;
        at += length as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::used;

    #[test]
    fn zeros_at_the_end_are_unused() {
        for (length, last) in
            [(0, None), (10_000, None), (10_000, Some(0)), (10_000, Some(5_903)), (10_000, Some(9_999))]
        {
            let mut bytes = vec![0; length];
            if let Some(last) = last {
                bytes[last] = 1;
            }
            assert_eq!(used(&bytes), last.map_or(0, |last| last + 1), "{length} {last:?}");
        }
    }
}
