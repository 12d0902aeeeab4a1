//! Refuses what pages of other sites make a browser send.
//!
//! A browser adds the password that it remembers for the console to each request to this node, whichever page makes it.
//! And any page may send a form to any address. So a write is refused if it comes from a page of another site and looks
//! like a form. If it has another Content-Type, such as JSON, the browser itself asks this node first (OPTIONS), and only
//! goes on for the origin in `-http-allow-origin`. Programs send no `Origin`, so they notice nothing.
//!
//! Somebody can also let a name of their own lead to this node (DNS rebinding). For the browser, their page then belongs to
//! the node, and can read everything. It doesn't have the password, though. So only a node without users looks at the names
//! under which it is called (`-http-allow-hosts`).
//!
//! Source: <https://fetch.spec.whatwg.org/#cors-safelisted-request-header>.

use std::net::IpAddr;
use std::time::Duration;

use hyper::header::{CONTENT_TYPE, HOST, HeaderMap, ORIGIN};
use hyper::http::uri::Authority;
use hyper::{Method, Uri};
use parking_lot::Mutex;
use tokio::time::Instant;

use rqlite_config::Config;

/// The types that a form can have. A page may send them to any site without asking it.
const FORMS: [&str; 3] = ["application/x-www-form-urlencoded", "multipart/form-data", "text/plain"];

/// Ends of names that nobody can register: they are reserved, or there is no such top-level domain. Kubernetes, clouds and Consul
/// use them, and machines without a DNS server.
const PRIVATE: [&str; 7] = [".consul", ".default", ".home.arpa", ".internal", ".local", ".localhost", ".svc"];

/// Time between two lines in the log about refused requests.
const QUIET: Duration = Duration::from_secs(60);

/// Decides which requests of browsers are served.
pub(crate) struct Guard {
    /// The origin whose pages may write.
    origin: Option<String>,
    /// The names under which this node is served, in lower case; `None`: all.
    hosts: Option<Vec<String>>,
    /// When a refusal was logged last.
    told: Mutex<Option<Instant>>,
}

impl Guard {
    /// `machine` is the name of the machine, and `discovery` the one under which DNS knows all nodes, if there is one.
    pub(crate) fn new(config: &Config, machine: &str, discovery: Option<&str>) -> Self {
        let own = [&config.http_addr, &config.http_adv, &config.raft_addr, &config.raft_adv];
        let own = own.into_iter().chain(&config.cluster.join).filter_map(|address| host(address));
        let own = own.chain([machine].into_iter().chain(discovery).map(str::to_lowercase));
        let given = &config.http_allow_hosts;
        let is_open = given.iter().any(|host| host == "*") || (given.is_empty() && config.auth.is_some());
        Self {
            origin: config.http_allow_origin.clone(),
            hosts: (!is_open).then(|| own.chain(given.iter().map(|host| host.to_lowercase())).collect()),
            told: Mutex::default(),
        }
    }

    /// Returns why the request is refused; `None` if it may be served.
    pub(crate) fn refuse(&self, method: &Method, uri: &Uri, headers: &HeaderMap) -> Option<String> {
        let why = self.judge(method, uri, headers)?;
        let mut told = self.told.lock();
        if told.is_none_or(|told| told.elapsed() >= QUIET) {
            *told = Some(Instant::now());
            tracing::warn!("refused a request to {}: {why}", uri.path());
        }
        Some(why)
    }

    fn judge(&self, method: &Method, uri: &Uri, headers: &HeaderMap) -> Option<String> {
        // With HTTP/2, and in requests to a proxy, the name is in the URL.
        let named = headers.get(HOST).map(|name| String::from_utf8_lossy(name.as_bytes()));
        let called = uri.authority().map(|authority| authority.as_str().into()).or(named).unwrap_or_default();
        if self.hosts.as_ref().is_some_and(|hosts| !is_served(&called, hosts)) {
            return Some(format!(
                "this node isn't known as {called:?}; set -http-allow-hosts, or give it users (-auth)"
            ));
        }
        if matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS) || !is_form(headers) {
            return None;
        }
        let origin = foreign_origin(headers, &called)?;
        let is_allowed = self.origin.as_deref().is_some_and(|allowed| {
            allowed == "*" || normal(allowed).is_some_and(|allowed| normal(&origin) == Some(allowed))
        });
        (!is_allowed).then(|| {
            format!("a page of another site ({origin}) may not send forms here; -http-allow-origin can allow it")
        })
    }
}

/// Returns the host in `host:port` or `host`, in lower case.
fn host(authority: &str) -> Option<String> {
    let authority: Authority = authority.parse().ok()?;
    Some(authority.host().trim_matches(['[', ']']).trim_end_matches('.').to_lowercase())
}

/// Whether a node with these names may be called by the name in `called`.
fn is_served(called: &str, names: &[String]) -> bool {
    if called.is_empty() {
        // Every browser says which name it uses.
        return true;
    }
    let Some(host) = host(called) else { return false };
    let is_named = |name: &String| match name.strip_prefix("*.") {
        Some(domain) => host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.')),
        None => host == *name,
    };
    is_private(&host) || host.parse::<IpAddr>().is_ok() || names.iter().any(is_named)
}

/// Whether nobody can register this name, so that it can't lead here from elsewhere.
fn is_private(host: &str) -> bool {
    // A name without a dot belongs to the local network, or to a cluster of containers.
    let Some((_, last)) = host.rsplit_once('.') else { return true };
    // A top-level domain consists of letters, or begins with `xn--`. Namespaces and networks of containers often don't. Source: IAB,
    // "The interpretation of rules in the ICANN gTLD Applicant Guidebook".
    let can_be_registered = last.starts_with("xn--") || last.bytes().all(|byte| byte.is_ascii_alphabetic());
    !can_be_registered || PRIVATE.iter().any(|end| host.ends_with(end))
}

/// Whether a page can send this body without asking.
fn is_form(headers: &HeaderMap) -> bool {
    let mut types = headers.get_all(CONTENT_TYPE).iter().map(|value| {
        let value = String::from_utf8_lossy(value.as_bytes()).to_lowercase();
        value.split([';', ',']).next().unwrap_or_default().trim().to_string()
    });
    !headers.contains_key(CONTENT_TYPE) || types.any(|kind| kind.is_empty() || FORMS.contains(&kind.as_str()))
}

/// Returns the site whose page has made the request, unless it is this node's own page or no page at all. The node was
/// called by the name in `called`.
fn foreign_origin(headers: &HeaderMap, called: &str) -> Option<String> {
    let text = |name: &str| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
    // No page can set this header, and the browser knows better than this node, which may be behind a proxy.
    let site = text("sec-fetch-site");
    if site.as_deref().is_some_and(|site| matches!(site, "same-origin" | "none")) {
        return None;
    }
    let Some(origin) = text(ORIGIN.as_str()) else { return site.map(|_| "unknown".into()) };
    // A proxy may call this node by another name. A page of another site can't set this header without asking.
    let forwarded = headers.get_all("x-forwarded-host").iter();
    let forwarded = forwarded.flat_map(|value| value.to_str().unwrap_or_default().split(',')).map(str::trim);
    let is_own = normal(&origin).is_some_and(|(scheme, authority)| {
        [called].into_iter().chain(forwarded).any(|name| without_port(&scheme, name) == authority)
    });
    (!is_own).then(|| origin.into_owned())
}

/// Returns the scheme and the authority of an origin, in lower case and without the scheme's usual port. `None`: it names no
/// site, like the `null` of a file or of a page in a sandbox.
fn normal(origin: &str) -> Option<(String, String)> {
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
        guard.refuse(&method, &Uri::from_static("/db/execute"), &headers).is_some()
    }

    #[test]
    fn a_form_of_another_site_is_refused() {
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
        check("Origin: http://evil.example\nContent-Type: application/json", false);
        check("Origin: http://evil.example\nContent-Type: application/octet-stream", false);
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
        check("null", "null", true);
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
        // As containers, pods and machines without a DNS server call a node.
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
