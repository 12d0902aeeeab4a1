//! An open cursor of a WebSocket. It reads the response of `/v3/cursor` only as far as its client fetches, so the
//! statement behind it runs at the client's pace.

use std::sync::Arc;

use bytes::BytesMut;
use http_body_util::BodyExt;

use crate::api::Body;
use crate::hrana::responses::RESPONSE_BYTES_MAX;
use crate::middleware::memory::Reservation;
use crate::state::Api;

/// A fetch returns no further entry once its response has this size.
const FETCH_BYTES: usize = 256 << 10;

/// Number of copies of a long line that are in memory at once: in the buffer, among the entries, and in the message.
const COPIES: usize = 3;

pub(super) struct Cursor {
    api: Arc<Api>,
    /// The body of the response from `/v3/cursor`. `None` once the body has ended.
    body: Option<Body>,
    /// The bytes that have been read from the body, but that the client hasn't fetched yet.
    buffer: BytesMut,
    memory: Reservation,
}

impl Cursor {
    pub(super) fn new(api: Arc<Api>, body: Body) -> Self {
        Self { memory: api.memory.reservation(), api, body: Some(body), buffer: BytesMut::new() }
    }

    /// Returns the response to a `fetch_cursor`, with at most `max_count` further entries.
    ///
    /// Errors: the reason why the remaining entries are lost.
    pub(super) async fn fetch(&mut self, max_count: u32) -> Result<String, String> {
        let mut response = br#"{"type":"fetch_cursor","entries":["#.to_vec();
        for count in 0..max_count {
            let Some(line) = self.next_line().await? else { break };
            response.extend_from_slice(if count == 0 { b"" } else { b"," });
            response.extend_from_slice(line.trim_ascii_end());
            if response.len() >= FETCH_BYTES {
                break;
            }
        }
        while self.buffer.is_empty() && self.receive().await? {}
        response.extend_from_slice(format!(r#"],"done":{}}}"#, self.buffer.is_empty()).as_bytes());
        String::from_utf8(response).map_err(|error| error.to_string())
    }

    /// Returns the next line; `None` at the end.
    pub(super) async fn next_line(&mut self) -> Result<Option<BytesMut>, String> {
        let mut searched = 0;
        loop {
            if let Some(at) = memchr::memchr(b'\n', &self.buffer[searched..]) {
                return Ok(Some(self.buffer.split_to(searched + at + 1)));
            }
            searched = self.buffer.len();
            if !self.receive().await? {
                return if searched == 0 { Ok(None) } else { Err("the results end within a line".into()) };
            }
        }
    }

    /// Adds the next piece of the body to the buffer. Returns false at its end.
    async fn receive(&mut self) -> Result<bool, String> {
        let Some(body) = &mut self.body else { return Ok(false) };
        let Some(frame) = body.frame().await else {
            self.body = None;
            return Ok(false);
        };
        let Ok(piece) = frame.map_err(|error| error.to_string())?.into_data() else { return Ok(true) };
        let length = self.buffer.len() + piece.len();
        // A short response never fails for lack of memory, since it may report a commit.
        if length > 2 * RESPONSE_BYTES_MAX {
            let memory = &self.api.memory;
            memory.grow(&mut self.memory, COPIES * length).map_err(|_| "the node has no memory for the results")?;
        } else if self.memory.bytes() < COPIES * length {
            self.memory = self.api.memory.reserve_allocated(COPIES * length);
        }
        self.buffer.extend_from_slice(&piece);
        Ok(true)
    }
}
