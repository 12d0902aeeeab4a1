//! Forwards API requests to the leader, and streams its responses back. Bodies travel in chunks with back-pressure, so
//! the slowest of the client and the two nodes sets the pace.
//!
//! ```text
//!  client ═► http (follower) ─► Client::forward ═► ClusterService ─► http (leader) ─► store
//!         ◄═ body, chunk by chunk ◄════════════════ body, chunk by chunk ◄
//! ```
//!
//! A truncated body is an error on both sides, and is never mistaken for a complete body.
//!
//! For a load or a long statement, the leader may keep working long after the whole request has arrived. The leader
//! sends keep-alives during that time, and the forwarding node waits as long as they arrive.

use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, Stream, StreamExt, stream};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use hyper::{StatusCode, Version};
use prost::Message;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::body::{Body, Request, Response};
use super::client::{Client, Error, unexpected};
use super::proto::answer::Kind as Answer;
use super::proto::request::Kind;
use super::proto::{self, Forward, Forwarded, Header};
use crate::queue::failures;
use rqlite_auth::Credentials;
use rqlite_base::world::net::BoxFuture;
use rqlite_db::command::{BODY_MAX, Execute};
use rqlite_peer::client::KEEP_ALIVE_TIMEOUT;
use rqlite_peer::connection::{KEEP_ALIVE_INTERVAL, Received, SUSPICIOUS_SILENCE};
use rqlite_peer::{self as peer, Connection};
use rqlite_store::{self as store, Store};

/// Longest wait for the next piece of a body.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the receiver waits for a whole batch of queued writes. The sender has a shorter timeout.
const BATCH_TIMEOUT: Duration = Duration::from_secs(60);

const CHUNK_BYTES_MAX: usize = 256 << 10;

/// Maximum size of a batch of queued writes in bytes. Encoded statements can be larger than the HTTP body that they
/// came from, so `src/cluster/queue.rs` refuses requests that wouldn't fit.
pub(crate) const BATCH_MAX: usize = BODY_MAX + (64 << 20);

/// The headers that are forwarded, with a request or with its answer.
const HEADERS: [&str; 14] = [
    "accept",
    "content-type",
    "content-length",
    "x-content-type-options",
    "authorization",
    "retry-after",
    "x-request-id",
    "x-rqlite-at",
    "x-rqlite-at-time",
    "x-rqlite-client",
    "x-rqlite-error-lines",
    "x-rqlite-foreign-keys",
    "x-rqlite-raft-index",
    "x-rqlite-served-by",
];

/// Timeouts of a forwarded request.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// How long connecting may take.
    pub connecting: Duration,
    /// How long the other node may work on the request after it was sent. `None` waits as long as keep-alives arrive.
    pub working: Option<Duration>,
}

/// This node's HTTP API, which answers the requests that other nodes forward.
pub type Api = Arc<dyn Fn(Request) -> BoxFuture<'static, Result<Response, NotLeader>> + Send + Sync>;

/// Request extension that holds the IP address of the client that sent a forwarded request.
#[derive(Clone, Copy)]
pub struct ClientAddress(pub IpAddr);

/// Nothing was done, because the node at this address leads.
#[derive(Clone)]
pub struct NotLeader(pub String);

impl Client {
    /// Sends `request` to the node at `address`, and returns its response. The timeouts in `limit` apply only until the
    /// response head arrives. The response body is received as fast as the caller reads it.
    ///
    /// `moved()` completes with the new leader's address when another node becomes the leader. From then on, this
    /// function stops connecting and sending, and waits for an answer only as long as keep-alives arrive without a gap.
    ///
    /// Errors: after [`Error::NotSent`] and [`Error::Moved`], nothing was done. After any other error, the outcome is
    /// unknown.
    pub async fn forward<F: Future<Output = String>>(
        &self,
        address: &str,
        request: Request,
        limit: Timeouts,
        moved: impl Fn() -> F,
    ) -> Result<Response, Error> {
        let (head, body) = request.into_parts();
        let path_and_query = head.uri.path_and_query().map_or_else(String::new, ToString::to_string);
        let client = head.extensions.get().map_or_else(String::new, |ClientAddress(address)| address.to_string());
        let is_http_10 = head.version == Version::HTTP_10;
        let forward = Forward {
            method: head.method.to_string(),
            path_and_query,
            headers: encode_headers(&head.headers),
            client,
            is_http_10,
        };
        let request = proto::Request { credentials: None, kind: Some(Kind::Forward(forward)) };
        let mut connection = self.deliver(address, request, body, limit.connecting, Duration::MAX, &moved).await?;

        let answer = async {
            match connection.answer_unless_replaced(KEEP_ALIVE_TIMEOUT, moved()).await? {
                Received::Message(bytes) => Ok(bytes),
                Received::Chunk(_) | Received::End(_) => Err(peer::Error::Protocol("the body came before its head")),
            }
        };
        let longest = limit.working.unwrap_or(Duration::MAX);
        let answer = timeout(longest, answer).await.map_err(|_| peer::Error::Timeout)??;
        let forwarded = match proto::Answer::decode(answer).ok().and_then(|answer| answer.kind) {
            Some(Answer::Forwarded(forwarded)) => forwarded,
            Some(Answer::NotLeader(leader)) => {
                self.peer.release(address, connection);
                return Err(Error::Moved(leader.raft_addr));
            }
            Some(Answer::Failed(failed)) => return Err(Error::Failed(failed.text)),
            _ => return Err(peer::Error::Protocol("the answer can't be decoded").into()),
        };
        let mut response = Response::new(self.body(address, connection));
        *response.status_mut() = StatusCode::from_u16(forwarded.status as u16)
            .map_err(|_| peer::Error::Protocol("the answer has no valid status"))?;
        *response.headers_mut() = decode_headers(&forwarded.headers);
        Ok(response)
    }

    /// Asks the node at `address` to write `execute`, an encoded [`Execute`], if that node leads. `credentials` and
    /// `client` identify the client that sent the writes. The other node must receive the batch within `limit`, and may
    /// then work for as long as it sends keep-alives. For `moved`, see [`Client::forward`]. Returns which
    /// statements have failed.
    ///
    /// Errors: after [`Error::NotSent`], [`Error::Moved`], [`Error::Refused`] and [`Error::Unauthorized`], nothing was
    /// written. After any other error, the outcome is unknown.
    pub(crate) async fn write<F: Future<Output = String>>(
        &self,
        address: &str,
        credentials: Option<Credentials>,
        client: Option<IpAddr>,
        execute: Bytes,
        limit: Duration,
        moved: impl Fn() -> F,
    ) -> Result<Vec<proto::SqlFailure>, Error> {
        let write = proto::Write { client: client.map_or_else(String::new, |address| address.to_string()) };
        let request = proto::Request { credentials, kind: Some(Kind::Write(write)) };
        let mut connection = self.deliver(address, request, Body::from(execute), limit, limit, &moved).await?;
        let answer = match connection.answer_unless_replaced(KEEP_ALIVE_TIMEOUT, moved()).await? {
            Received::Message(bytes) => proto::Answer::decode(bytes).ok().and_then(|answer| answer.kind),
            Received::Chunk(_) | Received::End(_) => None,
        };
        self.peer.release(address, connection);
        match answer.ok_or(peer::Error::Protocol("the answer can't be decoded"))? {
            Answer::Done(done) => Ok(done.failures),
            Answer::NotLeader(leader) => Err(Error::Moved(leader.raft_addr)),
            other => Err(unexpected(other)),
        }
    }

    /// Sends `request` and its `body` to the node at `address`, and returns the connection on which the answer will
    /// come. Connecting may take as long as `connecting`, and the body as long as `sending`.
    ///
    /// Gives up when `moved()` returns the address of another leader. If the old leader's machine is off, nothing
    /// accepts a connection there or empties the buffers of an open one, and either wait would last for half a minute.
    async fn deliver<F: Future<Output = String>>(
        &self,
        address: &str,
        request: proto::Request,
        body: Body,
        connecting: Duration,
        sending: Duration,
        moved: impl Fn() -> F,
    ) -> Result<Connection, Error> {
        // The other node doesn't act on a body before it has received the end marker, so an error in this part means
        // that nothing was done.
        let all_but_the_end = async {
            let mut connection = self.peer.acquire(address, connecting).await?;
            connection.begin(request.encode_to_vec().into()).await?;
            let sent = timeout(sending, send_pieces(&mut connection, body)).await;
            sent.unwrap_or(Err(peer::Error::Timeout)).map(|crc32c| (connection, crc32c))
        };
        let (mut connection, crc32c) = tokio::select! {
            biased;
            sent = all_but_the_end => sent.map_err(Error::NotSent)?,
            leader = moved() => return Err(Error::Moved(leader)),
        };
        // The outcome may be unknown from here on, so an old leader that is alive gets some time to take the rest. It
        // then answers that it doesn't lead, and the request can be sent again.
        let given_up = moved().then(|leader| sleep(SUSPICIOUS_SILENCE).map(|()| leader));
        tokio::select! {
            biased;
            ended = connection.end(crc32c) => Ok(ended.map(|()| connection)?),
            // The end marker comes last, so it hasn't left while anything is still in the buffer.
            leader = given_up => Err(if connection.has_unsent() { Error::Moved(leader) } else { peer::Error::Timeout.into() }),
        }
    }

    /// Returns the body that comes on `connection`. After the end of the body, the connection returns to the pool.
    fn body(&self, address: &str, connection: Connection) -> Body {
        let peer = self.peer.clone();
        let address = address.to_string();
        Body::from_stream(stream::unfold(Some((connection, 0)), move |state| {
            let peer = peer.clone();
            let address = address.clone();
            async move {
                let (mut connection, crc32c) = state?;
                match connection.answer(KEEP_ALIVE_TIMEOUT).await {
                    Ok(Received::Chunk(bytes)) => {
                        let crc32c = crc32c::crc32c_append(crc32c, &bytes);
                        Some((Ok(bytes), Some((connection, crc32c))))
                    }
                    Ok(Received::End(sum)) if sum == crc32c => {
                        peer.release(&address, connection);
                        None
                    }
                    Ok(_) => Some((Err(io::Error::other("the leader's answer is damaged")), None)),
                    Err(error) => Some((Err(io::Error::other(error)), None)),
                }
            }
        }))
    }
}

/// Answers a request that was forwarded over `connection`.
pub(super) async fn serve(connection: &mut Connection, forward: Forward, api: &Api) -> Result<(), peer::Error> {
    let (sender, receiver) = mpsc::channel::<Bytes>(1);
    let pieces = stream::unfold(receiver, |mut receiver| async move {
        let bytes = receiver.recv().await?;
        Some((Ok::<_, io::Error>(bytes), receiver))
    });
    let Some(request) = request(forward, Body::from_stream(pieces)) else {
        return Err(peer::Error::Protocol("the forwarded request is invalid"));
    };
    let mut answering = pin!(api(request));
    let mut answered = None;
    // The API may answer before it has read the whole body. The rest of the body is then still received and discarded,
    // because the other node reads the answer only after it has sent everything. An error in this loop drops the API's
    // future, so the API never sees a truncated or damaged body end normally.
    let mut last_keep_alive = Instant::now();
    let mut crc32c = 0;
    loop {
        let part = tokio::select! {
            biased;
            response = answering.as_mut(), if answered.is_none() => {
                answered = Some(response);
                continue;
            }
            part = timeout(IDLE_TIMEOUT, connection.next_part()) => part.map_err(|_| peer::Error::Timeout)??,
        };
        let bytes = match part {
            Received::Chunk(bytes) => bytes,
            Received::End(sum) if sum == crc32c => break,
            Received::End(_) => return Err(peer::Error::Protocol("the forwarded body doesn't match its checksum")),
            Received::Message(_) => return Err(peer::Error::Protocol("a new request came before the end of the body")),
        };
        crc32c = crc32c::crc32c_append(crc32c, &bytes);
        let mut taking = pin!(async {
            tokio::select! {
                biased;
                response = answering.as_mut(), if answered.is_none() => answered = Some(response),
                // This fails if the API doesn't want the rest of the body.
                _ = sender.send(bytes) => {}
            }
        });
        // The API may be slow to read the body, for example because of a slow disk. The other node may have sent the
        // last chunk already, and be waiting for keep-alives.
        while timeout_at(last_keep_alive + KEEP_ALIVE_INTERVAL, taking.as_mut()).await.is_err() {
            connection.try_send_keep_alive();
            last_keep_alive = Instant::now();
        }
    }
    drop(sender);
    let answered = match answered {
        Some(answered) => answered,
        // If the client disconnects, the forwarding node closes this connection. The API's future is then dropped, just
        // as when one of this node's own clients disconnects.
        None => connection.while_awaited(answering).await?,
    };
    match answered {
        Ok(response) => {
            let (head, body) = response.into_parts();
            let forwarded = Forwarded { status: head.status.as_u16().into(), headers: encode_headers(&head.headers) };
            connection.begin_reply(encode(Answer::Forwarded(forwarded))).await?;
            send(connection, body).await
        }
        Err(NotLeader(raft_addr)) => {
            connection.reply(Ok(encode(Answer::NotLeader(proto::NotLeader { raft_addr })))).await
        }
    }
}

/// Receives a batch of queued writes on `connection`, and writes it. Receiving requires one of the `permits`, which
/// limits the number of batches in memory.
pub(super) async fn serve_write(
    connection: &mut Connection,
    store: &Store,
    permits: &Semaphore,
    is_allowed: bool,
) -> Result<(), peer::Error> {
    // A batch that isn't allowed is discarded, so it needs no permit.
    let _permit = if is_allowed {
        Some(connection.with_keep_alives(permits.acquire()).await?.expect("the semaphore is never closed"))
    } else {
        None
    };
    let mut bytes = BytesMut::new();
    let mut crc32c = 0;
    let receiving = async {
        loop {
            match connection.next_part().await? {
                // Read and discard the chunks, because the other node reads the answer only after it has sent
                // everything.
                Received::Chunk(_) if !is_allowed => {}
                Received::Chunk(chunk) if bytes.len() + chunk.len() <= BATCH_MAX => {
                    crc32c = crc32c::crc32c_append(crc32c, &chunk);
                    bytes.extend_from_slice(&chunk);
                }
                Received::Chunk(_) => return Err(peer::Error::Protocol("the batch is too large")),
                Received::End(sum) => return Ok(sum),
                Received::Message(_) => {
                    return Err(peer::Error::Protocol("a new request came before the end of the body"));
                }
            }
        }
    };
    let sum = timeout(BATCH_TIMEOUT, receiving).await.map_err(|_| peer::Error::Timeout)??;
    if !is_allowed {
        return connection.reply(Ok(encode(Answer::Unauthorized(proto::Unauthorized {})))).await;
    }
    let execute = Execute::decode(bytes.freeze()).ok();
    // Validate the batch before it enters the log, where every node must be able to decode it.
    let is_valid = |execute: &Execute| sum == crc32c && execute.statements.iter().all(|statement| statement.is_ok());
    let execute = execute.filter(is_valid);
    let execute = execute.ok_or(peer::Error::Protocol("the batch is damaged"))?;
    let written = connection.with_keep_alives(failures::execute(store, execute)).await?;
    let answer = match written {
        Ok(failures) => Answer::Done(proto::Done { failures }),
        Err(store::Error::LeaderNotFound) => {
            let raft_addr = store.leader().map_or_else(String::new, |leader| leader.node.raft_addr);
            Answer::NotLeader(proto::NotLeader { raft_addr })
        }
        Err(error) if error.is_refusal() => Answer::Refused(proto::Refused { text: error.to_string() }),
        Err(error) => Answer::Failed(proto::Failed { text: error.to_string(), in_use: false }),
    };
    connection.reply(Ok(encode(answer))).await
}

pub(super) fn encode(answer: Answer) -> Bytes {
    proto::Answer { kind: Some(answer) }.encode_to_vec().into()
}

/// Sends a body in chunks. If reading the body fails, the end marker isn't sent, so the receiver knows that the body is
/// incomplete.
async fn send(connection: &mut Connection, body: Body) -> Result<(), peer::Error> {
    let crc32c = send_pieces(connection, body).await?;
    connection.end(crc32c).await
}

/// Sends the chunks of a body, but not the end marker. Returns the checksum for the end marker.
async fn send_pieces(connection: &mut Connection, body: Body) -> Result<u32, peer::Error> {
    let mut body = body.into_data_stream();
    let mut crc32c = 0;
    while let Some(bytes) = next(connection, &mut body).await? {
        let mut bytes = bytes.map_err(|error| peer::Error::Broken(io::Error::other(error)))?;
        while !bytes.is_empty() {
            let chunk = bytes.split_to(bytes.len().min(CHUNK_BYTES_MAX));
            crc32c = crc32c::crc32c_append(crc32c, &chunk);
            timeout(IDLE_TIMEOUT, connection.chunk(chunk)).await.map_err(|_| peer::Error::Timeout)??;
        }
    }
    Ok(crc32c)
}

/// Returns the next piece of a body, and sends keep-alives while it waits for that piece.
async fn next<S: Stream + Unpin>(connection: &mut Connection, body: &mut S) -> Result<Option<S::Item>, peer::Error> {
    if let Some(next) = body.next().now_or_never() {
        return Ok(next);
    }
    // Earlier pieces may still be in the send buffer. Flush them, or the other node would get them only with the next
    // piece.
    timeout(IDLE_TIMEOUT, connection.flush()).await.map_err(|_| peer::Error::Timeout)??;
    connection.with_keep_alives(body.next()).await
}

fn request(forward: Forward, body: Body) -> Option<Request> {
    let mut request =
        hyper::Request::builder().method(forward.method.as_str()).uri(forward.path_and_query).body(body).ok()?;
    *request.headers_mut() = decode_headers(&forward.headers);
    if forward.is_http_10 {
        *request.version_mut() = Version::HTTP_10;
    }
    if let Ok(address) = forward.client.parse() {
        request.extensions_mut().insert(ClientAddress(address));
    }
    Some(request)
}

fn encode_headers(headers: &HeaderMap) -> Vec<Header> {
    let header = |name: &str| {
        let value = headers.get(name)?;
        Some(Header { name: name.into(), value: value.as_bytes().to_vec().into() })
    };
    HEADERS.iter().filter_map(|name| header(name)).collect()
}

fn decode_headers(picked: &[Header]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for Header { name, value } in picked {
        // A newer version may send other headers, or invalid values. They are ignored.
        let name = HEADERS.iter().find(|known| **known == name.as_str());
        if let (Some(name), Ok(value)) = (name, HeaderValue::from_bytes(value)) {
            headers.insert(HeaderName::from_static(name), value);
        }
    }
    headers
}
