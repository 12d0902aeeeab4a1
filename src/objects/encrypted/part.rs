//! Decrypts a part of an object. age encrypts each chunk of 64 KiB separately, so only the header and the chunks that
//! contain the part are needed.
//!
//! Source: <https://age-encryption.org/v1>.

use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;

use age::Decryptor;
use age::x25519::Identity;
use bytes::Bytes;

use super::{CHUNK_BYTES, MAGIC, header_error};
use crate::{Bucket, Error};

/// Number of bytes that are read to find the end of the header. The first attempt is enough for a few keys, and the
/// second for thousands.
const HEADER_BYTES: [u64; 2] = [1 << 10, 1 << 20];

/// The header's last line begins like this, and a nonce follows it.
const LAST_LINE: &[u8] = b"\n--- ";
const NONCE_BYTES: usize = 16;

/// Size of a chunk with its authentication tag.
const STORED_CHUNK_BYTES: u64 = CHUNK_BYTES as u64 + 16;

/// Returns what comes before the first chunk of the object `name`; nothing if it isn't encrypted.
pub(super) async fn read_header(bucket: &dyn Bucket, name: &str) -> Result<Bytes, Error> {
    for length in HEADER_BYTES {
        let head = bucket.read_part(name, 0..length).await?;
        if !head.starts_with(MAGIC) {
            return Ok(Bytes::new());
        }
        let line = head.windows(LAST_LINE.len()).position(|bytes| bytes == LAST_LINE).map(|at| at + 1);
        let end = line.and_then(|line| Some(line + head[line..].iter().position(|byte| *byte == b'\n')? + 1));
        if let Some(header) = end.and_then(|end| head.get(..end + NONCE_BYTES)) {
            return Ok(Bytes::copy_from_slice(header));
        }
    }
    Err(Error::Damaged(format!("{name} can't be decrypted: its header has no end")))
}

/// Returns the offset to seek to before reading `range`. It is never the very beginning of a later chunk, because age
/// would then read the end of the object too.
fn seek_target(range: &Range<u64>) -> u64 {
    if range.start.is_multiple_of(CHUNK_BYTES as u64) { range.start.saturating_sub(1) } else { range.start }
}

/// Returns the range of the encrypted object that holds the chunks which [`decrypt`] needs for `range`.
pub(super) fn stored(header: &[u8], range: &Range<u64>) -> Range<u64> {
    let offset = |chunk: u64| header.len() as u64 + chunk * STORED_CHUNK_BYTES;
    offset(seek_target(range) / CHUNK_BYTES as u64)..offset(range.end.div_ceil(CHUNK_BYTES as u64))
}

/// Decrypts `range`. `chunks` are the bytes of [`stored`], with their offset.
pub(super) fn decrypt(
    header: Bytes,
    chunks: (u64, Bytes),
    identities: &[Identity],
    range: Range<u64>,
) -> io::Result<Bytes> {
    let decryptor = Decryptor::new(Sparse { pieces: [(0, header), chunks], at: 0 }).map_err(header_error)?;
    let mut reader =
        decryptor.decrypt(identities.iter().map(|identity| identity as &dyn age::Identity)).map_err(header_error)?;
    let target = seek_target(&range);
    reader.seek(SeekFrom::Start(target))?;
    let mut bytes = Vec::new();
    reader.take(range.end - target).read_to_end(&mut bytes)?;
    let skipped = ((range.start - target) as usize).min(bytes.len());
    Ok(Bytes::from(bytes).slice(skipped..))
}

/// An object of which only two pieces were downloaded, each with its offset.
struct Sparse {
    pieces: [(u64, Bytes); 2],
    at: u64,
}

impl Read for Sparse {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let mut rests =
            self.pieces.iter().filter_map(|(start, bytes)| bytes.get(self.at.checked_sub(*start)? as usize..));
        let count = rests.find(|rest| !rest.is_empty()).unwrap_or_default().read(out)?;
        self.at += count as u64;
        Ok(count)
    }
}

impl Seek for Sparse {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.at = match to {
            SeekFrom::Start(at) => at,
            SeekFrom::Current(by) => self.at.saturating_add_signed(by),
            SeekFrom::End(_) => return Err(io::ErrorKind::Unsupported.into()),
        };
        Ok(self.at)
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use age::secrecy::ExposeSecret;

    use super::*;
    use crate::encrypted::{Encrypted, Keys};
    use crate::folder::Folder;
    use crate::{Condition, Labels, put};

    #[tokio::test]
    async fn any_part_of_an_object_can_be_read() {
        let directory = tempfile::tempdir().unwrap();
        let world = rqlite_os::world();
        let identity = Identity::generate();
        let decrypt_with = directory.path().join("key");
        std::fs::write(&decrypt_with, identity.to_string().expose_secret()).unwrap();
        let folder = Folder::open(&world, directory.path());
        let chunk = CHUNK_BYTES as u64;
        for (keys, size) in [(0, 3 * chunk), (1, 3 * chunk), (1, 2 * chunk + 7), (20, 3 * chunk - 1)] {
            let encrypt_to = vec![identity.to_public().to_string(); keys];
            let keys = Keys { encrypt_to, decrypt_with: decrypt_with.clone() };
            let bucket = Encrypted::new(world.disk.clone(), Box::new(folder.clone()), &keys);
            let content: Bytes = (0..size).map(|at| (at % 251) as u8).collect();
            let writer: &dyn Bucket = if keys.encrypt_to.is_empty() { &folder } else { &bucket };
            put(writer, "object", &Labels::new(), Condition::None, content.clone()).await.unwrap();
            let edges = [0, 1, chunk - 1, chunk, chunk + 1, 2 * chunk, size - 1, size];
            for (start, end) in edges.into_iter().flat_map(|start| edges.map(|end| (start, end))) {
                if start < end {
                    let part = bucket.read_part("object", start..end).await.unwrap();
                    assert!(part == content[start as usize..end as usize], "{start}..{end} of {size}");
                }
            }
            assert!(matches!(bucket.read_part("other", 0..1).await, Err(Error::Missing(_))));
        }
    }

    #[tokio::test]
    async fn any_damage_of_the_header_is_reported_in_one_line() {
        let directory = tempfile::tempdir().unwrap();
        let world = rqlite_os::world();
        let identity = Identity::generate();
        let decrypt_with = directory.path().join("key");
        std::fs::write(&decrypt_with, identity.to_string().expose_secret()).unwrap();
        let keys = Keys { encrypt_to: vec![identity.to_public().to_string()], decrypt_with };
        let bucket = Encrypted::new(world.disk.clone(), Box::new(Folder::open(&world, directory.path())), &keys);
        put(&bucket, "object", &Labels::new(), Condition::None, "content".into()).await.unwrap();
        let path = directory.path().join("object");
        let sound = std::fs::read(&path).unwrap();
        // This is the version, and the key that follows it.
        for at in MAGIC.len()..MAGIC.len() + 50 {
            let mut damaged = sound.clone();
            damaged[at] ^= 2;
            std::fs::write(&path, damaged).unwrap();
            for error in [bucket.read("object").await.err(), bucket.read_part("object", 0..1).await.err()] {
                assert!(matches!(&error, Some(Error::Damaged(why)) if !why.contains('\n')), "byte {at}: {error:?}");
            }
        }
    }
}
