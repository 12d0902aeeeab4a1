//! Uploads the log segments.
//!
//! A request can arrive long after it was sent. If the object store ignores conditions, the segment of an earlier leader
//! then replaces that of its successor. The leaders therefore agree where each segment ends before they send it, so that
//! both have the same entries.

use std::io::{self, Write};
use std::mem;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use flate2::write::GzEncoder;
use futures::StreamExt;

use super::archiver::{Archiver, SEGMENT_BYTES, TimelineCursor, place_of};
use super::position::first_number;
use crate::access::pending_object::PendingObject;
use crate::archive::timelines;
use crate::leader::publisher_status::QUORUM_TIMEOUT;
use crate::leader::round_error::RoundError;
use rqlite_base::world::{Lane, UnixTime};
use rqlite_db::command::{ends_segment, is_archived_as_base};
use rqlite_objects::{self as objects, Bucket, Labels};
use rqlite_store::archive::Archived;
use rqlite_store::points::EntryId;

/// Bytes that are sent at once.
const CHUNK_BYTES: usize = 256 << 10;

/// What an entry counts towards [`SEGMENT_BYTES`] beside its command. The real size of its head differs between nodes.
const HEAD_BYTES: usize = 16;

/// The cluster records the archive's progress after this many segments, and at the end. The nodes keep the uploaded
/// entries in their logs until then.
const SEGMENTS_PER_REPORT: u32 = 16;

impl Archiver {
    /// Uploads the entries up to `upto`, which has a command, and records the progress in the cluster.
    /// Stops before a load whose [base backup](is_archived_as_base) is missing, which leaves `at` short of `upto`.
    /// `asked_at` is a time at which there was no later write yet.
    pub(crate) async fn upload_log(
        &self,
        bucket: &dyn Bucket,
        at: &mut TimelineCursor,
        upto: u64,
        asked_at: Option<UnixTime>,
    ) -> Result<(), RoundError> {
        let mut segments = 0;
        let place = place_of(&at.timeline)?;
        while at.next <= upto {
            if self.is_load_of_base(at.next).await? {
                if at.base.index < at.next {
                    break;
                }
                // The break in the numbers makes the search for gaps read this segment.
                at.number = first_number(at.next);
            }
            let end = self.agree_on_end(at, upto).await?;
            self.recorder.announce(&place, upto.max(end)).await?;
            let end = self.end_of_stop(at).await?.map_or(end, |stop| stop.min(end));
            let (last, latest) = self.upload_segment(bucket, at, end).await?;
            at.segment = Some(at.next);
            at.number = at.number.wrapping_add(1);
            at.next = last.index + 1;
            at.time = last.time().unwrap_or(at.time);
            at.latest = at.latest.max(latest);
            self.recorder.confirm(&place, EntryId { term: last.term, index: last.index }).await;
            segments += 1;
            if segments % SEGMENTS_PER_REPORT == 0 || at.next > upto {
                let saved = if at.next > upto { asked_at.unwrap_or(at.time) } else { at.time };
                self.store.archive().set_archived(None, at.next - 1, Some(saved)).await?;
            }
        }
        Ok(())
    }

    /// Returns the entry with which the next segment ends at the latest. It may lie before or after `upto`.
    async fn agree_on_end(&self, at: &TimelineCursor, upto: u64) -> Result<u64, RoundError> {
        let archive = self.store.archive();
        if self.is_known_to_be_conditional() {
            return Ok(upto);
        }
        if archive.is_alone() {
            return self.record_stop().await.map(|()| upto);
        }
        let mut end = self.job.segment_end.load(Ordering::Relaxed);
        if end < at.next {
            end = self.end_segment(at).await?;
        }
        // A switch of SQLite ends the timeline.
        let switch = self.store.observed().applied.fingerprint_since;
        Ok(if switch >= at.next { end.min(switch) } else { end })
    }

    /// Says in the record that this leader stops, and which writes it has.
    pub(crate) async fn record_stop(&self) -> Result<(), RoundError> {
        let end = self.store.archive().last_change_id();
        self.recorder.update(&|record, leader| Ok(record.note_stop(leader, self.store.id(), end))).await.map(drop)
    }

    fn is_known_to_be_conditional(&self) -> bool {
        let is_tested = self.health().capabilities.is_some();
        is_tested && self.capabilities().is_conditional && self.health().enforces_conditions != Some(false)
    }

    /// Commits an entry that no segment goes beyond, and returns its index.
    pub(super) async fn end_segment(&self, at: &TimelineCursor) -> Result<u64, RoundError> {
        let end = self.store.archive().end_segment(at.next - 1).await?;
        self.job.segment_end.store(end, Ordering::Relaxed);
        Ok(end)
    }

    /// Returns where the last segment of a stopping leader ends, if that lies ahead. Without a quorum, that leader could
    /// say so only in the record.
    async fn end_of_stop(&self, at: &TimelineCursor) -> io::Result<Option<u64>> {
        let stop = self.recorder.view().and_then(|view| Some(view.record.stops.get(&view.leader.cluster)?.end));
        let Some(end) = stop.filter(|end| end.index >= at.next) else { return Ok(None) };
        Ok(self.store.archive().has_entry(end.term, end.index).await?.then_some(end.index))
    }

    async fn is_load_of_base(&self, index: u64) -> io::Result<bool> {
        let entry = self.store.archive().archived(index, index).await.next().await.transpose()?;
        Ok(entry.and_then(|entry| entry.command).is_some_and(|command| is_archived_as_base(&command)))
    }

    /// Uploads as many entries as fit into a segment. Returns the last one, and the latest time of any.
    async fn upload_segment(
        &self,
        bucket: &dyn Bucket,
        at: &TimelineCursor,
        upto: u64,
    ) -> Result<(Archived, UnixTime), RoundError> {
        let name = timelines::segment_name(&at.directory, at.next);
        let mut digest = self.store.archive().digest_from(upto);
        let mut entries = self.store.archive().archived(at.next, upto).await;
        let mut upload = self.create(bucket, &name, SEGMENT_BYTES as u64).await?;
        let lane = Lane::start(&*self.world.lanes, "archive", timelines::segment_encoder(at.number));
        let written = async {
            let mut buffer = Vec::new();
            let mut bytes = 0;
            let mut last = None;
            let mut latest = UnixTime::EPOCH;
            // A segment ends only after an entry with a command. Every command has a random seed, so no other log has
            // the same last entry, and a new leader can recognise its own timeline by it.
            let mut is_complete = false;
            while !is_complete && let Some(entry) = entries.next().await {
                let entry = entry?;
                if entry.index > at.next && entry.command.as_ref().is_some_and(is_archived_as_base) {
                    break;
                }
                let head = entry.head_with(self.store.log().outcome(entry.index), digest.take());
                let command = entry.command.as_deref().unwrap_or_default();
                for piece in [&head[..]].into_iter().chain(command.chunks(CHUNK_BYTES)) {
                    buffer.extend_from_slice(piece);
                    if buffer.len() >= CHUNK_BYTES {
                        let buffer = mem::take(&mut buffer);
                        upload.push(lane.call(move |gzip| compress(gzip, &buffer)).await?).await?;
                    }
                }
                bytes += HEAD_BYTES + command.len();
                is_complete = entry.command.as_ref().is_some_and(|it| bytes >= SEGMENT_BYTES || ends_segment(it));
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
            Ok::<_, RoundError>((last.ok_or_else(missing)?, latest))
        };
        let written = written.await;
        upload.finish(written).await
    }

    /// Begins to write an object that must not exist yet.
    pub(crate) async fn create<'a>(
        &self,
        bucket: &'a dyn Bucket,
        name: &str,
        size: u64,
    ) -> Result<PendingObject<'a>, RoundError> {
        if bucket.head(name).await?.is_some() {
            return Err(objects::Error::Changed.into());
        }
        Ok(PendingObject::begin(bucket, name, Labels::new(), None, self.capabilities(), size).await?)
    }

    /// Fails if another node leads by now.
    ///
    /// Asking a quorum takes up to two round trips, by which the segment would be late. A valid read lease gives the
    /// same answer at once, unless the machine was suspended and its clock has stood still. Even then, this segment
    /// can't take the place of a different one.
    async fn confirm_leadership(&self) -> Result<(), RoundError> {
        if self.store.leadership().has_read_lease() {
            return Ok(());
        }
        Ok(self.store.archive().archive_progress(QUORUM_TIMEOUT).await.map(drop)?)
    }
}

/// Compresses `bytes`, and returns what that adds to the output.
fn compress(gzip: &mut GzEncoder<Vec<u8>>, bytes: &[u8]) -> io::Result<Bytes> {
    gzip.write_all(bytes)?;
    Ok(Bytes::from(mem::take(gzip.get_mut())))
}
