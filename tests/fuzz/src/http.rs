//! Fuzzes the parsers of request bodies and query strings, and the conversion of stored strings to dates in a response.

use rqlite::go::date;
use rqlite::http::body::{self, parse_json, parse_text};
use rqlite::http::params::QueryString;

pub fn run(bytes: &[u8]) {
    if let Ok(statements) = parse_json(bytes, |_| Ok::<_, body::Error>(())) {
        assert_eq!(statements.iter().filter(Result::is_ok).count(), statements.len());
    }
    parse_text(bytes);
    let _ = QueryString::parse(&String::from_utf8_lossy(bytes));
    let _ = date::of_text(bytes);
}
