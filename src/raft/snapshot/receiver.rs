//! Receives a snapshot from the leader, verifies it, and installs it.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

use std::sync::atomic::Ordering;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::SnapshotResponse;
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use rqlite_base::world::disk::FREE_MIN;
use rqlite_base::world::{Event, Lane, World, spawn};
use rqlite_db::check;
use rqlite_db::database::Paths;
use rqlite_db::temporary::TemporaryFile;
use rqlite_peer::connection::Received as Part;
use rqlite_peer::{self as peer, Connection};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::{IDLE_TIMEOUT, SnapshotData, Staged, inflate};
use crate::Raft;
use crate::applied::Applied;
use crate::restoring::AttemptFiles;
use crate::rpc::Answer;
use crate::types::{LogId, TypeConfig, Vote, proto};
use rqlite_db::checksums::incoming::IncomingStream;

/// Number of received chunks that may wait to be written, so that short delays of the network and of the disk don't add
/// up.
const UNWRITTEN_CHUNKS_MAX: usize = 4;

/// The file is synced each time this many bytes have arrived, while further chunks are received. Little is then left to
/// sync at the end.
const SYNC_INTERVAL_BYTES: u64 = 32 << 20;

/// Receives snapshots from the leader.
pub struct Receiver {
    pub world: World,
    pub paths: Paths,
    pub raft: Raft,
    /// Ensures that only one snapshot is received at a time.
    pub permit: Semaphore,
}

/// The file that is being received, in `tmp/`.
struct Incoming {
    file: IncomingStream,
    length: u64,
    crc32c: u32,
}

impl Receiver {
    /// Handles a snapshot request on `connection`: receives the file and installs it. The inner error is a message for
    /// the sender. After such an error, this node keeps its old state.
    pub(crate) async fn receive(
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
        let is_wanted = if request.is_shared {
            let applied = applied.clone();
            vote >= ours && self.raft.machine.call(move |machine| machine.needs(&applied)).await
        } else {
            is_newer_snapshot(&vote, &ours, meta.last_log_id, committed)
        };
        // openraft counts a snapshot as committed before it is installed, and the installation may still fail.
        // Answering "not wanted" during that time would make the sender assume that this node has the snapshot's state.
        if !is_wanted && !request.is_shared && vote >= ours && self.raft.log.last() < meta.last_log_id {
            return Ok(Err("this snapshot is still being installed".into()));
        }
        if !is_wanted {
            return Ok(Ok(message(if vote < ours { &ours } else { &vote })));
        }
        let Ok(_permit) = self.permit.try_acquire() else {
            return Ok(Err("another snapshot is being received".into()));
        };

        let directory = self.paths.temporary();
        let need = request.size.saturating_add(FREE_MIN);
        let free = self.world.disk.free_space(&directory).unwrap_or(u64::MAX);
        self.raft.lacking_bytes.store(need.saturating_sub(free), Ordering::Relaxed);
        if free < need {
            if applied.last_change.is_some() {
                // The files of a recovery that this node has missed the end of may be in the way. Otherwise they stay,
                // because the cluster may count on them until this snapshot has arrived.
                let files = AttemptFiles::all(&self.world.disk, &self.paths);
                Lane::start(&*self.world.lanes, "snapshot-verify", ()).call(move |()| files.remove()).await;
            }
            return Ok(Err(format!("insufficient disk space: need {need} bytes, {free} free")));
        }
        let changes_from = if applied.captures {
            Some(self.raft.machine.call(|machine| machine.applied().changes).await)
        } else {
            None
        };
        let inflates = request.compressed;
        let wanted = proto::SnapshotAnswer { vote: Some((&vote).into()), wanted: true, changes_from, inflates };
        connection.reply(Ok(Answer::Snapshot(wanted).into_bytes())).await?;
        self.world.chaos.note(Event::SnapshotBegun);

        let name = self.world.entropy.next_u64();
        let new = |what| TemporaryFile::new(self.world.disk.clone(), directory.join(format!("{what}-{name:016x}")));
        let file = new("snapshot");
        let changes = changes_from.map(|_| new("changes"));
        let files = [(Some(&file), Some(request.size), inflates), (changes.as_ref(), None, false)];
        for (file, size, inflates) in files {
            let Some(file) = file else { continue };
            if let Err(error) = self.receive_file(connection, file.path().to_path_buf(), size, inflates).await? {
                return Ok(Err(format!("cannot receive the snapshot: {error}")));
            }
        }
        let installing = async {
            self.prepare(file.path().to_path_buf()).await?;
            let staged = Staged { file, changes, applied, requests: request.requests };
            if request.is_shared {
                // The database must not get ahead of the log, so wait until Raft has reached the file's index. The
                // installation runs in its own task, so that it finishes even if the sender disconnects.
                let index = staged.applied.last_applied.map(|last| last.index);
                self.raft.wait_applied(index, IDLE_TIMEOUT).await.map_err(|error| error.to_string())?;
                let state_machine = self.raft.state_machine.clone();
                let taken = spawn(async move { state_machine.take_over(staged).await }).await;
                taken.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
                return Ok(SnapshotResponse::new(vote));
            }
            let snapshot = SnapshotData::Received(Box::new(staged));
            let snapshot = SnapshotOf::<TypeConfig, SnapshotData> { meta, snapshot };
            self.raft.core.install_full_snapshot(vote, snapshot).await.map_err(|error| error.to_string())
        };
        let installed = connection.with_keep_alives(installing).await?;
        Ok(installed.map(|response| message(&response.vote)))
    }

    /// Receives a file and writes it to `path`. `size` is `None` if it isn't known. The outer error comes from the
    /// connection. The inner error comes from this node's disk, or from a file with the wrong size or checksum.
    pub(super) async fn receive_file(
        &self,
        connection: &mut Connection,
        path: PathBuf,
        size: Option<u64>,
        inflates: bool,
    ) -> Result<Result<(), io::Error>, peer::Error> {
        let disk = self.world.disk.clone();
        let lane = Lane::start(&*self.world.lanes, "snapshot-receive", None::<Incoming>);
        let opened = lane.call(move |incoming| {
            let file = IncomingStream::create(&*disk, &path)?;
            Ok(incoming.insert(Incoming { file, length: 0, crc32c: 0 }).file.handle())
        });
        let file = match opened.await {
            Ok(file) => file,
            Err(error) => return Ok(Err(error)),
        };
        let syncs = Lane::start(&*self.world.lanes, "snapshot-sync", file);
        // Both lanes sync the same file descriptor. The operating system reports a write error only once, to whichever
        // of them syncs next, so the results of both are checked.
        let mut writing = VecDeque::new();
        let mut syncing = VecDeque::new();
        let mut unsynced = 0;
        loop {
            let part = timeout(IDLE_TIMEOUT, connection.next_part()).await.map_err(|_| peer::Error::Timeout)??;
            let done = match part {
                Part::Message(_) => return Err(peer::Error::Protocol("got a request in the middle of a snapshot")),
                Part::Chunk(bytes) => {
                    unsynced += bytes.len() as u64;
                    let write = move |incoming: &mut Option<Incoming>| {
                        let incoming = incoming.as_mut().expect("opened above");
                        if inflates { incoming.write(&inflate(&bytes)?, size) } else { incoming.write(&bytes, size) }
                    };
                    writing.push_back(lane.begin(write));
                    drain_to(UNWRITTEN_CHUNKS_MAX, &mut writing).await
                }
                Part::End(crc32c) => {
                    let end =
                        move |incoming: &mut Option<Incoming>| incoming.take().expect("opened above").end(size, crc32c);
                    writing.push_back(lane.begin(end));
                    let ended = async { drain_to(0, &mut writing).await.and(drain_to(0, &mut syncing).await) };
                    return connection.with_keep_alives(ended).await;
                }
            };
            if let Err(error) = done {
                return Ok(Err(error));
            }
            if unsynced >= SYNC_INTERVAL_BYTES {
                // Only one sync runs at a time, so a disk that is slower than the network slows the transfer down.
                if let Err(error) = drain_to(0, &mut syncing).await {
                    return Ok(Err(error));
                }
                syncing.push_back(syncs.begin(|file| file.sync()));
                unsynced = 0;
            }
        }
    }

    /// Prepares the file to become the database, and makes it durable. Its checksum was verified before.
    async fn prepare(&self, path: PathBuf) -> Result<(), String> {
        let disk = self.world.disk.clone();
        let lane = Lane::start(&*self.world.lanes, "snapshot-verify", ());
        let prepared = lane.call(move |()| check::prepare(&*disk, &path));
        prepared.await.map_err(|error| format!("cannot prepare the snapshot: {error}"))
    }
}

/// Waits until at most `count` of `jobs` are left. Returns the first error of those that are done.
async fn drain_to(count: usize, jobs: &mut VecDeque<oneshot::Receiver<io::Result<()>>>) -> io::Result<()> {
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
        self.file.append(bytes)?;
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
        self.file.finish()?.sync()
    }
}

/// Whether to accept a snapshot that ends at `last`. The sender must not be an outdated leader, and the snapshot must
/// be newer than this node's commit index.
fn is_newer_snapshot(vote: &Vote, ours: &Vote, last: Option<LogId>, committed: Option<LogId>) -> bool {
    vote >= ours && last > committed
}

fn message(vote: &Vote) -> Bytes {
    Answer::Snapshot(proto::SnapshotAnswer { vote: Some(vote.into()), ..Default::default() }).into_bytes()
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
        let size = bytes.len() as u64;
        let crc32c = crc32c::crc32c(&bytes);
        check(&bytes, size, crc32c, "");
        check(&bytes, size + 1, crc32c, "the file is shorter than announced");
        check(&bytes, size - 1, crc32c, "the file is longer than announced");
        check(&[], size, 0, "the file is shorter than announced");
        check(&bytes, size, !crc32c, "the file's checksum is wrong");

        #[track_caller]
        fn check(bytes: &[u8], size: u64, crc32c: u32, want: &str) {
            let directory = tempfile::tempdir().unwrap();
            let file = IncomingStream::create(&*os::world().disk, &directory.path().join("snapshot")).unwrap();
            let mut incoming = Incoming { file, length: 0, crc32c: 0 };
            let taken = bytes.chunks(1000).try_for_each(|chunk| incoming.write(chunk, Some(size)));
            let taken = taken.and_then(|()| incoming.end(Some(size), crc32c));
            assert_eq!(taken.err().map_or(String::new(), |error| error.to_string()), want);
        }
    }
}
