//! Finds out where a leader goes on with the history: behind the end of the line if the cluster's log has the last entry there, and
//! otherwise in another line.

use std::time::Duration;

use futures::StreamExt;

use super::archiver::{Archiver, Memory, Position};
use super::beginning::follows;
use super::lines::{self, Line, Numbered, Pack};
use crate::failure::Failure;
use crate::fetch;
use rqlite_net::objects::{Bucket, Error, Listed};
use rqlite_store::history::{Base, Progress};

/// Returns a number for the pack that begins at `first`, if the one before it has none. It is far from the numbers of all others, so
/// nobody counts from those to this one.
fn first_number(first: u64) -> u64 {
    first.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl Archiver {
    /// Finds out where the line ends, or begins another one.
    pub(super) async fn find(
        &self,
        bucket: &dyn Bucket,
        progress: &Progress,
        memory: &mut Memory,
    ) -> Result<Position, Failure> {
        let Progress { cluster_id, line, archived, .. } = progress;
        if let Some(previous) = follows(line) {
            return self.begin(bucket, progress, previous, memory).await;
        }
        if !line.is_empty() {
            let directory = lines::directory(&self.place, cluster_id, line);
            let found = Line::open(bucket, &directory).await?;
            let why = match self.go_on(bucket, &found, progress).await {
                Err(Failure::Read(fetch::Error::Damaged(why))) => why,
                position => match position? {
                    Some(position) => return Ok(position),
                    None => "this node's log doesn't follow on it".into(),
                },
            };
            tracing::warn!(
                "the history can't go on with line {line}, which ends at log entry {archived} or later, and begins another one: \
                 {why}. What was written in between can't be restored"
            );
        }
        self.begin(bucket, progress, (line.clone(), *archived), memory).await
    }

    /// Returns the position right behind the newest base of a line.
    pub(super) fn behind(&self, line: String, directory: String, base: &Base) -> Position {
        Position {
            line,
            directory,
            next: base.index + 1,
            time: base.time,
            latest: base.time,
            previous: base.previous.clone(),
            base: (base.index, base.time),
            applying: self.applying(),
            compared: self.world.clock.unix_now(),
            pack: None,
            number: first_number(base.index + 1),
        }
    }

    /// Returns where this node goes on with the line, if the log does.
    async fn go_on(&self, bucket: &dyn Bucket, found: &Line, progress: &Progress) -> Result<Option<Position>, Failure> {
        let Some((_, newest)) = found.bases.last() else { return Ok(None) };
        let base = lines::describe(bucket, &newest.name).await?;
        let mut at = self.behind(found.name.clone(), found.directory.clone(), &base);
        let packs = found.newest_packs(bucket).await?;
        let is_ours = match packs.is_empty() {
            true => self.store.has_entry(base.term, base.index).await,
            false => self.move_behind(bucket, &packs, &mut at).await?,
        };
        if let Some((_, pack)) = packs.last() {
            let number = lines::number(bucket, &pack.name).await?;
            at.number = number.map_or(first_number(at.next), |number| number.wrapping_add(1));
        }
        Ok(if is_ours && !has_applied(bucket, found, &progress.skipped).await? { Some(at) } else { None })
    }

    /// Moves `at` behind the pack whose upload has just failed, if only the answer was lost. Fails if that pack has another history.
    pub(super) async fn pass_arrived(&self, bucket: &dyn Bucket, at: &mut Position) -> Result<(), Failure> {
        let name = lines::pack_name(&at.directory, at.next);
        let Some(found) = bucket.look(&name).await? else { return Ok(()) };
        let pack = (at.next, Listed { name, size: found.size, written: Duration::ZERO });
        at.number = at.number.wrapping_add(1);
        if self.move_behind(bucket, &[pack], at).await? { Ok(()) } else { Err(Error::Changed.into()) }
    }

    /// Moves `at` from the newest base behind the last one of `packs`. Returns whether the log has the last entry there.
    async fn move_behind(&self, bucket: &dyn Bucket, packs: &[Numbered], at: &mut Position) -> Result<bool, Failure> {
        // If the clock was put back since the newest base, any pack since then may have the latest time.
        let first = if self.world.clock.unix_now() < at.time { 0 } else { packs.len() - 1 };
        let mut last = None;
        for (first, pack) in &packs[first..] {
            at.pack = Some(*first);
            let mut pack = Pack::open(bucket, &pack.name).await?;
            while let Some(entry) = pack.next().await? {
                at.latest = at.latest.max(entry.time().unwrap_or_default());
                last = Some(entry);
            }
        }
        let Some(last) = last else { return Ok(false) };
        (at.next, at.time) = (last.index + 1, last.time().unwrap_or(at.time));
        let ours = self.store.archived(last.index, last.index).await.next().await;
        Ok(ours.is_some_and(|ours| ours.is_ok_and(|ours| ours == last)))
    }
}

/// Whether the line has one of these entries as applied. They were skipped later, so the database lacks them now.
async fn has_applied(bucket: &dyn Bucket, line: &Line, skipped: &[u64]) -> Result<bool, Failure> {
    for &index in skipped {
        let Some(pack) = lines::pack_at(&mut line.packs(bucket, index), index).await? else { continue };
        let mut pack = Pack::open(bucket, &pack.name).await?;
        while let Some(entry) = pack.next().await? {
            if entry.index == index && entry.command.is_some() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
