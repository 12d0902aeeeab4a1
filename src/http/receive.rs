//! Receives the body of a request, and limits its size and the memory that it takes.

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Body as _;
use hyper::header::{CONTENT_TYPE, HeaderValue};

use super::api::{Body, Call};
use super::body;
use super::error::{Failure, cause};
use super::memory::Reservation;
use super::pace::TooSlow;
use rqlite_base::panics::contain;
use rqlite_storage::command::{BODY_MAX, Statements};
use rqlite_storage::db::value::StatementResult;

/// Memory that the result of one statement takes without its rows, in bytes. Includes a short error text.
pub(crate) const RESULT_BYTES: usize = size_of::<StatementResult>() + 64;

/// The statements of a request, and the memory that it takes.
pub(crate) struct Received {
    pub statements: Statements,
    /// The body, as the client sent it.
    pub bytes: Bytes,
    pub held: Reservation,
}

/// Receives the statements of a body: SQL text if the Content-Type says so, else JSON.
pub(crate) async fn text_or_json(call: &Call, body: Body) -> Result<Received, Failure> {
    let content_type = call.headers.get(CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    if !body::is_text(content_type) {
        return json(call, body).await;
    }
    let (bytes, mut held) = collect(call, body).await?;
    let copied = bytes.len() + body::copied_bytes(&bytes);
    call.api.memory.grow(&mut held, copied)?;
    let statements = contain(|| body::parse_text(&bytes))?;
    admit(call, &mut held, copied, &statements)?;
    Ok(Received { statements, bytes, held })
}

/// Receives the statements of a JSON body, whatever its Content-Type says.
pub(crate) async fn json(call: &Call, body: Body) -> Result<Received, Failure> {
    let (bytes, mut held) = collect(call, body).await?;
    let copied = bytes.len() + body::copied_bytes(&bytes);
    call.api.memory.grow(&mut held, copied)?;
    let admit = |statements: &_| admit(call, &mut held, copied, statements);
    let statements = contain(|| body::parse_json(&bytes, admit))??;
    Ok(Received { statements, bytes, held })
}

/// Reserves the memory that a request takes until it is answered: the body with its copies, the log entry, the results,
/// and the statements (first the parsed ones, later the copy that is applied). So an entry that is accepted also fits
/// into memory when it is replayed after a restart.
fn admit(call: &Call, held: &mut Reservation, body: usize, statements: &Statements) -> Result<(), Failure> {
    call.api.memory.grow(held, body + 2 * statements.size() + RESULT_BYTES * statements.len())
}

/// Refuses a body. A client that sends parameters in one would otherwise get what it hasn't asked for.
pub(crate) async fn nothing(call: &Call, body: Body, why: &str) -> Result<(), Failure> {
    let is_empty = matches!(collect(call, body).await?.0.trim_ascii(), b"" | b"{}" | b"[]" | b"null");
    if is_empty { Ok(()) } else { Err(Failure::invalid(why)) }
}

/// Receives a whole body, and reserves memory for it.
pub(crate) async fn collect(call: &Call, body: Body) -> Result<(Bytes, Reservation), Failure> {
    let (bytes, held) = read_whole(call, body).await?;
    if !call.is_forwarded {
        call.resend.keep(&bytes);
    }
    Ok((bytes, held))
}

async fn read_whole(call: &Call, mut body: Body) -> Result<(Bytes, Reservation), Failure> {
    // If the client sent a Content-Length, a body that is too large is refused before it is read.
    if body.size_hint().lower() > BODY_MAX as u64 {
        return Err(Failure::TooLarge);
    }
    let memory = &call.api.memory;
    let mut held = memory.reservation();
    let mut bytes = BytesMut::new();
    loop {
        let Some(frame) = body.frame().await else {
            return Ok((bytes.freeze(), held));
        };
        let frame = frame.map_err(|error| {
            let error = error.into_inner();
            if error.is::<TooSlow>() { Failure::BodyTimeout } else { Failure::Internal(cause(error)) }
        })?;
        if let Ok(piece) = frame.into_data() {
            if bytes.len() + piece.len() > BODY_MAX {
                return Err(Failure::TooLarge);
            }
            memory.add(&mut held, piece.len())?;
            // Most bodies arrive in one chunk, which needs no copy.
            if bytes.is_empty() && body.is_end_stream() {
                return Ok((piece, held));
            }
            bytes.extend_from_slice(&piece);
        }
    }
}
