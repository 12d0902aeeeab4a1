//! Sends the file of a [recovery](crate::restoring) to another node, in the same way as a snapshot. The receiver only
//! keeps the file, until an entry of the log makes it the database.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::receiver::Receiver;
use super::{IDLE_TIMEOUT, SendError, SnapshotSender};
use crate::restoring::AttemptFiles;
use crate::rpc::{Answer, Request};
use crate::target::{Target, open};
use crate::types::proto;
use rqlite_base::world::Lane;
use rqlite_base::world::disk::ensure_space;
use rqlite_db::check;
use rqlite_db::pin::FilePin;
use rqlite_db::temporary::TemporaryFile;
use rqlite_peer::{self as peer, Connection};

impl SnapshotSender {
    /// Returns once the file of this `attempt` is durable on the `target`.
    pub async fn send_recovered(
        &self,
        client: &peer::Client,
        target: &Target,
        address: &str,
        attempt: u64,
        file: Arc<FilePin>,
    ) -> Result<(), SendError> {
        let mut connection = open(client, target, address, IDLE_TIMEOUT).await?;
        let request = proto::RecoveredFile { attempt, size: file.size, compressed: self.compresses };
        connection.request(Request::Recovered(request).into_bytes()).await?;
        while super::answer(&mut connection).await?.wanted {
            self.send_pinned(&mut connection, file.clone(), self.compresses).await?;
        }
        Ok(())
    }
}

fn answer(wanted: bool) -> Bytes {
    Answer::Snapshot(proto::SnapshotAnswer { wanted, ..Default::default() }).into_bytes()
}

impl Receiver {
    /// Receives a file and seals it. The inner error is a message for the sender.
    pub(crate) async fn receive_recovered(
        &self,
        connection: &mut Connection,
        proto::RecoveredFile { attempt, size, compressed }: proto::RecoveredFile,
    ) -> Result<Result<Bytes, String>, peer::Error> {
        let Ok(_permit) = self.permit.try_acquire() else {
            return Ok(Err("another database is being received".into()));
        };
        self.raft.offered_attempt.fetch_max(attempt, Ordering::Relaxed);
        let disk = self.world.disk.clone();
        let directory = self.paths.temporary();
        let path = directory.join(format!("snapshot-{:016x}", self.world.entropy.next_u64()));
        let file = TemporaryFile::new(disk.clone(), path);
        let lane =
            Lane::start(&*self.world.lanes, "snapshot-verify", (AttemptFiles::new(&disk, &self.paths, attempt), disk));
        let wanted = lane.call(move |(files, disk)| {
            // The sender may have missed the answer to an earlier transfer.
            if disk.exists(&files.database())? {
                return files.sync_names().map(|()| false);
            }
            files.remove_earlier()?;
            ensure_space(&**disk, &directory, size).map(|()| true)
        });
        match connection.with_keep_alives(wanted).await? {
            Ok(true) => connection.reply(Ok(answer(true))).await?,
            other => return Ok(other.map(answer).map_err(|error| error.to_string())),
        }
        let received = self.receive_file(connection, file.path().into(), Some(size), compressed).await?;
        let sealed = lane.call(move |(files, disk)| {
            received?;
            check::prepare(&**disk, file.path()).map_err(io::Error::other)?;
            files.seal(file.path())
        });
        Ok(connection.with_keep_alives(sealed).await?.map(|()| answer(false)).map_err(|error| error.to_string()))
    }
}
