//! The fast path for small HTTP/1.1 requests. Most requests take one `read` from the socket, and each response takes
//! one `write`.
//!
//! At any other request, the connection is handed to hyper for good, together with the bytes that were already read.
//! Both paths call the same handler and write the same bytes, which `src/http/server/serve/tests.rs` checks.

use std::future::{Future, pending};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use http_body_util::BodyExt;
use hyper::body::Body as _;
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, EXPECT, HeaderMap, HeaderName, HeaderValue, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
};
use hyper::{Method, StatusCode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::api::{Body, Request, Response};
use crate::server::connections::{Connection, Idle, MonitoredStream, ResponseBody};

/// Maximum size of a request, in bytes. hyper's buffer for a connection has this size, too.
const REQUEST_MAX: usize = 8 << 10;

/// Maximum number of header fields.
const FIELDS_MAX: usize = 32;

/// How long a request may take to arrive. Slower requests go to hyper, where `src/http/server/pace.rs` enforces a
/// minimum rate.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(1);

/// What happens to a connection after the fast path.
pub(crate) enum Next {
    Close,
    /// hyper takes over. If a response is given, the first request that hyper reads has already been handled, and hyper
    /// only sends this response.
    Hyper(Option<hyper::Response<ResponseBody>>),
}

/// A request of which at least the head has arrived.
struct Head {
    request: Request,
    /// Size of the head in bytes.
    size: usize,
    /// Size of the body in bytes.
    length: usize,
}

/// Answers the requests that come on `stream`. Once `stopping` changes, the connection ends as soon as it is idle.
pub(crate) async fn serve<F: Future<Output = Response>>(
    stream: &mut MonitoredStream,
    connection: &Connection,
    answer: &impl Fn(Request, Idle) -> F,
    stopping: &mut watch::Receiver<()>,
) -> Next {
    let mut input = BytesMut::new();
    let mut output = Vec::new();
    let has_stopped = stopping.clone();
    let mut stopped = pin!(stopping.changed());
    loop {
        if input.is_empty() {
            input.reserve(REQUEST_MAX);
            let read = tokio::select! {
                biased;
                read = stream.read_buf(&mut input) => read,
                _ = &mut stopped => return Next::Close,
            };
            if !matches!(read, Ok(1..)) {
                return Next::Close;
            }
        }
        let head = match parse_head(&input) {
            Poll::Ready(Some(head)) if input.len() >= head.size + head.length => Some(head),
            _ => Box::pin(timeout(RECEIVE_TIMEOUT, receive(stream, &mut input))).await.ok().flatten(),
        };
        let Some(Head { mut request, size, length }) = head else {
            stream.unread(input);
            return Next::Hyper(None);
        };
        let received = input.split_to(size + length).freeze();
        if length > 0 {
            *request.body_mut() = Body::from(received.slice(size..));
        }
        let answering = pin!(connection.respond(answer(request, connection.idle())));
        let Ok(mut response) = tokio::select! {
            biased;
            response = answering => response,
            () = closed(stream, &mut input) => return Next::Close,
        };
        let is_last = has_stopped.has_changed().unwrap_or(true);
        if is_last {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        if encode_head(&response, &mut output).is_none() {
            let mut read = BytesMut::from(received);
            read.unsplit(input);
            stream.unread(read);
            return Next::Hyper(Some(response));
        }
        // A body whose length is known is in memory, in one piece.
        if let Some(Ok(frame)) = response.body_mut().frame().await {
            output.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        }
        if stream.write_all(&output).await.is_err() || stream.flush().await.is_err() || is_last {
            return Next::Close;
        }
        output.clear();
        output.shrink_to(REQUEST_MAX);
    }
}

/// Reads until `input` begins with a whole request. Returns `None` if the request has to go to hyper.
async fn receive(stream: &mut MonitoredStream, input: &mut BytesMut) -> Option<Head> {
    let head = loop {
        match parse_head(input) {
            Poll::Ready(head) => break head?,
            Poll::Pending => read(stream, input).await?,
        }
    };
    while input.len() < head.size + head.length {
        read(stream, input).await?;
    }
    Some(head)
}

async fn read(stream: &mut MonitoredStream, input: &mut BytesMut) -> Option<()> {
    input.reserve(REQUEST_MAX - input.len());
    matches!(stream.read_buf(input).await, Ok(1..)).then_some(())
}

/// Waits until the client closes the connection. If the client sends another request instead, this future never
/// completes.
async fn closed(stream: &mut MonitoredStream, input: &mut BytesMut) {
    // Some clients send an empty line after a body. That line doesn't count as another request.
    while input.len() < REQUEST_MAX && input.iter().all(|byte| matches!(byte, b'\r' | b'\n')) {
        if !matches!(stream.read_buf(input).await, Ok(1..)) {
            return;
        }
    }
    pending().await
}

/// Returns the head at the beginning of `input`, once the head is complete. Returns `None` if the request has to go to
/// hyper.
fn parse_head(input: &[u8]) -> Poll<Option<Head>> {
    let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
    let mut request = httparse::Request::new(&mut fields);
    match request.parse(input) {
        Ok(httparse::Status::Complete(size)) => Poll::Ready(head(&request, size)),
        Ok(httparse::Status::Partial) if input.len() < REQUEST_MAX => Poll::Pending,
        _ => Poll::Ready(None),
    }
}

/// Returns the head of a small, simple request. Returns `None` for any other request, which hyper has to interpret.
fn head(parsed: &httparse::Request<'_, '_>, size: usize) -> Option<Head> {
    let mut request = Request::default();
    *request.method_mut() = match parsed.method? {
        "GET" => Method::GET,
        "POST" => Method::POST,
        _ => return None,
    };
    *request.uri_mut() = parsed.path?.parse().ok()?;
    let mut headers = HeaderMap::with_capacity(parsed.headers.len());
    let mut length = None;
    for field in parsed.headers.iter() {
        let name = HeaderName::from_bytes(field.name.as_bytes()).ok()?;
        match name {
            CONTENT_LENGTH if length.is_none() => length = Some(number(field.value)?),
            CONNECTION if field.value.eq_ignore_ascii_case(b"keep-alive") => {}
            CONTENT_LENGTH | CONNECTION | EXPECT | TE | TRANSFER_ENCODING | UPGRADE => return None,
            _ => {}
        }
        headers.append(name, HeaderValue::from_bytes(field.value).ok()?);
    }
    *request.headers_mut() = headers;
    let length = length.unwrap_or(0);
    (parsed.version == Some(1) && size + length <= REQUEST_MAX).then_some(Head { request, size, length })
}

/// Reads a number of at most four digits.
fn number(digits: &[u8]) -> Option<usize> {
    let is_number = matches!(digits.len(), 1..=4) && digits.iter().all(u8::is_ascii_digit);
    is_number.then(|| digits.iter().fold(0, |number, digit| 10 * number + usize::from(digit - b'0')))
}

/// Writes the head of a response exactly as hyper would. Returns `None` if hyper has to send the response, because the
/// body is streamed or because hyper would change the head.
fn encode_head(response: &hyper::Response<ResponseBody>, output: &mut Vec<u8>) -> Option<()> {
    let status = response.status();
    let length = response.body().size_hint().exact()?;
    if status.is_informational() || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
        return None;
    }
    output.extend_from_slice(b"HTTP/1.1 ");
    output.extend_from_slice(status.as_str().as_bytes());
    output.extend_from_slice(b" ");
    output.extend_from_slice(status.canonical_reason()?.as_bytes());
    output.extend_from_slice(b"\r\n");
    let mut has_length = false;
    for (name, value) in response.headers() {
        match *name {
            // hyper writes a Content-Length of zero as the last header, so this function adds it at the end too.
            CONTENT_LENGTH if length == 0 => continue,
            CONTENT_LENGTH => has_length = true,
            TRAILER | TRANSFER_ENCODING => return None,
            _ => {}
        }
        // Header names are written in title case, because some clients compare them case-sensitively.
        let start = output.len();
        output.extend_from_slice(name.as_str().as_bytes());
        for word in output[start..].split_mut(|byte| *byte == b'-') {
            word.iter_mut().take(1).for_each(u8::make_ascii_uppercase);
        }
        output.extend_from_slice(b": ");
        output.extend_from_slice(value.as_bytes());
        output.extend_from_slice(b"\r\n");
    }
    if !has_length {
        output.extend_from_slice(b"Content-Length: ");
        output.extend_from_slice(itoa::Buffer::new().format(length).as_bytes());
        output.extend_from_slice(b"\r\n");
    }
    output.extend_from_slice(b"\r\n");
    Some(())
}
