//! Reads the archive from its end to its beginning, for people who want to see what was written. Any node can do this whose settings
//! name the archive.

use std::collections::VecDeque;
use std::io::Write;
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use flate2::write::MultiGzDecoder;
use futures::{StreamExt, TryStreamExt};

use super::archiver::Archiver;
use super::lines::{self, Line, Numbered};
use crate::fetch::Error;
use rqlite_net::objects::{Bucket, Content, Listed, Place};
use rqlite_store::history::{Archived, Decoder};
use rqlite_store::writes::{Outcome, PIECE};

/// Number of packs whose names are remembered, so that not each one needs a new list.
const PACKS_MAX: usize = 256;

/// Bytes that are unpacked at once. They can become a thousand times as many.
const PACKED: usize = 4 << 10;

/// By how much the clocks of two leaders may differ. Entries that are a little out of order are found all the same.
pub const SKEW: Duration = Duration::from_secs(60);

/// The archive before an entry.
pub struct Past {
    bucket: Box<dyn Bucket>,
    place: Place,
    cluster_id: String,
    line: Line,
    /// Packs before this entry are still to come.
    end: u64,
    /// Only entries from before this time are wanted.
    until: Option<Duration>,
    /// The newest of them, oldest first.
    packs: VecDeque<Numbered>,
}

impl Past {
    /// Begins before the entry at `end` of the line `name`. May leave out what is from after `until`.
    pub async fn open(
        archiver: &Archiver,
        cluster_id: &str,
        name: &str,
        end: u64,
        until: Option<Duration>,
    ) -> Result<Self, Error> {
        let (bucket, place) = (archiver.bucket()?, archiver.place.clone());
        let line = Line::open(&*bucket, &lines::directory(&place, cluster_id, name)).await?;
        let packs = VecDeque::new();
        let mut past = Self { bucket, place, cluster_id: cluster_id.into(), line, end, until, packs };
        past.skip().await?;
        Ok(past)
    }

    /// Name of the line that the next entries belong to.
    pub fn line(&self) -> &str {
        &self.line.name
    }

    /// Everything from this entry on was returned.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Returns the pack before the last one, or `None` where the archive begins. The client may still not want all of it.
    pub async fn older(&mut self) -> Result<Option<Beginnings>, Error> {
        loop {
            if self.packs.is_empty() {
                self.list().await?;
            }
            if let Some((first, pack)) = self.packs.pop_back() {
                let end = mem::replace(&mut self.end, first);
                return Ok(Some(Beginnings::open(&*self.bucket, &pack, end).await?));
            }
            let Some((_, oldest)) = self.line.bases.first() else { return Ok(None) };
            let (name, last) = lines::describe(&*self.bucket, &oldest.name).await?.previous;
            if name.is_empty() {
                return Ok(None);
            }
            let directory = lines::directory(&self.place, &self.cluster_id, &name);
            self.line = Line::open(&*self.bucket, &directory).await?;
            self.end = self.end.min(last + 1);
            self.skip().await?;
        }
    }

    /// Looks up the last packs before `end`.
    async fn list(&mut self) -> Result<(), Error> {
        let mut packs = self.line.packs(&*self.bucket, self.end.saturating_sub(1));
        while let Some((first, pack)) = packs.try_next().await?
            && first < self.end
        {
            if self.packs.len() == PACKS_MAX {
                self.packs.pop_front();
            }
            self.packs.push_back((first, pack));
        }
        Ok(())
    }

    /// Moves `end` to the first pack that has only entries from after `until`, without reading all packs.
    async fn skip(&mut self) -> Result<(), Error> {
        let Some(until) = self.until else { return Ok(()) };
        // What was in the store before that time was also written before it.
        let is_before = |(_, object): &&Numbered| object.written < until;
        let base = self.line.bases.iter().rev().find(is_before).map_or(0, |(index, _)| *index);
        let mut packs = self.line.packs(&*self.bucket, base + 1);
        while let Some((first, pack)) = packs.try_next().await?
            && first < self.end
        {
            if pack.written >= until
                && Beginnings::open(&*self.bucket, &pack, u64::MAX).await?.begins_after(until + SKEW).await?
            {
                self.end = first;
            }
        }
        Ok(())
    }
}

/// Reads the entries of a pack. Large commands are cut off.
pub struct Beginnings {
    name: String,
    content: Content,
    /// What has arrived, and isn't unpacked yet.
    packed: Bytes,
    /// `None` after the end.
    gunzip: Option<MultiGzDecoder<Vec<u8>>>,
    decoder: Decoder,
    /// What follows from this entry on is left out.
    end: u64,
}

impl Beginnings {
    async fn open(bucket: &dyn Bucket, pack: &Listed, end: u64) -> Result<Self, Error> {
        let (_, content) = bucket.read(&pack.name).await?;
        let (gunzip, decoder) = (Some(MultiGzDecoder::new(Vec::new())), Decoder::cutting(PIECE));
        Ok(Self { name: pack.name.clone(), content, packed: Bytes::new(), gunzip, decoder, end })
    }

    /// Returns the next entry, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Archived>, Error> {
        let name = &self.name;
        let damaged = |why: &dyn std::fmt::Display| Error::Damaged(format!("{name} is damaged: {why}"));
        loop {
            if let Some(entry) = self.decoder.take().map_err(|why| damaged(&why))? {
                return Ok(Some(entry).filter(|entry| entry.index < self.end));
            }
            let Some(mut gunzip) = self.gunzip.take() else {
                return if self.decoder.is_empty() { Ok(None) } else { Err(damaged(&"its last entry isn't complete")) };
            };
            if self.packed.is_empty() {
                match self.content.next().await {
                    Some(bytes) => self.packed = bytes?,
                    None => {
                        self.decoder.push(&gunzip.finish().map_err(|why| damaged(&why))?);
                        continue;
                    }
                }
            }
            let piece = self.packed.split_to(self.packed.len().min(PACKED));
            gunzip.write_all(&piece).map_err(|why| damaged(&why))?;
            self.decoder.push(&mem::take(gunzip.get_mut()));
            self.gunzip = Some(gunzip);
        }
    }

    /// Returns what the entry has done that was returned last.
    pub fn outcome(&self) -> Outcome {
        self.decoder.outcome()
    }

    /// Whether the first command was proposed after `time`.
    async fn begins_after(mut self, time: Duration) -> Result<bool, Error> {
        while let Some(entry) = self.next().await? {
            if let Some(proposed) = entry.time() {
                return Ok(proposed > time);
            }
        }
        Ok(false)
    }
}
