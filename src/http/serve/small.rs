//! The fast path for small HTTP/1.1 requests: most take one read, and each response takes one write.
//!
//! Any other request goes to hyper, with the bytes already read and the rest of its connection. Both paths call the
//! same handler and write the same bytes, which `tests` checks.

use std::future::{Future, pending};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, EXPECT, HeaderMap, HeaderName, HeaderValue, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
};
use hyper::{Method, StatusCode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::api::{Body, Response};
use crate::connections::{Connection, Idle, MonitoredStream, ResponseBody};
use rqlite_cluster::body::Request;

/// Maximum size of a request, in bytes. hyper's buffer for a connection has this size, too.
const REQUEST_MAX: usize = 8 << 10;

/// Maximum number of header fields.
const FIELDS_MAX: usize = 32;

/// How long a request may take to arrive. Slower ones go to hyper, where `pace` limits them.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(1);

/// What happens to a connection after the fast path.
pub(crate) enum Next {
    Close,
    /// hyper takes over. If there is a response, it belongs to the next request.
    Hyper(Option<hyper::Response<ResponseBody>>),
}

/// A request of which at least the head has arrived.
struct Head {
    request: hyper::Request<()>,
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
    loop {
        if input.is_empty() {
            input.reserve(REQUEST_MAX);
            let read = tokio::select! {
                biased;
                read = stream.read_buf(&mut input) => read,
                _ = stopping.changed() => return Next::Close,
            };
            if !matches!(read, Ok(1..)) {
                return Next::Close;
            }
        }
        let Ok(Some(head)) = timeout(RECEIVE_TIMEOUT, receive(stream, &mut input)).await else {
            stream.unread(input);
            return Next::Hyper(None);
        };
        let received = input.split_to(head.size + head.length).freeze();
        let request = head.request.map(|()| Body::from(received.slice(head.size..)));
        let answering = pin!(connection.respond(answer(request, connection.idle())));
        let Ok(mut response) = tokio::select! {
            biased;
            response = answering => response,
            () = closed(stream, &mut input) => return Next::Close,
        };
        let is_last = stopping.has_changed().unwrap_or(true);
        if is_last {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        let Some(output) = encode(&response) else {
            let mut read = BytesMut::from(received);
            read.unsplit(input);
            stream.unread(read);
            return Next::Hyper(Some(response));
        };
        if stream.write_all(&output).await.is_err() || stream.flush().await.is_err() || is_last {
            return Next::Close;
        }
    }
}

/// Reads until `input` begins with a whole request. `None`: hyper has to read it.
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

/// Waits until the client closes the connection. If it sends another request, this never ends.
async fn closed(stream: &mut MonitoredStream, input: &mut BytesMut) {
    if !input.is_empty() || matches!(stream.read_buf(input).await, Ok(1..)) {
        pending().await
    }
}

/// Returns the head at the beginning of `input`, once it is complete. `None`: hyper has to read it.
fn parse_head(input: &[u8]) -> Poll<Option<Head>> {
    let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
    let mut request = httparse::Request::new(&mut fields);
    match request.parse(input) {
        Ok(httparse::Status::Complete(size)) => Poll::Ready(head(&request, size)),
        Ok(httparse::Status::Partial) if input.len() < REQUEST_MAX => Poll::Pending,
        _ => Poll::Ready(None),
    }
}

/// Returns the head of a small request. `None`: hyper has to decide what the request means.
fn head(parsed: &httparse::Request<'_, '_>, size: usize) -> Option<Head> {
    let mut request = hyper::Request::new(());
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

/// Returns the response as hyper would write it. `None`: its body comes in pieces, or hyper would change the head.
fn encode(response: &hyper::Response<ResponseBody>) -> Option<Vec<u8>> {
    let status = response.status();
    let body = response.body().whole()?;
    if status.is_informational() || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
        return None;
    }
    let mut output = Vec::with_capacity(512 + body.len());
    output.put_slice(b"HTTP/1.1 ");
    output.put_slice(status.as_str().as_bytes());
    output.put_slice(b" ");
    output.put_slice(status.canonical_reason()?.as_bytes());
    output.put_slice(b"\r\n");
    let mut has_length = false;
    for (name, value) in response.headers() {
        match *name {
            // hyper writes this length last.
            CONTENT_LENGTH if body.is_empty() => continue,
            CONTENT_LENGTH => has_length = true,
            TRAILER | TRANSFER_ENCODING => return None,
            _ => {}
        }
        // Some clients compare names with case.
        let mut is_start = true;
        output.extend(name.as_str().bytes().map(|byte| {
            let is_first = std::mem::replace(&mut is_start, byte == b'-');
            if is_first { byte.to_ascii_uppercase() } else { byte }
        }));
        output.put_slice(b": ");
        output.put_slice(value.as_bytes());
        output.put_slice(b"\r\n");
    }
    if !has_length {
        output.put_slice(b"Content-Length: ");
        output.put_slice(itoa::Buffer::new().format(body.len()).as_bytes());
        output.put_slice(b"\r\n");
    }
    output.put_slice(b"\r\n");
    output.put_slice(body);
    Some(output)
}
