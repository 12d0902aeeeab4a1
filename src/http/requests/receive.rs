//! Receives the body of a request, and limits its size and the memory that it takes.

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Body as _;
use hyper::header::{CONTENT_TYPE, HeaderValue};

use super::body;
use crate::api::{Body, Call, Endpoint};
use crate::middleware::memory::{RUNNING_COPIES, Reservation};
use crate::responses::error::{Failure, cause};
use crate::server::pace::TooSlow;
use rqlite_base::sql::bytes_to_prepare;
use rqlite_db::command::{BODY_MAX, Statements};
use rqlite_db::value::StatementResult;

/// Memory that the result of one statement takes without its rows, in bytes. Includes a short error text.
pub(crate) const RESULT_BYTES: usize = size_of::<StatementResult>() + 64;

/// A block of this size comes directly from the operating system. As much is left for the rest of the node.
const LARGE_BYTES: usize = 16 << 20;

/// A request that needs less memory than this gets it without a question to the operating system, which would be slow.
const CHECKED_BYTES: usize = 2 << 20;

/// The statements of a request, and the memory that it takes.
pub(crate) struct Received {
    pub statements: Statements,
    /// The body, as the client sent it.
    pub bytes: Bytes,
    pub held: Reservation,
}

fn content_type(call: &Call) -> &[u8] {
    call.headers.get(CONTENT_TYPE).map_or(b"", HeaderValue::as_bytes)
}

/// Receives the statements of a body: SQL text if the Content-Type says so, else JSON.
pub(crate) async fn text_or_json(call: &Call, body: Body) -> Result<Received, Failure> {
    if !body::is_text(content_type(call)) {
        return json(call, body).await;
    }
    let (bytes, mut held) = collect(call, body).await?;
    let copied = reserve_for_parsing(call, &mut held, &bytes)?;
    let statements = body::parse_text(&bytes);
    admit(call, &mut held, copied, &statements)?;
    reserve_for_running(call, &mut held, statements.largest(), statements.texts())?;
    Ok(Received { statements, bytes, held })
}

/// Receives the statements of a JSON body, whatever its Content-Type says.
pub(crate) async fn json(call: &Call, body: Body) -> Result<Received, Failure> {
    let (bytes, mut held) = collect(call, body).await?;
    let copied = reserve_for_parsing(call, &mut held, &bytes)?;
    let admit = |statements: &_| admit(call, &mut held, copied, statements);
    let statements = body::parse_json(&bytes, admit).map_err(|failure| match failure {
        Failure::Body(error) => body::with_advice(error, content_type(call), &bytes).into(),
        other => other,
    })?;
    reserve_for_running(call, &mut held, statements.largest(), statements.texts())?;
    Ok(Received { statements, bytes, held })
}

/// Reserves memory for running the statements in `texts`. `largest` is the size in bytes of the largest statement,
/// including its arguments.
pub(crate) fn reserve_for_running<'a>(
    call: &Call,
    held: &mut Reservation,
    largest: usize,
    texts: impl Iterator<Item = &'a str>,
) -> Result<(), Failure> {
    let preparing = texts.map(bytes_to_prepare).max().unwrap_or(0);
    let may_write = !matches!(call.route.endpoint, Endpoint::Query | Endpoint::Sql);
    if may_write && preparing > 0 && call.store().is_ok_and(|store| !store.can_prepare(preparing)) {
        return Err(Failure::TooLarge);
    }
    call.api.memory.add_for_running(held, largest, preparing)?;
    // A read that runs out of memory fails, but a committed write stops the node. The log entry is one more copy.
    if may_write { ensure_allocatable(call, held, (RUNNING_COPIES + 1) * largest + preparing) } else { Ok(()) }
}

/// Reserves memory for parsing `body`. Returns the size of the body plus the size of the full copies that the parser
/// makes of it.
fn reserve_for_parsing(call: &Call, held: &mut Reservation, body: &[u8]) -> Result<usize, Failure> {
    let copied = body.len() + body::copied_bytes(body);
    // Reserve at least three times the body. The body may be a single statement, which is parsed and encoded before its
    // size is known.
    call.api.memory.grow(held, copied.max(3 * body.len()))?;
    Ok(copied)
}

/// Reserves the memory that a request takes until it is answered: the body with its copies, the log entry, the results,
/// and the statements (first the parsed statements, later the copy that is applied). Because the reservation includes
/// applying the entry, an accepted entry also fits into memory when it is replayed after a restart.
fn admit(call: &Call, held: &mut Reservation, body: usize, statements: &Statements) -> Result<(), Failure> {
    call.api.memory.grow(held, body + 2 * statements.size() + RESULT_BYTES * statements.len())
}

/// Refuses a request that has a non-empty body, with the message `why`. If the body were ignored, a client that sends
/// its parameters in the body would get something that it hasn't asked for.
pub(crate) async fn nothing(call: &Call, body: Body, why: &str) -> Result<(), Failure> {
    let is_empty = matches!(collect(call, body).await?.0.trim_ascii(), b"" | b"{}" | b"[]" | b"null");
    if is_empty { Ok(()) } else { Err(Failure::invalid(why)) }
}

/// Receives a whole body, and reserves memory for it.
pub(crate) async fn collect(call: &Call, body: Body) -> Result<(Bytes, Reservation), Failure> {
    let (bytes, held) = read_whole(call, body).await?;
    // Parsing makes two more copies.
    ensure_allocatable(call, &held, 2 * bytes.len())?;
    if !call.is_forwarded {
        call.resend.keep(&bytes);
    }
    Ok((bytes, held))
}

/// Fails if the process may not allocate `bytes` more. A reservation doesn't prove that it may: `ulimit` also counts the
/// stacks of threads, and what the allocators hold without using it.
fn ensure_allocatable(call: &Call, held: &Reservation, bytes: usize) -> Result<(), Failure> {
    let fits = bytes < CHECKED_BYTES || call.api.world.host.memory_left() > (bytes + LARGE_BYTES) as u64;
    if fits { Ok(()) } else { Err(call.api.memory.shortage(held)) }
}

async fn read_whole(call: &Call, mut body: Body) -> Result<(Bytes, Reservation), Failure> {
    // If the client sent a Content-Length, a body that is too large is refused before it is read.
    let memory = &call.api.memory;
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    if announced > BODY_MAX || memory.is_too_large(announced) {
        return Err(Failure::TooLarge);
    }
    let mut held = memory.reservation();
    let mut bytes = Vec::new();
    loop {
        let Some(frame) = body.frame().await else {
            return Ok((bytes.into(), held));
        };
        let frame = frame.map_err(|error| {
            let error = error.into_inner();
            if error.is::<TooSlow>() { Failure::BodyTimeout } else { Failure::Internal(cause(error)) }
        })?;
        if let Ok(piece) = frame.into_data() {
            let length = bytes.len() + piece.len();
            if length > BODY_MAX {
                return Err(Failure::TooLarge);
            }
            // Most bodies arrive in one chunk, which needs no copy.
            if bytes.is_empty() && body.is_end_stream() {
                held.add(length)?;
                return Ok((piece, held));
            }
            if length > bytes.capacity() {
                let capacity = next_capacity(length, announced);
                // The old buffer still exists while the new one is filled.
                memory.grow(&mut held, bytes.len() + capacity)?;
                ensure_allocatable(call, &held, capacity)?;
                bytes.try_reserve_exact(capacity - bytes.len()).map_err(|_| memory.shortage(&held))?;
            }
            bytes.extend_from_slice(&piece);
        }
    }
}

/// Returns the size of the buffer for a body of which `length` bytes have arrived. The `announced` length is allocated
/// only once a quarter of it has arrived. Otherwise clients could take all memory by announcing large bodies and
/// sending nothing.
fn next_capacity(length: usize, announced: usize) -> usize {
    if (length..=4 * length).contains(&announced) { announced } else { BODY_MAX.min(2 * length) }
}
