//! Reads the responses of servers that refuse a request.

use std::time::Duration;

use chrono::DateTime;
use http_body_util::{BodyExt, Limited};
use hyper::HeaderMap;
use hyper::body::Body;
use hyper::header::RETRY_AFTER;
use tokio::time::timeout;

use rqlite_base::world::UnixTime;

/// Upper limit for `Retry-After`.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// Maximum length of a body that is quoted in the log.
const MESSAGE_BYTES_MAX: usize = 300;

/// Limits for [`drain`].
const DRAIN_BYTES_MAX: usize = 64 << 10;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A response with an unexpected status.
#[derive(Debug, thiserror::Error)]
#[error("it answers with status {status}{}{message}", if message.is_empty() { "" } else { ": " })]
pub struct StatusError {
    status: u16,
    /// The body, unless it is long or an HTML page.
    message: String,
}

impl StatusError {
    pub fn new(status: u16, body: &[u8]) -> Self {
        let text = String::from_utf8_lossy(&body[..body.len().min(MESSAGE_BYTES_MAX + 1)]);
        let message = Some(text.trim()).filter(|text| !text.starts_with('<') && text.len() <= MESSAGE_BYTES_MAX);
        Self { status, message: message.unwrap_or_default().into() }
    }
}

/// Returns how long the server asks the client to wait before the next request (`Retry-After`). `now` is the Unix time.
pub fn retry_after(headers: &HeaderMap, now: UnixTime) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let wait = match value.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let date = DateTime::parse_from_rfc2822(value).ok()?;
            UnixTime::from_secs(date.timestamp().try_into().ok()?).since(now)
        }
    };
    Some(wait.min(RETRY_AFTER_MAX))
}

/// Reads the body of an error response, within limits on size and time. The body matters only for the log, but reading
/// it lets the connection be reused.
pub async fn drain<B: Body<Data: Send, Error: Into<super::BoxError>>>(body: B) -> Vec<u8> {
    let reading = timeout(DRAIN_TIMEOUT, Limited::new(body, DRAIN_BYTES_MAX).collect());
    reading.await.ok().and_then(Result::ok).map_or_else(Vec::new, |body| body.to_bytes().to_vec())
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    #[test]
    fn responses_are_described_in_one_line() {
        let describe = |status, body: &[u8]| StatusError::new(status, body).to_string();
        assert_eq!(describe(400, b" no such stream\n"), "it answers with status 400: no such stream");
        assert_eq!(describe(502, b"<html>Bad Gateway</html>"), "it answers with status 502");
        assert_eq!(describe(500, &[b'x'; 1 << 20]), "it answers with status 500");
        assert_eq!(describe(500, b""), "it answers with status 500");
    }

    #[test]
    fn a_wait_is_a_number_or_a_date() {
        check("7", Some(7));
        check("100000", Some(300));
        check("Thu, 01 Jan 1970 01:00:09 GMT", Some(9));
        check("Thu, 01 Jan 1970 00:00:00 GMT", Some(0));
        check("soon", None);

        #[track_caller]
        fn check(value: &'static str, seconds: Option<u64>) {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, HeaderValue::from_static(value))]);
            assert_eq!(retry_after(&headers, UnixTime::from_secs(3600)), seconds.map(Duration::from_secs));
        }
    }
}
