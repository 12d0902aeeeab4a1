//! Loads a database file or SQL text. The body is stored in a spool file, checked, and then sent through the log.
//!
//! Nothing is proposed before the file is known to be valid, and nothing is committed before a majority of the voters
//! can take it. `docs/reference/backup-and-restore.md` lists the answers to a load that is refused.

mod boot;
mod restore;
mod stage;

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join;
use futures::{Stream, StreamExt, TryFutureExt};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};

use super::upload::{CHUNK_SIZE, Copies, Received, Uploads};
use crate::Error;
use crate::leadership::role::Leadership;
use crate::lifecycle::core::Core;
use crate::membership::members::Members;

use crate::past::archive::Archive;
use crate::statements::proposer::{Proposer, Sender};
use crate::statements::write_lock::Hold;
use crate::upkeep::checkpoint::{Checkpointer, Purge};
use crate::upkeep::damage::Damage;
use rqlite_base::sql::dump::TextEncoding;
use rqlite_base::world::lanes::result_of;
use rqlite_base::world::{Event, File, Lane, Open, spawn};
use rqlite_db::command::{Author, Kind, Limits, LoadAbort, LoadBegin, LoadChunk, LoadCommit, LoadContent};
use rqlite_db::execute::Executed;
use rqlite_db::temporary::TemporaryFile;
use rqlite_db::value::StatementResult;
use rqlite_raft::consensus::Proposed;
use rqlite_raft::load::Spool;
use rqlite_raft::log::CHUNK_BYTES;
use rqlite_raft::machine::{Refusal, Response};
use rqlite_raft::observed::DatabaseCondition;
use rqlite_raft::types::Payload;

pub use restore::{Attempt, Provenance};
pub use rqlite_raft::restoring::DOWNLOAD;

/// The message for an empty load. It mentions redirects, because most clients drop the body of a POST when they follow
/// a 301.
const EMPTY_BODY: &str = "the request has no body, so nothing was loaded. If the client has followed a redirect, it has dropped the \
                          body: leave out `redirect`, send the file to the leader, or use curl's --post301";

/// SQL text of this many bytes or more is first made into a database file, if the database is empty. In all other
/// cases, each node runs the text.
const BUILD_BYTES_MIN: u64 = 16 << 20;

/// A database of this many bytes or more is [archived as a base backup](LoadCommit::is_archived_as_base). Otherwise it
/// would be uploaded twice: in log segments, one after the other, and again in the next base backup.
const BASE_BACKUP_BYTES: u64 = 16 << 20;

/// Number of chunks that are proposed at once. The nodes fsync their logs after each such window, and other writes wait
/// for that fsync.
const WINDOW: usize = 8;

/// Replaces [`WINDOW`] once a window has taken longer than [`SLOW_WINDOW_TIME`]. On such nodes, the number of fsyncs
/// matters more than their size.
const WINDOW_SLOW: usize = 16;
const SLOW_WINDOW_TIME: Duration = Duration::from_secs(1);

// A whole window must fit into one message to a follower. Each chunk needs a few extra bytes in the log.
const _: () = assert!(WINDOW_SLOW * (CHUNK_SIZE + 1024) <= CHUNK_BYTES);

/// How long a load continues without a quorum. A short loss is tolerated, because the load's own data can keep nodes
/// from answering for a moment. But a load that waited until the nodes are back would change the database long after
/// the user has given up on it.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a load waits for its chunks to be purged from the log. With a slow disk, the purge continues after the
/// client has its answer.
const PURGE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a load checks whether there is a leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The answer to a load.
#[derive(Debug, Default)]
pub struct Loaded {
    /// The results of SQL text.
    pub executed: Option<Executed>,
    /// Warnings about a database file: which indexes were rebuilt, and which constraints don't hold with this version
    /// of SQLite. For a dump: that it has bytes which aren't UTF-8.
    pub warnings: Vec<String>,
}

/// Replaces the database with a file, or runs SQL text, for one client.
pub struct Loads {
    pub(crate) core: Arc<Core>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) members: Arc<Members>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) checkpointer: Arc<Checkpointer>,
    pub(crate) archive: Arc<Archive>,
    pub(crate) uploads: Arc<Uploads>,
    pub(crate) damage: Arc<Damage>,
    /// The client that is recorded as the author in the log entries.
    pub(crate) author: Option<Author>,
}

impl Loads {
    /// Calls [`Loads::load_encoded`] without an encoding, and returns only the results of the SQL text.
    pub async fn load<S, E>(
        self,
        body: S,
        announced: Option<u64>,
        permit: OwnedSemaphorePermit,
    ) -> Result<Option<Executed>, Error>
    where
        S: Stream<Item = Result<Bytes, E>> + Unpin + Send,
    {
        Ok(self.load_encoded(body, announced, None, permit).await?.executed)
    }

    /// Replaces the database with the file in `body`, or runs the SQL text in `body` and returns the results.
    /// `announced` is the length of the body, if known, and `encoding` is the character encoding of SQL text. Returns
    /// once the load is applied on this node. An empty body is refused. `permit` is held until the work has ended, even
    /// if the client disconnects before that.
    pub async fn load_encoded<S, E>(
        self,
        body: S,
        announced: Option<u64>,
        encoding: Option<String>,
        permit: OwnedSemaphorePermit,
    ) -> Result<Loaded, Error>
    where
        S: Stream<Item = Result<Bytes, E>> + Unpin + Send,
    {
        let pass = self.leadership.gate.enter().await;
        if !self.leadership.is_leader() {
            return Err(Error::LeaderNotFound);
        }
        let permit = Arc::new(permit);
        let file = self.core.temporaries.file("upload");
        let path = file.path().to_path_buf();
        let Some(received) = self.uploads.receive(body, announced, Copies::AlsoInLog, path).await? else {
            return Err(Error::InvalidData(EMPTY_BODY.into()));
        };
        let (file, mut received) = self.uploads.convert(file, received, encoding, permit.clone()).await?;
        let (warnings, built) = match received.content {
            LoadContent::Database => {
                (self.uploads.check_received(file.path(), &mut received, permit.clone()).await?, None)
            }
            LoadContent::Sql | LoadContent::Undo => {
                (Vec::from_iter(received.warning.take()), self.prepare_text(&file, &mut received).await?)
            }
        };

        // From here on the load is in the log, so it runs to its end even if the client disconnects.
        let task = spawn(async move {
            let _held = (permit, pass);
            match received.content {
                LoadContent::Database => self.replicate(file, received, None).await.map(|(executed, _)| executed),
                LoadContent::Sql | LoadContent::Undo => self.replicate_text(file, received, built).await.map(Some),
            }
        });
        let executed = task.await.map_err(|_| Error::LoadUnknown("the node is stopping".into()))??;
        Ok(Loaded { executed, warnings })
    }

    /// Prepares the load of SQL text. If the text is long and the database is empty, this node builds a database file
    /// from the text, and all nodes just swap that file in. Otherwise each node would be blocked while it runs the text
    /// (`docs/design/hazards.md#h24`).
    async fn prepare_text(&self, text: &TemporaryFile, received: &mut Received) -> Result<Option<Built>, Error> {
        let is_long = received.length >= BUILD_BYTES_MIN || self.core.world.chaos.should_inject("text load as a file");
        // Text that sets a database encoding other than UTF-8 also needs a new file, because the encoding of an
        // existing database can't be changed.
        let since = if is_long || received.text_encoding != TextEncoding::Utf8 {
            let since = self.core.raft.machine.call(|machine| machine.last_change_if_empty()).await;
            since.map_err(|fault| self.core.fatal.stop(fault))?
        } else {
            None
        };
        received.outline = Some(self.uploads.outline(text.path()).await?);
        let Some(since) = since else { return Ok(None) };
        let (file, mut built, executed) = self.uploads.build(text.path(), received).await?;
        built.outline = received.outline.clone();
        Ok(Some(Built { file, received: built, executed, since }))
    }

    /// Sends SQL text through the log, or the file that was `built` from it if the database is still empty.
    async fn replicate_text(
        &self,
        text: TemporaryFile,
        received: Received,
        built: Option<Built>,
    ) -> Result<Executed, Error> {
        if let Some(Built { file, received: built, executed, since }) = built {
            if executed.results.iter().any(|result| matches!(result, StatementResult::Error(_))) {
                return Ok(executed);
            }
            match self.replicate(file, built, Some(since)).await {
                Ok(_) => return Ok(executed),
                Err(Error::Changed) => {}
                Err(error) => return Err(error),
            }
        }
        self.uploads.check_encoding(&received).await?;
        Ok(self.replicate(text, received, None).await?.0.unwrap_or_default())
    }

    /// Sends a checked file through the log. Also returns the index of the entry that makes it the database. See
    /// [`LoadCommit`] for `unchanged_since`.
    pub(crate) async fn replicate(
        &self,
        file: TemporaryFile,
        mut received: Received,
        unchanged_since: Option<u64>,
    ) -> Result<(Option<Executed>, u64), Error> {
        // A commit with `unchanged_since` can be refused. It would then repair nothing, and leave no state to back up.
        let is_replacement = received.content == LoadContent::Database && unchanged_since.is_none();
        received.is_archived_as_base = is_replacement
            && (received.length >= BASE_BACKUP_BYTES
                || self.core.world.chaos.should_inject("history: a load as a base"));
        let load_id = self.stage(file, &received).await?;
        let next_change_after_repair = self.next_change_if_abandoned().filter(|_| is_replacement);
        if next_change_after_repair.is_some() && self.damage.has_sound_voter() {
            // A repair would drop the changes that this voter has captured of the writes that this node has skipped.
            return Err(self.abort(load_id, Error::LeaderNotFound).await);
        }
        self.commit(LoadCommit { unchanged_since, next_change_after_repair, ..received.into_commit(load_id) }, None)
            .await
    }

    /// If this node has abandoned its database, returns the number of the next change that it would capture.
    fn next_change_if_abandoned(&self) -> Option<u64> {
        let observed = self.core.observed.get();
        matches!(observed.database, DatabaseCondition::Abandoned { .. }).then_some(observed.applied.changes)
    }

    /// Sends a file to the nodes, and returns the id of the load once a majority has the file. The caller has to commit
    /// or abort the load.
    pub(crate) async fn stage(&self, file: TemporaryFile, received: &Received) -> Result<u64, Error> {
        let size = received.length;
        let id = self.core.world.entropy.next_u64();
        let path = file.path().to_path_buf();
        self.core.raft.machine.call(move |machine| machine.add_spool(Spool { id, file })).await;
        let begin = Kind::LoadBegin(LoadBegin { size, spool: id, content: received.content.into() });
        let answer = match self.propose(begin).await {
            Ok(Proposed { index, response: Response::Done }) => self.send(index, path, received).await.map(|()| index),
            Ok(_) => Err(Error::LoadAlreadyInProgress),
            // The first entry may still be committed, but the load's final entry will never follow. The client may
            // therefore retry safely.
            Err(Error::LeadershipLost) => Err(Error::LeaderNotFound),
            Err(error) => Err(error),
        };
        if answer.is_err() {
            self.core.raft.machine.call(move |machine| machine.forget_spool(id)).await;
        }
        answer
    }

    /// Sends the chunks of the load `load_id`, which has begun.
    async fn send(&self, load_id: u64, path: PathBuf, received: &Received) -> Result<(), Error> {
        if let Err(error) = self.send_chunks(load_id, path, received).await {
            return Err(self.abort(load_id, error).await);
        }
        // If this node can't accept the file, the load must fail before the commit. The file is valid, so the cause
        // would be a problem of this node. The local and the remote checks run concurrently, so that all nodes fsync
        // their files at the same time.
        let index =
            self.core.raft.machine.call(|machine| machine.applied().last_applied.map_or(0, |id| id.index)).await;
        let staging = self.core.raft.machine.call(move |machine| machine.stage(load_id));
        let staged_here = staging.map_err(|why| Error::LoadRefused(why.into()));
        if let Err(error) = try_join(staged_here, self.staged_elsewhere(load_id, index)).await {
            return Err(self.abort(load_id, error).await);
        }
        Ok(())
    }

    /// Commits a staged load, and returns the index of the commit entry. A caller that already has the write lock
    /// passes it as `hold`, and it is held until the commit.
    pub(crate) async fn commit(
        &self,
        commit: LoadCommit,
        hold: Option<Hold>,
    ) -> Result<(Option<Executed>, u64), Error> {
        let LoadCommit { load_id, is_archived_as_base, .. } = commit;
        // The log must not get a commit that finds its load aborted: the archive would need a base backup of a state
        // that never existed.
        let checked = commit.clone();
        let term = match self.core.raft.machine.call(move |machine| machine.term_for_commit(&checked)).await {
            Ok(term) => term,
            Err(Refusal::NoSuchLoad) => return Err(Error::LeaderNotFound),
            Err(refusal) => return Err(self.abort(load_id, Error::LoadRefused(refusal.to_string().into())).await),
        };
        let limits = self.proposer.load_limits();
        self.core.world.chaos.note(Event::LoadCommitProposed);
        let committed = async move {
            let _turn = if hold.is_some() { None } else { self.proposer.write_lock.share().await };
            self.propose_end(load_id, Some(term), Kind::LoadCommit(commit), limits).await
        };
        let answer = match committed.await {
            Ok(Proposed { response: Response::Done, index }) => (None, index),
            Ok(Proposed { response: Response::Executed(executed), index }) => (Some(executed), index),
            Ok(Proposed { response: Response::Refused(Refusal::Changed), .. }) => return Err(Error::Changed),
            Ok(Proposed { response: Response::Conflict, .. }) => return Err(Error::Conflict),
            Ok(Proposed { response, .. }) => return Err(Error::LoadUnknown(refusal(&response))),
            Err(Error::LeaderNotFound) => return Err(Error::LeaderNotFound),
            Err(error) => return Err(Error::LoadUnknown(error.to_string())),
        };
        self.core.readers.close_stale();
        if is_archived_as_base {
            self.archive.wake();
        }
        // Makes a checkpoint, so that the chunks can be purged from the log.
        let checkpointer = self.checkpointer.clone();
        let purging = spawn(async move { checkpointer.run(Purge::All).await });
        let _ = timeout(PURGE_TIMEOUT, purging).await;
        Ok(answer)
    }

    async fn send_chunks(&self, load_id: u64, path: PathBuf, received: &Received) -> Result<(), Error> {
        let Received { length: size, is_archived_as_base, .. } = *received;
        let disk = self.core.world.disk.clone();
        let failed = Error::io("reading the file to load");
        let lane = Lane::start(&*self.core.world.lanes, "send", None::<Box<dyn File>>);
        lane.call(move |file| disk.open(&path, Open::Read).map(|opened| *file = Some(opened))).await.map_err(failed)?;
        let read = |offset: u64, window: usize| {
            lane.begin(move |file| read_chunks(&**file.as_ref().expect("opened above"), load_id, offset..size, window))
        };
        let mut offset = 0;
        let mut window = WINDOW;
        let mut reading = read(offset, window);
        while offset < size {
            let began = Instant::now();
            let chunks = result_of(reading.await).map_err(failed)?;
            offset = chunks.last().map_or(size, |chunk| chunk.offset + chunk.data.len() as u64);
            // Read the next window while the nodes fsync the current one.
            reading = read(offset, window);
            let payloads = chunks
                .into_iter()
                .map(|chunk| LoadChunk { is_archived_as_base, ..chunk })
                .map(|chunk| Payload::from(&self.proposer.command(self.author.as_ref(), Kind::LoadChunk(chunk))));
            let answers = async {
                self.leadership.wait_until_writable().await;
                let mut responses = self.core.raft.propose_all(payloads).await?;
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
            if began.elapsed() > SLOW_WINDOW_TIME {
                window = WINDOW_SLOW;
            }
        }
        Ok(())
    }

    /// Waits until this node has known of no leader for [`QUORUM_TIMEOUT`].
    async fn without_a_leader(&self) {
        let mut known = Instant::now();
        while known.elapsed() < QUORUM_TIMEOUT {
            sleep(LEADER_POLL_INTERVAL).await;
            if self.members.leader().is_some() {
                known = Instant::now();
            }
        }
    }

    /// Aborts an open load, and returns the error for the client. If the abort fails, a leader aborts the load later.
    pub(crate) async fn abort(&self, load_id: u64, error: Error) -> Error {
        let abort = Kind::LoadAbort(LoadAbort { load_id, reason: error.to_string() });
        match self.propose_end(load_id, None, abort, Limits::default()).await {
            Ok(_) => error,
            Err(Error::Stopped(why)) => Error::Stopped(why),
            Err(_) => Error::LeaderNotFound,
        }
    }

    /// Proposes the entry that commits or aborts a load. If that fails, for example in a moment without a quorum, the
    /// load may still be open, and would block all later loads. This process then abandons the load, so that the
    /// leader's periodic check aborts it (`src/store/leadership/leader.rs`).
    async fn propose_end(
        &self,
        load_id: u64,
        term: Option<u64>,
        kind: Kind,
        limits: Limits,
    ) -> Result<Proposed, Error> {
        let sender = Sender { term, ..self.author.as_ref().into() };
        let proposed = self.proposer.propose_for(sender, kind, limits).await;
        if proposed.is_err() {
            self.core.raft.machine.call(move |machine| machine.abandon_load(load_id)).await;
        }
        proposed
    }

    fn propose(&self, kind: Kind) -> impl Future<Output = Result<Proposed, Error>> {
        self.proposer.propose_for(self.author.as_ref().into(), kind, Limits::default())
    }
}

/// A database file that was built by running SQL text.
struct Built {
    file: TemporaryFile,
    received: Received,
    /// The results of the SQL text's statements.
    executed: Executed,
    /// Index of the last change of the empty database that the file is to replace.
    since: u64,
}

/// Reads `count` chunks of a file, or fewer at its end.
fn read_chunks(file: &dyn File, load_id: u64, bytes: Range<u64>, count: usize) -> io::Result<Vec<LoadChunk>> {
    let mut offset = bytes.start;
    let mut chunks = Vec::new();
    while offset < bytes.end && chunks.len() < count {
        let mut data = vec![0; CHUNK_SIZE.min((bytes.end - offset) as usize)];
        if file.read_at(&mut data, offset)? < data.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let length = data.len() as u64;
        chunks.push(LoadChunk { load_id, offset, data: data.into(), ..LoadChunk::default() });
        offset += length;
    }
    Ok(chunks)
}

fn refusal(response: &Response) -> String {
    match response {
        Response::Refused(refusal) => refusal.to_string(),
        _ => Refusal::NoSuchLoad.to_string(),
    }
}
