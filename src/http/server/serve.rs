//! Accepts connections and serves HTTP/1.1 and HTTP/2 on them until the node stops. Requests that are running when the
//! node stops are still answered, if they don't take too long.
//!
//! A connection starts on the fast path ([`small`]), and is handed to hyper at the first request or response that the
//! fast path can't handle. hyper may then upgrade the connection to a [`websocket`].

mod small;

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto::Builder;
use hyper_util::server::conn::auto::upgrade::downcast;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::time::timeout;
use tower_service::Service;

use self::small::Next;
use super::connections::{Connection, Connections, Idle, MonitoredStream, ResponseBody};
use super::pace;
use super::streams::StreamExecutor;
use crate::api::{Request, Response};
use crate::hrana::websocket::{self, Accepted};
use crate::middleware::checks::Client;
use rqlite_base::world::{Listener, spawn};
use rqlite_cluster::forward::{self, NotLeader};

/// Maximum size of a request's headers, in bytes.
const HEADERS_MAX: usize = 1 << 20;

/// Maximum number of requests that run at once on a connection with HTTP/2.
const STREAMS_MAX: u32 = 250;

/// The first bytes of a connection with HTTP/2. Source: RFC 9113, 3.4.
const HTTP_2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Pause after a connection could not be accepted: the process may have no free file descriptor.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a shutdown waits for running requests. Without a limit, a client that doesn't read its response could block
/// the shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves `router` on the connections of `listener`, at most `connections_max` at once, until `stop` completes.
pub fn serve(
    mut listener: Box<dyn Listener>,
    router: Router,
    connections_max: usize,
    has_tls: bool,
    mut stop: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let server = server(has_tls);
        let all = Connections::new(connections_max);
        // Tells the connections that the node stops. Each connection keeps a receiver until it ends, so the shutdown
        // can wait for all connections by waiting until no receiver is left.
        let (stopping, _) = watch::channel(());
        // Whether the last attempt to accept a connection failed. Only the first failure is logged.
        let mut is_failing = false;
        loop {
            let accepted = tokio::select! {
                biased;
                () = &mut stop => break,
                accepted = listener.accept() => accepted,
            };
            let (stream, address) = match accepted {
                Ok(accepted) => {
                    is_failing = false;
                    accepted
                }
                Err(error) if is_connection_error(&error) => continue,
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!("cannot accept connections from clients: {error}; retrying");
                    }
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            // While this waits for a free slot, no other connection is accepted. New connections wait in the operating
            // system's listen backlog.
            let connection = tokio::select! {
                biased;
                () = &mut stop => break,
                connection = all.admit() => connection,
            };
            let stream = connection.watch(stream);
            let set_task = connection.set_task();
            let router = router.clone();
            let address = address.ip().to_canonical();
            let answer = move |mut request: Request, idle| {
                request.extensions_mut().insert(Client { address, idle });
                route(router.clone(), request)
            };
            set_task(
                spawn(serve_connection(stream, connection, server.clone(), answer, stopping.subscribe()))
                    .abort_handle(),
            );
        }
        drop(listener);
        let _ = stopping.send(());
        if timeout(SHUTDOWN_TIMEOUT, stopping.closed()).await.is_err() {
            tracing::warn!(
                "some HTTP requests still run after {SHUTDOWN_TIMEOUT:?}; the node stops without waiting for them"
            );
        }
    })
}

/// Returns the function that answers the requests which other nodes forward to this node.
pub fn for_nodes(router: Router) -> forward::Api {
    Arc::new(move |request| {
        let answering = route(router.clone(), request.map(pace::limit));
        Box::pin(
            answering.map(|mut response| response.extensions_mut().remove::<NotLeader>().map_or(Ok(response), Err)),
        )
    })
}

/// Passes a request to its endpoint. Quirk: as in rqlite, any character of the path may be percent-encoded, so the path
/// is normalised before routing.
fn route(mut router: Router, mut request: Request) -> impl Future<Output = Response> {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.');
    let uri = request.uri();
    if uri.path().contains('%') {
        let path = percent_encode(&percent_decode_str(uri.path()).collect::<Vec<_>>(), ESCAPED).to_string();
        let mut parts = uri.clone().into_parts();
        parts.path_and_query = uri.query().map_or(path.clone(), |query| format!("{path}?{query}")).parse().ok();
        *request.uri_mut() = parts.try_into().unwrap_or_else(|_| uri.clone());
    }
    router.call(request).map(|Ok(response)| response)
}

/// Returns hyper's options.
fn server(has_tls: bool) -> Builder<StreamExecutor> {
    let mut server = Builder::new(StreamExecutor);
    // These options follow rqlite. Header names are in title case, since some clients compare them case-sensitively.
    // There is no timeout for reading headers, since hyper's timeout would also close idle connections.
    server.http1().max_buf_size(HEADERS_MAX).title_case_headers(true).header_read_timeout(None);
    server.http2().max_header_list_size(HEADERS_MAX as u32).max_concurrent_streams(STREAMS_MAX);
    // As in rqlite, HTTP/2 needs TLS.
    if has_tls { server } else { server.http1_only() }
}

/// Serves a connection until it ends, or until `stopping` changes and the running requests are answered.
async fn serve_connection<F: Future<Output = Response> + Send + 'static>(
    mut stream: MonitoredStream,
    connection: Connection,
    server: Builder<StreamExecutor>,
    answer: impl Fn(Request, Idle) -> F + Send + Sync + 'static,
    mut stopping: watch::Receiver<()>,
) {
    match small::serve(&mut stream, &connection, &answer, &mut stopping).await {
        Next::Close => drop(stream.shutdown().await),
        // Boxed, because this future is large, and most connections never leave the fast path.
        Next::Hyper(response) => Box::pin(with_hyper(stream, connection, server, answer, stopping, response)).await,
    }
}

/// Serves a connection with hyper, and then as a WebSocket if the connection is upgraded. `response` is set if the fast
/// path has already run the first request, but couldn't send the response. hyper then parses that request again, and
/// sends `response` without running the handler.
async fn with_hyper<F: Future<Output = Response> + Send + 'static>(
    mut stream: MonitoredStream,
    connection: Connection,
    server: Builder<StreamExecutor>,
    answer: impl Fn(Request, Idle) -> F + Send + Sync + 'static,
    mut stopping: watch::Receiver<()>,
    response: Option<hyper::Response<ResponseBody>>,
) {
    // hyper-util ignores `http1_only` on connections that allow upgrades, so HTTP/2 is refused here.
    if !server.is_http2_available() {
        tokio::select! {
            biased;
            is_http_2 = stream.begins_with(HTTP_2_PREFACE) => if is_http_2 { return },
            _ = stopping.changed() => return,
        }
    }
    // The connection keeps its slot until this function returns.
    let connection = Arc::new(connection);
    let answer = Arc::new(answer);
    let handshake = Arc::new(Mutex::new(None));
    let service = service_fn({
        let connection = connection.clone();
        let answer = answer.clone();
        let handshake = handshake.clone();
        let response = Mutex::new(response);
        move |mut request: hyper::Request<Incoming>| {
            if let Some(response) = response.lock().take() {
                // The body is read and discarded, because hyper closes the connection if a request's body stays unread.
                return Either::Left(async {
                    let _ = request.into_body().collect().await;
                    Ok(response)
                });
            }
            let upgrade = request.extensions_mut().remove::<OnUpgrade>().map(|upgrade| (upgrade, handshake.clone()));
            let answering = answer(request.map(pace::limit), connection.idle()).map(|mut response: Response| {
                if let Some((upgrade, handshake)) = upgrade {
                    *handshake.lock() = response.extensions_mut().remove::<Accepted>().zip(Some(upgrade));
                }
                response
            });
            Either::Right(connection.respond(answering))
        }
    });
    let mut serving = Box::pin(server.serve_connection_with_upgrades(TokioIo::new(stream), service));
    let ended = tokio::select! {
        biased;
        ended = serving.as_mut() => ended,
        _ = stopping.changed() => {
            serving.as_mut().graceful_shutdown();
            stopping.mark_changed();
            serving.as_mut().await
        }
    };
    drop(serving);
    if let Err(error) = ended {
        return tracing::debug!(%error, "HTTP connection ended");
    }
    let Some((accepted, upgrade)) = handshake.lock().take() else { return };
    let Ok(Ok(parts)) = upgrade.await.map(downcast::<TokioIo<MonitoredStream>>) else { return };
    let stream = parts.io.into_inner().upgraded(&parts.read_buf);
    let idle = connection.idle();
    let endpoints: websocket::Endpoints = Arc::new(move |request| answer(request, idle.clone()).boxed());
    Box::pin(websocket::serve(accepted, stream, endpoints, connection.idle(), &mut stopping)).await;
}

/// Whether the error concerns only one connection, which ended before it was accepted.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind as K;
    matches!(error.kind(), K::ConnectionAborted | K::ConnectionReset | K::ConnectionRefused | K::Interrupted)
}

#[cfg(test)]
mod tests;
