//! Limits the bandwidth that backups use.
//!
//! All transfers of a node share one budget. The budget is a single point in time: when everything that has been
//! transferred so far would have been finished at the allowed rate. A transfer waits until that time before it sends
//! its next chunk, and moves the time forward by what the chunk costs. Chunks are small, so the traffic is even on the
//! wire, and concurrent transfers take turns.
//!
//! Urgent uploads ([`Priority::First`]), such as log segments, may use a few seconds of the budget in advance, which is
//! called their *credit*. Background transfers then wait correspondingly longer. A segment therefore isn't delayed as
//! long as the average rate of writes is below the limit. If the rate is higher, the limit still holds, and
//! [`Bandwidth::last_overrun`] reports that it has delayed a segment.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use object_store::client::{HttpError, HttpRequestBody};
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

/// A chunk has as many bytes as the limit allows in this time, but at most [`CHUNK_BYTES_MAX`].
const CHUNK_TIME: Duration = Duration::from_millis(20);
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// A transfer that wakes up late may catch up by this much. Otherwise each late timer would lower the rate.
const CATCH_UP: Duration = Duration::from_millis(100);

/// Bounds of the credit of urgent uploads. A background request may send nothing for that long, and S3 closes a
/// connection that is silent for 20 seconds.
const CREDIT_MIN: Duration = Duration::from_secs(1);
const CREDIT_MAX: Duration = Duration::from_secs(10);

/// Bounds of the size of a range that a limited download requests. Within them, the size is what the limit allows in
/// half a second.
const RANGE_BYTES_MIN: u64 = 64 << 10;
const RANGE_BYTES_MAX: u64 = 4 << 20;

/// The budget of one node.
pub struct Bandwidth {
    bytes_per_second: u64,
    /// How much of the budget urgent uploads may use in advance.
    credit: Duration,
    state: Mutex<Budget>,
}

struct Budget {
    paid_at: Instant,
    last_overrun: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// For log segments and small records. Their uploads go before all others. Their downloads aren't limited, because
    /// a client may be waiting.
    First,
    /// For backups and their checks. Uploads and downloads get what is left.
    Background,
}

impl Bandwidth {
    /// `interval` is the time between two urgent uploads. Each urgent upload may use the budget of a whole interval at
    /// once.
    pub fn new(bytes_per_second: u64, interval: Duration) -> Self {
        let state = Mutex::new(Budget { paid_at: Instant::now(), last_overrun: None });
        Self { bytes_per_second, credit: interval.clamp(CREDIT_MIN, CREDIT_MAX), state }
    }

    pub fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second
    }

    /// Returns when an urgent upload has last had to wait, because it had used up its credit.
    pub fn last_overrun(&self) -> Option<Instant> {
        self.state.lock().last_overrun
    }

    fn chunk_bytes(&self) -> usize {
        ((self.bytes_per_second as f64 * CHUNK_TIME.as_secs_f64()) as usize).clamp(1, CHUNK_BYTES_MAX)
    }

    /// Charges `bytes` to the budget, and returns the time from which on they may be transferred.
    fn reserve(&self, bytes: usize, priority: Priority) -> Instant {
        let now = Instant::now();
        let mut budget = self.state.lock();
        let turn = budget.paid_at.max(now.checked_sub(CATCH_UP).unwrap_or(now));
        budget.paid_at = turn + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        match priority {
            Priority::Background => turn,
            Priority::First if turn <= now + self.credit => now,
            Priority::First => {
                budget.last_overrun = Some(now);
                turn - self.credit
            }
        }
    }
}

/// How one client uses a budget. The default has no limit.
#[derive(Clone, Default)]
pub(crate) struct Throttle(pub Option<(Arc<Bandwidth>, Priority)>);

impl Throttle {
    /// Returns the throttle for what this client downloads.
    pub(crate) fn for_downloads(&self) -> Self {
        Self(self.0.clone().filter(|(_, priority)| *priority == Priority::Background))
    }

    /// Returns how much of an object this client should ask for at once, if its downloads are limited. Reading a
    /// response slowly isn't enough, because the buffers of a connection take several megabytes at full speed.
    pub(crate) fn range_bytes(&self) -> Option<u64> {
        let (bandwidth, _) = self.for_downloads().0?;
        Some((bandwidth.bytes_per_second / 2).clamp(RANGE_BYTES_MIN, RANGE_BYTES_MAX))
    }

    /// Removes the next chunk from `bytes`, and returns it when its turn has come.
    pub(crate) async fn next_chunk(&self, bytes: &mut Bytes) -> Bytes {
        let (chunk, turn) = self.reserve_chunk(bytes);
        if let Some(turn) = turn {
            sleep_until(turn).await;
        }
        chunk
    }

    /// Waits until `bytes`, which have just been downloaded, are paid for.
    pub(crate) async fn pay_for(&self, bytes: &Bytes) {
        let mut unpaid = bytes.clone();
        while !unpaid.is_empty() {
            self.next_chunk(&mut unpaid).await;
        }
    }

    /// Removes the next chunk from `bytes`. Also returns its turn, if that is in the future.
    fn reserve_chunk(&self, bytes: &mut Bytes) -> (Bytes, Option<Instant>) {
        let Some((bandwidth, priority)) = &self.0 else { return (std::mem::take(bytes), None) };
        let chunk = bytes.split_to(bytes.len().min(bandwidth.chunk_bytes()));
        let turn = bandwidth.reserve(chunk.len(), *priority);
        (chunk, Some(turn).filter(|turn| *turn > Instant::now()))
    }
}

/// The body of a request, which is sent no faster than a throttle allows.
pub(crate) struct ThrottledBody {
    body: HttpRequestBody,
    throttle: Throttle,
    /// The number of bytes that haven't been sent.
    remaining: u64,
    /// The rest of the frame that was last taken from `body`.
    frame: Bytes,
    waiting: Option<(Bytes, Pin<Box<Sleep>>)>,
    /// The total time spent waiting for the throttle. These waits don't mean that the object store is slow, so they
    /// don't count towards the timeout of the request.
    pub(crate) delay: Arc<Mutex<Duration>>,
}

impl ThrottledBody {
    pub(crate) fn new(body: HttpRequestBody, throttle: Throttle) -> Self {
        let remaining = body.content_length() as u64;
        Self { body, throttle, remaining, frame: Bytes::new(), waiting: None, delay: Arc::default() }
    }

    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, HttpError>>> {
        loop {
            if let Some((_, turn)) = &mut self.waiting {
                ready!(turn.as_mut().poll(context));
                return Poll::Ready(self.waiting.take().map(|(chunk, _)| Ok(chunk)));
            }
            while self.frame.is_empty() {
                let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)?) else {
                    return Poll::Ready(None);
                };
                self.frame = frame.into_data().unwrap_or_default();
            }
            let (chunk, turn) = self.throttle.reserve_chunk(&mut self.frame);
            let Some(turn) = turn else { return Poll::Ready(Some(Ok(chunk))) };
            *self.delay.lock() += turn.saturating_duration_since(Instant::now());
            self.waiting = Some((chunk, Box::pin(sleep_until(turn))));
        }
    }
}

impl Body for ThrottledBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        self.poll_chunk(context).map_ok(|chunk| {
            self.remaining -= chunk.len() as u64;
            Frame::data(chunk)
        })
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use http_body_util::BodyExt;

    use super::*;

    /// Sends `bytes`, and returns how many seconds that took.
    async fn send(bandwidth: &Arc<Bandwidth>, priority: Priority, bytes: usize) -> f64 {
        let began = Instant::now();
        let body = ThrottledBody::new(vec![7; bytes].into(), Throttle(Some((bandwidth.clone(), priority))));
        assert_eq!(body.collect().await.unwrap().to_bytes(), vec![7; bytes]);
        began.elapsed().as_secs_f64()
    }

    #[tokio::test(start_paused = true)]
    async fn an_urgent_upload_goes_first_and_the_others_pay_for_it() {
        let bandwidth = Arc::new(Bandwidth::new(100_000, Duration::from_secs(10)));
        let background = join_all([0; 3].map(|_| send(&bandwidth, Priority::Background, 1_000_000)));
        let (background, urgent) = tokio::join!(background, send(&bandwidth, Priority::First, 900_000));
        assert_eq!((urgent, bandwidth.last_overrun()), (0.0, None));
        assert!(background.iter().all(|seconds| (38.5..39.5).contains(seconds)), "{background:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_also_holds_for_urgent_uploads_beyond_their_credit() {
        let bandwidth = Arc::new(Bandwidth::new(100_000, Duration::from_secs(10)));
        let seconds = send(&bandwidth, Priority::First, 3_000_000).await;
        assert!((19.5..20.5).contains(&seconds) && bandwidth.last_overrun().is_some(), "{seconds}");
    }
}
