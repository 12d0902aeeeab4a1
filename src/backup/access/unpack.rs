//! Downloads a backup, decompresses it, and compares it with the size and SHA-256 in its labels.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flate2::write::MultiGzDecoder;
use futures::StreamExt;
use sha2::{Digest, Sha256};

use super::identity;
use rqlite_base::progress::Meter;
use rqlite_base::world::disk::{FREE_MIN, ensure_space};
use rqlite_base::world::{Disk, Lane, World};
use rqlite_db::backup::BackupDigest;
use rqlite_db::checksums::incoming::IncomingStream;
use rqlite_objects::encrypted::{NO_KEY, is_encrypted};
use rqlite_objects::{self as objects, Bucket, Labels};

/// First bytes of gzip data.
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b, 8];

/// Bytes written between two checks of the free disk space.
const SPACE_CHECK_BYTES: u64 = 1 << 20;

/// Receives progress messages, one line at a time.
pub type OnProgress<'a> = &'a mut (dyn FnMut(&str) + Send);

/// Why a backup can't be read. The messages are written for operators.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Store(objects::Error),
    /// The object isn't what was uploaded.
    #[error("{0}")]
    Damaged(String),
    /// This node's disk is full or has failed.
    #[error(transparent)]
    Disk(Arc<io::Error>),
}

impl Error {
    /// Whether both errors report the same failure.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Store(ours), Self::Store(theirs)) => ours == theirs,
            (Self::Damaged(ours), Self::Damaged(theirs)) => ours == theirs,
            (Self::Disk(ours), Self::Disk(theirs)) => Arc::ptr_eq(ours, theirs),
            _ => false,
        }
    }

    /// Whether the failure concerns only one object, which is missing, damaged, forbidden or in cold storage. Other
    /// objects may still be readable.
    pub(crate) fn affects_one_object(&self) -> bool {
        use objects::Error::{Cold, Forbidden, Missing};
        matches!(self, Self::Damaged(_) | Self::Store(Missing(_) | Forbidden(_) | Cold(_)))
    }

    /// Adds the object's `name` to an error of the object store, unless the message already contains it.
    pub(crate) fn naming(self, name: &str) -> Self {
        use objects::Error::{Cold, Failed, Forbidden, Missing, Refused};
        if self.to_string().contains(name) {
            return self;
        }
        let subject = format!("cannot read {name}");
        let named = |why: String| format!("{subject}: {why}");
        match self {
            Self::Store(Forbidden(why)) => Self::Store(Forbidden(why.with_subject(subject))),
            Self::Store(Cold(why)) => Self::Store(Cold(why.with_subject(subject))),
            Self::Store(Refused(why)) => Self::Store(Refused(why.with_subject(subject))),
            Self::Store(Missing(why)) => Self::Store(Missing(named(why))),
            Self::Store(Failed(why)) => Self::Store(Failed(named(why))),
            other => other,
        }
    }
}

impl From<objects::Error> for Error {
    fn from(error: objects::Error) -> Self {
        match error {
            objects::Error::Damaged(why) => Self::Damaged(why),
            other => Self::Store(other),
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Disk(Arc::new(error))
    }
}

/// Downloads the object `name` and writes it, decompressed, to `target`. Without a target its content is only checked.
/// Adds the number of bytes that came from the object store to `received`. Returns the labels of what was read.
pub(crate) async fn unpack(
    world: &World,
    bucket: &dyn Bucket,
    name: &str,
    target: Option<&Path>,
    received: &mut u64,
) -> Result<Labels, Error> {
    unpack_expecting(world, bucket, name, None, target, received, &mut |_| ()).await
}

/// Like [`unpack`]. If the object's labels have no checksum, its content must have the `expected` one.
pub(crate) async fn unpack_expecting(
    world: &World,
    bucket: &dyn Bucket,
    name: &str,
    expected: Option<BackupDigest>,
    target: Option<&Path>,
    received: &mut u64,
    on_progress: OnProgress<'_>,
) -> Result<Labels, Error> {
    let unread = |error| Error::from(error).naming(name);
    let (found, mut content) = bucket.read(name).await.map_err(unread)?;
    let digest = identity::digest(&found.labels).or(expected);
    let size_max = digest.as_ref().map_or(u64::MAX, |digest| digest.size);
    let disk = world.disk.clone();
    let path = target.map(Path::to_path_buf);
    let lane = Lane::start(&*world.lanes, "fetch", None::<Unpacker>);
    let opened = lane.call(move |unpacker| {
        *unpacker = Some(Unpacker::Unknown(Vec::new(), Output::open(disk, path, size_max)?));
        Ok::<_, io::Error>(())
    });
    opened.await?;
    // Errors of these three kinds come from the gzip decoder, all others from the disk.
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            Error::Damaged(format!("{name} is damaged: {error}"))
        }
        _ => error.into(),
    };
    let mut meter = Meter::of_bytes("downloading", found.size);
    let before = *received;
    while let Some(bytes) = content.next().await {
        meter.note(*received - before, &mut *on_progress);
        let bytes = bytes.map_err(unread)?;
        *received += bytes.len() as u64;
        let written = lane.call(move |unpacker| unpacker.as_mut().expect("opened above").write(&bytes));
        written.await.map_err(failed)?;
    }
    let unpacked = lane.call(|unpacker| unpacker.take().expect("opened above").finish()).await.map_err(failed)?;
    match digest {
        Some(wanted) if wanted != unpacked => Err(Error::Damaged(format!(
            "{name} is damaged: unpacked, it has {} bytes and SHA-256 {}, but should have {} bytes and {}",
            unpacked.size, unpacked.sha256, wanted.size, wanted.sha256
        ))),
        _ => Ok(found.labels),
    }
}

/// Decompresses an object. Its first bytes show whether it is compressed.
enum Unpacker {
    Unknown(Vec<u8>, Output),
    Plain(Output),
    Gzip(Box<MultiGzDecoder<Output>>),
}

impl Unpacker {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Unknown(head, _) => {
                head.extend_from_slice(bytes);
                if head.len() >= GZIP_MAGIC.len() { self.begin() } else { Ok(()) }
            }
            Self::Plain(output) => output.write_all(bytes),
            Self::Gzip(decoder) => decoder.write_all(bytes),
        }
    }

    fn begin(&mut self) -> io::Result<()> {
        let Self::Unknown(head, output) = self else { return Ok(()) };
        if is_encrypted(head) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, NO_KEY));
        }
        let head = std::mem::take(head);
        let output = std::mem::take(output);
        *self = if head.starts_with(GZIP_MAGIC) {
            Self::Gzip(Box::new(MultiGzDecoder::new(output)))
        } else {
            Self::Plain(output)
        };
        self.write(&head)
    }

    fn finish(mut self) -> io::Result<BackupDigest> {
        self.begin()?;
        let output = match self {
            Self::Unknown(_, output) | Self::Plain(output) => output,
            Self::Gzip(decoder) => decoder.finish()?,
        };
        output.target.map(|target| target.file.finish()).transpose()?;
        Ok(BackupDigest { sha256: format!("{:x}", output.sha256.finalize()), size: output.length })
    }
}

#[derive(Default)]
struct Output {
    /// `None` if the content is only checked.
    target: Option<Target>,
    length: u64,
    /// Maximum length. Otherwise a small compressed object could fill the disk.
    size_max: u64,
    sha256: Sha256,
}

struct Target {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: IncomingStream,
}

impl Output {
    fn open(disk: Arc<dyn Disk>, path: Option<PathBuf>, size_max: u64) -> io::Result<Self> {
        let target = match path {
            Some(path) => {
                let file = IncomingStream::create(&*disk, &path)?;
                if size_max < u64::MAX {
                    ensure_space(&*disk, &path, size_max)?;
                }
                Some(Target { file, disk, path })
            }
            None => None,
        };
        Ok(Self { target, size_max, ..Self::default() })
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let end = self.length + bytes.len() as u64;
        if end > self.size_max {
            let text = format!("unpacked, it is longer than the {} bytes that its labels say", self.size_max);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        if let Some(Target { disk, path, file }) = &mut self.target {
            if end / SPACE_CHECK_BYTES > self.length / SPACE_CHECK_BYTES && disk.free_space(path)? < FREE_MIN {
                return Err(io::ErrorKind::StorageFull.into());
            }
            file.append(bytes)?;
        }
        self.sha256.update(bytes);
        self.length = end;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    #[test]
    fn what_was_packed_is_unpacked_by_its_content() {
        let plain: Vec<u8> = (0..100_000_u32).flat_map(u32::to_le_bytes).collect();
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        packed.write_all(&plain).unwrap();
        let packed = packed.finish().unwrap();
        let want = BackupDigest { sha256: format!("{:x}", Sha256::digest(&plain)), size: plain.len() as u64 };
        for pieces in [1, 7, 4096] {
            assert_eq!(unpack(&plain, pieces).unwrap(), want);
            assert_eq!(unpack(&packed, pieces).unwrap(), want);
        }
        for cut in [1, 8, 9, packed.len() / 2, packed.len() - 11] {
            assert!(unpack(&packed[..packed.len() - cut], 4096).is_err(), "{cut} bytes less");
        }
        assert!(unpack(&[&plain[..], b"x"].concat(), 4096).is_err());
        assert_eq!(unpack(b"x", 1).unwrap().size, 1);
        assert_eq!(unpack(b"", 1).unwrap().size, 0);

        fn unpack(bytes: &[u8], pieces: usize) -> io::Result<BackupDigest> {
            let mut unpacker = Unpacker::Unknown(Vec::new(), Output { size_max: 400_000, ..Output::default() });
            for piece in bytes.chunks(pieces) {
                unpacker.write(piece)?;
            }
            unpacker.finish()
        }
    }
}
