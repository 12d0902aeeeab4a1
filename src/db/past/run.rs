//! A *run* holds the old content of the pages that one round of a checkpoint has overwritten. It is stored in the file
//! `past/ID.run`:
//!
//! ```text
//! length of the head u32 | its CRC32C u32 | protobuf `Run` | page | its CRC32C u32 | page | …      (little-endian)
//! ```
//!
//! Runs aren't fsynced, because that would slow down every checkpoint. If a power failure damages a run, its checksums
//! detect that.

use std::io;
use std::path::{Path, PathBuf};

use prost::Message;

use crate::files::main_file::MainFile;
pub(super) use crate::files::state::proto::Run;
use crate::integrity::checksums;
use rqlite_base::world::{Disk, Open};

/// Bytes that are written at once.
const WRITE_BYTES: usize = 1 << 20;

const CRC_BYTES: usize = 4;

/// Bytes before the head.
const PREFIX_BYTES: usize = 8;

impl Run {
    pub(super) fn path(directory: &Path, id: u64) -> PathBuf {
        directory.join(format!("{id:016x}.run"))
    }

    /// Returns the path of the replaced main file that a run with `is_whole` holds instead of single pages.
    pub(super) fn whole_path(&self, directory: &Path) -> PathBuf {
        directory.join(format!("{:016x}.sqlite", self.id))
    }

    /// Returns the path of that main file's checksums.
    pub(super) fn checksums_path(&self, directory: &Path) -> PathBuf {
        directory.join(format!("{:016x}.sqlite-sums", self.id))
    }

    /// Fills `out` with pages of the replaced main file, from the page `first` on, and verifies them.
    pub(super) fn read_whole(&self, disk: &dyn Disk, directory: &Path, first: u32, out: &mut [u8]) -> io::Result<()> {
        let path = self.whole_path(directory);
        if disk.open(&path, Open::Read)?.read_at(out, u64::from(first - 1) * u64::from(self.page_size))? < out.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let is_sound =
            checksums::matches_file(disk, &self.checksums_path(directory), self.page_size as usize, first, out)?;
        if is_sound { Ok(()) } else { Err(damaged(&path)) }
    }

    /// Returns the disk space that the run takes.
    pub(super) fn bytes(&self) -> u64 {
        let whole = if self.is_whole { u64::from(self.page_count) * u64::from(self.page_size) } else { 0 };
        (PREFIX_BYTES + self.encoded_len()) as u64 + self.pages_bytes(self.pages.len()) + whole
    }

    fn pages_bytes(&self, count: usize) -> u64 {
        count as u64 * (u64::from(self.page_size) + CRC_BYTES as u64)
    }

    fn crc(&self, number: u32, page: &[u8]) -> [u8; CRC_BYTES] {
        crc32c::crc32c_append(self.id as u32 ^ number, page).to_le_bytes()
    }

    /// Writes the run. Its pages come from `main`.
    pub(super) fn write(&self, disk: &dyn Disk, directory: &Path, main: &MainFile<'_>) -> io::Result<()> {
        disk.create_dir(directory)?;
        let file = disk.open(&Self::path(directory, self.id), Open::CreateNew)?;
        let head = self.encode_to_vec();
        let mut buffer = [&(head.len() as u32).to_le_bytes()[..], &crc32c::crc32c(&head).to_le_bytes(), &head].concat();
        let mut offset = 0;
        for &number in &self.pages {
            if buffer.len() >= WRITE_BYTES {
                file.write_at(&buffer, offset)?;
                // Start writing back now. Otherwise the operating system would flush a large run all at once, and the
                // log's fsyncs would have to wait for that.
                file.begin_write(offset, buffer.len() as u64);
                offset += buffer.len() as u64;
                buffer.clear();
            }
            let start = buffer.len();
            buffer.resize(start + self.page_size as usize, 0);
            main.read_at(&mut buffer[start..], u64::from(number - 1) * u64::from(self.page_size))?;
            let crc = self.crc(number, &buffer[start..]);
            buffer.extend_from_slice(&crc);
        }
        file.write_at(&buffer, offset)
    }

    /// Reads the head of the run `id`. Returns `None` if the run is missing or incomplete.
    pub(super) fn open(disk: &dyn Disk, directory: &Path, id: u64) -> Option<Self> {
        let file = disk.open(&Self::path(directory, id), Open::Read).ok()?;
        let length = file.len().ok()?;
        let mut prefix = [0; PREFIX_BYTES];
        file.read_at(&mut prefix, 0).ok()?;
        let [head_bytes, crc] = [0, 4].map(|at| u32::from_le_bytes([0, 1, 2, 3].map(|byte| prefix[at + byte])));
        let mut head = vec![0; length.min(head_bytes.into()) as usize];
        file.read_at(&mut head, PREFIX_BYTES as u64).ok()?;
        let run = Self::decode(&head[..]).ok().filter(|run| run.id == id && crc32c::crc32c(&head) == crc)?;
        let whole = if run.is_whole { disk.stat(&run.whole_path(directory)).ok()?.size } else { 0 };
        (length + whole == run.bytes()).then_some(run)
    }

    /// Fills `out` with the page at position `at` of [`Run::pages`].
    pub(super) fn read_page(&self, disk: &dyn Disk, directory: &Path, at: usize, out: &mut [u8]) -> io::Result<()> {
        let path = Self::path(directory, self.id);
        let file = disk.open(&path, Open::Read)?;
        let mut stored = vec![0; out.len() + CRC_BYTES];
        file.read_at(&mut stored, file.len()?.saturating_sub(self.pages_bytes(self.pages.len() - at)))?;
        let (page, crc) = stored.split_at(out.len());
        if crc != self.crc(self.pages[at], page) {
            return Err(damaged(&path));
        }
        out.copy_from_slice(page);
        Ok(())
    }
}

fn damaged(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged", path.display()))
}
