//! Ends HTTP/2 requests whose client doesn't read the response. Such a request may hold a database reader, or a copy of
//! the database. With HTTP/1.1 its connection is closed (`connections`), but with HTTP/2 other requests may use the
//! same connection.

use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use rqlite_base::world::spawn;

thread_local! {
    /// Whether the task that is being polled has called code of this server. While it waits for the client, it runs
    /// only code of hyper.
    static IS_ACTIVE: Cell<bool> = const { Cell::new(false) };
}

/// How long a client may read nothing of a response before its connection (HTTP/1.1) or request (HTTP/2) is closed.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// The executor for HTTP/2 requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamExecutor;

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for StreamExecutor {
    fn execute(&self, request: F) {
        spawn(StallGuard { request: Box::pin(request), stalled: None });
    }
}

/// Notes that a request's task runs code of this server, and so doesn't wait for its client.
pub(crate) fn mark_active() {
    IS_ACTIVE.set(true);
}

/// The task of a request. It ends if the client accepts no chunk of the response for [`STALL_TIMEOUT`]. A chunk has at
/// most 256 KiB.
struct StallGuard<F> {
    request: Pin<Box<F>>,
    stalled: Option<Pin<Box<Sleep>>>,
}

impl<F: Future> Future for StallGuard<F> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        IS_ACTIVE.set(false);
        if self.request.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        // The timeout restarts at each poll while the request waits for the server, not for its client.
        if IS_ACTIVE.get() {
            self.stalled = None;
        }
        ready!(self.stalled.get_or_insert_with(|| Box::pin(sleep(STALL_TIMEOUT))).as_mut().poll(cx));
        tracing::debug!("closed an HTTP/2 request, because its client stopped reading the response");
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;

    use bytes::Bytes;
    use futures::{StreamExt, stream};
    use http_body_util::{BodyExt, Empty};
    use hyper::service::service_fn;
    use hyper::{Request, Response, client, server};
    use hyper_util::rt::TokioIo;

    use super::*;
    use crate::api::Body;
    use crate::connections::Connections;
    use rqlite_base::world::runtime::{Executor, scope};

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_reads_nothing_times_out() {
        scope(1, time_out()).await;
    }

    async fn time_out() {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let connection = Connections::new(1).admit().await;
        // Each response holds this value, until it is sent or given up.
        let held = Arc::new(());
        let holds = held.clone();
        let service = service_fn(move |_: Request<hyper::body::Incoming>| {
            let holds = holds.clone();
            connection.respond(async move {
                // Waiting for the server is no reason to give up.
                sleep(2 * STALL_TIMEOUT).await;
                let pieces = stream::iter(0..4).map(move |_| {
                    let _ = &holds;
                    Ok::<_, Infallible>(Bytes::from_static(b"1"))
                });
                Response::new(Body::from_stream(pieces))
            })
        });
        spawn(server::conn::http2::Builder::new(StreamExecutor).serve_connection(TokioIo::new(ours), service));
        let mut builder = client::conn::http2::Builder::new(Executor);
        // The client has room for one byte at a time.
        builder.initial_stream_window_size(1);
        let (mut sender, connection) = builder.handshake(TokioIo::new(theirs)).await.unwrap();
        spawn(connection);
        let mut get = async || sender.send_request(Request::new(Empty::<Bytes>::new())).await.unwrap().into_body();

        let mut slow = get().await;
        for _ in 0..4 {
            sleep(STALL_TIMEOUT - Duration::from_secs(1)).await;
            slow.frame().await.unwrap().unwrap();
        }
        assert!(slow.collect().await.unwrap().to_bytes().is_empty());
        let mut stalled = get().await;
        sleep(STALL_TIMEOUT - Duration::from_secs(1)).await;
        assert_eq!(Arc::strong_count(&held), 3);
        sleep(Duration::from_secs(2)).await;
        assert_eq!(Arc::strong_count(&held), 2);
        stalled.frame().await.unwrap().unwrap();
        assert!(stalled.frame().await.unwrap().is_err());
        drop(get().await);
    }
}
