//! The file `vote`. It is always replaced as a whole, by renaming a temporary file, so that all its fields change
//! atomically.
//!
//! Besides the vote, the file holds two facts that can't be kept in the segments while those are being changed:
//! - Which entries a purge or truncation is removing, so that the next start can complete the operation after a crash.
//! - Up to which index the log was durable, so that the next start detects lost entries.

use std::path::Path;

use prost::Message;

use super::error::{Context, Error};
use super::record::u32_at;
use crate::types::{LogId, Vote, proto};
use rqlite_base::world::Disk;
use rqlite_base::world::disk::{read_small, replace_small};

const MAGIC: [u8; 8] = *b"rqlitvot";
const VERSION: u32 = 1;
const HEAD: usize = 16;

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct VoteFile {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    /// The index after the last entry that was durable when the file was written.
    pub(crate) durable_next: u64,
    /// Entries up to here are purged, even if their segments still exist.
    pub purged: Option<LogId>,
    /// Set while a truncation is under way: entries from this index on are discarded.
    pub(crate) cut: Option<u64>,
}

impl VoteFile {
    /// Reads the file; `None` if it does not exist.
    pub(crate) fn read(disk: &dyn Disk, path: &Path) -> Result<Option<Self>, Error> {
        match read_small(disk, path).context("read", path)? {
            Some(bytes) => Self::decode(&bytes, path).map(Some),
            None => Ok(None),
        }
    }

    /// Replaces the file. The new content is durable when this returns; after a crash before that, the old content may
    /// still be there.
    pub(crate) fn write(&self, disk: &dyn Disk, path: &Path) -> Result<(), Error> {
        replace_small(disk, path, &self.encode()).context("replace", path)
    }

    fn encode(&self) -> Vec<u8> {
        let body = proto::VoteFile {
            vote: self.vote.as_ref().map(Into::into),
            committed: self.committed.as_ref().map(Into::into),
            durable_next: self.durable_next,
            purged: self.purged.as_ref().map(Into::into),
            cut: self.cut,
        };
        let mut bytes = Vec::with_capacity(HEAD + body.encoded_len());
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        body.encode(&mut bytes).expect("a vector always has room");
        let crc = crc(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8], path: &Path) -> Result<Self, Error> {
        let damaged = |reason: String| Error::VoteDamaged { path: path.to_owned(), reason };
        if bytes.len() < HEAD || bytes[..8] != MAGIC {
            return Err(damaged("it has no valid header".into()));
        }
        if crc(bytes) != u32_at(bytes, 12) {
            return Err(damaged("its checksum is wrong".into()));
        }
        let version = u32_at(bytes, 8);
        if version > VERSION {
            return Err(Error::Newer { path: path.to_owned(), version, known: VERSION });
        }
        let body = proto::VoteFile::decode(&bytes[HEAD..]).map_err(|error| damaged(error.to_string()))?;
        Ok(Self {
            vote: body.vote.as_ref().map(Into::into),
            committed: body.committed.as_ref().map(Into::into),
            durable_next: body.durable_next,
            purged: body.purged.as_ref().map(Into::into),
            cut: body.cut,
        })
    }
}

fn crc(bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[HEAD..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::log_id;

    #[test]
    fn a_vote_file_comes_back_or_is_refused() {
        let file = VoteFile {
            vote: Some(Vote::new_committed(7, "node-1".into())),
            committed: Some(log_id(6, 40)),
            durable_next: 42,
            purged: Some(log_id(2, 9)),
            cut: Some(41),
        };
        for file in [file, VoteFile::default()] {
            let bytes = file.encode();
            assert_eq!(VoteFile::decode(&bytes, Path::new("vote")).unwrap(), file);
            for bit in 0..bytes.len() * 8 {
                let mut bad = bytes.clone();
                bad[bit / 8] ^= 1 << (bit % 8);
                assert!(VoteFile::decode(&bad, Path::new("vote")).is_err(), "bit {bit}");
            }
            assert!(VoteFile::decode(&bytes[..bytes.len() - 1], Path::new("vote")).is_err());
            assert!(VoteFile::decode(&[], Path::new("vote")).is_err());
        }
    }
}
