//! Downloads log segments ahead of their reader. A day has 8,640 segments, most of a few hundred bytes, so the time to
//! read them is dominated by round trips.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use crate::access::unpack::Error;
use crate::archive::timelines::{Indexed, SegmentReader, Segments};
use rqlite_base::world::panics::Subtask;
use rqlite_objects::{self as objects, Bucket};

/// Maximum number of segments, and of bytes, that are being downloaded or wait for the reader. A larger segment is
/// streamed when the reader reaches it.
const SEGMENTS_MAX: usize = 64;
const BYTES_MAX: u64 = 24 << 20;

type Download = Subtask<Result<Vec<Bytes>, objects::Error>>;

/// Segments in the order of a listing. An unreadable segment fails only when the reader reaches it, so the reader
/// doesn't depend on segments that it never asks for.
pub(crate) struct Prefetch {
    bucket: Arc<dyn Bucket>,
    listing: Segments,
    downloads: VecDeque<(Indexed, Download)>,
    /// Total size of the segments in `downloads`.
    bytes: u64,
}

impl Prefetch {
    pub(crate) fn new(bucket: &Arc<dyn Bucket>, listing: BoxStream<'static, Result<Indexed, objects::Error>>) -> Self {
        Self { bucket: bucket.clone(), listing: listing.peekable(), downloads: VecDeque::new(), bytes: 0 }
    }

    /// Returns the next segment. The outer error comes from the listing, and the inner one from the segment.
    pub(crate) async fn next(&mut self) -> Result<Option<(Indexed, Result<SegmentReader, Error>)>, Error> {
        self.start_downloads().await;
        let Some((segment, download)) = self.downloads.pop_front() else {
            let Some(segment) = self.listing.try_next().await? else { return Ok(None) };
            let reader = SegmentReader::open(&*self.bucket, &segment.object.name).await;
            return Ok(Some((segment, reader)));
        };
        self.bytes -= segment.object.size;
        let pieces = download.outcome().await;
        let reader =
            pieces.map(|pieces| SegmentReader::new(&segment.object.name, stream::iter(pieces).map(Ok).boxed()));
        let reader = reader.map_err(|error| Error::from(error).naming(&segment.object.name));
        Ok(Some((segment, reader)))
    }

    async fn start_downloads(&mut self) {
        while self.downloads.len() < SEGMENTS_MAX {
            let free = BYTES_MAX - self.bytes;
            let fits = |next: &Result<Indexed, _>| next.as_ref().is_ok_and(|listed| listed.object.size <= free);
            let Some(Ok(segment)) = Pin::new(&mut self.listing).next_if(fits).await else { return };
            let bucket = self.bucket.clone();
            let name = segment.object.name.clone();
            self.bytes += segment.object.size;
            // A spawned task keeps running while the reader is busy. A plain future wouldn't be polled meanwhile, and
            // its request would time out.
            let download = Subtask::start(async move { bucket.read(&name).await?.1.try_collect().await });
            self.downloads.push_back((segment, download));
        }
    }
}
