//! Keeps what [`resend`](super::resend) needs to retry a request, above all the request's body.
//!
//! A body that is streamed onward while it arrives is recorded, so that it can be read again from its start. The body
//! of a load may be larger than the node's memory, so the recording is discarded once it exceeds [`BYTES_MAX`]. A
//! larger request can be retried only if it is refused before that many bytes have been read.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;

use crate::middleware::memory::{Memory, Reservation};
use rqlite_cluster::body::Body;

/// Maximum size of a recording.
const BYTES_MAX: usize = 4 << 20;

/// What is needed to run a request again.
#[derive(Clone, Default)]
pub(crate) struct Resend {
    pub body: OnceLock<KeptBody>,
    /// The client's own limit on the wait for a leader, if the client has set one other than the parameter `timeout`.
    pub limit: OnceLock<Duration>,
}

#[derive(Clone)]
pub(crate) enum KeptBody {
    Whole(Bytes),
    Streamed(Recording),
}

impl Resend {
    /// Keeps the body of the request, which the handler has read whole.
    pub(crate) fn keep(&self, body: &Bytes) {
        self.body.get_or_init(|| KeptBody::Whole(body.clone()));
    }

    /// Ends the wait for a leader when `limit` has passed since the request arrived.
    pub(crate) fn limit_wait(&self, limit: Duration) {
        self.limit.get_or_init(|| limit);
    }
}

/// A body, and what has been read of it. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct Recording(Arc<Mutex<State>>);

struct State {
    rest: Body,
    has_ended: bool,
    /// The size of the whole body, as the client has announced it.
    size: SizeHint,
    /// Everything that was read so far. `None` if the recording became too large, or if reading the body has failed.
    read: Option<Chunks>,
}

struct Chunks {
    all: Vec<Bytes>,
    bytes: usize,
    held: Reservation,
}

/// Reads the recorded chunks, and then the rest of the body.
struct Replay {
    recording: Recording,
    /// Number of chunks and of bytes that this reader has returned.
    chunks: usize,
    bytes: u64,
}

impl Recording {
    pub(crate) fn new(body: Body, memory: &Memory) -> Self {
        let read = Chunks { all: Vec::new(), bytes: 0, held: memory.reservation() };
        Self(Arc::new(Mutex::new(State { size: body.size_hint(), rest: body, has_ended: false, read: Some(read) })))
    }

    /// Returns the whole body from its start, or `None` if the recording was discarded. After this call, the body that
    /// an earlier call has returned must not be read any more.
    pub(crate) fn replay(&self) -> Option<Body> {
        self.0.lock().read.is_some().then(|| Body::new(Replay { recording: self.clone(), chunks: 0, bytes: 0 }))
    }
}

impl State {
    fn record(&mut self, chunk: &Bytes) {
        let Some(read) = &mut self.read else { return };
        read.bytes += chunk.len();
        if read.bytes <= BYTES_MAX && read.held.add(chunk.len()).is_ok() {
            read.all.push(chunk.clone());
        } else {
            self.read = None;
        }
    }
}

impl hyper::body::Body for Replay {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self { recording, chunks, bytes } = self.get_mut();
        let mut state = recording.0.lock();
        let frame = match state.read.as_ref().and_then(|read| read.all.get(*chunks)).cloned() {
            Some(chunk) => Some(Ok(Frame::data(chunk))),
            None if state.has_ended => None,
            None => {
                let frame = ready!(Pin::new(&mut state.rest).poll_frame(cx));
                match &frame {
                    Some(Ok(frame)) => frame.data_ref().into_iter().for_each(|chunk| state.record(chunk)),
                    Some(Err(_)) => state.read = None,
                    None => state.has_ended = true,
                }
                frame
            }
        };
        if let Some(chunk) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            *chunks += 1;
            *bytes += chunk.len() as u64;
        }
        Poll::Ready(frame)
    }

    fn size_hint(&self) -> SizeHint {
        let size = self.recording.0.lock().size.exact();
        size.map_or_else(SizeHint::new, |size| SizeHint::with_exact(size.saturating_sub(self.bytes)))
    }
}
