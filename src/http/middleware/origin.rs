//! Protects against cross-site request forgery (CSRF) and DNS rebinding.
//!
//! Once a user has logged in to the console, the browser adds the password to every request to this node, whichever
//! page makes the request. A browser also sends many kinds of cross-site requests without a CORS preflight: forms, the
//! pings of links, reports of a page's errors, and the handshakes of WebSockets. A list of the requests to block would
//! never stay complete. A cross-site request is therefore allowed only if it is a GET, a HEAD or an OPTIONS, which
//! change nothing, or if it comes from the origin in `-http-allow-origin`.
//!
//! Most clients that aren't browsers send neither `Origin` nor `Sec-Fetch-Site`, so they aren't affected. Some do send
//! an `Origin`. They are recognised by a content type that a browser sends to another site only after that site has
//! agreed in a CORS preflight.
//!
//! With DNS rebinding, an attacker points a DNS name of their own at this node. The browser then treats the attacker's
//! page and the node as the same origin. But it doesn't send the password, which it remembers only for the node's real
//! name. By default, only a node without users therefore checks the host name (`-http-allow-hosts`).
//!
//! Source: <https://fetch.spec.whatwg.org/#origin-header>; <https://www.w3.org/TR/fetch-metadata/>.

use std::net::IpAddr;
use std::time::Duration;

use hyper::header::{CONTENT_TYPE, HOST, HeaderMap, HeaderValue, ORIGIN};
use hyper::http::uri::Authority;
use hyper::{Method, Uri};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::headers::is_websocket_handshake;
use rqlite_config::Config;

/// The content types of this API that need a preflight.
const PREFLIGHT_TYPES: [&str; 3] = ["application/json", "application/octet-stream", "application/sql"];

/// Suffixes that nobody can register: they are reserved, or aren't top-level domains. Kubernetes, clouds, Consul and
/// mDNS use them.
const PRIVATE_SUFFIXES: [&str; 7] = [".consul", ".default", ".home.arpa", ".internal", ".local", ".localhost", ".svc"];

/// Minimum time between two warnings about refused requests.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Decides which requests of browsers are served.
pub(crate) struct Guard {
    /// The origin whose pages may write.
    origin: Option<String>,
    /// The host names by which clients may address this node, in lower case. `None` allows every name.
    hosts: Option<Vec<String>>,
    /// When a refusal was logged last.
    last_logged: Mutex<Option<Instant>>,
}

impl Guard {
    /// `machine` is the machine's host name. `discovery` is the DNS name with which the nodes discover each other, if
    /// there is one.
    pub(crate) fn new(config: &Config, machine: &str, discovery: Option<&str>) -> Self {
        let own = [&config.http_addr, &config.http_adv, &config.raft_addr, &config.raft_adv];
        let own = own.into_iter().chain(&config.cluster.join).filter_map(|address| host(address));
        let own = own.chain([machine].into_iter().chain(discovery).map(str::to_lowercase));
        let given = &config.http_allow_hosts;
        let allows_any_host = given.iter().any(|host| host == "*") || (given.is_empty() && config.auth.is_some());
        Self {
            origin: config.http_allow_origin.clone(),
            hosts: (!allows_any_host).then(|| own.chain(given.iter().map(|host| host.to_lowercase())).collect()),
            last_logged: Mutex::default(),
        }
    }

    /// Returns why the request is refused; `None` if it may be served.
    pub(crate) fn rejection(&self, method: &Method, uri: &Uri, headers: &HeaderMap) -> Option<String> {
        let why = self.check(method, uri, headers)?;
        let mut last_logged = self.last_logged.lock();
        if last_logged.is_none_or(|last_logged| last_logged.elapsed() >= LOG_INTERVAL) {
            *last_logged = Some(Instant::now());
            tracing::warn!("refused a request to {}: {why}", uri.path());
        }
        Some(why)
    }

    fn check(&self, method: &Method, uri: &Uri, headers: &HeaderMap) -> Option<String> {
        // With HTTP/2, and in requests to a proxy, the host name is in the URL instead of the `Host` header.
        let named = headers
            .get(HOST)
            .map(|name| name.to_str().map_or_else(|_| String::from_utf8_lossy(name.as_bytes()), Into::into));
        let requested_host = uri.authority().map(|authority| authority.as_str().into()).or(named).unwrap_or_default();
        if self.hosts.as_ref().is_some_and(|hosts| !is_served(&requested_host, hosts)) {
            return Some(format!(
                "this node isn't known as {requested_host:?}; set -http-allow-hosts, or give it users (-auth)"
            ));
        }
        let action = if is_websocket_handshake(method, headers) {
            "open a WebSocket"
        } else if !matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS) && !is_from_program(headers) {
            "send such a request"
        } else {
            return None;
        };
        let origin = foreign_origin(headers, &requested_host)?;
        let is_allowed = self.origin.as_deref().is_some_and(|allowed| {
            allowed == "*" || normalize(allowed).is_some_and(|allowed| normalize(&origin) == Some(allowed))
        });
        (!is_allowed).then(|| {
            format!("a page of another site ({origin}) may not {action} here; -http-allow-origin can allow it")
        })
    }
}

/// Returns the host in `host:port` or `host`, in lower case.
fn host(authority: &str) -> Option<String> {
    let authority: Authority = authority.parse().ok()?;
    Some(authority.host().trim_matches(['[', ']']).trim_end_matches('.').to_lowercase())
}

/// Whether a node with these names serves requests for `requested_host`.
fn is_served(requested_host: &str, names: &[String]) -> bool {
    // Fast path for an IPv4 address, which most clients send. It also accepts an empty host, which is safe because
    // browsers always send a host.
    if requested_host.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'.' | b':')) {
        return true;
    }
    let Some(host) = host(requested_host) else { return false };
    let is_named = |name: &String| match name.strip_prefix("*.") {
        Some(domain) => host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.')),
        None => host == *name,
    };
    is_private(&host) || host.parse::<IpAddr>().is_ok() || names.iter().any(is_named)
}

/// Whether nobody can register this name, so that it is safe from DNS rebinding.
fn is_private(host: &str) -> bool {
    // A name without a dot belongs to the local network, or to a cluster of containers.
    let Some((_, last)) = host.rsplit_once('.') else { return true };
    // A top-level domain consists of letters, or begins with `xn--`. Namespaces and networks of containers often don't.
    // Source: IAB, "The interpretation of rules in the ICANN gTLD Applicant Guidebook".
    let can_be_registered = last.starts_with("xn--") || last.bytes().all(|byte| byte.is_ascii_alphabetic());
    !can_be_registered || PRIVATE_SUFFIXES.iter().any(|end| host.ends_with(end))
}

/// Whether the request certainly isn't one that a page has sent without a CORS preflight: it has no `Sec-Fetch-Site`,
/// which browsers add, and its content type requires a preflight.
fn is_from_program(headers: &HeaderMap) -> bool {
    // A list of types isn't accepted. A browser uses the last type in a list, so a page could avoid the preflight by
    // putting a form's type after one of [`PREFLIGHT_TYPES`].
    let needs_preflight = |value: &HeaderValue| {
        let value = String::from_utf8_lossy(value.as_bytes()).to_lowercase();
        !value.contains(',') && PREFLIGHT_TYPES.contains(&value.split(';').next().unwrap_or_default().trim())
    };
    !headers.contains_key("sec-fetch-site")
        && headers.contains_key(CONTENT_TYPE)
        && headers.get_all(CONTENT_TYPE).iter().all(needs_preflight)
}

/// Returns the origin of a cross-site request; `None` if it comes from this node's own page, or from no page.
fn foreign_origin(headers: &HeaderMap, requested_host: &str) -> Option<String> {
    let text = |name: &str| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
    // This header is checked first. No page can set it, and the browser knows better than this node whether a request
    // is same-origin, because the node may be behind a proxy.
    let site = text("sec-fetch-site");
    let origin = text(ORIGIN.as_str());
    // `Sec-Fetch-Site: none` means that the user or a browser extension has caused the request, not a page. But the
    // browser also sends `none` with the reports that it makes on behalf of a page. `Origin` then names that page, and
    // has to be checked.
    let is_of_page = origin.as_deref().is_some_and(|origin| origin == "null" || origin.starts_with("http"));
    match site.as_deref() {
        Some("same-origin") => return None,
        Some("none") if !is_of_page => return None,
        _ => {}
    }
    let Some(origin) = origin else { return site.map(|_| "unknown".into()) };
    if matches!(site.as_deref(), Some("cross-site" | "same-site")) {
        return Some(origin.into_owned());
    }
    // A proxy may rewrite the host, and pass the original in `X-Forwarded-Host`. That header can be trusted here,
    // because another site can't set it without a preflight.
    let forwarded = headers.get_all("x-forwarded-host").iter();
    let forwarded = forwarded.flat_map(|value| value.to_str().unwrap_or_default().split(',')).map(str::trim);
    let is_own = normalize(&origin).is_some_and(|(scheme, authority)| {
        [requested_host].into_iter().chain(forwarded).any(|name| without_port(&scheme, name) == authority)
    });
    (!is_own).then(|| origin.into_owned())
}

/// Returns the scheme and the authority of an origin, in lower case and without the scheme's default port. Returns
/// `None` if the origin names no site, like the origin `null` of a local file or of a page in a sandbox.
fn normalize(origin: &str) -> Option<(String, String)> {
    let (scheme, authority) = origin.trim().trim_end_matches('/').split_once("://")?;
    let scheme = scheme.to_lowercase();
    let authority = without_port(&scheme, authority);
    Some((scheme, authority))
}

fn without_port(scheme: &str, authority: &str) -> String {
    let usual = if scheme == "https" { ":443" } else { ":80" };
    let authority = authority.to_lowercase();
    authority.strip_suffix(usual).map(String::from).unwrap_or(authority)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use hyper::header::HeaderName;

    use super::*;
    use rqlite_config::{Outcome, parse};

    /// Returns the guard of a node with these flags.
    fn guard(flags: &str) -> Guard {
        let line = format!("-http-addr 127.0.0.1:4001 -http-adv-addr db1.example.com:4001 {flags} d");
        let arguments: Vec<String> = line.split_whitespace().map(String::from).collect();
        let Outcome::Run(config) = parse(&arguments, Path::new("/")) else { panic!("{line}") };
        Guard::new(&config, "Machine.example.net", Some("Nodes.example.org"))
    }

    fn refused(guard: &Guard, method: Method, lines: &str) -> bool {
        let mut headers = HeaderMap::new();
        for line in lines.lines() {
            let (name, value) = line.trim().split_once(": ").unwrap();
            headers.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
        }
        guard.rejection(&method, &Uri::from_static("/db/execute"), &headers).is_some()
    }

    #[test]
    fn a_post_of_another_site_is_refused_whatever_its_type() {
        let users = guard("-auth users.json");
        let check = |lines: &str, want: bool| {
            let lines = format!("Host: 127.0.0.1:4001\n{lines}");
            assert_eq!(refused(&users, Method::POST, &lines), want, "{lines}");
        };
        for kind in [
            "text/plain",
            "Text/Plain;charset=UTF-8",
            "text/plain; application/json",
            "multipart/form-data; boundary=x",
            "application/x-www-form-urlencoded",
            "text/ping",
            "application/csp-report",
            "application/reports+json",
            "application/json; a, text/plain",
        ] {
            let kind = format!("Content-Type: {kind}");
            check(&format!("{kind}\nOrigin: http://evil.example"), true);
            check(&format!("{kind}\nOrigin: null"), true);
            check(&format!("{kind}\nOrigin: http://127.0.0.1:4002"), true);
            check(&format!("{kind}\nOrigin: http://127.0.0.1"), true);
            check(&format!("{kind}\nSec-Fetch-Site: cross-site"), true);
            check(&format!("{kind}\nSec-Fetch-Site: same-site"), true);
            check(&format!("{kind}\nOrigin: http://127.0.0.1:4001"), false);
            check(&kind, false);
        }
        check("Origin: http://evil.example", true);
        for kind in PREFLIGHT_TYPES {
            let lines = format!("Origin: http://evil.example\nContent-Type: {kind}");
            check(&format!("{lines}\nSec-Fetch-Site: cross-site"), true);
            check(&lines, false);
        }
        check("Origin: http://evil.example\nSec-Fetch-Site: none", true);
        check("Origin: https://127.0.0.1:4001\nSec-Fetch-Site: cross-site", true);
        check("Origin: chrome-extension://abc\nSec-Fetch-Site: none", false);
        check("User-Agent: curl", false);
        assert!(!refused(&users, Method::GET, "Host: 127.0.0.1:4001\nOrigin: http://evil.example"));
    }

    #[test]
    fn the_console_works_behind_a_proxy() {
        let users = guard("-auth users.json");
        let check = |lines: &str, want: bool| assert_eq!(refused(&users, Method::POST, lines), want, "{lines}");
        check("Host: node:4001\nOrigin: https://db.example.com\nSec-Fetch-Site: same-origin", false);
        check("Host: node:4001\nOrigin: https://db.example.com\nX-Forwarded-Host: db.example.com", false);
        check("Host: db.example.com:443\nOrigin: https://DB.example.com", false);
        check("Host: node:4001\nOrigin: https://db.example.com", true);
    }

    #[test]
    fn one_origin_can_be_allowed() {
        let check = |allowed: &str, origin: &str, want: bool| {
            let guard = guard(&format!("-auth users.json -http-allow-origin {allowed}"));
            assert_eq!(
                refused(&guard, Method::POST, &format!("Host: a:1\nOrigin: {origin}")),
                want,
                "{allowed} {origin}"
            );
        };
        check("https://app.example", "https://app.example", false);
        check("https://app.example:443/", "https://App.example", false);
        check("https://app.example", "http://app.example", true);
        check("https://app.example", "https://app.example.evil.example", true);
        check("https://app.example", "null", true);
        check("*", "https://anybody.example", false);
    }

    #[test]
    fn without_users_only_known_names_are_served() {
        let check = |flags: &str, host: &str, want: bool| {
            assert_eq!(refused(&guard(flags), Method::GET, &format!("Host: {host}")), !want, "{flags} {host}");
        };
        for host in
            ["localhost", "LOCALHOST:4001", "a.localhost", "127.0.0.1:4001", "[::1]:4001", "10.1.2.3", "rqlite:4001"]
        {
            check("", host, true);
        }
        for host in
            ["db1.example.com:4001", "machine.example.net", "db1.example.com.", "rqlite-0.nodes.shop.svc.cluster.local"]
        {
            check("", host, true);
        }
        // The names by which containers, pods and machines without a DNS server address a node.
        for host in [
            "my_node.shop_default:4001",
            "rqlite-svc.default:4001",
            "rqlite.shop-7",
            "rqlite.shop.svc:4001",
            "rqlite.service.consul",
            "pi.local",
            "nodes.example.org:4001",
        ] {
            check("", host, true);
        }
        check("-bootstrap-expect 3 -join db.example.org:4002,b:4002", "db.example.org:4001", true);
        for host in ["db.example.org", "rqlite.shop", "node.xn--p1ai", "default.example", "evil.local.example"] {
            check("", host, false);
        }
        for host in ["evil.example:4001", "localhost.evil.example", "127.0.0.1.evil.example", "example.com", "a b"] {
            check("", host, false);
            check("-auth users.json", host, true);
            check("-http-allow-hosts *", host, true);
        }
        let named = "-http-allow-hosts DB.example.org,*.example.com";
        for (host, want) in
            [("db.example.org", true), ("x.example.com", true), ("example.com", false), ("badexample.com", false)]
        {
            check(named, host, want);
            check(&format!("-auth users.json {named}"), host, want);
        }
    }
}
