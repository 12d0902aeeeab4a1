//! Limits the number of client connections, since each takes a file descriptor. At the limit, a new connection evicts
//! the one that has been idle for longest.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Sleep, sleep, timeout};

use super::streams::{self, STALL_TIMEOUT};
use crate::api::{Body, Response};
use crate::middleware::memory::{Memory, Reservation};
use rqlite_base::world::Stream;

/// Maximum size of all incomplete request heads (request line and headers) together, in bytes. Heads of up to
/// [`SMALL_HEAD_BYTES`] bytes don't count.
const HEADS_BYTES_MAX: usize = 64 << 20;

/// Size up to which a request head isn't counted, in bytes: each connection has a buffer of this size anyway.
const SMALL_HEAD_BYTES: usize = 8 << 10;

/// How often to look for an idle connection while all are busy.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Bounds for the values of `Activity::phase`. A value up to [`BUSY_MAX`] is the number of running requests, of which
/// there can be several with HTTP/2. A higher value means that the connection is idle, and is the sequence number that
/// the connection drew when it became idle. The idle connection with the lowest value has therefore been idle for
/// longest.
const BUSY_MAX: u64 = 1 << 32;
const CLOSED: u64 = u64::MAX;

/// All connections of clients.
pub(crate) struct Connections {
    limit: usize,
    open: Mutex<BTreeMap<u64, Arc<Activity>>>,
    /// The next sequence number. A connection draws a number when it is accepted, and each time that it becomes idle.
    next: AtomicU64,
    closed: Notify,
    heads: Memory,
}

struct Activity {
    /// Whether the connection is busy or idle; see [`BUSY_MAX`]. The value is [`CLOSED`] once the connection has been
    /// evicted.
    phase: AtomicU64,
    task: OnceLock<AbortHandle>,
}

/// A client connection. It counts towards the limit until this value is dropped.
pub(crate) struct Connection {
    all: Arc<Connections>,
    number: u64,
    activity: Arc<Activity>,
}

/// A handle with which a running request marks its connection as idle while the request only waits for its client. An
/// idle connection may be evicted.
#[derive(Clone)]
pub(crate) struct Idle {
    all: Arc<Connections>,
    activity: Arc<Activity>,
}

/// Marks a connection as busy until this value is dropped.
pub(crate) struct Busy(Idle);

impl Connections {
    /// Allows `limit` connections at the same time.
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            open: Mutex::default(),
            next: AtomicU64::new(BUSY_MAX + 1),
            closed: Notify::new(),
            heads: Memory::new(HEADS_BYTES_MAX),
        })
    }

    /// Waits for a free slot, and takes it for a new connection.
    pub(crate) async fn admit(self: &Arc<Self>) -> Connection {
        loop {
            {
                let mut open = self.open.lock();
                if open.len() < self.limit {
                    let number = self.next_number();
                    let activity = Arc::new(Activity { phase: AtomicU64::new(number), task: OnceLock::new() });
                    open.insert(number, activity.clone());
                    return Connection { all: self.clone(), number, activity };
                }
                evict_longest_idle(&open);
            }
            // An evicted connection frees its slot soon. If all connections were busy, one of them may be idle at the
            // next attempt.
            let _ = timeout(POLL_INTERVAL, self.closed.notified()).await;
        }
    }

    fn next_number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }
}

fn evict_longest_idle(open: &BTreeMap<u64, Arc<Activity>>) {
    let idle = open.values().filter_map(|activity| match activity.phase.load(Ordering::Relaxed) {
        ..=BUSY_MAX | CLOSED => None,
        order => activity.task.get().map(|task| (order, activity, task)),
    });
    if let Some((order, activity, task)) = idle.min_by_key(|(order, ..)| *order) {
        // Fails if a request has just started on this connection.
        let closed = activity.phase.compare_exchange(order, CLOSED, Ordering::Relaxed, Ordering::Relaxed);
        if closed.is_ok() {
            task.abort();
        }
    }
}

impl Activity {
    /// Counts one more running request. Returns false if the connection has been evicted.
    fn begin(&self) -> bool {
        let count = |phase| match phase {
            CLOSED => None,
            ..BUSY_MAX => Some(phase + 1),
            _ => Some(1),
        };
        self.phase.fetch_update(Ordering::Relaxed, Ordering::Relaxed, count).is_ok()
    }

    /// Counts the end of a running request. If no other request is running, the connection becomes idle, with the
    /// sequence number `order`.
    fn end(&self, order: u64) {
        let count = |phase| match phase {
            CLOSED => None,
            1 => Some(order),
            _ => Some(phase - 1),
        };
        let _ = self.phase.fetch_update(Ordering::Relaxed, Ordering::Relaxed, count);
    }
}

impl Connection {
    /// Returns a function that registers this connection's task, which an eviction aborts.
    pub(crate) fn set_task(&self) -> impl FnOnce(AbortHandle) + use<> {
        let activity = self.activity.clone();
        move |task| {
            let _ = activity.task.set(task);
        }
    }

    /// Wraps the connection's stream. The wrapper fails if incomplete request heads take too much memory, or if the
    /// client stops reading a response.
    pub(crate) fn watch(&self, stream: Box<dyn Stream>) -> MonitoredStream {
        let all = self.all.clone();
        let activity = self.activity.clone();
        MonitoredStream {
            stream,
            unread: BytesMut::new(),
            has_heads: true,
            phase: 0,
            head: 0,
            held: all.heads.reservation(),
            stalled: None,
            all,
            activity,
        }
    }

    /// Returns the handle with which a request can mark its connection as idle.
    pub(crate) fn idle(&self) -> Idle {
        Idle { all: self.all.clone(), activity: self.activity.clone() }
    }

    /// Runs `handler`, which answers one request. The connection is busy until the response's body is dropped.
    pub(crate) fn respond<F>(
        &self,
        handler: F,
    ) -> impl Future<Output = Result<hyper::Response<ResponseBody>, Infallible>> + use<F>
    where
        F: Future<Output = Response>,
    {
        let busy = self.activity.begin().then(|| Busy(self.idle()));
        async move {
            let Some(busy) = busy else {
                // The connection's task is about to be aborted, so the request must not start.
                return std::future::pending().await;
            };
            let mut handler = pin!(handler);
            let response = poll_fn(|cx| {
                streams::mark_active();
                handler.as_mut().poll(cx)
            });
            Ok(response.await.map(|body| ResponseBody { body, _busy: busy }))
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.all.open.lock().remove(&self.number);
        self.all.closed.notify_one();
    }
}

impl Idle {
    /// Marks the connection as busy. Returns `None` if the connection has been evicted.
    pub(crate) fn busy(&self) -> Option<Busy> {
        self.activity.begin().then(|| Busy(self.clone()))
    }

    /// Runs `waiting`. Meanwhile the connection counts as idle, and may be evicted.
    pub(crate) async fn during(&self, waiting: impl Future<Output = ()>) {
        self.activity.end(self.all.next_number());
        waiting.await;
        if !self.activity.begin() {
            // The connection was evicted meanwhile, and its task is about to be aborted.
            std::future::pending().await
        }
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.activity.end(self.0.all.next_number());
    }
}

/// The body of a response. Its connection is busy until this value is dropped.
pub(crate) struct ResponseBody {
    body: Body,
    _busy: Busy,
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        streams::mark_active();
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// See [`Connection::watch`].
pub(crate) struct MonitoredStream {
    stream: Box<dyn Stream>,
    all: Arc<Connections>,
    activity: Arc<Activity>,
    /// Bytes that were read and then put back. The next reads return them first.
    unread: BytesMut,
    /// Whether the connection carries HTTP, not a WebSocket.
    has_heads: bool,
    /// The connection's `Activity::phase` at the last read.
    phase: u64,
    /// Bytes of the next request that have arrived so far.
    head: usize,
    held: Reservation,
    /// A timer that runs while the client reads nothing of a response. When the timer expires, the connection fails.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl MonitoredStream {
    /// Puts back `bytes` that were read before, so that the next reads return them again.
    pub(crate) fn unread(&mut self, bytes: BytesMut) {
        self.unread = bytes;
    }

    /// Whether the next bytes are `prefix`. This only peeks: the next reads still return these bytes.
    pub(crate) async fn begins_with(&mut self, prefix: &[u8]) -> bool {
        let mut read = std::mem::take(&mut self.unread);
        while read.len() < prefix.len() && prefix.starts_with(&read) {
            if !matches!(self.read_buf(&mut read).await, Ok(1..)) {
                break;
            }
        }
        self.unread = read;
        self.unread.starts_with(prefix)
    }

    /// Converts the stream for use as a WebSocket, which accounts for its memory itself. `read` holds the WebSocket's
    /// first bytes, which hyper has already read from the stream.
    pub(crate) fn upgraded(self, read: &[u8]) -> Self {
        let unread = BytesMut::from(&[read, &self.unread[..]].concat()[..]);
        Self { unread, has_heads: false, head: 0, held: self.all.heads.reservation(), ..self }
    }

    /// Counts `read` more bytes of a request head.
    fn count(&mut self, read: usize) -> io::Result<()> {
        self.head += read;
        if self.head > SMALL_HEAD_BYTES && self.held.add(read).is_err() {
            return Err(io::Error::other("incomplete request heads take too much memory"));
        }
        Ok(())
    }

    /// Returns the result of a write, or an error if the client has read nothing for [`STALL_TIMEOUT`].
    fn fail_if_stalled<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stalled = None;
            return written;
        }
        let stalled = self.stalled.get_or_insert_with(|| Box::pin(sleep(STALL_TIMEOUT)));
        ready!(stalled.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read the response")))
    }
}

impl AsyncRead for MonitoredStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.unread.is_empty() {
            let length = self.unread.len().min(buf.remaining());
            buf.put_slice(&self.unread[..length]);
            self.unread.advance(length);
            return Poll::Ready(Ok(()));
        }
        let phase = self.activity.phase.load(Ordering::Relaxed);
        // If the phase has changed since the last read, the head that was being counted is complete, so its memory is
        // released.
        if std::mem::replace(&mut self.phase, phase) != phase && self.head > 0 {
            self.head = 0;
            self.held = self.all.heads.reservation();
        }
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        let read = buf.filled().len() - before;
        Poll::Ready(if phase <= BUSY_MAX || !self.has_heads { Ok(()) } else { self.count(read) })
    }
}

impl AsyncWrite for MonitoredStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.fail_if_stalled(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, pieces);
        self.fail_if_stalled(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use rqlite_base::world::{runtime, spawn};

    impl Activity {
        fn is_busy(&self) -> bool {
            self.phase.load(Ordering::Relaxed) <= BUSY_MAX
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_longest_idle_connection_is_evicted() {
        runtime::scope(1, evict()).await;
    }

    async fn evict() {
        let all = Connections::new(3);
        let mut tasks = Vec::new();
        for _ in 0..3 {
            let connection = all.admit().await;
            let activity = connection.activity.clone();
            let set_task = connection.set_task();
            let task = spawn(async move {
                let _connection = connection;
                std::future::pending::<()>().await
            });
            set_task(task.abort_handle());
            tasks.push((task, activity));
        }
        // The first connection is busy. The second became idle after the third.
        assert!(tasks[0].1.begin());
        // Two requests at once, as with HTTP/2.
        assert!(tasks[1].1.begin() && tasks[1].1.begin());
        drop(Busy(Idle { all: all.clone(), activity: tasks[1].1.clone() }));
        assert!(tasks[1].1.is_busy());
        // While a request only waits for its client, the connection counts as idle.
        let idle = Idle { all: all.clone(), activity: tasks[1].1.clone() };
        idle.during(async { assert!(!tasks[1].1.is_busy()) }).await;
        assert!(tasks[1].1.is_busy());
        drop(Busy(Idle { all: all.clone(), activity: tasks[1].1.clone() }));
        assert!(!tasks[1].1.is_busy());
        let fourth = all.admit().await;
        assert!(tasks[2].0.is_finished() && !tasks[0].0.is_finished() && !tasks[1].0.is_finished());

        // The fourth connection has no task yet, so it can't be closed.
        let fifth = all.admit().await;
        assert!(tasks[1].0.is_finished());
        assert!(timeout(Duration::from_secs(60), all.admit()).await.is_err(), "a busy connection was closed");
        drop(fifth);
        assert!(all.admit().now_or_never().is_some());
        drop(fourth);
    }

    #[tokio::test]
    async fn incomplete_request_heads_share_one_limit() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let all = Connections::new(1);
        let head = vec![b'x'; 1 << 20];
        let mut kept = Vec::new();
        for number in 0..70 {
            let (server, mut client) = tokio::io::duplex(head.len());
            let mut server = all.admit().await.watch(Box::new(server));
            client.write_all(&head).await.unwrap();
            let read = server.read_exact(&mut vec![0; head.len()]).await;
            assert_eq!(read.is_ok(), number < HEADS_BYTES_MAX / head.len(), "{number}");
            kept.push(server);
        }
        // The first connection's head is complete, and its request is being answered: its memory is free again.
        assert!(kept[0].activity.begin());
        let mut nothing = [0; 1];
        assert_eq!(kept[0].read(&mut nothing).await.unwrap(), 0);
        all.heads.reservation().add(head.len()).unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_reads_nothing_is_disconnected() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let all = Connections::new(1);
        let (server, mut client) = tokio::io::duplex(1);
        let mut server = all.admit().await.watch(Box::new(server));
        let slow = async {
            for _ in 0..5 {
                sleep(STALL_TIMEOUT - POLL_INTERVAL).await;
                client.read_u8().await.unwrap();
            }
        };
        tokio::join!(slow, async { server.write_all(b"12345").await.unwrap() });
        let began = tokio::time::Instant::now();
        assert_eq!(server.write_all(b"67").await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(began.elapsed() >= STALL_TIMEOUT);
    }
}
