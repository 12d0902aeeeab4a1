//! One connection between two nodes, which carries frames.

use std::pin::pin;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::future::maybe_done;
use futures::{FutureExt, SinkExt, StreamExt};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::proto::frame::Kind;
use super::proto::{Frame, Hello, Signal};
use super::{Error, Purpose};
use rqlite_base::world::Stream;

/// Maximum size of a hello in bytes.
const HELLO_MAX: usize = 16 << 10;

/// Maximum size of a frame in bytes: the largest log entry (`PAYLOAD_MAX` in `src/raft/log/record.rs`), plus 16 MiB for
/// the rest of the message.
pub const FRAME_MAX: usize = (1 << 30) + (16 << 20);

/// Maximum size of a frame in bytes for [`Purpose::Cluster`]: twice the longest head of a client's request.
const CLUSTER_FRAME_MAX: usize = 2 << 20;

/// Timeout for sending, which expires if the other side doesn't read.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval between the keep-alives that are sent while a request is worked on.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);

/// A node that has missed two keep-alives in a row has probably failed. See [`Connection::answer_unless_replaced`].
pub const SUSPICIOUS_SILENCE: Duration = Duration::from_millis(1_250);

/// A chunk of at least this many bytes is written directly, without copying it into a frame.
const ZERO_COPY_BYTES_MIN: usize = 64 << 10;

/// Field number of `chunk` in `src/peer/peer.proto`.
const CHUNK_TAG: u32 = 3;

/// A connection whose handshake is complete.
pub struct Connection {
    framed: Framed<Box<dyn Stream>, LengthDelimitedCodec>,
    /// The hello of the other side.
    pub peer: Hello,
    /// Number of the last request.
    id: u64,
    /// Number of [posted](Connection::post) requests whose answers are still to come.
    posted: u64,
}

/// A part of a request or an answer.
#[derive(Debug)]
pub enum Received {
    Message(Bytes),
    Chunk(Bytes),
    /// The end of a stream, with the CRC32C of all its chunks.
    End(u32),
}

/// Returns an encoded hello that refuses a connection because of `reason`.
pub fn refusal(reason: &str) -> Vec<u8> {
    let hello = Hello { refusal: format!("refused: {reason}"), ..Hello::default() }.encode_to_vec();
    [&(hello.len() as u32).to_be_bytes()[..], &hello].concat()
}

/// A connection whose handshake isn't complete yet.
pub(super) struct Handshake(Framed<Box<dyn Stream>, LengthDelimitedCodec>);

impl Handshake {
    pub(crate) fn new(stream: Box<dyn Stream>) -> Self {
        let codec = LengthDelimitedCodec::builder().max_frame_length(HELLO_MAX).new_codec();
        Self(Framed::new(stream, codec))
    }

    pub(crate) async fn send(&mut self, hello: &Hello) -> Result<(), Error> {
        Ok(self.0.send(Bytes::from(hello.encode_to_vec())).await?)
    }

    pub(crate) async fn receive(&mut self) -> Result<Hello, Error> {
        let bytes = self.0.next().await.ok_or(closed())??;
        let hello = Hello::decode(bytes).map_err(|_| Error::Protocol("the hello can't be decoded"))?;
        // These strings appear in log lines, so they must not contain control characters.
        let texts = [&hello.node_id, &hello.raft_addr, &hello.cluster_id, &hello.refusal, &hello.in_use_at];
        let chosen = hello.takeover.iter().flat_map(|takeover| [&takeover.candidate, &takeover.incarnation]);
        if texts.into_iter().chain(chosen).any(|text| text.contains(char::is_control)) {
            return Err(Error::Protocol("the hello contains control characters"));
        }
        Ok(hello)
    }

    pub(crate) fn complete(mut self, peer: Hello, purpose: Purpose) -> Connection {
        self.0.codec_mut().set_max_frame_length(match purpose {
            Purpose::Raft => FRAME_MAX,
            Purpose::Cluster => CLUSTER_FRAME_MAX,
        });
        Connection { framed: self.0, peer, id: 0, posted: 0 }
    }
}

impl Connection {
    /// Sends a request and waits for its answer, for `limit` at most. Also fails if the other side sends nothing for
    /// `idle`, not even a keep-alive. After an error the connection can't be used any more.
    pub async fn call(&mut self, message: Bytes, limit: Duration, idle: Duration) -> Result<Bytes, Error> {
        let exchange = async {
            self.request(message).await?;
            self.answer(idle).await
        };
        match timeout(limit, exchange).await.map_err(|_| Error::Timeout)?? {
            Received::Message(answer) => Ok(answer),
            Received::Chunk(_) | Received::End(_) => Err(Error::Protocol("a stream came instead of an answer")),
        }
    }

    /// Sends a request whose answer is of no interest, so that the next request can follow at once. The answer must be
    /// a single frame, and is discarded when it arrives.
    pub async fn post(&mut self, message: Bytes) -> Result<(), Error> {
        // Read the answers that have arrived, or else they could fill the buffers.
        if let Some(frame) = self.frame().now_or_never() {
            return Err(frame?.map_or(closed().into(), |_| Error::Protocol("an answer came without a request")));
        }
        self.posted += 1;
        self.id += 1;
        self.send(Kind::Message(message)).await
    }

    /// Begins a request that is followed by a stream. The message is only buffered, and is sent with the following
    /// frames or by [`Connection::flush`].
    pub async fn begin(&mut self, message: Bytes) -> Result<(), Error> {
        self.id += 1;
        self.feed(Kind::Message(message)).await
    }

    /// Sends a request that has more parts, or whose answer has several parts.
    pub async fn request(&mut self, message: Bytes) -> Result<(), Error> {
        self.begin(message).await?;
        self.flush().await
    }

    /// Returns the next part of the answer to the last request. The other side may take long, but has to send at least
    /// a keep-alive every `idle`.
    pub async fn answer(&mut self, idle: Duration) -> Result<Received, Error> {
        loop {
            if let Some(part) = self.part_of_answer(idle).await? {
                return Ok(part);
            }
        }
    }

    /// Like [`Connection::answer`], but with a shorter timeout once `replaced` has completed. If another node has taken
    /// over the other side's role, a short silence is enough to conclude that no answer will come.
    pub async fn answer_unless_replaced(&mut self, idle: Duration, replaced: impl Future) -> Result<Received, Error> {
        let mut replaced = pin!(maybe_done(replaced));
        loop {
            let suspicious_from = Instant::now() + SUSPICIOUS_SILENCE;
            let given_up = async {
                sleep_until(suspicious_from).await;
                replaced.as_mut().await;
            };
            tokio::select! {
                biased;
                part = self.part_of_answer(idle) => if let Some(part) = part? {
                    return Ok(part);
                },
                () = given_up => return Err(Error::Timeout),
            }
        }
    }

    /// Waits for the next frame of an answer. Returns `None` if the frame is a keep-alive.
    async fn part_of_answer(&mut self, idle: Duration) -> Result<Option<Received>, Error> {
        let frame = timeout(idle, self.frame()).await.map_err(|_| Error::Timeout)??;
        let frame = frame.ok_or(closed())?;
        if frame.id != self.id {
            return Err(Error::Protocol("the answer belongs to another request"));
        }
        match frame.kind {
            Some(Kind::Signal(signal)) if signal == Signal::Working as i32 => Ok(None),
            Some(Kind::Error(text)) => Err(Error::Remote(text)),
            kind => received(kind).map(Some),
        }
    }

    /// Whether the other side has neither closed the connection nor sent anything since its last answer.
    pub fn is_quiet(&mut self) -> bool {
        self.framed.next().now_or_never().is_none()
    }

    /// Checks that the other side still answers.
    pub(crate) async fn ping(&mut self) -> Result<(), Error> {
        self.id += 1;
        self.send(Kind::Signal(Signal::Ping.into())).await?;
        match self.frame().await?.ok_or(closed())? {
            Frame { id, kind: Some(Kind::Signal(signal)) } if id == self.id && signal == Signal::Pong as i32 => Ok(()),
            _ => Err(Error::Protocol("something else came instead of a pong")),
        }
    }

    /// Server side: returns the next request, and answers any pings that arrive first. Returns `None` if the other side
    /// has closed the connection.
    pub async fn next_request(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            let Some(frame) = self.frame().await? else { return Ok(None) };
            self.id = frame.id;
            match frame.kind {
                Some(Kind::Signal(signal)) if signal == Signal::Ping as i32 => {
                    self.send(Kind::Signal(Signal::Pong.into())).await?;
                }
                Some(Kind::Message(message)) => return Ok(Some(message)),
                _ => return Err(Error::Protocol("something else came instead of a request")),
            }
        }
    }

    /// Server side: returns the next part of the current request. Waits for it without a limit.
    pub async fn next_part(&mut self) -> Result<Received, Error> {
        loop {
            let frame = self.frame().await?.ok_or(closed())?;
            if frame.id != self.id {
                return Err(Error::Protocol("a part of another request came"));
            }
            match frame.kind {
                Some(Kind::Signal(signal)) if signal == Signal::Working as i32 => {}
                kind => return received(kind),
            }
        }
    }

    /// Server side: answers the last request.
    pub async fn reply(&mut self, answer: Result<Bytes, String>) -> Result<(), Error> {
        self.send(answer.map_or_else(Kind::Error, Kind::Message)).await
    }

    /// Server side: answers the next request in advance, and closes the connection. That request may already be in
    /// flight. If the connection were simply closed, the sender couldn't know that its request was never read.
    pub async fn refuse_next(mut self, answer: Bytes) -> Result<(), Error> {
        self.id += 1;
        self.reply(Ok(answer)).await
    }

    /// Sends a keep-alive: the answer, or the rest of a stream, is still to come.
    pub(crate) async fn send_keep_alive(&mut self) -> Result<(), Error> {
        self.send(Kind::Signal(Signal::Working.into())).await
    }

    /// Sends a keep-alive without blocking, for a peer that may be busy sending and not reading. If the buffers are
    /// full, the keep-alive is dropped, because the peer already has enough unread keep-alives.
    pub fn try_send_keep_alive(&mut self) {
        let _ = self.send_keep_alive().now_or_never();
    }

    /// Sends keep-alives while `work` runs. Fails if the other side is gone.
    pub async fn with_keep_alives<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Error> {
        let mut work = pin!(work);
        loop {
            match timeout(KEEP_ALIVE_INTERVAL, work.as_mut()).await {
                Ok(done) => return Ok(done),
                Err(_) => self.send_keep_alive().await?,
            }
        }
    }

    /// Server side: like [`Connection::with_keep_alives`], for use after the whole request has arrived. The other side
    /// has nothing more to send then, so this function also reads from the connection, and fails as soon as the
    /// connection is closed. Sending keep-alives alone would detect the close a second later.
    pub async fn while_awaited<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Error> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                done = work.as_mut() => return Ok(done),
                part = timeout(KEEP_ALIVE_INTERVAL, self.next_part()) => if let Ok(part) = part {
                    return Err(part.err().unwrap_or(Error::Protocol("more came after the end of the request")));
                },
            }
            self.send_keep_alive().await?;
        }
    }

    /// Server side: begins an answer that is followed by a stream. The message is only buffered, and is sent with the
    /// following frames or by [`Connection::flush`].
    pub async fn begin_reply(&mut self, answer: Bytes) -> Result<(), Error> {
        timeout(SEND_TIMEOUT, self.feed(Kind::Message(answer))).await.map_err(|_| Error::Timeout)?
    }

    /// Sends a chunk of a stream. A small chunk is buffered, and is sent with the following frames or by
    /// [`Connection::flush`]. A large chunk is written directly to the socket, which avoids copying it twice: into a
    /// frame, and into the buffer.
    pub async fn chunk(&mut self, bytes: Bytes) -> Result<(), Error> {
        if bytes.len() < ZERO_COPY_BYTES_MIN {
            return self.feed(Kind::Chunk(bytes)).await;
        }
        self.flush().await?;
        let head = chunk_head(self.id, bytes.len());
        Ok(self.framed.get_mut().write_all_buf(&mut head.chain(bytes)).await?)
    }

    /// Sends everything that is still in the buffer.
    pub async fn flush(&mut self) -> Result<(), Error> {
        Ok(SinkExt::<Bytes>::flush(&mut self.framed).await?)
    }

    /// Whether bytes are still in the buffer. They are never sent if the connection is dropped.
    pub fn has_unsent(&self) -> bool {
        !self.framed.write_buffer().is_empty()
    }

    /// Ends a stream. `crc32c` is the checksum of all its chunks.
    pub async fn end(&mut self, crc32c: u32) -> Result<(), Error> {
        self.send(Kind::End(crc32c)).await
    }

    async fn send(&mut self, kind: Kind) -> Result<(), Error> {
        let sending = async {
            self.feed(kind).await?;
            self.flush().await
        };
        timeout(SEND_TIMEOUT, sending).await.map_err(|_| Error::Timeout)?
    }

    async fn feed(&mut self, kind: Kind) -> Result<(), Error> {
        let frame = Frame { id: self.id, kind: Some(kind) };
        let mut bytes = BytesMut::with_capacity(frame.encoded_len());
        frame.encode(&mut bytes).expect("the buffer grows as needed");
        Ok(self.framed.feed(bytes.freeze()).await?)
    }

    async fn frame(&mut self) -> Result<Option<Frame>, Error> {
        while self.posted > 0 {
            self.framed.next().await.ok_or(closed())??;
            self.posted -= 1;
        }
        let Some(bytes) = self.framed.next().await else { return Ok(None) };
        Frame::decode(bytes?).map(Some).map_err(|_| Error::Protocol("the frame can't be decoded"))
    }
}

/// Returns the beginning of a frame with a chunk of `length` bytes: the length of the frame, and all fields before the
/// chunk's data.
fn chunk_head(id: u64, length: usize) -> Bytes {
    let mut frame = BytesMut::new();
    Frame { id, kind: None }.encode(&mut frame).expect("the buffer grows as needed");
    encode_key(CHUNK_TAG, WireType::LengthDelimited, &mut frame);
    encode_varint(length as u64, &mut frame);
    let mut head = BytesMut::new();
    head.put_u32((frame.len() + length) as u32);
    head.unsplit(frame);
    head.freeze()
}

fn received(kind: Option<Kind>) -> Result<Received, Error> {
    match kind {
        Some(Kind::Message(bytes)) => Ok(Received::Message(bytes)),
        Some(Kind::Chunk(bytes)) => Ok(Received::Chunk(bytes)),
        Some(Kind::End(crc32c)) => Ok(Received::End(crc32c)),
        // The frame is from a newer version, or invalid.
        Some(Kind::Error(_) | Kind::Signal(_)) | None => Err(Error::Protocol("the frame has an unknown kind")),
    }
}

fn closed() -> std::io::Error {
    std::io::ErrorKind::UnexpectedEof.into()
}

#[cfg(test)]
mod tests {
    use tokio_util::codec::Encoder;

    use super::*;

    #[test]
    fn a_large_chunk_is_the_same_on_the_wire() {
        for (id, length) in [(0, 1), (1, 127), (300, 128), (u64::MAX, 1 << 20)] {
            let chunk = Bytes::from(vec![7; length]);
            let frame = Frame { id, kind: Some(Kind::Chunk(chunk.clone())) }.encode_to_vec();
            let mut want = BytesMut::new();
            LengthDelimitedCodec::new().encode(Bytes::from(frame), &mut want).unwrap();
            let got = [chunk_head(id, length), chunk].concat();
            assert!(got == want, "{id} {length}");
        }
    }
}
