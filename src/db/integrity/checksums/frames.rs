//! The checksums of the pages in the WAL, which are kept in memory.
//!
//! SQLite has checksums of its own in the WAL, but verifies them only when it opens the WAL. Each of them also depends
//! on all earlier frames, so it can't be used to verify a single frame. The list of checksums here takes about as much
//! memory as SQLite's own WAL index.

use std::ffi::c_int;
use std::io;
use std::ops::Range;

use rusqlite::ffi;

use super::Checksums;
use crate::files::page_set::PageSet;
use crate::files::wal::{FRAME_HEADER, HEADER};
use crate::integrity::damage::Damage;
use rqlite_base::world::File;

/// When SQLite restarts the WAL from its beginning, the list keeps its capacity for this many frames.
const FRAMES_KEPT: usize = 4096;

/// The frames that were written since SQLite last restarted the WAL.
#[derive(Default)]
pub(super) struct Frames {
    list: Vec<Frame>,
    /// Number of frames that [`Checksums::verify_wal`] has found sound.
    verified: usize,
}

#[derive(Clone, Copy, Default)]
struct Frame {
    header: Header,
    checksum: u32,
}

/// The beginning of a frame's header.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Header {
    page: u32,
    /// Number of pages of the database, if the frame ends a transaction. Otherwise 0.
    page_count: u32,
}

impl Header {
    fn of(bytes: &[u8]) -> Self {
        let [page, page_count] = [0, 1].map(|at| u32::from_be_bytes(bytes.as_chunks().0[at]));
        Self { page, page_count }
    }
}

/// The parts of a frame that one read or write covers. SQLite never reads or writes only a fraction of the header or of
/// the page.
struct Parts<'a> {
    /// Position of the frame, counted from 0.
    frame: usize,
    header: Option<Header>,
    page: Option<&'a [u8]>,
}

impl Checksums {
    fn frame_bytes(&self) -> u64 {
        FRAME_HEADER + self.page_size as u64
    }

    /// Determines which parts of a frame the `bytes` at `offset` cover. Returns `None` for the header of the WAL
    /// itself.
    fn parts<'a>(&self, bytes: &'a [u8], offset: u64) -> Option<Parts<'a>> {
        let after_header = offset.checked_sub(HEADER)?;
        let within = after_header % self.frame_bytes();
        let has_header = within == 0 && bytes.len() as u64 >= FRAME_HEADER;
        let has_page = within <= FRAME_HEADER && within + bytes.len() as u64 == self.frame_bytes();
        Some(Parts {
            frame: (after_header / self.frame_bytes()) as usize,
            header: has_header.then(|| Header::of(bytes)),
            page: has_page.then(|| &bytes[bytes.len() - self.page_size..]),
        })
    }

    /// Notes that the WAL has these `bytes` at `offset`.
    pub(crate) fn note_in_wal(&self, bytes: &[u8], offset: u64) {
        let Some(Parts { frame, header, page }) = self.parts(bytes, offset) else {
            // SQLite writes the WAL's header when it restarts the WAL, so all earlier frames are obsolete.
            let frames = &mut *self.frames.lock();
            frames.list.clear();
            frames.list.shrink_to(FRAMES_KEPT);
            frames.verified = 0;
            return;
        };
        assert!(header.is_some() || page.is_some(), "SQLite writes the header of a frame, or its page, in one piece");
        let checksum = page.map(|page| self.algorithm.checksum(page));
        let list = &mut self.frames.lock().list;
        if list.len() <= frame {
            list.resize(frame + 1, Frame::default());
        }
        let known = &mut list[frame];
        *known = Frame { header: header.unwrap_or(known.header), checksum: checksum.unwrap_or(known.checksum) };
    }

    /// Verifies the `bytes` that were read from the WAL at `offset`. Returns SQLite's code.
    pub(super) fn verify_in_wal(&self, bytes: &[u8], offset: u64) -> c_int {
        let Some(Parts { frame, header, page }) = self.parts(bytes, offset) else { return ffi::SQLITE_OK };
        // There is nothing to verify beyond the last known frame. SQLite reads there only to find the end of the WAL.
        let Some(known) = self.frames.lock().list.get(frame).copied() else { return ffi::SQLITE_OK };
        if header.is_none_or(|header| header == known.header)
            && page.is_none_or(|page| self.algorithm.checksum(page) == known.checksum)
        {
            return ffi::SQLITE_OK;
        }
        self.fail_in_wal(&format!("page {} in frame {} fails its checksum", known.header.page, frame + 1))
    }

    /// Reports damage in the WAL, and returns SQLite's code for it.
    pub(crate) fn fail_in_wal(&self, what: &str) -> c_int {
        self.frames.lock().verified = 0;
        self.fail(Damage::in_wal(self.generation, what))
    }

    /// Verifies the pages that a checkpoint of the first `frames` frames will copy, unless they were verified before.
    /// Returns whether they are intact.
    ///
    /// The checkpoint verifies each page again as it copies it, but that would be too late. By then it has overwritten
    /// other pages of the main file, so the database can no longer be rebuilt from the last checkpoint and the log.
    pub(crate) fn verify_wal(&self, wal: &dyn File, frames: u64) -> io::Result<bool> {
        let mut seen = PageSet::default();
        let mut page = vec![0; self.page_size];
        let verified = self.frames.lock().verified;
        // Only the last frame of each page is copied.
        for frame in (verified..frames as usize).rev() {
            let number = self.frames.lock().list.get(frame).map(|known| known.header.page);
            if number.is_some_and(|number| seen.insert(number)) {
                let offset = HEADER + frame as u64 * self.frame_bytes() + FRAME_HEADER;
                let length = wal.read_at(&mut page, offset)?;
                page[length..].fill(0);
                if self.verify_in_wal(&page, offset) != ffi::SQLITE_OK {
                    return Ok(false);
                }
            }
        }
        self.frames.lock().verified = frames as usize;
        Ok(true)
    }

    /// Returns the pages in these `frames`, and the database's page count after the last frame, which must end a
    /// transaction. Returns `None` if the range is empty.
    pub(crate) fn pages_in_wal(&self, frames: Range<u64>) -> Option<(PageSet, u32)> {
        let list = &self.frames.lock().list[frames.start as usize..frames.end as usize];
        Some((list.iter().map(|frame| frame.header.page).collect(), list.last()?.header.page_count))
    }
}
