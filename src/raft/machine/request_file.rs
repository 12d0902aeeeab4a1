//! Keeps the [remembered Hrana requests](crate::outcomes) across restarts, so that a retry doesn't write twice.
//!
//! A start applies only the entries after the last checkpoint, and the log may no longer have the earlier ones. Their
//! requests are therefore saved before each checkpoint.
//!
//! The file is a ring of records, each with the index of an entry and its request. Only new records are written, so
//! saving takes one fsync, and none at all if no stream has written. There is no checksum: a torn record is ignored if
//! its index is too high, and otherwise matches no request.

use std::io;
use std::path::PathBuf;

use crate::outcomes::{ENTRIES_MAX, Outcomes};
use rqlite_base::world::disk::read_small;
use rqlite_base::world::{Disk, Open};

const RECORD_BYTES: usize = 16;

pub(super) struct RequestFile {
    path: PathBuf,
    /// The position in the ring for the next record.
    next: usize,
    /// Index of the last entry whose request is saved.
    saved: u64,
    /// Whether this process has synced the file's directory.
    has_durable_name: bool,
}

impl RequestFile {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, next: 0, saved: 0, has_durable_name: false }
    }

    /// Adds the saved requests of the entries up to `last` to `outcomes`. The later entries will be applied again.
    pub(super) fn read(&mut self, disk: &dyn Disk, last: u64, outcomes: &mut Outcomes) -> io::Result<()> {
        let bytes = read_small(disk, &self.path)?.unwrap_or_default();
        let (numbers, _) = bytes.as_chunks();
        let records = numbers.as_chunks().0.iter().take(ENTRIES_MAX).enumerate();
        let mut records: Vec<(u64, u64, usize)> = records
            .map(|(position, [index, request])| (u64::from_le_bytes(*index), u64::from_le_bytes(*request), position))
            .filter(|(index, ..)| (1..=last).contains(index))
            .collect();
        records.sort_unstable();
        for (index, request, position) in records {
            outcomes.note_request(index, request);
            (self.saved, self.next) = (index, (position + 1) % ENTRIES_MAX);
        }
        Ok(())
    }

    /// Returns the requests in `outcomes` that aren't saved yet.
    pub(super) fn unsaved(&self, outcomes: &Outcomes) -> Vec<(u64, u64)> {
        outcomes.requests(self.saved + 1..=u64::MAX)
    }

    /// Makes the [unsaved](Self::unsaved) `requests` durable. After a failure they are still unsaved, so the next call
    /// writes them again.
    pub(super) fn save(&mut self, disk: &dyn Disk, requests: &[(u64, u64)]) -> io::Result<()> {
        let Some(&(last, _)) = requests.last() else { return Ok(()) };
        let file = disk.open(&self.path, Open::Create)?;
        let (at_end, wrapped) = requests.split_at(requests.len().min(ENTRIES_MAX - self.next));
        for (position, records) in [(self.next, at_end), (0, wrapped)] {
            let numbers = records.iter().flat_map(|&(index, request)| [index, request]);
            let bytes: Vec<u8> = numbers.flat_map(u64::to_le_bytes).collect();
            if !bytes.is_empty() {
                file.write_at(&bytes, (position * RECORD_BYTES) as u64)?;
            }
        }
        file.sync()?;
        if !self.has_durable_name {
            disk.sync_dir(self.path.parent().expect("the file is in the data directory"))?;
            self.has_durable_name = true;
        }
        (self.saved, self.next) = (last, (self.next + requests.len()) % ENTRIES_MAX);
        Ok(())
    }

    /// Removes all records, because their indexes belong to another log.
    pub(super) fn clear(&mut self, disk: &dyn Disk) -> io::Result<()> {
        *self = Self::new(self.path.clone());
        match disk.remove(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_requests_up_to_the_checkpoint_are_read_again() {
        let directory = tempfile::tempdir().unwrap();
        let disk = &*rqlite_os::world().disk;
        let restart = |checkpoint: u64| {
            let (mut file, mut outcomes) = (RequestFile::new(directory.path().join("requests")), Outcomes::default());
            file.read(disk, checkpoint, &mut outcomes).unwrap();
            (file, outcomes)
        };
        let ring = ENTRIES_MAX as u64;
        let mut last = 0_u64;
        // The ring wraps within a write, and exactly at the end of one. The last write replaces all records.
        for next in [3, ring - 1, ring + 5, 2 * ring, 2 * ring + 1, 4 * ring] {
            let (mut file, mut outcomes) = restart(last);
            (last + 1..=next).for_each(|index| outcomes.note_request(index, !index));
            file.save(disk, &file.unsaved(&outcomes)).unwrap();
            assert_eq!(file.unsaved(&outcomes), []);
            let want = (next.saturating_sub(ring) + 1..=next).map(|index| (index, !index));
            assert!(restart(next).1.requests(0..=u64::MAX).into_iter().eq(want), "{next}");
            last = next;
        }
        assert_eq!(restart(last - 2).1.requests(last - 3..=u64::MAX).len(), 2);
        restart(last).0.clear(disk).unwrap();
        assert_eq!(restart(last).1.requests(0..=u64::MAX), []);
    }
}
