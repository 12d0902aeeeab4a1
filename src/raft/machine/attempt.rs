//! Writes a note to a file that says which entries are being applied. After a crash, the next start reads the note to
//! find the entries that may have caused the crash.
//!
//! If a committed entry makes the process crash, it does so on every node, and again after each start. The note names
//! the entry, so that an operator can skip it with `-skip-entry`. The file is never synced, because it only has to
//! survive a crash of the process, not a power failure.

use std::io;
use std::path::Path;

use rqlite_base::world::{Disk, File, Open};

/// Bytes of the note: five numbers and a checksum.
const LENGTH: usize = 44;

/// Entries from `first` to `last`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Range {
    /// 0 if the range is empty.
    first: u64,
    last: u64,
}

/// Entries that were being applied when earlier processes died, and that are therefore suspected of causing the crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Suspect {
    range: Range,
    /// Number of consecutive processes that died while they applied these entries.
    pub ends: u64,
}

/// The file with the note.
pub struct Attempt {
    file: Box<dyn File>,
    suspect: Suspect,
}

impl Suspect {
    /// The first suspected entry, and the last.
    pub fn entries(&self) -> (u64, u64) {
        (self.range.first, self.range.last)
    }

    /// Adds a process that died while it applied the entries `during`. If `during` overlaps the suspected range, only
    /// the overlap stays suspected.
    fn after(self, during: Range) -> Self {
        let overlap = Range { first: self.range.first.max(during.first), last: self.range.last.min(during.last) };
        if self.ends > 0 && overlap.first <= overlap.last {
            Self { range: overlap, ends: self.ends + 1 }
        } else {
            Self { range: during, ends: 1 }
        }
    }
}

impl Attempt {
    /// Reads the note that the previous process left in the file at `path`.
    pub fn open(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let file = disk.open(path, Open::Create)?;
        let mut bytes = [0; LENGTH];
        // A damaged note is ignored.
        let (during, suspect) = match file.read_at(&mut bytes, 0)? {
            LENGTH => decode(&bytes).unwrap_or_default(),
            _ => Default::default(),
        };
        let suspect = if during.first == 0 { suspect } else { suspect.after(during) };
        let attempt = Self { file, suspect };
        attempt.write(Range::default());
        Ok(attempt)
    }

    /// Returns the entries that were being applied when earlier processes ended, if any.
    pub(crate) fn suspect(&self) -> Option<Suspect> {
        (self.suspect.ends > 0).then_some(self.suspect)
    }

    /// Whether the entry at `index` must be applied alone. If the process crashes again, the note then names exactly
    /// that entry.
    pub(crate) fn is_suspect(&self, index: u64) -> bool {
        self.suspect.ends > 0 && index <= self.suspect.range.last
    }

    /// Notes that the entries from `first` to `last` are about to be applied.
    pub(crate) fn begin(&self, first: u64, last: u64) {
        self.write(Range { first, last });
    }

    /// Notes that everything up to `last` is applied.
    pub(crate) fn end(&mut self, last: u64) {
        if self.suspect.ends > 0 && self.suspect.range.last <= last {
            self.suspect = Suspect::default();
        }
        self.write(Range::default());
    }

    fn write(&self, during: Range) {
        // A failed write is ignored. Its only consequence is that the next start can't name an entry that crashed the
        // process.
        let _ = self.file.write_at(&encode(during, self.suspect), 0);
    }
}

fn encode(during: Range, suspect: Suspect) -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    let numbers = [during.first, during.last, suspect.range.first, suspect.range.last, suspect.ends];
    for (field, number) in bytes.chunks_exact_mut(8).zip(numbers) {
        field.copy_from_slice(&number.to_le_bytes());
    }
    let checksum = crc32c::crc32c(&bytes[..40]);
    bytes[40..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

fn decode(bytes: &[u8; LENGTH]) -> Option<(Range, Suspect)> {
    let number = |n: usize| u64::from_le_bytes(bytes[8 * n..8 * n + 8].try_into().expect("eight bytes"));
    let is_whole = bytes[40..] == crc32c::crc32c(&bytes[..40]).to_le_bytes();
    let range = |n| Range { first: number(n), last: number(n + 1) };
    is_whole.then(|| (range(0), Suspect { range: range(2), ends: number(4) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_within_the_same_entries_are_counted() {
        let range = |first, last| Range { first, last };
        let none = Suspect::default();
        let first = none.after(range(5, 9));
        assert_eq!(first, Suspect { range: range(5, 9), ends: 1 });
        assert_eq!(first.after(range(7, 7)), Suspect { range: range(7, 7), ends: 2 });
        assert_eq!(first.after(range(7, 7)).after(range(7, 7)).ends, 3);
        assert_eq!(first.after(range(3, 3)), Suspect { range: range(3, 3), ends: 1 });
    }

    #[test]
    fn a_note_is_read_back_and_damage_is_none() {
        let note = (Range { first: 1, last: 2 }, Suspect { range: Range { first: 3, last: 4 }, ends: 5 });
        let mut bytes = encode(note.0, note.1);
        assert_eq!(decode(&bytes), Some(note));
        bytes[9] ^= 1;
        assert_eq!(decode(&bytes), None);
    }
}
