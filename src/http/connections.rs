//! Limits the number of client connections, since each takes a file descriptor. When the limit is reached, the
//! connection that has been idle for longest is closed to make room for a new one.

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
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Sleep, sleep, timeout};

use super::api::{Body, Response};
use super::memory::{Memory, Reservation};
use super::streams::{self, STALLED};
use rqlite_base::world::Stream;
use rqlite_cluster::body::BodyError;

/// Maximum size of all incomplete request heads together, in bytes. Heads of up to [`SMALL_HEAD`] bytes don't count.
const HEADS_BYTES_MAX: usize = 64 << 20;

/// Size up to which a request head isn't counted, in bytes: each connection has a buffer of this size anyway.
const SMALL_HEAD: usize = 8 << 10;

/// How often to look for an idle connection while all are busy.
const RETRY: Duration = Duration::from_millis(10);

/// Values of `State::phase`: up to [`BUSY_MAX`] it is the number of running requests, which can be several with HTTP/2.
/// Above that the connection is idle, and the one with the lowest value has been idle for longest.
const BUSY_MAX: u64 = 1 << 32;
const CLOSED: u64 = u64::MAX;

/// All connections of clients.
pub(crate) struct Connections {
    most: usize,
    open: Mutex<BTreeMap<u64, Arc<State>>>,
    /// The next number for a new connection, and for a connection that becomes idle.
    next: AtomicU64,
    closed: Notify,
    heads: Memory,
}

struct State {
    /// See [`BUSY_MAX`]. [`CLOSED`] once the connection is to be closed.
    phase: AtomicU64,
    task: OnceLock<AbortHandle>,
}

/// A client connection. It counts towards the limit until this value is dropped.
pub(crate) struct Connection {
    all: Arc<Connections>,
    number: u64,
    state: Arc<State>,
}

/// Marks the connection of a running request as idle, while the request only waits for its client.
#[derive(Clone)]
pub(crate) struct Idle {
    all: Arc<Connections>,
    state: Arc<State>,
}

/// Marks a connection as busy until this value is dropped.
struct Busy {
    all: Arc<Connections>,
    state: Arc<State>,
}

impl Connections {
    /// Allows `most` connections at the same time.
    pub(crate) fn new(most: usize) -> Arc<Self> {
        Arc::new(Self {
            most,
            open: Mutex::default(),
            next: AtomicU64::new(BUSY_MAX + 1),
            closed: Notify::new(),
            heads: Memory::new(HEADS_BYTES_MAX),
        })
    }

    /// Waits until there is room for one more connection, then counts it.
    pub(crate) async fn enter(self: &Arc<Self>) -> Connection {
        loop {
            {
                let mut open = self.open();
                if open.len() < self.most {
                    let number = self.tick();
                    let state = Arc::new(State { phase: AtomicU64::new(number), task: OnceLock::new() });
                    open.insert(number, state.clone());
                    return Connection { all: self.clone(), number, state };
                }
                close_idlest(&open);
            }
            // A connection that was just closed makes room soon. If all were busy, one of them may be idle at the next
            // try.
            let _ = timeout(RETRY, self.closed.notified()).await;
        }
    }

    fn open(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<State>>> {
        self.open.lock()
    }

    fn tick(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }
}

fn close_idlest(open: &BTreeMap<u64, Arc<State>>) {
    let idle = open.values().filter_map(|state| match state.phase.load(Ordering::Relaxed) {
        ..=BUSY_MAX | CLOSED => None,
        order => state.task.get().map(|task| (order, state, task)),
    });
    if let Some((order, state, task)) = idle.min_by_key(|(order, ..)| *order) {
        // Fails if a request has just started on this connection.
        let closed = state.phase.compare_exchange(order, CLOSED, Ordering::Relaxed, Ordering::Relaxed);
        if closed.is_ok() {
            task.abort();
        }
    }
}

impl State {
    /// Counts one more running request. Returns false if the connection is to be closed.
    fn begin(&self) -> bool {
        let count = |phase| match phase {
            CLOSED => None,
            ..BUSY_MAX => Some(phase + 1),
            _ => Some(1),
        };
        self.phase.fetch_update(Ordering::Relaxed, Ordering::Relaxed, count).is_ok()
    }

    /// Counts one running request less. If it was the last one, the connection is idle from now on, with this `order`.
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
    /// Returns a function that takes the task which serves this connection. To close the connection, the task is
    /// aborted.
    pub(crate) fn served_by(&self) -> impl FnOnce(AbortHandle) + use<> {
        let state = self.state.clone();
        move |task| {
            let _ = state.task.set(task);
        }
    }

    /// Wraps the connection's stream. The wrapper fails if incomplete request heads take too much memory, or if the
    /// client stops reading a response.
    pub(crate) fn watch(&self, stream: Box<dyn Stream>) -> Watched {
        let (all, state) = (self.all.clone(), self.state.clone());
        Watched {
            stream,
            unread: BytesMut::new(),
            phase: 0,
            head: 0,
            held: all.heads.enter(),
            stalled: None,
            all,
            state,
        }
    }

    /// Returns what a request needs to mark its connection as idle.
    pub(crate) fn idle(&self) -> Idle {
        Idle { all: self.all.clone(), state: self.state.clone() }
    }

    /// Runs `answer`, which answers one request. The connection is busy until the response's body is dropped.
    pub(crate) fn answer<F>(
        &self,
        answer: F,
    ) -> impl Future<Output = Result<hyper::Response<Answer>, Infallible>> + use<F>
    where
        F: Future<Output = Response>,
    {
        let busy = self.state.begin().then(|| Busy { all: self.all.clone(), state: self.state.clone() });
        async move {
            let Some(busy) = busy else {
                // The connection's task is about to be aborted, so the request must not start.
                return std::future::pending().await;
            };
            let mut answer = pin!(answer);
            let response = poll_fn(|cx| {
                streams::reach();
                answer.as_mut().poll(cx)
            });
            Ok(response.await.map(|body| Answer { body, _busy: busy }))
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.all.open().remove(&self.number);
        self.all.closed.notify_one();
    }
}

impl Idle {
    /// Runs `waiting`. Meanwhile the connection counts as idle, and may be closed to make room.
    pub(crate) async fn during(&self, waiting: impl Future<Output = ()>) {
        self.state.end(self.all.tick());
        waiting.await;
        if !self.state.begin() {
            // The connection's task is about to be aborted.
            std::future::pending().await
        }
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.state.end(self.all.tick());
    }
}

/// The body of a response. Its connection is busy until this value is dropped.
pub(crate) struct Answer {
    body: Body,
    _busy: Busy,
}

impl Answer {
    /// Returns the body if it isn't sent in pieces.
    pub(crate) fn whole(&self) -> Option<&Bytes> {
        match &self.body {
            Body::Whole(bytes) => Some(bytes),
            Body::Streamed(_) => None,
        }
    }
}

impl HttpBody for Answer {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        streams::reach();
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
pub(crate) struct Watched {
    stream: Box<dyn Stream>,
    all: Arc<Connections>,
    state: Arc<State>,
    /// Bytes that are read once more.
    unread: BytesMut,
    /// The connection's `State::phase` at the last read.
    phase: u64,
    /// Bytes of the next request that have arrived so far.
    head: usize,
    held: Reservation,
    /// Runs while the client reads nothing of a response; the connection fails when it ends.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl Watched {
    /// Makes the next reads return `bytes`, which were read before.
    pub(crate) fn unread(&mut self, bytes: BytesMut) {
        self.unread = bytes;
    }

    /// Counts `read` more bytes of a request head.
    fn count(&mut self, read: usize) -> io::Result<()> {
        self.head += read;
        if self.head > SMALL_HEAD && self.all.heads.add(&mut self.held, read).is_err() {
            return Err(io::Error::other("incomplete request heads take too much memory"));
        }
        Ok(())
    }

    /// Returns the result of a write, or an error if the client has read nothing for [`STALLED`].
    fn fail_if_stalled<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stalled = None;
            return written;
        }
        let stalled = self.stalled.get_or_insert_with(|| Box::pin(sleep(STALLED)));
        ready!(stalled.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read the response")))
    }
}

impl AsyncRead for Watched {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.unread.is_empty() {
            let length = self.unread.len().min(buf.remaining());
            buf.put_slice(&self.unread[..length]);
            self.unread.advance(length);
            return Poll::Ready(Ok(()));
        }
        let phase = self.state.phase.load(Ordering::Relaxed);
        // If it has changed, the bytes that were counted belong to a request that is complete.
        if std::mem::replace(&mut self.phase, phase) != phase && self.head > 0 {
            (self.head, self.held) = (0, self.all.heads.enter());
        }
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        let read = buf.filled().len() - before;
        Poll::Ready(if phase <= BUSY_MAX { Ok(()) } else { self.count(read) })
    }
}

impl AsyncWrite for Watched {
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

    impl State {
        fn is_busy(&self) -> bool {
            self.phase.load(Ordering::Relaxed) <= BUSY_MAX
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_connection_that_was_idle_for_longest_makes_room() {
        runtime::scope(1, make_room()).await;
    }

    async fn make_room() {
        let all = Connections::new(3);
        let mut tasks = Vec::new();
        for _ in 0..3 {
            let connection = all.enter().await;
            let (state, served_by) = (connection.state.clone(), connection.served_by());
            let task = spawn(async move {
                let _connection = connection;
                std::future::pending::<()>().await
            });
            served_by(task.abort_handle());
            tasks.push((task, state));
        }
        // The first connection is busy. The second became idle after the third.
        assert!(tasks[0].1.begin());
        // Two requests at once, as with HTTP/2.
        assert!(tasks[1].1.begin() && tasks[1].1.begin());
        drop(Busy { all: all.clone(), state: tasks[1].1.clone() });
        assert!(tasks[1].1.is_busy());
        // While a request only waits for its client, the connection counts as idle.
        let idle = Idle { all: all.clone(), state: tasks[1].1.clone() };
        idle.during(async { assert!(!tasks[1].1.is_busy()) }).await;
        assert!(tasks[1].1.is_busy());
        drop(Busy { all: all.clone(), state: tasks[1].1.clone() });
        assert!(!tasks[1].1.is_busy());
        let fourth = all.enter().await;
        assert!(tasks[2].0.is_finished() && !tasks[0].0.is_finished() && !tasks[1].0.is_finished());

        // The fourth connection has no task yet, so it can't be closed.
        let fifth = all.enter().await;
        assert!(tasks[1].0.is_finished());
        assert!(timeout(Duration::from_secs(60), all.enter()).await.is_err(), "a busy connection was closed");
        drop(fifth);
        assert!(all.enter().now_or_never().is_some());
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
            let mut server = all.enter().await.watch(Box::new(server));
            client.write_all(&head).await.unwrap();
            let read = server.read_exact(&mut vec![0; head.len()]).await;
            assert_eq!(read.is_ok(), number < HEADS_BYTES_MAX / head.len(), "{number}");
            kept.push(server);
        }
        // The first connection's head is complete, and its request is being answered: its memory is free again.
        assert!(kept[0].state.begin());
        let mut nothing = [0; 1];
        assert_eq!(kept[0].read(&mut nothing).await.unwrap(), 0);
        all.heads.add(&mut all.heads.enter(), head.len()).unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_reads_nothing_is_given_up() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let all = Connections::new(1);
        let (server, mut client) = tokio::io::duplex(1);
        let mut server = all.enter().await.watch(Box::new(server));
        let slow = async {
            for _ in 0..5 {
                sleep(STALLED - RETRY).await;
                client.read_u8().await.unwrap();
            }
        };
        tokio::join!(slow, async { server.write_all(b"12345").await.unwrap() });
        let began = tokio::time::Instant::now();
        assert_eq!(server.write_all(b"67").await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(began.elapsed() >= STALLED);
    }
}
