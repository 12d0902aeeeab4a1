//! Booting: replaces the whole database of a single node without sending it through the log.
//!
//! The file itself never goes through Raft. A log entry only names the file, and the node that received it swaps it in.
//! After that, replaying the log up to this entry no longer produces the database. The same atomic replacement of
//! `db.state` that swaps the database therefore also marks that log as discarded, and the log is purged before the
//! client gets its answer. A node that joins later gets a snapshot, and never the old entries
//! (`docs/design/hazards.md#h12`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use tokio::sync::OwnedSemaphorePermit;

use super::{Loads, refusal};
use crate::transfers::upload::{BodyKind, Copies, HEADER, body_kind};
use crate::{Error, draw_id};
use rqlite_base::world::{Lane, spawn};
use rqlite_db::check;
use rqlite_db::command::{Boot, Kind, LoadContent};
use rqlite_db::temporary::TemporaryFile;
use rqlite_raft::consensus::Proposed;
use rqlite_raft::load::Spool;
use rqlite_raft::machine::{Refusal, Response};

/// How long Raft may take to register the checkpoint after a boot, and how long to purge the log.
const PURGE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a boot waits until the archive has everything that was written before it.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(30);

impl Loads {
    /// Replaces the database with the file in `body`. `announced` is the length of the body, if known. `permit` is held
    /// until the work has ended, even if the client disconnects before that. Returns the warnings of the check.
    ///
    /// Errors: [`Error::TooShort`], [`Error::NotSqlite`], [`Error::NotLeader`], [`Error::NotSingleNode`],
    ///         [`Error::InvalidData`], in this order; nothing was changed.
    pub async fn boot<S, E>(
        self,
        mut body: S,
        announced: Option<u64>,
        permit: OwnedSemaphorePermit,
    ) -> Result<Vec<String>, Error>
    where
        S: Stream<Item = Result<Bytes, E>> + Unpin + Send,
        E: Send,
    {
        let mut head = Vec::new();
        while head.len() < HEADER {
            match body.next().await {
                Some(bytes) => head.extend_from_slice(&bytes.map_err(|_| Error::ClientGone)?),
                None => return Err(Error::TooShort),
            }
        }
        if body_kind(&head) == BodyKind::Text {
            return Err(Error::NotSqlite);
        }
        if !self.leadership.is_leader() {
            return Err(Error::NotLeader);
        }
        // This is checked again when the entry is applied. Checking it here saves a useless upload.
        if self.members.is_alone().await != Ok(true) {
            return Err(Error::NotSingleNode);
        }
        if body_kind(&head) == BodyKind::Gzip {
            return Err(Error::InvalidData("gzip-compressed, decompress it first".into()));
        }
        let file = self.core.temporaries.file("boot");
        let path = file.path().to_path_buf();
        let body = stream::iter([Ok(Bytes::from(head))]).chain(body);
        let received =
            self.uploads.receive(body, announced, Copies::One, path.clone()).await?.expect("the body has a header");
        assert_eq!(received.content, LoadContent::Database, "other content was refused above");
        let sha256 = received.sha256;
        let permit = Arc::new(permit);
        let warnings = self.uploads.check_and_rebuild(&path, permit.clone()).await?.warnings;

        // From here on the boot runs to its end, even if the client disconnects.
        let task = spawn(async move {
            let _permit = permit;
            self.swap(file, sha256).await.map(|()| warnings)
        });
        task.await.map_err(|_| Error::LoadUnknown("the node is stopping".into()))?
    }

    async fn swap(&self, file: TemporaryFile, sha256: String) -> Result<(), Error> {
        let lane = Lane::start(&*self.core.world.lanes, "boot", ());
        let disk = self.core.world.disk.clone();
        let path = file.path().to_path_buf();
        let prepared = lane.call(move |_| check::prepare(&*disk, &path)).await;
        prepared.map_err(Error::database("preparing the new database"))?;

        self.archive.wait_for_archive(ARCHIVE_TIMEOUT).await;
        let spool = self.core.world.entropy.next_u64();
        self.core.raft.machine.call(move |machine| machine.add_spool(Spool { id: spool, file })).await;
        let _no_joins = self.members.join_lock.lock().await;
        let boot = Kind::Boot(Boot { spool, incarnation: draw_id(&self.core.world), sha256 });
        let index = match self.propose(boot).await {
            Ok(Proposed { index, response: Response::Done }) => index,
            Ok(Proposed { response: Response::Refused(Refusal::LoadInProgress), .. }) => {
                return Err(Error::LoadAlreadyInProgress);
            }
            Ok(Proposed { response: Response::Refused(Refusal::NotSingleNode), .. }) => {
                return Err(Error::NotSingleNode);
            }
            Ok(Proposed { response, .. }) => return Err(Error::LoadUnknown(refusal(&response))),
            Err(error) => {
                self.core.raft.machine.call(move |machine| machine.forget_spool(spool)).await;
                return Err(error);
            }
        };
        tracing::info!("/boot replaced the database, at log entry {index}");
        self.core.readers.close_stale();
        // If the purge fails, the next start repeats it.
        let purged = self.core.raft.purge_before_boot(index, PURGE_TIMEOUT).await;
        purged.map_err(|error| Error::LoadUnknown(format!("database replaced, but the old log isn't purged: {error}")))
    }
}
