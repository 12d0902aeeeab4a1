//! Finds gaps in a timeline. A *span* is a base backup with the log segments from it up to the next base backup. If a
//! segment is missing or damaged, the rest of its span can't be restored.
//!
//! The name of a segment only gives its first entry, so a listing shows no gap. But the leader puts a sequence number
//! into the header of each segment. If the numbers of two segments differ by as much as their positions in the listing,
//! no segment is missing between them.

use std::cmp::Reverse;
use std::pin::Pin;
use std::sync::Arc;

use futures::{StreamExt, stream};

use crate::access::unpack::Error;
use crate::archive::restoring::prefetch::Prefetch;
use crate::archive::timelines::{self, Indexed, LastEntry, SegmentReader, Segments, Timeline};
use crate::archive::view;
use rqlite_db::command::is_archived_as_base;
use rqlite_objects::{self as objects, Bucket};
use rqlite_store::archive::Archived;

/// Number of segments of a span that are read because they seem to have been changed. In a copy of a store, any may
/// seem so.
const REWRITTEN_READ_MAX: usize = 4;

/// The spans of a timeline, oldest first. Only one of them is in memory.
pub(crate) struct Spans<'a> {
    timeline: &'a Timeline,
    bases: &'a [Indexed],
    segments: Segments,
    /// The last segment of the span before, which may also be the first one of the next.
    shared: Option<Indexed>,
}

pub(crate) struct Span<'a> {
    directory: &'a str,
    pub base: &'a Indexed,
    pub segments: Vec<Indexed>,
    /// Index of the next base backup, if there is one.
    pub end: Option<u64>,
    next_base: Option<&'a Indexed>,
    /// In the last span, [`Timeline::reached`]. Otherwise 0.
    reached: u64,
}

/// How far a replay gets with the segments of a span.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extent {
    /// The last entry that can be restored. `None` if the replay gets no further than the base backup.
    pub last: Option<LastEntry>,
    /// Names the object that ends the span too early, if one does.
    pub gap: Option<Error>,
    /// Whether the replay stops just before the next base backup, because that [stands for a load](is_archived_as_base).
    pub ends_at_load: bool,
}

impl Extent {
    pub(crate) fn new(last: Option<LastEntry>, gap: Option<Error>) -> Self {
        Self { last, gap, ends_at_load: false }
    }
}

impl<'a> Spans<'a> {
    /// Begins at the first of `bases`, which are the newest ones of `timeline`.
    pub(crate) fn new(bucket: &dyn Bucket, timeline: &'a Timeline, bases: &'a [Indexed]) -> Self {
        let first = bases.first().map_or(u64::MAX, |base| base.index + 1);
        Self { timeline, bases, segments: timeline.segments(bucket, first), shared: None }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Span<'a>>, Error> {
        let Some((base, later)) = self.bases.split_first() else { return Ok(None) };
        self.bases = later;
        let end = later.first().map(|base| base.index);
        let mut segments = Vec::from_iter(self.shared.take());
        let is_behind =
            |next: &Result<Indexed, _>| matches!((next, end), (Ok(segment), Some(end)) if segment.index > end);
        while let Some(segment) = Pin::new(&mut self.segments).next_if(|next| !is_behind(next)).await {
            let segment = segment?;
            if segment.index <= base.index + 1 {
                segments.clear();
            }
            segments.push(segment);
        }
        self.shared = segments.last().cloned();
        let reached = if end.is_none() { self.timeline.reached } else { 0 };
        Ok(Some(Span { directory: &self.timeline.directory, base, segments, end, next_base: later.first(), reached }))
    }
}

impl Span<'_> {
    /// Finds a missing segment with a few requests, by a binary search over the sequence numbers. Only segments without
    /// numbers, which older releases wrote, are all read.
    pub(crate) async fn count(&self, bucket: &Arc<dyn Bucket>) -> Result<Extent, Error> {
        let number = async |at: usize| match timelines::number(&**bucket, &self.segments[at].object.name).await {
            Err(error) if error.affects_one_object() => Ok(None),
            number => number,
        };
        // No segment is missing up to `good`. Most spans have no gap, so the search tries the last segment first.
        let mut good = 0;
        let mut bad = self.segments.len();
        if bad > 2
            && let Some(first) = number(0).await?
        {
            let mut at = bad - 1;
            while at > good {
                if number(at).await? == Some(first.wrapping_add(at as u64)) {
                    good = at;
                } else {
                    bad = at;
                }
                at = good.midpoint(bad);
            }
        }
        // Reading starts one segment before `good`. If the segment `good` turns out to be damaged, the one before it is
        // the end.
        self.read(bucket, good).await
    }

    /// Whether somebody has changed a segment since its upload, so that it can't be read. Segments are uploaded in
    /// their order, so the listing shows such a one as newer than the next. [`Self::count`] reads the last one anyway.
    pub(crate) async fn has_spoiled_segment(&self, bucket: &dyn Bucket) -> Result<bool, Error> {
        let pairs = self.segments.windows(2);
        let mut rewritten = Vec::from_iter(
            pairs.filter(|pair| pair[0].object.written > pair[1].object.written).map(|pair| &pair[0].object),
        );
        rewritten.sort_by_key(|segment| Reverse(segment.written));
        rewritten.truncate(REWRITTEN_READ_MAX);
        for segment in rewritten {
            match async { SegmentReader::open(bucket, &segment.name).await?.last(None).await }.await {
                Err(error) if error.affects_one_object() => return Ok(true),
                read => _ = read?,
            }
        }
        Ok(false)
    }

    /// Finds a segment that is missing or damaged, by reading the segments. The first `sound` segments are known to be
    /// intact and without a gap, and needn't be checked again.
    pub(crate) async fn read(&self, bucket: &Arc<dyn Bucket>, sound: usize) -> Result<Extent, Error> {
        // The last sound segment shows where the next one has to begin.
        let from = sound.saturating_sub(1);
        let missing = |first: u64| Some(Error::Damaged(timelines::missing(self.directory, first)));
        // A listing that lags may lack a segment although it has later ones. If the segment exists after all, this
        // check fails without reporting a gap, and the next check covers the later segments.
        let unless_there = async |first: u64| {
            if view::segment(&**bucket, self.directory, first).await?.is_some() {
                Err(objects::Error::Failed("the store's listing lacks a segment".into()).into())
            } else {
                Ok::<_, Error>(missing(first))
            }
        };
        let mut next = self.base.index + 1;
        if self.segments.first().is_some_and(|segment| segment.index > next) {
            return Ok(Extent::new(None, unless_there(next).await?));
        }
        let mut segments = Prefetch::new(bucket, stream::iter(self.segments[from..].to_vec()).map(Ok).boxed());
        let mut last = None::<LastEntry>;
        while let Some((Indexed { index: first, .. }, segment)) = segments.next().await? {
            let reached = last.filter(|last| last.index > self.base.index);
            if last.is_some() && first > next {
                return Ok(Extent::new(reached, unless_there(next).await?));
            }
            let mut has_load = false;
            let visitor = |entry: &Archived| has_load |= entry.command.as_ref().is_some_and(is_archived_as_base);
            match async { segment?.visit(last, visitor).await }.await {
                // Such a load is always the first entry of its segment.
                Ok(_) if has_load && first > self.base.index => {
                    return self.up_to_load(&**bucket, first, reached).await;
                }
                Ok(end) => {
                    last = Some(end);
                    next = end.index + 1;
                }
                Err(error) if error.affects_one_object() => return Ok(Extent::new(reached, Some(error))),
                Err(error) => return Err(error),
            }
        }
        let gap = if self.end > Some(next) {
            unless_there(next).await?
        } else if self.reached >= next.max(self.base.index + 1)
            && view::segment(&**bucket, self.directory, next).await?.is_none()
        {
            missing(next)
        } else {
            None
        };
        // The base backup of a load is uploaded before its entry.
        let ends_at_load = match self.next_base.filter(|base| base.index == next) {
            Some(base) => match timelines::describe(&**bucket, &base.object.name).await {
                Err(error) if error.affects_one_object() => false,
                described => described?.is_of_load,
            },
            None => false,
        };
        Ok(Extent { last: last.filter(|last| last.index > self.base.index), gap, ends_at_load })
    }

    /// Returns the extent of a span whose segments reach the load at `index`, which needs its own base backup.
    async fn up_to_load(&self, bucket: &dyn Bucket, index: u64, last: Option<LastEntry>) -> Result<Extent, Error> {
        // The base backup may have been added since the others were listed.
        let has_base = self.end == Some(index)
            || Timeline::open(bucket, self.directory).await?.roots().any(|root| root.index == index);
        let missing =
            || Error::Damaged(format!("{}, which is missing", timelines::missing_load(self.directory, index)));
        Ok(Extent { last, gap: (!has_base).then(missing), ends_at_load: true })
    }
}
