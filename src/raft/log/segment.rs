//! The name and the header of a segment, which is one file of the Raft log.
//!
//! ```text
//!   0 magic 8 bytes │ 8 version u32 │ 12 crc u32 │ 16 first u64 │ 24 has_before u32 │ 28 chain u32 │
//!   32 term u64 │ 40 index u64 │ 48 salt u64 │ 56 zeros │ 64 records
//! ```
//!
//! The file has zeros after the last record. Its header and its name are made durable before the first record is
//! written, so a segment whose creation was interrupted holds no records. The previous segment is synced before a new
//! segment is created, so the existence of a segment proves that all earlier entries were durable.

use std::path::{Path, PathBuf};

use super::error::{Context, Error};
use super::record::{u32_at, u64_at};
use crate::convert::log_id;
use crate::types::LogId;
use rqlite_base::world::{Disk, File, Open};

/// Bytes of the header. The first record follows it.
pub const HEADER: usize = 64;

/// Format version that this program writes.
pub(crate) const VERSION: u32 = 1;

const MAGIC: [u8; 8] = *b"rqlitlog";

/// Content of the header: where in the log the segment begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// Index of the first entry.
    pub first: u64,
    /// Id of the entry that precedes this segment, which may have been purged since; `None` at the start of the log.
    pub before: Option<LogId>,
    /// CRC of the last record in the previous segment; 0 if there is none.
    pub chain: u32,
    /// A random number that goes into the CRCs of all records, so that a record of another segment is never valid in
    /// this one.
    pub salt: u64,
}

/// A header together with its checksums.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sealed {
    pub(crate) header: Header,
    /// CRC of the header, which the first record names as its predecessor.
    pub crc: u32,
    /// Start value for the CRCs of the segment's records.
    pub seed: u32,
}

impl Header {
    /// Returns the header's bytes on disk, and its checksums.
    pub fn encode(&self) -> ([u8; HEADER], Sealed) {
        let mut bytes = [0; HEADER];
        bytes[0..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.first.to_le_bytes());
        bytes[24..28].copy_from_slice(&u32::from(self.before.is_some()).to_le_bytes());
        bytes[28..32].copy_from_slice(&self.chain.to_le_bytes());
        if let Some(before) = &self.before {
            bytes[32..40].copy_from_slice(&before.leader_id.term.to_le_bytes());
            bytes[40..48].copy_from_slice(&before.index.to_le_bytes());
        }
        bytes[48..56].copy_from_slice(&self.salt.to_le_bytes());
        let crc = crc(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        (bytes, Sealed { header: self.clone(), crc, seed: crc32c::crc32c(&bytes) })
    }
}

/// Reads the header at the start of `bytes`; `None` if there is no valid one.
pub(crate) fn decode(bytes: &[u8], path: &Path) -> Result<Option<Sealed>, Error> {
    let Some(bytes) = bytes.first_chunk::<HEADER>() else { return Ok(None) };
    if bytes[0..8] != MAGIC || crc(bytes) != u32_at(bytes, 12) {
        return Ok(None);
    }
    let version = u32_at(bytes, 8);
    if version > VERSION {
        return Err(Error::Newer { path: path.to_owned(), version, known: VERSION });
    }
    let before = (u32_at(bytes, 24) == 1).then(|| log_id(u64_at(bytes, 32), u64_at(bytes, 40)));
    let header = Header { first: u64_at(bytes, 16), before, chain: u32_at(bytes, 28), salt: u64_at(bytes, 48) };
    Ok(Some(Sealed { header, crc: u32_at(bytes, 12), seed: crc32c::crc32c(bytes) }))
}

fn crc(bytes: &[u8; HEADER]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..])
}

/// Returns the file name of the segment whose first entry is `first`. The name has twenty digits, enough for every
/// index, so that names sort in numeric order.
pub(crate) fn name(first: u64) -> String {
    format!("{first:020}.seg")
}

/// The first index in a segment's file name; `None` for any other file.
pub fn parse_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".seg")?;
    (digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit())).then(|| digits.parse().ok())?
}

/// Creates a segment file of `bytes` bytes. When this returns, the file and its name are durable.
pub(crate) fn create(
    disk: &dyn Disk,
    directory: &Path,
    header: &Header,
    bytes: u64,
) -> Result<(Segment, Box<dyn File>), Error> {
    let path = directory.join(name(header.first));
    let file = disk.open(&path, Open::CreateNew).context("create", &path)?;
    file.allocate(bytes).context("allocate", &path)?;
    let (encoded, sealed) = header.encode();
    file.write_at(&encoded, 0).context("write", &path)?;
    file.sync().context("sync", &path)?;
    disk.sync_dir(directory).context("sync directory", directory)?;
    let segment = Segment {
        path,
        first: header.first,
        seed: sealed.seed,
        head_crc: sealed.crc,
        chain: header.chain,
        offsets: Vec::new(),
        end: HEADER as u64,
        bytes,
    };
    Ok((segment, file))
}

/// The in-memory description of a segment. It holds the offset of each entry (four bytes), never the entries. The file
/// is open only while it is in use, because a log can have more segments than a process may have open files.
#[derive(Clone)]
pub(crate) struct Segment {
    pub path: PathBuf,
    pub first: u64,
    /// Start value for the records' CRCs.
    pub seed: u32,
    /// CRC of the header, which the first record names as its predecessor.
    pub(crate) head_crc: u32,
    /// CRC of the last record in the previous segment, as stored in the header.
    pub(crate) chain: u32,
    /// Offset of each entry's record.
    pub(crate) offsets: Vec<u32>,
    /// Offset of the end of the last record.
    pub end: u64,
    /// Length of the file.
    pub bytes: u64,
}

impl Segment {
    /// Opens the segment's file.
    pub(crate) fn open(&self, disk: &dyn Disk, mode: Open) -> Result<Box<dyn File>, Error> {
        disk.open(&self.path, mode).context("open", &self.path)
    }

    /// Returns a copy without the offsets, which can be a large vector.
    pub(crate) fn without_offsets(&self) -> Self {
        Self { offsets: Vec::new(), path: self.path.clone(), ..*self }
    }

    /// The index after the segment's last entry.
    pub(crate) fn next(&self) -> u64 {
        self.first + self.offsets.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_sort_as_numbers() {
        for first in [0, 9, 10, 12_345, u64::MAX] {
            assert_eq!(parse_name(&name(first)), Some(first));
        }
        assert!(name(9) < name(10));
        for other in
            ["5.seg", "vote", "0000000000000000000x.seg", "99999999999999999999.seg", "00000000000000000005.seg.tmp"]
        {
            assert_eq!(parse_name(other), None, "{other}");
        }
    }

    #[test]
    fn a_header_comes_back() {
        for before in [None, Some(log_id(3, 41))] {
            let header = Header { first: 42, before, chain: 7, salt: 9 };
            let (bytes, sealed) = header.encode();
            assert_eq!(decode(&bytes, Path::new("x")).unwrap(), Some(sealed));
            for bit in 0..HEADER * 8 {
                let mut bad = bytes;
                bad[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(decode(&bad, Path::new("x")).unwrap(), None, "bit {bit}");
            }
        }
    }

    #[test]
    fn a_newer_format_is_named() {
        let (mut bytes, _) = Header { first: 0, before: None, chain: 0, salt: 0 }.encode();
        bytes[8] = 2;
        let crc = super::crc(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        let error = decode(&bytes, Path::new("/data/raft/log/00000000000000000000.seg")).unwrap_err();
        insta::assert_snapshot!(
            error,
            @"/data/raft/log/00000000000000000000.seg has format version 2, but this version of rqlited knows only versions up to 1; start a newer rqlited"
        );
    }
}
