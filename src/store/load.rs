//! Loads a database file or SQL text. The body is stored in a spool file, checked, and then sent through the log.
//!
//! Nothing is proposed before the file is known to be valid, and nothing is committed before a majority of the voters
//! can take it. `docs/reference/backup-and-restore.md` lists the answers to a load that is refused.

mod check;
pub(super) mod intake;
mod open;
pub mod table;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join;
use futures::{Stream, StreamExt, TryFutureExt};
use sha2::{Digest, Sha256};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};

use super::free_space::Allowance;
use super::{Error, Proposed, Store, checkpoint};
use rqlite_base::world::disk::is_full;
use rqlite_base::world::{Disk, File, Lane, Open};
use rqlite_import::own_dump::TextEncoding;
use rqlite_raft::load::Spool;
use rqlite_raft::log::CHUNK_BYTES;
use rqlite_raft::machine::{Refusal, Response};
use rqlite_raft::types::Payload;
use rqlite_storage::command::{Kind, Limits, LoadAbort, LoadBegin, LoadChunk, LoadCommit, LoadContent};
use rqlite_storage::db::check::{MAGIC, prepare};
use rqlite_storage::db::execute::Executed;
use rqlite_storage::db::load_text::{self, Context};
use rqlite_storage::db::temporary::TemporaryFile;
use rqlite_storage::db::value::StatementResult;

/// Size of a chunk in the log, in bytes.
const CHUNK: usize = 512 << 10;

/// SQL text of this many bytes or more is first made into a database file, if the database is empty. Any other text is
/// run by each node.
const BUILD_BYTES_MIN: u64 = 16 << 20;

/// The free space is checked each time that this many bytes were received.
const SPACE_CHECK_BYTES: u64 = 1 << 20;

/// Each time this many bytes were received, the disk begins to write them.
const WRITTEN_BYTES: u64 = 4 << 20;

/// Number of bytes that a boot needs to recognize its file, as in rqlite.
pub(super) const HEADER: usize = 32;

/// Number of chunks that are proposed at once. The nodes sync their logs after each time, and other writes wait for that.
const WINDOW: usize = 8;

/// The same after the nodes have needed longer than [`SLOW`] for one window: then the number of syncs matters more than their size.
const WINDOW_SLOW: usize = 16;
const SLOW: Duration = Duration::from_secs(1);

// A follower gets them at once, too. Each chunk needs a few bytes more in the log.
const _: () = assert!(WINDOW_SLOW * (CHUNK + 1024) <= CHUNK_BYTES);

/// How long a load goes on without a quorum. So much data can keep nodes from answering for a moment. But a load that
/// stood still until the nodes are back would change the database long after everybody has given it up.
const QUORUM_WAIT: Duration = Duration::from_secs(10);

/// How long a load waits until its chunks are purged from the log. With a slow disk, that goes on after the client has its answer.
const PURGED: Duration = Duration::from_secs(1);

/// Pause between two looks at who leads.
const LOOK: Duration = Duration::from_millis(250);

/// What a body is, judged by its first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodyKind {
    Database,
    Gzip,
    Text,
}

/// The answer to a load.
#[derive(Debug, Default)]
pub struct Loaded {
    /// The results of SQL text.
    pub executed: Option<Executed>,
    /// What was rebuilt in a database file, and which of its constraints don't hold in this SQLite.
    pub warnings: Vec<String>,
}

/// A body that is completely stored in `tmp/`.
#[derive(Default)]
pub(super) struct Received {
    length: u64,
    crc32c: u32,
    /// In hexadecimal digits.
    pub(super) sha256: String,
    pub(super) content: LoadContent,
    /// The encoding of the database that a SQL text was made for.
    text_encoding: TextEncoding,
    /// Whether a SQL text has values that would change in a database with another encoding.
    depends_on_encoding: bool,
}

/// A body that is being written to `tmp/`.
struct Receiver {
    file: Box<dyn File>,
    length: u64,
    crc32c: u32,
    sha256: Sha256,
}

impl Store {
    /// Does the same as [`Store::load_encoded`] with a text whose encoding the client doesn't name, and returns only its results.
    pub async fn load<S, E>(
        &self,
        body: S,
        announced: Option<u64>,
        permit: OwnedSemaphorePermit,
    ) -> Result<Option<Executed>, Error>
    where
        S: Stream<Item = Result<Bytes, E>> + Unpin + Send,
    {
        Ok(self.load_encoded(body, announced, None, permit).await?.executed)
    }

    /// Replaces the database with the file in `body`, or runs the SQL text in it and returns the results. `announced`
    /// is the length of the body, if known, and `encoding` that of the text. Returns once this is done on this node. An
    /// empty body changes nothing. `permit` is held until the work has ended, even if the client disconnects before that.
    pub async fn load_encoded<S, E>(
        &self,
        body: S,
        announced: Option<u64>,
        encoding: Option<String>,
        permit: OwnedSemaphorePermit,
    ) -> Result<Loaded, Error>
    where
        S: Stream<Item = Result<Bytes, E>> + Unpin + Send,
    {
        if !self.is_leader() {
            return Err(Error::LeaderNotFound);
        }
        let permit = Arc::new(permit);
        let path = self.temporary("upload");
        let file = TemporaryFile::new(self.world.disk.clone(), path.clone());
        let Some(received) = self.receive(body, announced, path).await? else {
            return Ok(Loaded::default());
        };
        let (file, mut received) = self.take_in(file, received, encoding, permit.clone()).await?;
        let warnings = match received.content {
            LoadContent::Database => self.check_received(file.path(), &mut received, permit.clone()).await?,
            LoadContent::Sql => Vec::new(),
        };

        let store = self.clone();
        // From here on the load runs to its end, even if the client disconnects.
        let task = rqlite_base::world::spawn(async move {
            let _permit = permit;
            match received.content {
                LoadContent::Database => store.replicate(file, received, None).await.map(|(executed, _)| executed),
                LoadContent::Sql => store.replicate_text(file, received).await.map(Some),
            }
        });
        let executed = task.await.map_err(|_| Error::LoadUnknown("the node is stopping".into()))??;
        Ok(Loaded { executed, warnings })
    }

    /// Makes `file` the database of a cluster to which nothing was written yet. The cluster remembers `origin`, if there is one, in place
    /// of the SHA-256 of the file.
    ///
    /// Errors: [`Error::Changed`] if something was written.
    pub async fn begin_with(&self, file: TemporaryFile, origin: Option<String>) -> Result<(), Error> {
        let mut received = self.measure(file.path()).await?;
        self.check_received(file.path(), &mut received, ()).await?;
        received.sha256 = origin.unwrap_or(received.sha256);
        self.replicate(file, received, Some(0)).await.map(drop)
    }

    /// Writes the body to `path`. Returns `None` if the body is empty.
    pub(super) async fn receive<S, E>(
        &self,
        mut body: S,
        announced: Option<u64>,
        path: PathBuf,
    ) -> Result<Option<Received>, Error>
    where
        S: Stream<Item = Result<Bytes, E>> + Unpin + Send,
    {
        // The data is written twice: to this file, and in chunks to the log.
        self.free_space.admit(announced.unwrap_or(0).saturating_mul(2))?;
        let mut looked_at = 0;
        let disk = self.world.disk.clone();
        let lane = Lane::background(&*self.world.lanes, "receive", None::<Receiver>);
        let opened = lane
            .call(move |receiver| {
                let file = disk.open(&path, Open::CreateNew)?;
                *receiver = Some(Receiver { file, length: 0, crc32c: 0, sha256: Sha256::new() });
                Ok::<_, io::Error>(())
            })
            .await;
        opened.map_err(|error| self.spool_error(&error, 0, announced))?;

        // The beginning of the body.
        let mut head = Vec::new();
        let mut length = 0;
        while let Some(bytes) = body.next().await {
            let bytes = bytes.map_err(|_| Error::ClientGone)?;
            length += bytes.len() as u64;
            if length - looked_at >= SPACE_CHECK_BYTES {
                self.free_space.admit(length)?;
                looked_at = length;
            }
            if head.len() < HEADER {
                head.extend_from_slice(&bytes[..bytes.len().min(HEADER)]);
            }
            let written = lane.call(move |receiver| receiver.as_mut().expect("opened above").write(&bytes)).await;
            written.map_err(|error| self.spool_error(&error, length, announced))?;
        }
        if head.is_empty() {
            return Ok(None);
        }
        let content = match body_kind(&head) {
            BodyKind::Database => LoadContent::Database,
            BodyKind::Gzip | BodyKind::Text => LoadContent::Sql,
        };
        // The file isn't synced. A crash ends the load anyway, and a file that becomes the database is synced when it
        // is staged.
        let receiver = lane.call(|receiver| receiver.take().expect("opened above")).await;
        Ok(Some(receiver.finish(content)))
    }

    fn spool_error(&self, error: &io::Error, received: u64, announced: Option<u64>) -> Error {
        if is_full(error) {
            let free = self.free_space.bytes().unwrap_or(0);
            return Error::DiskSpace { need: announced.unwrap_or(received), free };
        }
        Error::Raft(format!("storing the file to load: {error}"))
    }

    /// Runs SQL text. If the text is long and the database is empty, this node makes a database file of it, and all
    /// nodes just swap that file in. Otherwise each node would stand still while it runs the text
    /// (`docs/design/hazards.md#h24`).
    async fn replicate_text(&self, text: TemporaryFile, received: Received) -> Result<Executed, Error> {
        let is_long = received.length >= BUILD_BYTES_MIN || self.world.chaos.should_inject("text load as a file");
        // Only a new file can get another encoding.
        let since = match is_long || received.text_encoding != TextEncoding::Utf8 {
            true => {
                self.machine.call(|machine| machine.last_change_if_empty()).await.map_err(|fault| self.stop(fault))?
            }
            false => None,
        };
        if let Some(since) = since {
            let (file, built, executed) = self.build(text.path(), &received).await?;
            if executed.results.iter().any(|result| matches!(result, StatementResult::Error(_))) {
                return Ok(executed);
            }
            match self.replicate(file, built, Some(since)).await {
                Ok(_) => return Ok(executed),
                Err(Error::Changed) => {}
                Err(error) => return Err(error),
            }
        }
        self.check_encoding(&received).await?;
        Ok(self.replicate(text, received, None).await?.0.unwrap_or_default())
    }

    /// Makes a database file of the SQL text at `path`.
    async fn build(&self, path: &Path, text: &Received) -> Result<(TemporaryFile, Received, Executed), Error> {
        let Received { length, text_encoding, .. } = *text;
        let target = self.temporary("build");
        let file = TemporaryFile::new(self.world.disk.clone(), target.clone());
        let mut seed = [0; 16];
        self.world.entropy.fill(&mut seed);
        let Allowance { max_bytes, growth_bytes } = self.allowance().unwrap_or_default();
        let statement_bytes = self.statement_bytes();
        let limits = Limits { max_bytes, growth_bytes, statement_bytes, ..Limits::default() };
        let time_ms = self.world.clock.unix_now().as_millis() as u64;
        let foreign_keys = self.machine.call(|machine| machine.applied().foreign_keys).await;
        let context = Context { foreign_keys, time_ms, seed, limits };
        let (disk, path) = (self.world.disk.clone(), path.to_path_buf());
        let lane = Lane::background(&*self.world.lanes, "build", ());
        let built = lane.call(move |_| {
            if text_encoding != TextEncoding::Utf8 {
                load_text::create(&*disk, &target, text_encoding).map_err(|error| error.message)?;
            }
            let executed = load_text::build(&*disk, &path, length, &target, &context).map_err(|fault| fault.0)?;
            prepare(&*disk, &target).map_err(|error| error.message)?;
            let received = measure(&*disk, &target).map_err(|error| error.to_string())?;
            Ok::<_, String>((received, executed))
        });
        let (received, executed) = built.await.map_err(|why| Error::Raft(format!("building the database: {why}")))?;
        Ok((file, received, executed))
    }

    /// Sends a checked file through the log. Also returns the index of the entry that makes it the database. See [`LoadCommit`]
    /// for `unchanged_since`.
    pub(super) async fn replicate(
        &self,
        file: TemporaryFile,
        received: Received,
        unchanged_since: Option<u64>,
    ) -> Result<(Option<Executed>, u64), Error> {
        let (size, content) = (received.length, received.content);
        let id = self.world.entropy.next_u64();
        let path = file.path().to_path_buf();
        self.machine.call(move |machine| machine.add_spool(Spool { id, file })).await;
        let begin = Kind::LoadBegin(LoadBegin { size, spool: id, content: content.into() });
        let answer = match self.propose(begin, Limits::default()).await {
            Ok(Proposed { index, response: Response::Done }) => self.send(index, path, received, unchanged_since).await,
            Ok(_) => Err(Error::LoadAlreadyInProgress),
            // The load may still begin, but it is never committed. So the client may try again.
            Err(Error::LeadershipLost) => Err(Error::LeaderNotFound),
            Err(error) => Err(error),
        };
        if answer.is_err() {
            self.machine.call(move |machine| machine.forget_spool(id)).await;
        }
        answer
    }

    /// Sends the chunks of the load `load_id`, which has begun, and commits it.
    async fn send(
        &self,
        load_id: u64,
        path: PathBuf,
        received: Received,
        unchanged_since: Option<u64>,
    ) -> Result<(Option<Executed>, u64), Error> {
        let Received { length: size, crc32c, sha256, .. } = received;
        if let Err(error) = self.send_chunks(load_id, path, size).await {
            return Err(self.abort(load_id, error).await);
        }
        // If this node can't take the file, the load must fail before the commit. The file is valid, so the reason is a problem of
        // this node. All nodes sync their files at the same time.
        let index = self.machine.call(|machine| machine.applied().last_applied.map_or(0, |id| id.index)).await;
        let staged_here = self.machine.call(move |machine| machine.stage(load_id)).map_err(Error::Raft);
        if let Err(error) = try_join(staged_here, self.staged_elsewhere(load_id, index)).await {
            return Err(self.abort(load_id, error).await);
        }
        let commit = Kind::LoadCommit(LoadCommit { load_id, size, crc32c, unchanged_since, sha256 });
        let Allowance { max_bytes, growth_bytes } = self.allowance().unwrap_or_default();
        let statement_bytes = self.statement_bytes();
        let limits = Limits { max_bytes, growth_bytes, statement_bytes, ..Limits::default() };
        self.world.chaos.reached("loads: commit proposed");
        let answer = match self.propose(commit, limits).await {
            Ok(Proposed { response: Response::Done, index }) => (None, index),
            Ok(Proposed { response: Response::Executed(executed), index }) => (Some(executed), index),
            Ok(Proposed { response: Response::Refused(Refusal::Changed), .. }) => return Err(Error::Changed),
            Ok(Proposed { response, .. }) => return Err(Error::LoadUnknown(refusal(&response))),
            Err(Error::LeaderNotFound) => return Err(Error::LeaderNotFound),
            Err(error) => return Err(Error::LoadUnknown(error.to_string())),
        };
        self.readers.close_stale();
        // Makes a checkpoint, so that the chunks can be purged from the log.
        let store = self.clone();
        let purging = rqlite_base::world::spawn(async move { checkpoint::run(&store, checkpoint::Purge::All).await });
        let _ = timeout(PURGED, purging).await;
        Ok(answer)
    }

    async fn send_chunks(&self, load_id: u64, path: PathBuf, size: u64) -> Result<(), Error> {
        let disk = self.world.disk.clone();
        let lane = Lane::start(&*self.world.lanes, "send", None::<Box<dyn File>>);
        let opened = lane.call(move |file| {
            *file = Some(disk.open(&path, Open::Read)?);
            Ok::<_, io::Error>(())
        });
        opened.await.map_err(|error| Error::Raft(error.to_string()))?;
        let (mut offset, mut window) = (0, WINDOW);
        while offset < size {
            let began = Instant::now();
            let chunks = lane
                .call(move |file| read_chunks(&**file.as_ref().expect("opened above"), load_id, offset..size, window))
                .await
                .map_err(|error| Error::Raft(error.to_string()))?;
            offset = chunks.last().map_or(size, |chunk| chunk.offset + chunk.data.len() as u64);
            let payloads = chunks.into_iter().map(|chunk| Payload::from(&self.command(Kind::LoadChunk(chunk))));
            let answers = async {
                let mut responses = self.raft.propose_all(payloads).await?;
                while let Some(response) = responses.next().await {
                    let response = response?;
                    if response != Response::Done {
                        return Err(Error::LoadUnknown(refusal(&response)));
                    }
                }
                Ok(())
            };
            tokio::select! {
                biased;
                answered = answers => answered?,
                () = self.without_a_leader() => return Err(Error::QuorumLost),
            }
            if began.elapsed() > SLOW {
                window = WINDOW_SLOW;
            }
        }
        Ok(())
    }

    /// Waits until this node has known of no leader for [`QUORUM_WAIT`].
    async fn without_a_leader(&self) {
        let mut known = Instant::now();
        while known.elapsed() < QUORUM_WAIT {
            sleep(LOOK).await;
            if self.leader().is_some() {
                known = Instant::now();
            }
        }
    }

    /// Aborts an open load, and returns the error for the client. If this fails, a leader aborts the load later.
    async fn abort(&self, load_id: u64, error: Error) -> Error {
        let abort = Kind::LoadAbort(LoadAbort { load_id, reason: error.to_string() });
        match self.propose(abort, Limits::default()).await {
            Ok(_) => error,
            Err(Error::Stopped(why)) => Error::Stopped(why),
            Err(_) => Error::LeaderNotFound,
        }
    }
}

impl Receiver {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(bytes, self.length)?;
        let (written, length) = (self.length / WRITTEN_BYTES, self.length + bytes.len() as u64);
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
        let Receiver { length, crc32c, sha256, .. } = self;
        Received { length, crc32c, sha256: format!("{:x}", sha256.finalize()), content, ..Received::default() }
    }
}

/// Returns the length and the checksums of a file.
pub(super) fn measure(disk: &dyn Disk, path: &Path) -> io::Result<Received> {
    let file = disk.open(path, Open::Read)?;
    let (length, mut crc32c, mut sha256, mut offset) = (file.len()?, 0, Sha256::new(), 0);
    let mut piece = vec![0; CHUNK];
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

/// Reads `count` chunks of a file, or fewer at its end.
fn read_chunks(file: &dyn File, load_id: u64, bytes: Range<u64>, count: usize) -> io::Result<Vec<LoadChunk>> {
    let (mut offset, mut chunks) = (bytes.start, Vec::new());
    while offset < bytes.end && chunks.len() < count {
        let mut data = vec![0; CHUNK.min((bytes.end - offset) as usize)];
        if file.read_at(&mut data, offset)? < data.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let length = data.len() as u64;
        chunks.push(LoadChunk { load_id, offset, data: data.into() });
        offset += length;
    }
    Ok(chunks)
}

pub(super) fn body_kind(head: &[u8]) -> BodyKind {
    if head.starts_with(MAGIC) {
        BodyKind::Database
    } else if head.starts_with(&[0x1f, 0x8b]) {
        BodyKind::Gzip
    } else {
        BodyKind::Text
    }
}

pub(super) fn refusal(response: &Response) -> String {
    match response {
        Response::Refused(refusal) => refusal.to_string(),
        _ => Refusal::NoSuchLoad.to_string(),
    }
}
