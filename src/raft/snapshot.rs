//! Sends snapshots to other nodes, and receives them. A snapshot is the main database file as of the last checkpoint.
//! The file is pinned while it is read, so that the reader sees no later changes.
//!
//! ```text
//!  Sender: pin ───► InstallSnapshot ──────────────────────────────► Receiver: wanted?
//!          read a chunk on a lane ─► chunk, chunk, … end(CRC32C) ─►   tmp/, verified, durable, in WAL mode
//!                                 ◄── working, working, … ◄            install_full_snapshot
//!                                                                      ⇒ machine: next generation
//! ```
//!
//! Both sides hold only a few chunks in memory. A slow receiver doesn't block the sender's checkpoints, which save
//! the unsent pages before they overwrite them (`src/db/files/pin.rs`). The receiver keeps its
//! old database until it switches to the new database by atomically replacing `db.state`.

pub mod receiver;
mod recovered;

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use futures::join;
use openraft::raft::SnapshotResponse;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::applied::Applied;
use super::machine::Machine;
use super::rpc::{Answer, Request, check_term};
use super::target::{Target, open};
use super::types::{LogId, TypeConfig, Vote, proto};
use rqlite_base::go;
use rqlite_base::world::{Lane, World};
use rqlite_db::changes::Position;
use rqlite_db::database::Fault;
use rqlite_db::pin::FilePin;
use rqlite_db::temporary::TemporaryFile;
use rqlite_peer::{self as peer, Connection};

/// Bytes of a chunk.
const CHUNK_BYTES: usize = 1 << 20;

/// A transfer that makes no progress for this long is given up.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often to check whether a checkpoint has ended.
const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_millis(20);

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
    /// The last Hrana requests whose writes the file contains, so that retries of them are recognised.
    pub requests: Vec<proto::AppliedRequest>,
}

/// Why a snapshot was not sent.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error(transparent)]
    Peer(#[from] peer::Error),
    #[error("cannot read the snapshot: {0}")]
    Read(#[from] io::Error),
    #[error("this node's database has failed: {0}")]
    Fault(#[from] Fault),
    #[error("this node's database is damaged")]
    Damaged,
    #[error("this node has no checkpoint yet")]
    NoCheckpoint,
    #[error("this node has just stopped recording changes")]
    NoChanges,
    #[error("the other node doesn't need this database")]
    Unwanted,
}

/// Sends this node's snapshots. Cloning is cheap.
#[derive(Clone)]
pub struct SnapshotSender {
    pub(crate) world: World,
    pub(crate) machine: Lane<Machine>,
    pub outgoing: Outgoing,
    /// Whether to compress what is sent.
    pub(crate) compresses: bool,
}

/// The snapshots that are being sent. The log entries after a snapshot aren't purged until the snapshot has arrived.
/// Otherwise the receiver would immediately need another snapshot (docs/design/hazards.md#s56).
#[derive(Clone, Default)]
pub struct Outgoing {
    transfers: Arc<Mutex<Vec<Transfer>>>,
    next_number: Arc<AtomicU64>,
}

/// A snapshot that is being sent.
struct Transfer {
    /// Identifies the [`Hold`].
    number: u64,
    index: u64,
}

/// While this value exists, the log entries after a snapshot aren't purged.
struct Hold {
    outgoing: Outgoing,
    number: u64,
}

impl Outgoing {
    /// The index of the oldest snapshot that is being sent.
    pub fn oldest(&self) -> Option<u64> {
        self.transfers.lock().iter().map(|transfer| transfer.index).min()
    }

    fn hold(&self, index: u64) -> Hold {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.transfers.lock().push(Transfer { number, index });
        Hold { outgoing: self.clone(), number }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.outgoing.transfers.lock().retain(|transfer| transfer.number != self.number);
    }
}

impl SnapshotSender {
    /// Sends the last checkpoint to `target`, and waits until it is installed there. `known` is the checkpoint that
    /// openraft knows of; the actual checkpoint may be newer by now. `is_shared` means that the snapshot wasn't
    /// requested by openraft, but is for a node that has skipped entries.
    pub(crate) async fn send(
        &self,
        client: &peer::Client,
        target: &Target,
        address: &str,
        vote: Vote,
        known: Option<LogId>,
        is_shared: bool,
    ) -> Result<SnapshotResponse<TypeConfig>, SendError> {
        let _hold = self.outgoing.hold(known.map_or(0, |id| id.index));
        let (pin, applied) = self.pin().await?;
        assert!(known <= applied.last_applied, "the snapshot is older than the checkpoint that Raft knows of");
        let index = applied.last_applied.ok_or(SendError::NoCheckpoint)?.index;
        let end = applied.changes;
        let delivered = applied.delivered;
        let requests = self.machine.call(move |machine| machine.outcomes().lock().requests(0..=index)).await;
        let mut connection = open(client, target, address, IDLE_TIMEOUT).await?;
        let size = pin.size;
        let request = proto::InstallSnapshot {
            vote: Some((&vote).into()),
            applied: Some(Box::new((&applied).into())),
            size,
            compressed: self.compresses,
            is_shared,
            requests: requests.into_iter().map(|(index, request)| proto::AppliedRequest { index, request }).collect(),
        };
        connection.request(Request::Snapshot(request).into_bytes()).await?;
        let answer = answer(&mut connection).await?;
        if !answer.wanted {
            return if is_shared { Err(SendError::Unwanted) } else { response(&answer, &vote) };
        }
        let what = format!("the whole database ({}, up to log entry {index})", go::bytes::friendly(size));
        tracing::info!("sending {what} to node {}", target.id);
        self.send_pinned(&mut connection, pin, answer.inflates).await?;
        if let Some(first) = answer.changes_from {
            self.send_changes(&mut connection, first.max(delivered), end).await?;
        }
        let answer = self::answer(&mut connection).await?;
        tracing::info!("sent {what} to node {}", target.id);
        response(&answer, &vote)
    }

    async fn send_pinned(
        &self,
        connection: &mut Connection,
        pin: Arc<FilePin>,
        deflates: bool,
    ) -> Result<(), SendError> {
        let lane = Lane::start(&*self.world.lanes, "snapshot-send", (pin, 0));
        let read = || {
            lane.call(move |(pin, crc32c)| {
                let bytes = pin.read(CHUNK_BYTES)?;
                *crc32c = crc32c::crc32c_append(*crc32c, &bytes);
                Ok::<_, io::Error>((if deflates { deflate(bytes)? } else { bytes }, *crc32c))
            })
        };
        stream(connection, read).await
    }

    /// Sends the recorded changes from number `first` up to `end`.
    async fn send_changes(&self, connection: &mut Connection, first: u64, end: u64) -> Result<(), SendError> {
        let reader = self.machine.call(|machine| machine.changes()).await.ok_or(SendError::NoChanges)?;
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

    /// Pins the last checkpoint. If a checkpoint is in progress, waits until it is complete.
    async fn pin(&self) -> Result<(Arc<FilePin>, Applied), SendError> {
        loop {
            let pinning =
                self.machine.call(|machine| (machine.pin_last_checkpoint(), machine.current().damage().is_damaged()));
            let (pinned, is_damaged) = pinning.await;
            match pinned? {
                Some(pinned) => return Ok(pinned),
                None if is_damaged => return Err(SendError::Damaged),
                None => tokio::time::sleep(CHECKPOINT_POLL_INTERVAL).await,
            }
        }
    }
}

/// Compresses a chunk. An empty chunk marks the end of the file, and stays empty.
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
    // The limit guards against a decompression bomb. It is generous, because the sender may use another chunk size.
    ZlibDecoder::new(bytes).take(16 * CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
    Ok(chunk)
}

/// Sends the chunks that `read` returns, until a chunk is empty. `read` also returns the checksum of everything so far.
async fn stream<F: Future<Output = io::Result<(Vec<u8>, u32)>>>(
    connection: &mut Connection,
    read: impl Fn() -> F,
) -> Result<(), SendError> {
    let (mut bytes, mut crc32c) = read().await?;
    while !bytes.is_empty() {
        let mut rest = Bytes::from(bytes);
        let sent = async {
            // Split the bytes, because a single recorded row change can be much larger than a chunk.
            while !rest.is_empty() {
                let chunk = rest.split_to(rest.len().min(2 * CHUNK_BYTES));
                let sent = async {
                    connection.chunk(chunk).await?;
                    connection.flush().await
                };
                timeout(IDLE_TIMEOUT, sent).await.map_err(|_| peer::Error::Timeout)??;
            }
            Ok::<_, peer::Error>(())
        };
        // The next chunk is read while this one is sent.
        let (next, sent) = join!(read(), sent);
        sent?;
        (bytes, crc32c) = next?;
    }
    timeout(IDLE_TIMEOUT, connection.end(crc32c)).await.map_err(|_| peer::Error::Timeout)??;
    Ok(())
}

async fn answer(connection: &mut Connection) -> Result<proto::SnapshotAnswer, SendError> {
    match Answer::receive(connection, IDLE_TIMEOUT).await? {
        Some(Answer::Snapshot(answer)) => Ok(answer),
        _ => Err(peer::Error::Protocol("got the answer to another kind of request").into()),
    }
}

fn response(answer: &proto::SnapshotAnswer, ours: &Vote) -> Result<SnapshotResponse<TypeConfig>, SendError> {
    let vote = answer.vote.as_ref().ok_or(peer::Error::Protocol("got an answer without a vote"))?;
    let checked = check_term(Some(vote), ours.leader_id.term);
    checked.map_err(|_| peer::Error::Protocol("the term in the answer is too far ahead"))?;
    Ok(SnapshotResponse::new(vote.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compressed_chunk_comes_back() {
        for bytes in [vec![7; CHUNK_BYTES], b"SQLite format 3".to_vec()] {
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
