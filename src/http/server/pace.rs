//! Ends requests whose body arrives too slowly. A client may be slow, but can't keep a request open for ever.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::BoxError;
use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep};

use crate::api::Body;

/// How long a client may send nothing.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Minimum average rate of a body. Pauses use up the client's allowance. For every `BYTES_PER_SECOND` bytes that
/// arrive, the allowance grows by one second, up to [`PAUSE_MAX`].
const BYTES_PER_SECOND: usize = 500;

/// The client has sent too little for too long.
#[derive(Debug, thiserror::Error)]
#[error("timeout reading request body")]
pub(crate) struct TooSlow;

/// A body that fails with [`TooSlow`] if it doesn't arrive in time.
struct Paced<B> {
    body: B,
    /// How long the client may pause now.
    allowance: Duration,
    /// A timer that runs while the client sends nothing.
    pause: Option<Pin<Box<Sleep>>>,
}

/// Makes `body` fail with [`TooSlow`] if it arrives too slowly.
pub(crate) fn limit<B>(body: B) -> Body
where
    B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Unpin + Send + 'static,
{
    if body.is_end_stream() { Body::default() } else { Body::new(Paced { body, allowance: PAUSE_MAX, pause: None }) }
}

impl<B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Unpin> HttpBody for Paced<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            let allowance = self.allowance;
            ready!(self.pause.get_or_insert_with(|| Box::pin(sleep(allowance))).as_mut().poll(cx));
            return Poll::Ready(Some(Err(TooSlow.into())));
        };
        if let Some(pause) = self.pause.take() {
            self.allowance = pause.deadline().saturating_duration_since(Instant::now());
        }
        if let Some(Ok(frame)) = &frame {
            let bytes = frame.data_ref().map_or(0, Bytes::len);
            self.allowance =
                PAUSE_MAX.min(self.allowance + Duration::from_secs(1) * bytes as u32 / BYTES_PER_SECOND as u32);
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::stream;
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_body_may_arrive_slowly_but_not_forever() {
        assert!(arrives(59, 100, BYTES_PER_SECOND * 60).await);
        assert!(arrives(10, 1000, BYTES_PER_SECOND * 10).await);
        assert!(arrives(1, 50, 1).await);
        assert!(!arrives(61, 1, 1 << 20).await);
        assert!(!arrives(59, 3, 1).await, "a byte a minute");
        assert!(!arrives(1, 1000, BYTES_PER_SECOND / 2).await);
    }

    /// Sends a body in pieces of `bytes` bytes, with a pause of `seconds` before each. Returns whether all `pieces`
    /// arrive.
    async fn arrives(seconds: u64, pieces: usize, bytes: usize) -> bool {
        let pieces = stream::unfold(0, move |number| async move {
            sleep(Duration::from_secs(seconds)).await;
            (number < pieces).then(|| (Ok::<_, Infallible>(Bytes::from(vec![0; bytes])), number + 1))
        });
        match limit(Body::from_stream(pieces)).collect().await {
            Ok(_) => true,
            Err(error) => {
                assert!(error.into_inner().is::<TooSlow>());
                false
            }
        }
    }
}
