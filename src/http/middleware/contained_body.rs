//! Contains the panics of a response that is produced while it is sent. Its status has already left by then, so the
//! body ends with an error. That closes the connection, and the client can't mistake the part for the whole.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame};

use crate::api::Body;
use rqlite_base::metrics::Metrics;
use rqlite_base::world::panics::contain;

struct ContainedBody {
    body: Body,
    metrics: Arc<Metrics>,
}

/// Wraps `body`, unless it is complete already.
pub(super) fn wrap(body: Body, metrics: &Arc<Metrics>) -> Body {
    if body.size_hint().exact().is_some() { body } else { Body::new(ContainedBody { body, metrics: metrics.clone() }) }
}

impl HttpBody for ContainedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        contain(|| Pin::new(&mut self.body).poll_frame(cx)).unwrap_or_else(|panicked| {
            self.metrics.http.num_panics.increment();
            self.body = Body::empty();
            Poll::Ready(Some(Err(axum::Error::new(panicked))))
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::stream::{self, StreamExt};
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn a_panic_ends_the_body_with_an_error() {
        let metrics = Arc::<Metrics>::default();
        let chunks = stream::iter([Some("first"), None]).map(|chunk| std::io::Result::Ok(chunk.unwrap()));
        assert!(wrap(Body::from_stream(chunks), &metrics).collect().await.is_err());
        assert_eq!(metrics.http.num_panics.get(), 1);
    }
}
