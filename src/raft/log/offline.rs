//! Reads the log of a node that isn't running.

use std::path::Path;

use super::error::Error;
use super::memory::DiskRange;
use super::vote_file::VoteFile;
use super::{reader, start};
use crate::types::{Entry, Vote};
use rqlite_base::world::Disk;

/// Returns the last vote, which names the candidate or the leader that the node has accepted. `directory` is
/// `DATA/raft`.
pub fn vote(disk: &dyn Disk, directory: &Path) -> Result<Option<Vote>, Error> {
    Ok(VoteFile::read(disk, &start::Paths::new(directory).vote)?.and_then(|file| file.vote))
}

/// Whether all entries from the index `next` on pass the `test`, and none is missing. `directory` is `DATA/raft`.
pub fn all_from(
    disk: &dyn Disk,
    directory: &Path,
    mut next: u64,
    mut test: impl FnMut(&Entry) -> bool,
) -> Result<bool, Error> {
    for segment in start::segments(disk, &start::Paths::new(directory))? {
        let Some(skipped) = next.checked_sub(segment.first) else { return Ok(false) };
        let Some(&from) = segment.offsets.get(skipped as usize) else { continue };
        let count = segment.offsets.len() - skipped as usize;
        let range = DiskRange { first: next, count, from: from.into(), to: segment.end, changes: 0, segment };
        if !reader::read(disk, &range)?.iter().all(&mut test) {
            return Ok(false);
        }
        next += count as u64;
    }
    Ok(true)
}
