//! Headers that concern all endpoints: the headers that every response to a client has, and the request headers of a
//! WebSocket handshake.

use hyper::Method;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;

use rqlite_base::version::RQLITE_VERSION;
use rqlite_base::world::UnixTime;

pub(crate) struct CommonHeaders {
    constant: Vec<(HeaderName, HeaderValue)>,
    /// The most recent `Date` header. It is cached, so that a date is formatted only once per second.
    date: Mutex<Date>,
}

/// A `Date` header, with its Unix time.
#[derive(Debug)]
struct Date {
    seconds: u64,
    header: HeaderValue,
}

impl CommonHeaders {
    pub(crate) fn new(has_users: bool, origin: Option<&str>) -> Self {
        let allowed = if has_users { "Content-Type, Authorization" } else { "Content-Type" };
        let all = [
            (HeaderName::from_static("x-rqlite-version"), RQLITE_VERSION),
            (header::ACCESS_CONTROL_ALLOW_METHODS, "OPTIONS, GET, POST, DELETE"),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, allowed),
            (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, "true"),
            (header::WWW_AUTHENTICATE, "Basic realm=\"rqlite\""),
        ];
        let all = all.into_iter().take(if has_users { 5 } else { 3 });
        let origin = origin.and_then(|origin| Some((header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.try_into().ok()?)));
        let constant = all.map(|(name, value)| (name, HeaderValue::from_static(value))).chain(origin).collect();
        Self { constant, date: Mutex::new(date(0)) }
    }

    /// Adds the common headers to a response. `now` is the Unix time.
    pub(crate) fn add(&self, headers: &mut HeaderMap, now: UnixTime) {
        for (name, value) in &self.constant {
            headers.insert(name, value.clone());
        }
        let mut last = self.date.lock();
        if last.seconds != now.as_secs() {
            *last = date(now.as_secs());
        }
        headers.insert(header::DATE, last.header.clone());
    }
}

fn date(seconds: u64) -> Date {
    let date = chrono::DateTime::from_timestamp(seconds as i64, 0).unwrap_or_default();
    let text = date.format("%a, %d %b %Y %H:%M:%S GMT").to_string();
    Date { seconds, header: HeaderValue::try_from(text).expect("a date is a valid header") }
}

/// Whether a request asks for a WebSocket.
pub(crate) fn is_websocket_handshake(method: &Method, headers: &HeaderMap) -> bool {
    method == Method::GET && tokens(headers, header::UPGRADE).any(|token| token.eq_ignore_ascii_case("websocket"))
}

/// Returns the items of a header whose value is a comma-separated list.
pub(crate) fn tokens(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    headers.get_all(name).into_iter().flat_map(|value| value.to_str().unwrap_or_default().split(',')).map(str::trim)
}
