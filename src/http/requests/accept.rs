//! Parses the headers `Accept` and `Accept-Encoding` for content negotiation.
//!
//! Source: RFC 9110, section 12.5.

use hyper::HeaderMap;
use hyper::header::HeaderName;

/// A media type or an encoding that the client accepts.
#[derive(Debug, PartialEq)]
pub(crate) struct Accepted {
    /// The name in lower case, such as `text/plain` or `gzip`.
    pub name: String,
    pub version: Option<String>,
    /// The client's preference (the `q` value), between 0 and 1.
    weight: f32,
}

/// Returns what the client accepts, by descending weight.
pub(crate) fn accepted(headers: &HeaderMap, name: &HeaderName) -> Vec<Accepted> {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    let mut all: Vec<_> = values.flat_map(|value| value.split(',')).map(parse).filter(|one| one.weight > 0.0).collect();
    all.sort_by(|a, b| b.weight.total_cmp(&a.weight));
    all
}

fn parse(item: &str) -> Accepted {
    let mut parts = item.split(';').map(str::trim);
    let name = parts.next().unwrap_or_default().to_ascii_lowercase();
    let mut accepted = Accepted { name, version: None, weight: 1.0 };
    for (key, value) in parts.filter_map(|part| part.split_once('=')) {
        let value = value.trim().trim_matches('"');
        match key.trim().to_ascii_lowercase().as_str() {
            "q" => accepted.weight = value.parse().unwrap_or(0.0),
            "version" => accepted.version = Some(value.into()),
            _ => {}
        }
    }
    accepted
}

#[cfg(test)]
mod tests {
    use hyper::header::{ACCEPT, HeaderValue};

    use super::*;

    #[test]
    fn the_highest_weight_comes_first() {
        check("", "");
        check("gzip", "gzip");
        check("a/b;q=0.5, C/d ; version=\"1.0.0\";q=0.7,*/*;q=0.1,e/f;q=0", "c/d 1.0.0|a/b|*/*");
        check("a;q=x,b", "b");

        #[track_caller]
        fn check(value: &'static str, want: &str) {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(value))]);
            let shown = accepted(&headers, &ACCEPT).into_iter().map(|one| {
                let version = one.version.map_or_else(String::new, |version| format!(" {version}"));
                format!("{}{version}", one.name)
            });
            assert_eq!(shown.collect::<Vec<_>>().join("|"), want);
        }
    }
}
