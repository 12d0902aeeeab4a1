//! Downloads an object: resumes after a broken connection, and reads a large object in parallel ranges.
//!
//! ```text
//! first connection  ████······················  stays open, in case ranges fail
//! ranges                ████ ████ ████ …        RANGES_IN_FLIGHT ahead of the reader
//! ```
//!
//! Ranges are requested only after the reader has consumed the first bytes, because many readers want no more than the
//! beginning of an object.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{StreamExt, TryFutureExt, stream};

use super::retry::{AttemptError, Backoff, InFlight, Retries, Transfer};
use super::{Content, Error};

/// Size of a range, and the number of ranges in flight. Together with the range that is being consumed, a download
/// holds 28 MiB.
const RANGE_BYTES: u64 = 4 << 20;
const RANGES_IN_FLIGHT: usize = 6;

/// An object up to this size is read through one connection.
const SERIAL_BYTES_MAX: u64 = 3 * RANGE_BYTES;

/// Maximum size of a chunk that the reader gets.
const CHUNK_BYTES: usize = 256 << 10;

/// Makes one attempt to read a range of the same version of the object. Fails with [`Error::Changed`] if that version
/// is gone.
pub(crate) type OpenRange = Arc<dyn Fn(Range<u64>) -> BoxFuture<'static, Result<Content, AttemptError>> + Send + Sync>;

/// Returns the `size` bytes of an object. `content` is the response to the first request, which may break off early.
///
/// If `is_serial` is set, no ranges are used. The download sets it if the object is replaced while it is read. A single
/// connection keeps delivering the old version, but ranges would never get to the end of an object that is replaced
/// faster than it is read.
pub(crate) fn download(
    size: u64,
    content: Content,
    open: OpenRange,
    retries: &Retries,
    is_serial: &Arc<AtomicBool>,
) -> Content {
    let download = Download {
        first: Connection { remaining: 0..size, content: Some(content), open, backoff: retries.backoff() },
        remaining: 0..size,
        requested: 0,
        ranges: VecDeque::new(),
        ready: Bytes::new(),
        uses_ranges: size > SERIAL_BYTES_MAX && !is_serial.load(Ordering::Relaxed),
        is_serial: is_serial.clone(),
        retries: retries.clone(),
        _transfer: (size > SERIAL_BYTES_MAX).then(|| retries.begin_transfer()),
    };
    stream::try_unfold(download, async |mut download| Ok(download.next().await?.map(|bytes| (bytes, download)))).boxed()
}

/// Returns the `size` bytes of an object, which it asks for in ranges of `range_bytes`, one after the other.
pub(crate) fn download_in_steps(size: u64, range_bytes: u64, open: OpenRange, retries: &Retries) -> Content {
    let transfer = (size > SERIAL_BYTES_MAX).then(|| retries.begin_transfer());
    let retries = retries.clone();
    let read = move |start: u64| {
        let _held = &transfer;
        let remaining = start..size.min(start + range_bytes);
        Connection { remaining, content: None, open: open.clone(), backoff: retries.backoff() }.collect().err_into()
    };
    stream::iter((0..size).step_by(range_bytes as usize)).then(read).boxed()
}

struct Download {
    first: Connection,
    /// The bytes that the reader hasn't received yet.
    remaining: Range<u64>,
    /// End of the last range that was requested.
    requested: u64,
    ranges: VecDeque<InFlight<Bytes>>,
    /// The rest of the range that the reader is in.
    ready: Bytes,
    uses_ranges: bool,
    is_serial: Arc<AtomicBool>,
    retries: Retries,
    _transfer: Option<Transfer>,
}

impl Download {
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        if self.remaining.is_empty() {
            return Ok(None);
        }
        if self.ready.is_empty() && self.uses_ranges && self.remaining.start >= RANGE_BYTES {
            self.take_range().await?;
        }
        let mut bytes = self.ready.split_to(self.ready.len().min(CHUNK_BYTES));
        while bytes.is_empty() {
            // Skip what ranges have delivered already.
            let known = self.remaining.start - self.first.remaining.start;
            bytes = self.first.next().await?;
            bytes = bytes.slice(known.min(bytes.len() as u64) as usize..);
        }
        self.remaining.start += bytes.len() as u64;
        Ok(Some(bytes))
    }

    /// Waits for the next range. If the object store refuses the range, the rest is read through the first connection.
    async fn take_range(&mut self) -> Result<(), Error> {
        self.requested = self.requested.max(self.remaining.start);
        while self.ranges.len() < RANGES_IN_FLIGHT && self.requested < self.remaining.end {
            let remaining = self.requested..self.remaining.end.min(self.requested + RANGE_BYTES);
            self.requested = remaining.end;
            let connection =
                Connection { remaining, content: None, open: self.first.open.clone(), backoff: self.retries.backoff() };
            self.ranges.push_back(InFlight::start(connection.collect()));
        }
        match self.ranges.pop_front().expect("bytes are left").outcome().await {
            Ok(bytes) => self.ready = bytes,
            Err(failed) if failed.is_transient() => return Err(failed.error),
            Err(failed) => {
                self.is_serial.fetch_or(failed.error == Error::Changed, Ordering::Relaxed);
                self.ranges.clear();
                self.uses_ranges = false;
            }
        }
        Ok(())
    }
}

/// Reads a range, and resumes where a connection broke.
struct Connection {
    remaining: Range<u64>,
    content: Option<Content>,
    open: OpenRange,
    backoff: Backoff,
}

impl Connection {
    async fn collect(mut self) -> Result<Bytes, AttemptError> {
        let mut bytes = BytesMut::with_capacity((self.remaining.end - self.remaining.start) as usize);
        while !self.remaining.is_empty() {
            bytes.extend_from_slice(&self.next().await?);
        }
        Ok(bytes.freeze())
    }

    /// Returns the next bytes. The caller must ensure that `remaining` isn't empty.
    async fn next(&mut self) -> Result<Bytes, AttemptError> {
        loop {
            match self.attempt().await {
                Ok(mut bytes) => {
                    bytes.truncate((self.remaining.end - self.remaining.start).min(bytes.len() as u64) as usize);
                    self.remaining.start += bytes.len() as u64;
                    self.backoff.reset();
                    return Ok(bytes);
                }
                Err(failed) if failed.may_pass() => self.backoff.wait(failed).await?,
                Err(failed) => return Err(failed),
            }
        }
    }

    async fn attempt(&mut self) -> Result<Bytes, AttemptError> {
        let mut content = match self.content.take() {
            Some(content) => content,
            None => (self.open)(self.remaining.clone()).await?,
        };
        let bytes = content.next().await.unwrap_or_else(|| Err(Error::Failed("the object ends too early".into())));
        let bytes = bytes.map_err(|error| AttemptError { error, status: None })?;
        self.content = Some(content);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;
    use std::time::Duration;

    use futures::{FutureExt, TryStreamExt};

    use super::*;
    use rqlite_base::world::runtime::scope;

    fn object() -> Bytes {
        (0..=250).collect::<Vec<u8>>().repeat(200_000).into()
    }

    /// A connection that delivers up to `most` of these bytes, and then breaks.
    fn connection(bytes: &Bytes, most: usize) -> Content {
        let sent = bytes.slice(..most.min(bytes.len()));
        let pieces: Vec<_> = sent.chunks(700_001).map(|piece| Ok(sent.slice_ref(piece))).collect();
        stream::iter(pieces).chain(stream::iter([Err(Error::Failed("connection reset".into()))])).boxed()
    }

    /// Downloads `object`. The first connection brings `first` bytes, and `open` answers each later request.
    fn start(
        object: &Bytes,
        first: usize,
        open: impl Fn(Bytes, u64) -> Result<Content, AttemptError> + Send + Sync + 'static,
    ) -> (Content, Arc<AtomicBool>) {
        let shared = object.clone();
        let is_serial = Arc::default();
        let open: OpenRange = Arc::new(move |range| {
            std::future::ready(open(shared.slice(range.start as usize..range.end as usize), range.end)).boxed()
        });
        let retries = Retries::new(Arc::new(Duration::from_secs(60)));
        (download(object.len() as u64, connection(object, first), open, &retries, &is_serial), is_serial)
    }

    async fn read_all(content: Content) -> Result<Vec<u8>, Error> {
        Ok(scope(1, content.try_collect::<Vec<_>>()).await?.concat())
    }

    #[tokio::test(start_paused = true)]
    async fn an_object_is_whole_although_connections_break() {
        for object in [object(), object().slice(..3_000_000), Bytes::new()] {
            let (content, _) = start(&object, 10, |bytes, _| Ok(connection(&bytes, 1_000_000)));
            assert!(read_all(content).await.unwrap() == object);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn ranges_stay_a_bounded_way_ahead_of_the_reader() {
        let furthest = Arc::new(AtomicU64::new(0));
        let seen = furthest.clone();
        let (mut content, _) = start(&object(), usize::MAX, move |bytes, end| {
            seen.fetch_max(end, Ordering::Relaxed);
            Ok(connection(&bytes, usize::MAX))
        });
        let mut read = 0;
        let mut lead = 0;
        while let Some(bytes) = scope(1, content.try_next()).await.unwrap() {
            tokio::time::sleep(Duration::from_secs(1)).await;
            lead = lead.max(furthest.load(Ordering::Relaxed).saturating_sub(read));
            assert!(read >= RANGE_BYTES || lead == 0, "the head of an object costs no range");
            read += bytes.len() as u64;
        }
        assert_eq!(lead, RANGES_IN_FLIGHT as u64 * RANGE_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_connection_goes_on_if_the_object_is_replaced() {
        let replaced = |bytes, end| {
            if end > 4 * RANGE_BYTES {
                Err(AttemptError::permanent(Error::Changed))
            } else {
                Ok(connection(&bytes, usize::MAX))
            }
        };
        let (content, _) = start(&object(), usize::MAX, replaced);
        assert!(read_all(content).await.unwrap() == object());

        let (content, is_serial) = start(&object(), 2 * RANGE_BYTES as usize, replaced);
        assert_eq!(read_all(content).await.err(), Some(Error::Changed));
        assert!(is_serial.load(Ordering::Relaxed));
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_stays_away_ends_the_read() {
        for first in [3, 2 * RANGE_BYTES as usize] {
            let (content, _) = start(&object(), first, |_, _| Err(AttemptError::no_response("no route".into())));
            assert_eq!(read_all(content).await.err(), Some(Error::Unavailable("no route".into())));
        }
    }
}
