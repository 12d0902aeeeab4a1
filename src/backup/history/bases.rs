//! Uploads the bases of the history: the first one of a line, and later ones.
//!
//! A base takes minutes, in which another node may come to lead. The old leader completes its base all the same. The new one can't
//! know whether it will, so it begins one too, and gives that up if the other one is there first.

use std::mem;
use std::time::Duration;

use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};

use super::archiver::{Archiver, FIRST_REST, Memory, Position, rest};
use super::beginning::{beginning, follows};
use super::lines::{self, Line};
use crate::failure::Failure;
use crate::publish::sweep;
use crate::publisher::QUORUM_TIMEOUT;
use rqlite_net::objects::{Bucket, Labels};
use rqlite_store::Error;
use rqlite_store::backup::Backup;
use rqlite_store::history::{Base, Progress};

/// Label of a base that tells which upload it comes from.
const UPLOAD: &str = "rqlite-upload";

/// How often an upload looks whether an earlier leader has completed its base.
const LOOK: Duration = Duration::from_secs(5);

/// How often a complete upload looks whether the cluster has a leader again.
const ELECTED: Duration = Duration::from_millis(100);

/// What a base is for.
enum Purpose<'a> {
    /// It begins a line.
    First(&'a Progress),
    /// It belongs to a line whose log goes on meanwhile.
    Later(&'a mut Position),
}

impl Archiver {
    /// Begins another line. `previous`: see [`Base::previous`].
    pub(super) async fn begin(
        &self,
        bucket: &dyn Bucket,
        progress: &Progress,
        previous: (String, u64),
        memory: &mut Memory,
    ) -> Result<Position, Failure> {
        let (name, base) = match self.first_base(bucket, progress).await {
            Some(found) => found,
            None => self.upload_first(bucket, progress, previous, memory).await?,
        };
        // The name is known only now, so every copy of this node's disk that goes on with this line has its base too.
        self.store.set_archived(Some(name.clone()), base.index).await?;
        let directory = lines::directory(&self.place, &progress.cluster_id, &name);
        tracing::info!("every moment from now on can be restored from {directory}");
        self.world.chaos.reached("history: line begun");
        let at = self.behind(name, directory, &base);
        Ok(Position { base: (base.index, at.compared), ..at })
    }

    /// Uploads the whole database to a new line. Returns the name of that.
    async fn upload_first(
        &self,
        bucket: &dyn Bucket,
        progress: &Progress,
        previous: (String, u64),
        memory: &mut Memory,
    ) -> Result<(String, Base), Failure> {
        let began = Instant::now();
        if began < memory.line_after {
            return Err(Failure::Early);
        }
        // The base of an earlier leader needs the log behind it. But the log must not grow for ever while uploads fail.
        let keeps_log = !mem::replace(&mut memory.has_tried, true) && may_follow(progress);
        let archived = if keeps_log { progress.archived } else { progress.changed.max(progress.engine_since) };
        let progress = Progress { line: beginning(&previous), archived, ..progress.clone() };
        self.store.set_archived(Some(progress.line.clone()), archived).await?;
        let (mut base, backup) = self.store.base(QUORUM_TIMEOUT).await?;
        base.previous = previous;
        let name = self.name_after(base.index).await.unwrap_or_else(|| format!("{:016x}", self.store.random()));
        let directory = lines::directory(&self.place, &progress.cluster_id, &name);
        let uploaded = self.upload_base(bucket, &directory, &base, backup, Purpose::First(&progress)).await;
        uploaded.inspect_err(|_| memory.line_after = rest(began, FIRST_REST))?;
        Ok((name, base))
    }

    /// Returns the name for a line whose first base ends with the entry at `index`. Each command has a random seed, so only a cluster with
    /// the same log up to there gets the same name. `None`: the entry has no command, or isn't in the log.
    async fn name_after(&self, index: u64) -> Option<String> {
        let last = self.store.entries_before(index + 1).await.ok()?.pop().filter(|entry| entry.index == index)?;
        // The seed is near the beginning, and a large command is cut off.
        let beginning = last.command.as_deref()?.chunks(64).next()?;
        let digest = Sha256::new().chain_update(index.to_be_bytes()).chain_update(beginning).finalize();
        Some(format!("{:016x}", u64::from_be_bytes(*digest.first_chunk()?)))
    }

    /// Looks for a first base that is complete, but whose line the cluster doesn't know. Returns the name of the line too.
    async fn first_base(&self, bucket: &dyn Bucket, progress: &Progress) -> Option<(String, Base)> {
        if !may_follow(progress) {
            return None;
        }
        // If the store fails, another base does no harm.
        let all = lines::lines(bucket, &format!("{}{}/", lines::root(&self.place), progress.cluster_id)).await.ok()?;
        let applied = self.store.applied_end().next;
        for line in all {
            if let [(index, object)] = &line.bases[..]
                && (progress.archived..applied).contains(index)
                && self.name_after(*index).await.as_ref() == Some(&line.name)
                && let base = lines::describe(bucket, &object.name).await.ok()?
                && base.fits(progress)
                // A copy of this cluster may have gone on with it.
                && line.newest_packs(bucket).await.ok()?.is_empty()
            {
                return Some((line.name, base));
            }
        }
        None
    }

    /// Uploads the whole database as it is now. Returns false if the line has ended meanwhile.
    pub(super) async fn add_base(&self, bucket: &dyn Bucket, at: &mut Position) -> Result<bool, Failure> {
        let (mut base, backup) = self.store.base(QUORUM_TIMEOUT).await?;
        if base.line != at.line || base.engine_since > at.base.0 {
            return Ok(false);
        }
        // The file must belong to the line, so the line has to reach it first. A cluster from a copy of this disk may have
        // gone on with the line. Then this upload fails, because the name of the pack is taken.
        let behind = self.store.set_archived(None, at.next - 1).await?;
        self.upload_log(bucket, at, behind).await?;
        (base.previous, base.latest) = (at.previous.clone(), base.latest.max(mem::take(&mut at.latest)));
        self.upload_base(bucket, &at.directory.clone(), &base, backup, Purpose::Later(at)).await?;
        (at.base, at.applying) = ((base.index, self.world.clock.unix_now()), self.applying());
        Ok(true)
    }

    /// Uploads a database.
    ///
    /// Errors: [`Failure::Early`] if it isn't needed any more. The next turn finds the one that is there.
    async fn upload_base(
        &self,
        bucket: &dyn Bucket,
        directory: &str,
        base: &Base,
        mut backup: Backup,
        mut purpose: Purpose<'_>,
    ) -> Result<(), Failure> {
        // A crash may have left a part of a base, also of one that was to begin a line.
        let all = directory.trim_end_matches('/').rsplit_once('/').map_or(directory, |(all, _)| all);
        sweep(bucket, &format!("{all}/"), self.world.clock.unix_now()).await;
        let name = lines::base_name(directory, base.index);
        let labels = Labels::from([(UPLOAD.into(), format!("{:016x}", self.world.entropy.next_u64()))]);
        let mut upload = self.create(bucket, &name, labels, self.store.db_size().await).await?;
        let written = async {
            let (mut logged, mut looked) = (Instant::now(), Instant::now());
            upload.push(lines::head(base)).await?;
            while let Some(piece) = backup.next().await? {
                upload.push(piece).await?;
                if looked.elapsed() >= LOOK {
                    self.check_wanted(bucket, base, &purpose).await?;
                    looked = Instant::now();
                }
                if let Purpose::Later(at) = &mut purpose
                    && logged.elapsed() >= self.own.settings.every
                {
                    match self.upload_log_beside(bucket, at).await {
                        // That is up to the next leader.
                        Err(Failure::Node(Error::LeaderNotFound | Error::QuorumLost | Error::LeadershipLost)) => {}
                        // The base may have taken hours so far, and doesn't depend on this pack.
                        Err(Failure::Store(error)) => {
                            self.report(&error.to_string());
                            self.pass_arrived(bucket, at).await?;
                        }
                        uploaded => uploaded?,
                    }
                    logged = Instant::now();
                }
            }
            self.wait_for_leader().await?;
            if self.has_left(base) { Err(Failure::Early) } else { Ok(()) }
        };
        let written = written.await;
        upload.finish(written).await
    }

    /// Uploads the entries that are new, while a base is on its way.
    async fn upload_log_beside(&self, bucket: &dyn Bucket, at: &mut Position) -> Result<(), Failure> {
        if !self.store.is_leader() {
            return Err(Error::LeaderNotFound.into());
        }
        let now = self.world.clock.unix_now();
        let progress = self.store.archive_progress(QUORUM_TIMEOUT).await?;
        if progress.line == at.line && progress.engine_since <= at.base.0 {
            self.upload_log(bucket, at, progress.changed).await?;
            self.show_complete(at, now);
            self.standing().error = None;
        }
        Ok(())
    }

    /// Fails if `base` isn't needed any more.
    async fn check_wanted(&self, bucket: &dyn Bucket, base: &Base, purpose: &Purpose<'_>) -> Result<(), Failure> {
        let is_overtaken = match purpose {
            Purpose::First(progress) => self.first_base(bucket, progress).await.is_some(),
            Purpose::Later(at) => {
                let line = Line::open(bucket, &at.directory).await;
                line.is_ok_and(|line| line.bases.last().is_some_and(|(newest, _)| *newest > at.base.0))
            }
        };
        if is_overtaken || self.has_left(base) { Err(Failure::Early) } else { Ok(()) }
    }

    /// Whether the cluster has gone on with another line since `base` was made.
    fn has_left(&self, base: &Base) -> bool {
        self.store.applied_end().line != base.line
    }

    /// Waits until this node leads, or follows a leader. A node that is cut off can't know which line its cluster has.
    async fn wait_for_leader(&self) -> Result<(), Failure> {
        let began = Instant::now();
        while self.store.leader().is_none() {
            if began.elapsed() >= QUORUM_TIMEOUT {
                return Err(Error::LeaderNotFound.into());
            }
            sleep(ELECTED).await;
        }
        Ok(())
    }
}

/// Whether an earlier attempt has begun a line that this one could go on with.
fn may_follow(progress: &Progress) -> bool {
    follows(&progress.line).is_some() && progress.archived >= progress.engine_since
}
