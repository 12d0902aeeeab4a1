//! The web console at `/console/`. It uses the same API as all other clients. `cargo xtask console` builds its files
//! from `src/console`.

use std::collections::BTreeMap;

use hyper::header::{
    ACCEPT, ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_SECURITY_POLICY, ETAG, HeaderValue, IF_NONE_MATCH, LOCATION,
};
use hyper::{HeaderMap, Method, StatusCode};
use serde_json::json;

use crate::api::{Call, Failure, Params, Response, Route};
use crate::hrana::websocket;
use crate::requests::accept::accepted;
use crate::requests::params::{AnyNode, NoParameters};
use crate::responses::response;

/// Path below `/console/`, Content-Type and content of each file.
const FILES: [(&str, &str, &[u8]); 5] = [
    ("", "text/html; charset=utf-8", include_bytes!("../../../console/dist/index.html")),
    ("console.js", "text/javascript; charset=utf-8", include_bytes!("../../../console/dist/console.js")),
    ("console.css", "text/css; charset=utf-8", include_bytes!("../../../console/dist/console.css")),
    ("console.woff2", "font/woff2", include_bytes!("../../../console/dist/console.woff2")),
    ("favicon.svg", "image/svg+xml", include_bytes!("../../../console/dist/favicon.svg")),
];

/// The content security policy. If a bug injected data from the database into the page as HTML, this policy would keep
/// the data from running scripts.
const CSP: &str = "default-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; frame-ancestors 'none'";

pub(crate) async fn handle(call: Call, _: Params<AnyNode>) -> Result<Response, Failure> {
    let path = call.uri.path().trim_start_matches("/console/");
    if path == "lacks" {
        return missing_permissions(&call).await;
    }
    let Some((_, content_type, content)) = FILES.iter().find(|(name, ..)| *name == path) else {
        return Ok(response::plain(StatusCode::NOT_FOUND, "404 page not found"));
    };
    let tag = format!("\"{:08x}\"", crc32c::crc32c(content));
    let has = |name, value: &str| {
        call.headers.get(name).and_then(|header| header.to_str().ok()).is_some_and(|header| header.contains(value))
    };
    let mut response = if has(IF_NONE_MATCH, &tag) {
        response::empty(StatusCode::NOT_MODIFIED)
    } else if has(ACCEPT_ENCODING, "gzip") {
        response::gzipped(content_type, content)
    } else {
        response::ok(content_type, *content)
    };
    let headers = response.headers_mut();
    headers.insert(ETAG, HeaderValue::try_from(tag).expect("the tag is ASCII"));
    // The browser revalidates its cached copy each time.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(CSP));
    Ok(response)
}

/// Lists the `/db/` endpoints that the client may not use, each with the missing permissions. The console can't simply
/// try the endpoints, because after a 401 the browser would prompt for another password.
async fn missing_permissions(call: &Call) -> Result<Response, Failure> {
    let mut granted = BTreeMap::new();
    let mut missing = BTreeMap::<_, Vec<_>>::new();
    for route in call.routes.iter().flat_map(Route::with_variant).filter(|route| route.path.starts_with("/db/")) {
        for permission in route.permissions {
            let is_granted = match granted.get(permission) {
                Some(is_granted) => *is_granted,
                None => *granted.entry(permission).or_insert(call.has_permission(*permission).await?),
            };
            if !is_granted {
                missing.entry(route.path).or_default().push(permission);
            }
        }
    }
    Ok(response::ok(response::JSON, json!(missing).to_string()))
}

/// Redirects `/console` to `/console/`. Without the trailing slash, the page's relative links would resolve to the
/// wrong paths.
pub(crate) async fn add_slash(call: Call, _: Params<NoParameters>) -> Response {
    redirect(StatusCode::MOVED_PERMANENTLY, location(&call.headers), Response::default())
}

/// Redirects from `/`, unless the client asks for a WebSocket. Source: Go `net/http` `Redirect`.
pub(crate) async fn root(call: Call, _: Params<NoParameters>) -> Response {
    if let Some(response) = websocket::accept(&call) {
        return response;
    }
    let location = location(&call.headers);
    let response = match call.method {
        Method::GET => response::ok("text/html; charset=utf-8", format!("<a href=\"{location}\">Found</a>.\n\n")),
        Method::HEAD => response::ok("text/html; charset=utf-8", ""),
        _ => Response::default(),
    };
    redirect(StatusCode::FOUND, location, response)
}

/// Returns the `Location` for a redirect to the console. A reverse proxy may serve the node below a path prefix, and
/// doesn't always announce that prefix in `X-Forwarded-Prefix`. Without the header, browsers and proxies get a relative
/// location, which works below any prefix.
fn location(headers: &HeaderMap) -> String {
    let is_plain = |part: &str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~%".contains(&byte))
    };
    // Only a plain absolute path is accepted as a prefix. Anything else, such as `//example.com`, could redirect to
    // another site.
    let is_path = |prefix: &&str| prefix.strip_prefix('/').is_some_and(|path| path.split('/').all(is_plain));
    let prefix = headers.get("x-forwarded-prefix").and_then(|prefix| prefix.to_str().ok());
    let is_of_proxy =
        |name: &str| name.starts_with("x-forwarded-") || ["forwarded", "via", "x-real-ip"].contains(&name);
    let is_browser = accepted(headers, &ACCEPT).iter().any(|one| one.name == "text/html");
    match prefix.map(|prefix| prefix.trim_end_matches('/')).filter(is_path) {
        Some(prefix) => format!("{prefix}/console/"),
        None if is_browser || headers.keys().any(|name| is_of_proxy(name.as_str())) => "console/".into(),
        // Other clients get the same absolute location as from rqlite, because they may compare the two.
        None => "/console/".into(),
    }
}

fn redirect(status: StatusCode, location: String, mut response: Response) -> Response {
    *response.status_mut() = status;
    response.headers_mut().insert(LOCATION, HeaderValue::try_from(location).expect("it is printable ASCII"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_stay_below_the_path_of_a_proxy() {
        check("accept", "*/*", "/console/");
        check("x-forwarded-prefix", "/db/rqlite/", "/db/rqlite/console/");
        check("accept", "text/html,*/*;q=0.8", "console/");
        check("x-forwarded-for", "10.0.0.1", "console/");
        for other in ["/", "//example.com", "https://example.com", "/\\example.com", "/a\"><b"] {
            check("x-forwarded-prefix", other, "console/");
        }

        #[track_caller]
        fn check(name: &str, value: &str, want: &str) {
            assert_eq!(location(&HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())])), want);
        }
    }
}
