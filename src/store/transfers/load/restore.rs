//! Makes a recovered file the first database of a cluster, without sending it through the log.
//!
//! ```text
//! begin an attempt ─► the caller downloads ─► seal ─► send to all members ─► most voters have it ─► entry `Restore`
//! ```
//!
//! Any later leader is elected by a voter that has the file, so the entry is as safe as if the file were in the log.
//! [`rqlite_raft::restoring`] says what becomes of the files of an attempt that is interrupted.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use super::{Loads, refusal};
use crate::members::Member;
use crate::origin::Origin;
use crate::statements::proposer::Sender;
use crate::{Error, Store};
use rqlite_base::progress::Meter;
use rqlite_base::world::Lane;
use rqlite_db::check;
use rqlite_db::command::{Barrier, Kind, Limits, Restore};
use rqlite_db::pin::Pins;
use rqlite_raft::consensus::Proposed;
use rqlite_raft::machine::{Refusal, Response};
use rqlite_raft::restoring::AttemptFiles;
use rqlite_raft::target::Target;

/// A smaller file is checked first whatever its provenance, because that takes no time worth saving.
const QUICKLY_CHECKED_BYTES: u64 = 8 << 20;

/// Once most voters have the file, the other members get this long, and as long again as the attempt has taken.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// How often a transfer looks at its progress, and the pause before it is tried again.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What is known about a recovered file. That decides how much of it is checked before the cluster is ready. The
/// [rest follows](crate::upkeep::recovery_check) in the background.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provenance {
    /// Another program has made it.
    Foreign,
    /// A hash shows that it is what one of our nodes has backed up, perhaps with another SQLite.
    Intact,
    /// The same, and that node had this SQLite.
    SameSqlite,
}

/// One attempt of a leader at a recovery.
pub struct Attempt {
    store: Store,
    loads: Loads,
    lane: Lane<AttemptFiles>,
    files: AttemptFiles,
    term: u64,
    began: Instant,
}

impl Attempt {
    /// Errors: [`Error::Changed`] if something was written.
    pub async fn begin(store: &Store) -> Result<Self, Error> {
        let loads = store.loads();
        let term = loads.leadership.term();
        let sender = Sender { term: Some(term), ..Sender::default() };
        let number = loads.proposer.propose_for(sender, Kind::Barrier(Barrier {}), Limits::default()).await?.index;
        if store.consistency().was_written() {
            return Err(Error::Changed);
        }
        let files = AttemptFiles::new(&loads.core.world.disk, &loads.core.paths, number);
        let lane = Lane::start(&*loads.core.world.lanes, "boot", files.clone());
        Ok(Self { store: store.clone(), loads, lane, files, term, began: Instant::now() })
    }

    /// The first [changes](rqlite_db::past::Changes) after the recovery are those since this number.
    pub fn number(&self) -> u64 {
        self.files.number
    }

    /// Returns the directory for a download. It has what is left of earlier ones, as [`super::DOWNLOAD`].
    pub async fn directory(&self) -> io::Result<PathBuf> {
        self.lane.call(|files| files.salvage().map(|()| files.directory())).await
    }

    /// Tells operators what the recovery is doing.
    pub fn report(&self, progress: &str) {
        if self.store.consistency().note_recovery(progress) {
            tracing::info!("recovery (auto-restore): {progress}");
        }
    }

    pub fn report_failure(&self, failure: &str) {
        self.store.consistency().note_recovery(failure);
        tracing::warn!("recovery (auto-restore): {failure}");
    }

    /// Whether another leader has come further, so that this attempt only takes space.
    pub fn is_overtaken(&self) -> bool {
        self.loads.core.raft.offered_attempt.load(Ordering::Relaxed) > self.number()
            || self.store.consistency().was_written()
            || self.store.awaits_database() && !self.store.damage().is_damaged()
    }

    /// Removes the files. The outcome of [`Attempt::install`] must not be unknown.
    pub async fn give_up(&self) {
        self.lane.call(|files| files.remove()).await;
    }

    /// Makes the file at `path` the database of the cluster, which remembers `origin`.
    ///
    /// Errors: [`Error::Changed`] if something was written; [`Error::LoadUnknown`] if the entry may still be committed.
    pub fn install<'a>(
        &'a self,
        path: &'a Path,
        provenance: Provenance,
        origin: &'a Origin,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let size = self.seal(path, provenance).await?;
            let mut holders = BTreeSet::from([self.store.id().to_string()]);
            loop {
                self.send_to_others(&mut holders, size).await?;
                if self.are_most_voters(&holders) {
                    return self.commit(Restore { attempt: self.number(), size, origin: origin.to_string() }).await;
                }
                sleep(POLL_INTERVAL).await;
            }
        })
    }

    /// Checks the file as far as that is necessary, and makes it durable. Returns its size.
    async fn seal(&self, path: &Path, provenance: Provenance) -> Result<u64, Error> {
        let Loads { core, uploads, .. } = &self.loads;
        let world = &core.world;
        let failed = Error::io("preparing the recovered database");
        let is_small = world.disk.stat(path).map_err(failed)?.size < QUICKLY_CHECKED_BYTES
            && !world.chaos.should_inject("recovery without a check");
        if provenance == Provenance::Foreign || is_small {
            self.report("checking the file");
            uploads.check_and_rebuild(path, ()).await?;
        } else if provenance == Provenance::Intact {
            uploads.rebuild_intact(path).await?;
        }
        let (disk, path) = (world.disk.clone(), path.to_path_buf());
        let sealed = self.lane.call(move |files| {
            check::prepare(&*disk, &path).map_err(io::Error::other)?;
            files.seal(&path)?;
            Ok(disk.stat(&files.database())?.size)
        });
        sealed.await.map_err(failed)
    }

    fn are_most_voters(&self, holders: &BTreeSet<String>) -> bool {
        let voters = self.loads.members.list().into_iter().filter(|member| member.is_voter);
        voters.clone().filter(|voter| holders.contains(&voter.id)).count() * 2 > voters.count()
    }

    /// Sends the file to all members that aren't `holders` yet, side by side.
    async fn send_to_others(&self, holders: &mut BTreeSet<String>, size: u64) -> Result<(), Error> {
        let Loads { core, members, leadership, .. } = &self.loads;
        let (world, raft) = (&core.world, &core.raft);
        let mut pins = Vec::new();
        let mut sending = FuturesUnordered::new();
        for Member { id, node, .. } in members.list().into_iter().filter(|member| !holders.contains(&member.id)) {
            let disk = world.disk.clone();
            let pin = self.lane.call(move |files| Pins::default().take(&files.database(), disk.sqlite_vfs())).await?;
            pins.push(pin.clone());
            sending.push(async move {
                let target = Target { id: id.as_str().into(), instance: node.instance };
                (
                    id,
                    raft.network
                        .snapshots
                        .send_recovered(&members.client, &target, &node.raft_addr, self.number(), pin)
                        .await,
                )
            });
        }
        let mut meter = Meter::of_bytes("sending the other nodes", size);
        let mut deadline = None;
        let mut failures = BTreeSet::new();
        while !sending.is_empty() && deadline.is_none_or(|deadline| Instant::now() < deadline) {
            match timeout(POLL_INTERVAL, sending.next()).await.unwrap_or(None) {
                Some((id, Ok(()))) => _ = holders.insert(id),
                Some((id, Err(error))) => _ = failures.insert(format!("node {id} can't take the database: {error}")),
                None => {
                    meter.note(pins.iter().map(|pin| pin.first_needed()).max().unwrap_or(0), |line| self.report(line))
                }
            }
            if leadership.term() != self.term {
                return Err(Error::LeaderNotFound);
            }
            if self.are_most_voters(holders) {
                deadline.get_or_insert(Instant::now() + GRACE_PERIOD + self.began.elapsed());
            }
        }
        if !failures.is_empty() {
            self.report(&Vec::from_iter(failures).join("; "));
        }
        Ok(())
    }

    async fn commit(&self, restore: Restore) -> Result<(), Error> {
        let sender = Sender { term: Some(self.term), ..Sender::default() };
        match self.loads.proposer.propose_for(sender, Kind::Restore(restore), Limits::default()).await {
            Ok(Proposed { response: Response::Done, .. }) => {
                self.loads.core.readers.close_stale();
                self.loads.archive.wake();
                // The log is purged only when a node joins, so that members with the file needn't get a snapshot.
                Ok(())
            }
            Ok(Proposed { response: Response::Refused(Refusal::Changed), .. }) => Err(Error::Changed),
            Ok(Proposed { response, .. }) => Err(Error::LoadUnknown(refusal(&response))),
            Err(error) => Err(Error::LoadUnknown(error.to_string())),
        }
    }
}
