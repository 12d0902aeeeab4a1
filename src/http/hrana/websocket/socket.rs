//! Reads and writes the messages of a WebSocket, and counts the memory of its buffers.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message, Utf8Bytes};

use crate::middleware::memory::Reservation;
use crate::server::connections::MonitoredStream;
use crate::state::Api;

/// Maximum size of a client's message, in bytes.
const MESSAGE_MAX: usize = 32 << 20;

/// No memory is reserved for an arriving message of up to this size. Until its `hello` is accepted, a client may not
/// send larger messages.
const SMALL_BYTES: usize = 32 << 10;

const READ_BYTES: usize = 8 << 10;

/// Larger messages are sent in several frames, because the write buffer never shrinks.
const FRAME_BYTES: usize = 64 << 10;

/// Size of the header of a client's control frame.
const CONTROL_HEADER_BYTES: usize = 6;

/// Maximum size of the reason in a close frame. Source: RFC 6455, 5.5.
const REASON_MAX: usize = 123;

/// How long the closing handshake may take.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a WebSocket ends.
pub(super) enum End {
    /// The client has closed the WebSocket, or can't be reached.
    Gone,
    /// This node closes the WebSocket, with this code and reason.
    Close(CloseCode, String),
}

pub(super) struct Reader {
    messages: SplitStream<WebSocketStream<Counted>>,
    arrival: Arc<Arrival>,
}

pub(super) struct Writer {
    frames: Mutex<SplitSink<WebSocketStream<Counted>, Message>>,
    failed: Notify,
}

/// The state that a [`Reader`] shares with the [`Counted`] stream from which it reads.
#[derive(Default)]
struct Arrival {
    /// Bytes that were read since the last message.
    bytes: AtomicUsize,
    allows_large: AtomicBool,
}

/// A stream that reserves memory for what is read from it.
struct Counted {
    stream: MonitoredStream,
    api: Arc<Api>,
    arrival: Arc<Arrival>,
    /// The memory of the read buffer. The buffer keeps the size of the largest message, so this reservation never
    /// shrinks.
    held: Reservation,
}

pub(super) async fn open(stream: MonitoredStream, api: &Arc<Api>) -> (Reader, Writer) {
    let arrival = Arc::new(Arrival::default());
    let counted = Counted { stream, api: api.clone(), arrival: arrival.clone(), held: api.memory.reservation() };
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .write_buffer_size(0)
        .max_write_buffer_size(2 * FRAME_BYTES)
        .max_frame_size(Some(MESSAGE_MAX))
        .max_message_size(Some(MESSAGE_MAX));
    let (frames, messages) = WebSocketStream::from_raw_socket(counted, Role::Server, Some(config)).await.split();
    (Reader { messages, arrival }, Writer { frames: Mutex::new(frames), failed: Notify::new() })
}

/// Tells the client why the WebSocket ends, and waits for the client's close frame. Closing a socket that still has
/// unread bytes resets the TCP connection, and the client could then lose the last messages.
pub(super) async fn close(mut reader: Reader, writer: &Writer, end: End) {
    let closing = async {
        let mut frames = writer.frames.lock().await;
        if let End::Close(code, reason) = end {
            let reason = reason[..reason.floor_char_boundary(REASON_MAX)].into();
            frames.send(Message::Close(Some(CloseFrame { code, reason }))).await?;
        }
        while let Some(Ok(_)) = reader.messages.next().await {}
        frames.close().await
    };
    let _ = timeout(CLOSE_TIMEOUT, closing).await;
}

impl End {
    pub(super) fn violation(reason: impl Into<String>) -> Self {
        Self::Close(CloseCode::Protocol, reason.into())
    }
}

impl From<Error> for End {
    fn from(error: Error) -> Self {
        match error {
            Error::Capacity(_) => Self::Close(CloseCode::Size, format!("a message may have {} MiB", MESSAGE_MAX >> 20)),
            Error::Utf8(_) => Self::Close(CloseCode::Invalid, "a text isn't UTF-8".into()),
            Error::Protocol(error) => Self::violation(error.to_string()),
            Error::Io(error) => match error.kind() {
                io::ErrorKind::OutOfMemory => Self::Close(CloseCode::Again, error.to_string()),
                io::ErrorKind::QuotaExceeded => Self::Close(CloseCode::Size, error.to_string()),
                _ => Self::Gone,
            },
            _ => Self::Gone,
        }
    }
}

impl Reader {
    /// Returns the next text message, or `None` after a ping or a pong.
    pub(super) async fn next(&mut self) -> Result<Option<Utf8Bytes>, End> {
        match self.messages.next().await.ok_or(End::Gone)?? {
            Message::Text(text) => {
                self.arrival.bytes.store(0, Ordering::Relaxed);
                Ok(Some(text))
            }
            // Pings and pongs may arrive between the frames of a message. Only their own bytes are therefore subtracted
            // from the count.
            Message::Ping(data) | Message::Pong(data) => {
                let rest = self.arrival.bytes.load(Ordering::Relaxed).saturating_sub(CONTROL_HEADER_BYTES + data.len());
                self.arrival.bytes.store(rest, Ordering::Relaxed);
                Ok(None)
            }
            Message::Close(_) => Err(End::Gone),
            Message::Binary(_) | Message::Frame(_) => {
                Err(End::Close(CloseCode::Unsupported, "messages must be JSON in text frames".into()))
            }
        }
    }

    pub(super) fn allow_large_messages(&self) {
        self.arrival.allows_large.store(true, Ordering::Relaxed);
    }
}

impl Writer {
    /// Sends a message, and waits until the socket has taken it. An error is reported by [`Writer::failed`].
    pub(super) async fn send(&self, text: String) {
        let mut rest = Bytes::from(text);
        let mut kind = Data::Text;
        let mut frames = self.frames.lock().await;
        while !rest.is_empty() {
            let piece = rest.split_to(rest.len().min(FRAME_BYTES));
            let frame = Frame::message(piece, OpCode::Data(kind), rest.is_empty());
            if frames.send(Message::Frame(frame)).await.is_err() {
                return self.failed.notify_one();
            }
            kind = Data::Continue;
        }
    }

    /// Sends a ping. An error is reported by [`Writer::failed`].
    pub(super) async fn ping(&self) {
        if self.frames.lock().await.send(Message::Ping(Bytes::new())).await.is_err() {
            self.failed.notify_one();
        }
    }

    /// Waits until a message could not be sent.
    pub(super) async fn failed(&self) {
        self.failed.notified().await;
    }
}

impl AsyncRead for Counted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, api, arrival, held } = &mut *self;
        let bytes = arrival.bytes.load(Ordering::Relaxed);
        if bytes > SMALL_BYTES {
            if !arrival.allows_large.load(Ordering::Relaxed) {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::QuotaExceeded, "the hello is too large")));
            }
            api.memory.grow(held, bytes).map_err(|why| io::Error::new(io::ErrorKind::OutOfMemory, why.to_string()))?;
        }
        let before = buf.filled().len();
        ready!(Pin::new(stream).poll_read(cx, buf))?;
        arrival.bytes.fetch_add(buf.filled().len() - before, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Counted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
