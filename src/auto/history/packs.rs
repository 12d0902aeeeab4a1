//! Uploads packs and bases of the history.

use std::io::{self, Write};
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::StreamExt;
use tokio::time::Instant;

use super::archiver::{Archiver, PACK};
use super::lines;
use super::position::Position;
use crate::auto::publish::{Publishing, sweep};
use crate::auto::publisher::{Failure, QUORUM_TIMEOUT};
use crate::objects::{self, Bucket, Labels};
use crate::store::backup::Backup;
use crate::store::history::{Archived, Base};
use crate::world::Lane;

/// Bytes that are sent at once.
const PIECE: usize = 256 << 10;

/// The cluster is told how far the archive has got after this many packs, and at the end. Until then, it keeps the log.
const PACKS: u32 = 16;

/// Label of a base that tells which upload it comes from.
const UPLOAD: &str = "rqlite-upload";

impl Archiver {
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
        self.upload_base(bucket, &at.directory.clone(), &base, backup, Some(at)).await?;
        (at.base, at.applying) = ((base.index, self.world.clock.unix_now()), self.applying());
        Ok(true)
    }

    /// Uploads the entries up to `upto`, which has a command, and tells the cluster.
    pub(super) async fn upload_log(&self, bucket: &dyn Bucket, at: &mut Position, upto: u64) -> Result<(), Failure> {
        let mut packs = 0;
        while at.next <= upto {
            let (last, latest) = self.upload_pack(bucket, at, upto).await?;
            at.pack = Some(at.next);
            (at.next, at.time, at.latest) = (last.index + 1, last.time().unwrap_or(at.time), at.latest.max(latest));
            packs += 1;
            if packs % PACKS == 0 || at.next > upto {
                self.store.set_archived(None, at.next - 1).await?;
            }
        }
        Ok(())
    }

    /// Uploads as many entries as fit into a pack. Returns the last one, and the latest time of any.
    async fn upload_pack(
        &self,
        bucket: &dyn Bucket,
        at: &Position,
        upto: u64,
    ) -> Result<(Archived, Duration), Failure> {
        let name = lines::pack_name(&at.directory, at.next);
        let mut entries = self.store.archived(at.next, upto).await;
        let mut upload = self.create(bucket, &name, Labels::new(), PACK as u64).await?;
        let lane = Lane::start(&*self.world.lanes, "archive", GzEncoder::new(Vec::new(), Compression::fast()));
        let written = async {
            let (mut buffer, mut bytes, mut last, mut latest) = (Vec::new(), 0, None, Duration::ZERO);
            // Every command has a random seed. So if the last entry of a pack has one, no other history has the same entry.
            let mut is_complete = false;
            while !is_complete && let Some(entry) = entries.next().await {
                let entry = entry?;
                let (head, command) =
                    (entry.head(self.store.outcome(entry.index)), entry.command.as_deref().unwrap_or_default());
                for piece in [&head[..]].into_iter().chain(command.chunks(PIECE)) {
                    buffer.extend_from_slice(piece);
                    bytes += piece.len();
                    if buffer.len() >= PIECE {
                        let buffer = mem::take(&mut buffer);
                        upload.push(lane.call(move |gzip| compress(gzip, &buffer)).await?).await?;
                    }
                }
                is_complete = entry.command.is_some() && bytes >= PACK;
                latest = latest.max(entry.time().unwrap_or_default());
                last = Some(entry);
            }
            let rest = lane.call(move |gzip| {
                gzip.write_all(&buffer)?;
                gzip.try_finish()?;
                compress(gzip, &[])
            });
            upload.push(rest.await?).await?;
            self.confirm_leadership().await?;
            let missing = || io::Error::other(format!("log entry {} isn't there any more", at.next));
            Ok::<_, Failure>((last.ok_or_else(missing)?, latest))
        };
        let written = written.await;
        upload.finish(written).await
    }

    /// Uploads a database. Meanwhile, the log of the line `at` goes on.
    pub(super) async fn upload_base(
        &self,
        bucket: &dyn Bucket,
        directory: &str,
        base: &Base,
        mut backup: Backup,
        mut at: Option<&mut Position>,
    ) -> Result<(), Failure> {
        // A crash may have left a part of a base, also of one that was to begin a line.
        let all = directory.trim_end_matches('/').rsplit_once('/').map_or(directory, |(all, _)| all);
        sweep(bucket, &format!("{all}/"), self.world.clock.unix_now()).await;
        let name = lines::base_name(directory, base.index);
        let labels = Labels::from([(UPLOAD.into(), format!("{:016x}", self.world.entropy.next_u64()))]);
        let mut upload = self.create(bucket, &name, labels, self.store.db_size().await).await?;
        let written = async {
            let mut logged = Instant::now();
            upload.push(lines::head(base)).await?;
            while let Some(piece) = backup.next().await? {
                upload.push(piece).await?;
                if let Some(at) = at.as_deref_mut()
                    && logged.elapsed() >= self.own.settings.every
                    && let now = self.world.clock.unix_now()
                    && let progress = self.store.archive_progress(QUORUM_TIMEOUT).await?
                    && progress.line == at.line
                    && progress.engine_since <= at.base.0
                {
                    self.upload_log(bucket, at, progress.changed).await?;
                    self.show_complete(at, now);
                    logged = Instant::now();
                }
            }
            self.confirm_leadership().await
        };
        let written = written.await;
        upload.finish(written).await
    }

    /// Begins to write an object that must not exist yet.
    async fn create<'a>(
        &self,
        bucket: &'a dyn Bucket,
        name: &str,
        labels: Labels,
        size: u64,
    ) -> Result<Publishing<'a>, Failure> {
        if bucket.look(name).await?.is_some() {
            return Err(objects::Error::Changed.into());
        }
        Ok(Publishing::begin(bucket, name, labels, None, self.abilities(), size).await?)
    }

    /// Fails if another node leads by now.
    async fn confirm_leadership(&self) -> Result<(), Failure> {
        Ok(self.store.archive_progress(QUORUM_TIMEOUT).await.map(drop)?)
    }
}

/// Compresses `bytes`, and returns what that adds to the output.
fn compress(gzip: &mut GzEncoder<Vec<u8>>, bytes: &[u8]) -> io::Result<Bytes> {
    gzip.write_all(bytes)?;
    Ok(Bytes::from(mem::take(gzip.get_mut())))
}
