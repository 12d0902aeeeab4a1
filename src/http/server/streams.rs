//! Ends HTTP/2 requests whose client doesn't read the response. Such a request may hold a database reader, or a copy of
//! the database. With HTTP/1.1, the whole connection is closed in this case (`src/http/server/connections.rs`). With
//! HTTP/2, only the request is ended, because other requests may be using the same connection.

use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use rqlite_base::world::spawn;

thread_local! {
    /// Whether the current poll of a request's task has run code of this server. A task that waits for its client runs
    /// only code of hyper, so the flag stays false.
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
        // A poll that has run code of this server means that the request isn't waiting for its client, so the timeout
        // restarts.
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
    use crate::server::connections::Connections;
    use rqlite_base::world::runtime::{Executor, scope};

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_reads_nothing_times_out() {
        scope(1, time_out()).await;
    }

    async fn time_out() {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let connection = Connections::new(1).admit().await;
        // Each response holds a clone of this value until the response is sent or aborted.
        let held = Arc::new(());
        let holds = held.clone();
        let service = service_fn(move |_: Request<hyper::body::Incoming>| {
            let holds = holds.clone();
            connection.respond(async move {
                // Time that is spent waiting for the server must not count towards the timeout.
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
