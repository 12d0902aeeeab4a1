//! Opens the segments of a timeline in their order, for a restore or a standby.

use std::sync::Arc;

use futures::future::ready;
use futures::{StreamExt, TryStreamExt, stream};

use super::prefetch::Prefetch;
use crate::access::unpack::Error;
use crate::archive::timelines::{self, Indexed, SegmentReader, Timeline};
use rqlite_objects::{self as objects, Bucket, ListedObject};

pub(crate) struct LogReader {
    bucket: Arc<dyn Bucket>,
    directory: String,
    segments: Prefetch,
    /// A listed segment that isn't due yet.
    ahead: Option<(Indexed, Result<SegmentReader, Error>)>,
}

impl LogReader {
    /// Lists the segments with the entries `from..=upto`. The first of them may begin earlier.
    pub(crate) async fn open(
        bucket: &Arc<dyn Bucket>,
        timeline: &Timeline,
        from: u64,
        upto: u64,
    ) -> Result<Self, Error> {
        let mut listing = timeline.segments(&**bucket, from);
        let mut first = timelines::segment_at(&mut listing, from).await?;
        if let Some(known) = timeline.known_segment.filter(|known| *known <= from) {
            let name = timelines::segment_name(&timeline.directory, known);
            if first.as_ref().is_none_or(|listed| listed.name < name) {
                first = Some(ListedObject { name, size: u64::MAX, ..ListedObject::default() });
            }
        }
        let listing = listing.try_take_while(move |listed| ready(Ok(listed.index <= upto)));
        let listing = stream::iter(first.map(|object| Ok(Indexed { index: 0, object }))).chain(listing);
        let segments = Prefetch::new(bucket, listing.boxed());
        Ok(Self { bucket: bucket.clone(), directory: timeline.directory.clone(), segments, ahead: None })
    }

    /// Returns the next listed segment, unless it begins after the entry at `expected`. The outer error comes from the
    /// listing, and the inner one from the segment.
    pub(crate) async fn listed(&mut self, expected: u64) -> Result<Option<Result<SegmentReader, Error>>, Error> {
        if self.ahead.is_none() {
            self.ahead = self.segments.next().await?;
        }
        Ok(self.ahead.take_if(|(segment, _)| segment.index <= expected).map(|(_, opened)| opened))
    }

    /// Asks for the segment that begins at `first` by its name, because the listing may be older than that segment.
    pub(crate) async fn unlisted(&mut self, first: u64) -> Result<Option<SegmentReader>, Error> {
        match SegmentReader::open(&*self.bucket, &timelines::segment_name(&self.directory, first)).await {
            Err(Error::Store(objects::Error::Missing(_))) => Ok(None),
            opened => opened.map(Some),
        }
    }
}
