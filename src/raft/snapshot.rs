//! Sends snapshots to other nodes and receives them. A snapshot is the main file as of the last checkpoint, read under
//! a lease.
//!
//! ```text
//!  Source: lease ─► InstallSnapshot ──────────────────────────────► Receiver: wanted?
//!          read a chunk on a lane ─► chunk, chunk, … end(CRC32C) ─►   tmp/, verified, durable, in WAL mode
//!                                 ◄── working, working, … ◄            install_full_snapshot ⇒ machine: next generation
//! ```
//!
//! Both sides hold only a few chunks in memory. A slow receiver delays nobody: when the sender makes its next
//! checkpoint, the unread rest is copied to a spool file (`db::lease`). The receiver keeps its old database until one
//! replacement of `db.state` swaps in the new one.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use futures::join;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::SnapshotResponse;
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::Raft;
use super::applied::Applied;
use super::machine::Machine;
use super::network::{Target, open};
use super::rpc::{Answer, Request, check_term};
use super::types::{LogId, TypeConfig, Vote, proto};
use rqlite_base::go;
use rqlite_base::world::disk::FREE_MIN;
use rqlite_base::world::{File, Lane, Open, World, spawn};
use rqlite_peer::connection::Received as Part;
use rqlite_peer::{self as peer, Connection};
use rqlite_storage::changes::Position;
use rqlite_storage::db::check;
use rqlite_storage::db::database::Paths;
use rqlite_storage::db::lease::Lease;
use rqlite_storage::db::temporary::TemporaryFile;

/// Bytes of a chunk.
const CHUNK: usize = 1 << 20;

/// Number of received chunks that may wait to be written, so that short delays of the network and of the disk don't add
/// up.
const UNWRITTEN_CHUNKS_MAX: usize = 4;

/// The file is synced each time this many bytes have arrived, while the next ones come in. So little is left to sync at
/// the end.
const SYNC_EVERY: u64 = 32 << 20;

/// A transfer that makes no progress for this long is given up.
const IDLE: Duration = Duration::from_secs(10);

/// How often to check whether a checkpoint has ended.
const RETRY: Duration = Duration::from_millis(20);

/// A snapshot, as openraft passes it on.
pub enum SnapshotData {
    /// This node's last checkpoint, which is read only when it is sent.
    Own,
    /// A snapshot that was received from the leader and verified.
    Received(Box<Staged>),
}

/// A verified file that is to become the database.
pub struct Staged {
    pub file: TemporaryFile,
    /// The recorded changes that this node lacks.
    pub changes: Option<TemporaryFile>,
    pub applied: Applied,
}

/// Why a snapshot was not sent.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error(transparent)]
    Peer(#[from] peer::Error),
    #[error("cannot read the snapshot: {0}")]
    Read(#[from] io::Error),
    #[error("this node's database has failed: {0}")]
    Fault(String),
    #[error("this node has no checkpoint yet")]
    Nothing,
    #[error("the other node doesn't need this database")]
    Unwanted,
}

/// Sends this node's snapshots. Cloning is cheap.
#[derive(Clone)]
pub struct Source {
    pub world: World,
    pub machine: Lane<Machine>,
    pub outgoing: Outgoing,
    /// Whether to compress what is sent.
    pub compresses: bool,
}

/// The snapshots that are being sent. Until a snapshot has arrived, the log entries after it aren't purged. Otherwise
/// the receiver would need the next snapshot at once (docs/design/known-bugs.md#s56).
#[derive(Clone, Default)]
pub struct Outgoing(Arc<Mutex<Vec<(u64, u64)>>>, Arc<AtomicU64>);

/// While this value exists, the log entries after a snapshot aren't purged.
struct Hold {
    outgoing: Outgoing,
    number: u64,
}

impl Outgoing {
    /// The index of the oldest snapshot that is being sent.
    pub fn oldest(&self) -> Option<u64> {
        self.0.lock().iter().map(|(_, index)| *index).min()
    }

    fn hold(&self, index: u64) -> Hold {
        let number = self.1.fetch_add(1, Ordering::Relaxed);
        self.0.lock().push((number, index));
        Hold { outgoing: self.clone(), number }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.outgoing.0.lock().retain(|(number, _)| *number != self.number);
    }
}

impl Source {
    /// Sends the last checkpoint to `target`, and waits until it is installed there. `known` is where openraft believes
    /// the checkpoint to be; it may be newer by now. `is_shared`: the target had to pass over entries.
    pub async fn send(
        &self,
        client: &peer::Client,
        target: &Target,
        address: &str,
        vote: Vote,
        known: Option<LogId>,
        is_shared: bool,
    ) -> Result<SnapshotResponse<TypeConfig>, SendError> {
        let _hold = self.outgoing.hold(known.map_or(0, |id| id.index));
        let (lease, applied) = self.lease().await?;
        let index = applied.last_applied.ok_or(SendError::Nothing)?.index;
        let (end, delivered) = (applied.changes, applied.delivered);
        let mut connection = open(client, target, address, IDLE).await?;
        let size = lease.size;
        let request = proto::InstallSnapshot {
            vote: Some((&vote).into()),
            applied: Some(Box::new((&applied).into())),
            size,
            compressed: self.compresses,
            is_shared,
        };
        let request = proto::Request { kind: Some(Request::Snapshot(request)) };
        connection.request(request.encode_to_vec().into()).await?;
        let answer = answer(&mut connection).await?;
        if !answer.wanted {
            return if is_shared { Err(SendError::Unwanted) } else { response(&answer, &vote) };
        }
        let what = format!("the whole database ({}, up to log entry {index})", go::bytes::friendly(size));
        tracing::info!("sending {what} to node {}", target.id);
        let lane = Lane::start(&*self.world.lanes, "snapshot-send", (lease, 0));
        let read = || {
            lane.call(move |(lease, crc32c)| {
                let bytes = lease.read(CHUNK)?;
                *crc32c = crc32c::crc32c_append(*crc32c, &bytes);
                Ok::<_, io::Error>((if answer.inflates { deflate(bytes)? } else { bytes }, *crc32c))
            })
        };
        stream(&mut connection, read).await?;
        if let Some(first) = answer.changes_from {
            self.send_changes(&mut connection, first.max(delivered), end).await?;
        }
        let answer = self::answer(&mut connection).await?;
        tracing::info!("sent {what} to node {}", target.id);
        response(&answer, &vote)
    }

    /// Sends the recorded changes from number `first` up to `end`.
    async fn send_changes(&self, connection: &mut Connection, first: u64, end: u64) -> Result<(), SendError> {
        let Some(reader) = self.machine.call(|machine| machine.changes()).await else {
            return Err(peer::Error::Protocol("this node has just stopped recording changes").into());
        };
        let lane = Lane::start(&*self.world.lanes, "changes-send", (reader, Position::default(), 0));
        lane.call(move |(reader, position, _)| reader.find(first).map(|found| *position = found)).await?;
        let read = || {
            lane.call(move |(reader, position, crc32c)| {
                let bytes = reader.copy(position, end)?;
                *crc32c = crc32c::crc32c_append(*crc32c, &bytes);
                Ok((bytes, *crc32c))
            })
        };
        stream(connection, read).await
    }

    /// Leases the last checkpoint. If the next one is just being made, this waits for it.
    async fn lease(&self) -> Result<(Arc<Lease>, Applied), SendError> {
        loop {
            let leased = self.machine.call(|machine| machine.lease_clean()).await;
            match leased.map_err(|fault| SendError::Fault(fault.0))? {
                Some(leased) => return Ok(leased),
                None => tokio::time::sleep(RETRY).await,
            }
        }
    }
}

/// Compresses a chunk. The end of the file stays an empty chunk.
fn deflate(bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    if bytes.is_empty() {
        return Ok(bytes);
    }
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&bytes)?;
    encoder.finish()
}

/// Restores a compressed chunk.
fn inflate(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut chunk = Vec::new();
    // The sender's chunks may have another size, but not a dangerous one.
    ZlibDecoder::new(bytes).take(16 * CHUNK as u64).read_to_end(&mut chunk)?;
    Ok(chunk)
}

/// Sends what `read` returns, until that is empty. `read` also returns the checksum of everything so far.
async fn stream<F: Future<Output = io::Result<(Vec<u8>, u32)>>>(
    connection: &mut Connection,
    read: impl Fn() -> F,
) -> Result<(), SendError> {
    let (mut bytes, mut crc32c) = read().await?;
    while !bytes.is_empty() {
        let mut rest = Bytes::from(bytes);
        let sent = async {
            // A recorded change can be large.
            while !rest.is_empty() {
                let chunk = rest.split_to(rest.len().min(2 * CHUNK));
                let sent = async {
                    connection.chunk(chunk).await?;
                    connection.flush().await
                };
                timeout(IDLE, sent).await.map_err(|_| peer::Error::Timeout)??;
            }
            Ok::<_, peer::Error>(())
        };
        // The next chunk is read while this one is sent.
        let (next, sent) = join!(read(), sent);
        sent?;
        (bytes, crc32c) = next?;
    }
    timeout(IDLE, connection.end(crc32c)).await.map_err(|_| peer::Error::Timeout)??;
    Ok(())
}

async fn answer(connection: &mut Connection) -> Result<proto::SnapshotAnswer, SendError> {
    match connection.answer(IDLE).await? {
        Part::Message(bytes) => match proto::Answer::decode(bytes).ok().and_then(|answer| answer.kind) {
            Some(Answer::Snapshot(answer)) => Ok(answer),
            _ => Err(peer::Error::Protocol("got the answer to another kind of request").into()),
        },
        Part::Chunk(_) | Part::End(_) => Err(peer::Error::Protocol("got a stream instead of an answer").into()),
    }
}

fn response(answer: &proto::SnapshotAnswer, ours: &Vote) -> Result<SnapshotResponse<TypeConfig>, SendError> {
    let vote = answer.vote.as_ref().ok_or(peer::Error::Protocol("got an answer without a vote"))?;
    let checked = check_term(Some(vote), ours.leader_id.term);
    checked.map_err(|_| peer::Error::Protocol("the term in the answer is too far ahead"))?;
    Ok(SnapshotResponse::new(vote.into()))
}

/// Receives snapshots from the leader.
pub struct Receiver {
    pub world: World,
    pub paths: Paths,
    pub raft: Raft,
    /// Lets one snapshot in at a time.
    pub permit: Semaphore,
}

/// The file that is being received, in `tmp/`.
struct Incoming {
    file: Arc<dyn File>,
    length: u64,
    crc32c: u32,
}

impl Receiver {
    /// Handles a snapshot request on `connection`: receives the file and installs it. The inner error is a text for the
    /// sender; this node keeps its old state then.
    pub async fn receive(
        &self,
        connection: &mut Connection,
        request: proto::InstallSnapshot,
    ) -> Result<Result<Bytes, String>, peer::Error> {
        let Some(vote) = request.vote.as_ref().map(Vote::from) else {
            return Err(peer::Error::Protocol("got a snapshot without a vote"));
        };
        let applied = match (*request.applied.unwrap_or_default()).try_into() {
            Ok(Applied { last_applied: None, .. }) => return Ok(Err("the snapshot has no last-applied index".into())),
            Ok(applied) => applied,
            Err(error) => return Ok(Err(format!("the snapshot's state is invalid: {error}"))),
        };
        let Applied { last_applied, membership, .. } = &applied;
        if last_applied.is_some_and(|last| last.leader_id.term > vote.leader_id.term)
            || membership.log_id() > last_applied
        {
            return Ok(Err("the snapshot's last entry or its members are newer than its sender".into()));
        }
        let meta = SnapshotMetaOf::<TypeConfig> { last_log_id: *last_applied, last_membership: membership.clone() };

        let (ours, committed) = {
            let metrics = self.raft.core.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote.clone(), metrics.local_committed)
        };
        let is_wanted = match request.is_shared {
            true => {
                let applied = applied.clone();
                vote >= ours && self.raft.machine.call(move |machine| machine.needs(&applied)).await
            }
            false => is_newer_snapshot(&vote, &ours, meta.last_log_id, committed),
        };
        if !is_wanted {
            return Ok(Ok(message(if vote < ours { &ours } else { &vote })));
        }
        let Ok(_permit) = self.permit.try_acquire() else {
            return Ok(Err("another snapshot is being received".into()));
        };
        let directory = self.paths.temporary();
        match self.world.disk.free_space(&directory) {
            Ok(free) if free < request.size.saturating_add(FREE_MIN) => {
                return Ok(Err(format!("insufficient disk space: need {} bytes, {free} free", request.size)));
            }
            _ => {}
        }
        let changes_from = match applied.captures {
            true => Some(self.raft.machine.call(|machine| machine.applied().changes).await),
            false => None,
        };
        let inflates = request.compressed;
        let wanted = proto::SnapshotAnswer { vote: Some((&vote).into()), wanted: true, changes_from, inflates };
        connection.reply(Ok(encode(wanted))).await?;
        self.world.chaos.reached("snapshots: begun");

        let name = self.world.entropy.next_u64();
        let new = |what| TemporaryFile::new(self.world.disk.clone(), directory.join(format!("{what}-{name:016x}")));
        let (file, changes) = (new("snapshot"), changes_from.map(|_| new("changes")));
        let files = [(Some(&file), Some(request.size), inflates), (changes.as_ref(), None, false)];
        for (file, size, inflates) in files {
            let Some(file) = file else { continue };
            if let Err(error) = self.take(connection, file.path().to_path_buf(), size, inflates).await? {
                return Ok(Err(format!("cannot receive the snapshot: {error}")));
            }
        }
        let installing = async {
            self.verify(file.path().to_path_buf()).await?;
            let staged = Staged { file, changes, applied };
            if request.is_shared {
                // The database must not be ahead of the log. The rest goes on even if the sender is gone.
                let index = staged.applied.last_applied.map(|last| last.index);
                self.raft.wait_applied(index, IDLE).await.map_err(|error| error.to_string())?;
                let state_machine = self.raft.state_machine.clone();
                let taken = spawn(async move { state_machine.take_over(staged).await }).await;
                taken.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
                return Ok(SnapshotResponse::new(vote));
            }
            let snapshot = SnapshotData::Received(Box::new(staged));
            let snapshot = SnapshotOf::<TypeConfig, SnapshotData> { meta, snapshot };
            self.raft.core.install_full_snapshot(vote, snapshot).await.map_err(|error| error.to_string())
        };
        let installed = connection.while_working(installing).await?;
        Ok(installed.map(|response| message(&response.vote)))
    }

    /// Receives a file and writes it to `path`. `None`: its size isn't known. The outer error is the connection's; the inner one comes from this
    /// node's disk, or from a file that isn't as announced.
    async fn take(
        &self,
        connection: &mut Connection,
        path: PathBuf,
        size: Option<u64>,
        inflates: bool,
    ) -> Result<Result<(), io::Error>, peer::Error> {
        let disk = self.world.disk.clone();
        let lane = Lane::start(&*self.world.lanes, "snapshot-receive", None::<Incoming>);
        let opened = lane.call(move |incoming| {
            let file: Arc<dyn File> = disk.open(&path, Open::CreateNew)?.into();
            *incoming = Some(Incoming { file: file.clone(), length: 0, crc32c: 0 });
            Ok(file)
        });
        let file = match opened.await {
            Ok(file) => file,
            Err(error) => return Ok(Err(error)),
        };
        let syncs = Lane::start(&*self.world.lanes, "snapshot-sync", file);
        // Both lanes sync the same file descriptor. The operating system reports a write error only once, to whichever
        // of them syncs next, so the results of both are checked.
        let (mut writing, mut syncing) = (VecDeque::new(), VecDeque::new());
        let mut unsynced = 0;
        loop {
            let part = timeout(IDLE, connection.next_part()).await.map_err(|_| peer::Error::Timeout)??;
            let done = match part {
                Part::Message(_) => return Err(peer::Error::Protocol("got a request in the middle of a snapshot")),
                Part::Chunk(bytes) => {
                    unsynced += bytes.len() as u64;
                    let write = move |incoming: &mut Option<Incoming>| {
                        let incoming = incoming.as_mut().expect("opened above");
                        if inflates { incoming.write(&inflate(&bytes)?, size) } else { incoming.write(&bytes, size) }
                    };
                    writing.push_back(lane.begin(write));
                    at_most(UNWRITTEN_CHUNKS_MAX, &mut writing).await
                }
                Part::End(crc32c) => {
                    let end =
                        move |incoming: &mut Option<Incoming>| incoming.take().expect("opened above").end(size, crc32c);
                    writing.push_back(lane.begin(end));
                    let ended = async { at_most(0, &mut writing).await.and(at_most(0, &mut syncing).await) };
                    return connection.while_working(ended).await;
                }
            };
            if let Err(error) = done {
                return Ok(Err(error));
            }
            if unsynced >= SYNC_EVERY {
                // Only one sync runs at a time, so a disk that is slower than the network slows the transfer down.
                if let Err(error) = at_most(0, &mut syncing).await {
                    return Ok(Err(error));
                }
                syncing.push_back(syncs.begin(|file| file.sync()));
                unsynced = 0;
            }
        }
    }

    /// Prepares the file to become the database, and makes it durable. Its checksum was verified before.
    async fn verify(&self, path: PathBuf) -> Result<(), String> {
        let disk = self.world.disk.clone();
        let lane = Lane::start(&*self.world.lanes, "snapshot-verify", ());
        let prepared = lane.call(move |()| check::prepare(&*disk, &path));
        prepared.await.map_err(|error| format!("cannot prepare the snapshot: {error}"))
    }
}

/// Waits until at most `count` of `jobs` are left. Returns the first error of those that are done.
async fn at_most(count: usize, jobs: &mut VecDeque<oneshot::Receiver<io::Result<()>>>) -> io::Result<()> {
    while jobs.len() > count {
        let result = jobs.pop_front().expect("the queue isn't empty");
        result.await.expect("a lane's job panicked")?;
    }
    Ok(())
}

impl Incoming {
    fn write(&mut self, bytes: &[u8], size: Option<u64>) -> io::Result<()> {
        if size.is_some_and(|size| self.length + bytes.len() as u64 > size) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the file is longer than announced"));
        }
        self.file.write_at(bytes, self.length)?;
        self.length += bytes.len() as u64;
        self.crc32c = crc32c::crc32c_append(self.crc32c, bytes);
        Ok(())
    }

    fn end(self, size: Option<u64>, crc32c: u32) -> io::Result<()> {
        if size.is_some_and(|size| self.length != size) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the file is shorter than announced"));
        }
        if self.crc32c != crc32c {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the file's checksum is wrong"));
        }
        self.file.sync()
    }
}

/// Whether to accept a snapshot at `last`: its leader must not be outdated, and it must be newer than what this node
/// has committed.
fn is_newer_snapshot(vote: &Vote, ours: &Vote, last: Option<LogId>, committed: Option<LogId>) -> bool {
    vote >= ours && last > committed
}

fn message(vote: &Vote) -> Bytes {
    encode(proto::SnapshotAnswer { vote: Some(vote.into()), ..Default::default() })
}

fn encode(answer: proto::SnapshotAnswer) -> Bytes {
    proto::Answer { kind: Some(Answer::Snapshot(answer)) }.encode_to_vec().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::log_id;
    use crate::types::NodeId;
    use rqlite_os as os;

    #[test]
    fn a_snapshot_of_an_older_leader_or_an_older_state_is_refused() {
        let vote = |term| Vote::new_committed(term, NodeId::from("a"));
        let id = |index| Some(log_id(2, index));
        assert!(is_newer_snapshot(&vote(3), &vote(3), id(8), id(7)));
        assert!(is_newer_snapshot(&vote(3), &vote(2), id(8), None));
        assert!(!is_newer_snapshot(&vote(2), &vote(3), id(8), id(7)), "its leader was deposed");
        assert!(!is_newer_snapshot(&vote(3), &vote(3), id(7), id(7)));
        assert!(!is_newer_snapshot(&vote(3), &vote(3), id(6), id(7)), "it is older than the committed state");
    }

    #[test]
    #[allow(clippy::disallowed_methods)]
    fn s51_only_the_whole_file_with_its_checksum_is_taken() {
        let bytes = b"SQLite format 3 and so on".repeat(100);
        let (size, crc32c) = (bytes.len() as u64, crc32c::crc32c(&bytes));
        check(&bytes, size, crc32c, "");
        check(&bytes, size + 1, crc32c, "the file is shorter than announced");
        check(&bytes, size - 1, crc32c, "the file is longer than announced");
        check(&[], size, 0, "the file is shorter than announced");
        check(&bytes, size, !crc32c, "the file's checksum is wrong");

        #[track_caller]
        fn check(bytes: &[u8], size: u64, crc32c: u32, want: &str) {
            let directory = tempfile::tempdir().unwrap();
            let file = os::world().disk.open(&directory.path().join("snapshot"), Open::CreateNew).unwrap();
            let mut incoming = Incoming { file: file.into(), length: 0, crc32c: 0 };
            let taken = bytes.chunks(1000).try_for_each(|chunk| incoming.write(chunk, Some(size)));
            let taken = taken.and_then(|()| incoming.end(Some(size), crc32c));
            assert_eq!(taken.err().map_or(String::new(), |error| error.to_string()), want);
        }
    }

    #[test]
    fn a_compressed_chunk_comes_back() {
        for bytes in [vec![7; CHUNK], b"SQLite format 3".to_vec()] {
            let compressed = deflate(bytes.clone()).unwrap();
            assert_eq!(inflate(&compressed).unwrap(), bytes);
        }
        assert!(deflate(Vec::new()).unwrap().is_empty());
        assert!(inflate(b"no zlib").is_err());
    }

    #[test]
    fn the_oldest_snapshot_under_way_holds_the_log() {
        let outgoing = Outgoing::default();
        assert_eq!(outgoing.oldest(), None);
        let first = outgoing.hold(7);
        let second = outgoing.hold(5);
        let third = outgoing.hold(5);
        assert_eq!(outgoing.oldest(), Some(5));
        drop(second);
        assert_eq!(outgoing.oldest(), Some(5));
        drop(third);
        assert_eq!(outgoing.oldest(), Some(7));
        drop(first);
        assert_eq!(outgoing.oldest(), None);
    }
}
