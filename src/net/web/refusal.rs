//! What an answer says that isn't a success, and what is logged about it.

use std::collections::BTreeSet;
use std::time::Duration;

use chrono::DateTime;
use http_body_util::{BodyExt, Limited};
use hyper::HeaderMap;
use hyper::body::Body;
use hyper::header::RETRY_AFTER;
use tokio::time::{Instant, timeout};

/// Longest wait that a server can ask for. One that asks for more is asked too early, but rarely.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(300);

/// Maximum length of a text that is repeated in the log, in bytes.
const TEXT_MAX: usize = 300;

/// How much of an answer is read that matters only for the log, and for how long.
const REST_MAX: usize = 64 << 10;
const REST_TIMEOUT: Duration = Duration::from_secs(1);

/// Within this time, each reason of an outage is logged only once, and at most [`REASONS_MAX`] reasons are.
const QUIET: Duration = Duration::from_secs(3600);
const REASONS_MAX: usize = 8;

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
        let text = String::from_utf8_lossy(&body[..body.len().min(TEXT_MAX + 1)]);
        let message = Some(text.trim()).filter(|text| !text.starts_with('<') && text.len() <= TEXT_MAX);
        Self { status, message: message.unwrap_or_default().into() }
    }
}

/// Returns how long a server asks to wait before the next request. `now` is the time since 1970.
pub fn wanted_wait(headers: &HeaderMap, now: Duration) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let wait = match value.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let date = DateTime::parse_from_rfc2822(value).ok()?;
            Duration::from_secs(date.timestamp().try_into().ok()?).saturating_sub(now)
        }
    };
    Some(wait.min(WAIT_MAX))
}

/// Reads an answer whose content doesn't decide anything. A connection whose answers are read can be used again.
pub async fn rest<B: Body<Data: Send, Error: Into<crate::BoxError>>>(body: B) -> Vec<u8> {
    let reading = timeout(REST_TIMEOUT, Limited::new(body, REST_MAX).collect());
    reading.await.ok().and_then(Result::ok).map_or_else(Vec::new, |body| body.to_bytes().to_vec())
}

/// The reasons for which a server can't be used, as far as they were logged lately. Some servers give each answer another
/// text, and none of them may fill the log.
#[derive(Debug, Default)]
pub struct Reasons {
    since: Option<Instant>,
    told: BTreeSet<String>,
}

impl Reasons {
    /// Whether to log this reason now.
    pub fn is_new(&mut self, why: &str) -> bool {
        if self.since.is_none_or(|since| since.elapsed() > QUIET) {
            *self = Self { since: Some(Instant::now()), told: BTreeSet::new() };
        }
        self.told.len() < REASONS_MAX && self.told.insert(why.into())
    }

    /// Ends the outage. Returns whether there was one.
    pub fn end(&mut self) -> bool {
        std::mem::take(self).since.is_some()
    }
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
            assert_eq!(wanted_wait(&headers, Duration::from_secs(3600)), seconds.map(Duration::from_secs));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_reason_is_logged_once_an_hour() {
        let mut reasons = Reasons::default();
        assert_eq!(["a", "b", "a", "b"].map(|why| reasons.is_new(why)), [true, true, false, false]);
        assert_eq!((0..100).filter(|number| reasons.is_new(&number.to_string())).count(), REASONS_MAX - 2);
        tokio::time::advance(QUIET + Duration::from_secs(1)).await;
        assert!(reasons.is_new("a") && !reasons.is_new("a"));
        assert!(reasons.end() && !reasons.end() && reasons.is_new("a"));
    }
}
