//! Receives an uploaded file into `tmp/`, then converts and checks it. Nothing is written to the log here;
//! `src/store/transfers/load.rs` does that.

mod check;
pub(crate) mod convert;
mod outline;
pub mod table;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use sha2::{Digest, Sha256};
use tokio::sync::oneshot;

use crate::lifecycle::core::Core;
use crate::statements::proposer::Proposer;
use crate::{Cause, Error};
use rqlite_base::sql::dump::TextEncoding;
use rqlite_base::world::disk::is_full;
use rqlite_base::world::lanes::result_of;
use rqlite_base::world::{Disk, File, Lane, Open};
use rqlite_db::check::{MAGIC, prepare};
use rqlite_db::command::{LoadCommit, LoadContent, Outline};
use rqlite_db::execute::Executed;
use rqlite_db::load_text::{self, Context};
use rqlite_db::temporary::TemporaryFile;

/// Size of a chunk in the log, in bytes.
pub(crate) const CHUNK_SIZE: usize = 512 << 10;

/// The free space is checked each time that this many bytes were received.
const SPACE_CHECK_BYTES: u64 = 1 << 20;

/// Each time this many bytes were received, the operating system is asked to start writing them to the disk.
const WRITTEN_BYTES: u64 = 4 << 20;

/// Number of bytes that a boot needs to recognize its file, as in rqlite.
pub(crate) const HEADER: usize = 32;

/// What a body is, according to its first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyKind {
    Database,
    Gzip,
    Text,
}

/// How often a body is written to the disk.
#[derive(Clone, Copy)]
pub(crate) enum Copies {
    One = 1,
    AlsoInLog = 2,
}

/// A body that is completely stored in `tmp/`.
#[derive(Default)]
pub(crate) struct Received {
    pub(crate) length: u64,
    pub(crate) crc32c: u32,
    /// In hexadecimal digits.
    pub(crate) sha256: String,
    pub(crate) content: LoadContent,
    /// The encoding of the database that a SQL text was made for.
    pub(crate) text_encoding: TextEncoding,
    pub(crate) outline: Option<Outline>,
    /// See [`LoadCommit::is_archived_as_base`].
    pub(crate) is_archived_as_base: bool,
    /// Whether a SQL text has values that would change in a database with another encoding.
    depends_on_encoding: bool,
    /// What the client has to be told about the encoding of a SQL text.
    pub(crate) warning: Option<String>,
}

impl Received {
    /// Returns the entry that commits the load of this file.
    pub(crate) fn into_commit(self, load_id: u64) -> LoadCommit {
        let Self { length: size, crc32c, sha256, outline, is_archived_as_base, .. } = self;
        LoadCommit { load_id, size, crc32c, sha256, outline, is_archived_as_base, ..LoadCommit::default() }
    }
}

/// A body that is being written to `tmp/`.
struct UploadWriter {
    file: Box<dyn File>,
    length: u64,
    crc32c: u32,
    sha256: Sha256,
}

/// Receives, converts and checks files.
pub struct Uploads {
    pub(crate) core: Arc<Core>,
    pub(crate) proposer: Arc<Proposer>,
}

impl Uploads {
    /// Writes the body to `path`. Returns `None` if the body is empty.
    pub(crate) async fn receive<S, E>(
        &self,
        mut body: S,
        announced: Option<u64>,
        copies: Copies,
        path: PathBuf,
    ) -> Result<Option<Received>, Error>
    where
        S: Stream<Item = Result<Bytes, E>> + Unpin + Send,
    {
        self.core.free_space.ensure_free(announced.unwrap_or(0).saturating_mul(copies as u64))?;
        let mut checked_at = 0;
        let disk = self.core.world.disk.clone();
        let lane = Lane::background(&*self.core.world.lanes, "receive", None::<UploadWriter>);
        let opened = lane
            .call(move |receiver| {
                let file = disk.open(&path, Open::CreateNew)?;
                *receiver = Some(UploadWriter { file, length: 0, crc32c: 0, sha256: Sha256::new() });
                Ok::<_, io::Error>(())
            })
            .await;
        opened.map_err(|error| self.spool_error(error, 0, announced))?;

        // The beginning of the body.
        let mut head = Vec::new();
        let mut length = 0;
        // The next piece is received while the one before it is written.
        let mut writing = None;
        let written = async |writing: Option<oneshot::Receiver<io::Result<()>>>, length: u64| match writing {
            Some(job) => result_of(job.await).map_err(|error| self.spool_error(error, length, announced)),
            None => Ok(()),
        };
        while let Some(bytes) = body.next().await {
            let bytes = bytes.map_err(|_| Error::ClientGone)?;
            length += bytes.len() as u64;
            if length - checked_at >= SPACE_CHECK_BYTES {
                self.core.free_space.ensure_free(length * (copies as u64 - 1))?;
                checked_at = length;
            }
            if head.len() < HEADER {
                head.extend_from_slice(&bytes[..bytes.len().min(HEADER)]);
            }
            let job = lane.begin(move |receiver| receiver.as_mut().expect("opened above").write(&bytes));
            written(writing.replace(job), length).await?;
        }
        written(writing, length).await?;
        if head.is_empty() {
            return Ok(None);
        }
        let content = match body_kind(&head) {
            BodyKind::Database => LoadContent::Database,
            BodyKind::Gzip | BodyKind::Text => LoadContent::Sql,
        };
        // The file needs no fsync, because a crash aborts the load anyway. A file that becomes the database is synced
        // later, when it is staged.
        let receiver = lane.call(|receiver| receiver.take().expect("opened above")).await;
        Ok(Some(receiver.finish(content)))
    }

    fn spool_error(&self, error: io::Error, received: u64, announced: Option<u64>) -> Error {
        if is_full(&error) {
            let free = self.core.free_space.bytes().unwrap_or(0);
            return Error::DiskSpace { need: announced.unwrap_or(received), free };
        }
        Error::Io { action: "storing the file to load", source: error }
    }

    /// Makes a database file of the SQL text at `path`.
    pub(crate) async fn build(
        &self,
        path: &Path,
        text: &Received,
    ) -> Result<(TemporaryFile, Received, Executed), Error> {
        let Received { length, text_encoding, .. } = *text;
        let file = self.core.temporaries.file("build");
        let target = file.path().to_path_buf();
        let mut seed = [0; 16];
        self.core.world.entropy.fill(&mut seed);
        let limits = self.proposer.load_limits();
        let time_ms = self.core.world.clock.now().as_millis();
        let foreign_keys = self.core.raft.machine.call(|machine| machine.applied().foreign_keys).await;
        let context = Context { foreign_keys, time_ms, seed, limits };
        let disk = self.core.world.disk.clone();
        let path = path.to_path_buf();
        let lane = Lane::background(&*self.core.world.lanes, "build", ());
        let built = lane.call_cancellable(move |_| {
            if text_encoding != TextEncoding::Utf8 {
                load_text::create(&*disk, &target, text_encoding)?;
            }
            let executed = load_text::build(&*disk, &path, length, &target, &context)?;
            prepare(&*disk, &target)?;
            let received = measure(&*disk, &target)?;
            // The job owns the temporary file, so that the file is removed only after it was closed.
            Ok::<_, Cause>((file, received, executed))
        });
        built.await.map_err(Error::database("building the database"))
    }
}

impl UploadWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(bytes, self.length)?;
        let written = self.length / WRITTEN_BYTES;
        let length = self.length + bytes.len() as u64;
        if length / WRITTEN_BYTES > written {
            // Otherwise the disk would have to write the whole file at once when it is synced.
            self.file.begin_write(written * WRITTEN_BYTES, (length / WRITTEN_BYTES - written) * WRITTEN_BYTES);
        }
        self.length = length;
        self.crc32c = crc32c::crc32c_append(self.crc32c, bytes);
        self.sha256.update(bytes);
        Ok(())
    }

    fn finish(self, content: LoadContent) -> Received {
        let UploadWriter { length, crc32c, sha256, .. } = self;
        Received { length, crc32c, sha256: format!("{:x}", sha256.finalize()), content, ..Received::default() }
    }
}

/// Returns the length and the checksums of a file.
pub(crate) fn measure(disk: &dyn Disk, path: &Path) -> io::Result<Received> {
    let file = disk.open(path, Open::Read)?;
    let length = file.len()?;
    let mut crc32c = 0;
    let mut sha256 = Sha256::new();
    let mut offset = 0;
    let mut piece = vec![0; CHUNK_SIZE];
    while offset < length {
        let count = file.read_at(&mut piece, offset)?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        crc32c = crc32c::crc32c_append(crc32c, &piece[..count]);
        sha256.update(&piece[..count]);
        offset += count as u64;
    }
    let sha256 = format!("{:x}", sha256.finalize());
    Ok(Received { length, crc32c, sha256, content: LoadContent::Database, ..Received::default() })
}

pub(crate) fn body_kind(head: &[u8]) -> BodyKind {
    if head.starts_with(MAGIC) {
        BodyKind::Database
    } else if head.starts_with(&[0x1f, 0x8b]) {
        BodyKind::Gzip
    } else {
        BodyKind::Text
    }
}
