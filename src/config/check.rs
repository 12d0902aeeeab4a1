//! The checks that rqlite makes before it starts, in the same order and with the same messages.
//!
//! One is made later: whether extension paths exist ([`crate::extensions`]).

use std::net::IpAddr;

use super::{Error, Given, Timing, non_empty};
use rqlite_base::go::{Duration, split_host_port};

/// The least memory in bytes with which a node can work.
const MEMORY_MIN: u64 = 64 << 20;

/// The addresses on which the node listens (`addr`), and those under which others reach it (`adv`).
pub(crate) struct Addresses {
    pub http_addr: String,
    pub http_adv: String,
    pub raft_addr: String,
    pub raft_adv: String,
}

/// Checks the timeouts after which dead nodes are removed. An explicit zero is an error, although zero is the default.
pub(crate) fn reaping(given: &Given) -> Result<(), Error> {
    for name in ["raft-reap-node-timeout", "raft-reap-read-only-node-timeout"] {
        let is_bad = given.0.given(name).is_some() && given.duration(name) <= Duration::ZERO;
        refuse(is_bad, || format!("-{name} must be greater than 0"))?;
    }
    Ok(())
}

pub(crate) fn certificates(given: &Given) -> Result<(), Error> {
    both_or_neither(given, "http-cert", "http-key")?;
    both_or_neither(given, "node-cert", "node-key")?;
    for (name, verify) in
        [("http-verify-common-name", "http-verify-client"), ("node-verify-common-name", "node-verify-client")]
    {
        refuse(given.has(name) && !given.flag(verify), || format!("-{name} requires -{verify}"))?;
    }
    // Without a certificate there is no TLS. rqlite ignores these flags then, and lets everybody in.
    for (name, certificate) in [("http-verify-client", "http-cert"), ("node-verify-client", "node-cert")] {
        refuse(given.flag(name) && !given.has(certificate), || format!("-{name} requires -{certificate}"))?;
    }
    refuse(given.has("node-ca-cert") && !given.has("node-cert"), || "-node-ca-cert requires -node-cert".to_string())?;
    Ok(())
}

pub(crate) fn addresses(given: &Given) -> Result<Addresses, Error> {
    let (http_addr, raft_addr) = (given.text("http-addr"), given.text("raft-addr"));
    refuse(http_addr == raft_addr, || "HTTP and Raft addresses must differ".to_string())?;
    let http_adv = non_empty(given.text("http-adv-addr")).unwrap_or(http_addr);
    let raft_adv = non_empty(given.text("raft-adv-addr")).unwrap_or(raft_addr);

    // Quirk: a host whose name begins with "http" is refused too, as in rqlite.
    let has_scheme = |address: &str| address.to_lowercase().starts_with("http");
    refuse(has_scheme(http_addr) || has_scheme(http_adv), || {
        "HTTP options should not include protocol (http:// or https://)".to_string()
    })?;
    split(http_addr, "HTTP bind address not valid")?;
    let (host, _) = split(http_adv, "HTTP advertised HTTP address not valid")?;
    refuse(is_unspecified(host), || {
        format!("advertised HTTP address is not routable ({host}), specify it via -http-addr or -http-adv-addr")
    })?;

    let (_, port) = split(raft_addr, "raft bind address not valid")?;
    refuse(!is_port(port), || "raft bind port not valid".to_string())?;
    let (host, port) = split(raft_adv, "raft advertised address not valid")?;
    refuse(is_unspecified(host), || {
        format!("advertised Raft address is not routable ({host}), specify it via -raft-addr or -raft-adv-addr")
    })?;
    refuse(!is_port(port), || "raft advertised port is not valid".to_string())?;

    refuse(http_adv == raft_adv, || "advertised HTTP and Raft addresses must differ".to_string())?;
    let [http_addr, http_adv, raft_addr, raft_adv] = [http_addr, http_adv, raft_addr, raft_adv].map(str::to_string);
    Ok(Addresses { http_addr, http_adv, raft_addr, raft_adv })
}

pub(crate) fn skipped_entries(given: &Given) -> Result<Vec<u64>, Error> {
    let index = |text: &str| match text.parse() {
        Ok(0) | Err(_) => Err(Error::Fatal(format!("-skip-entry: {text} is not the index of a log entry"))),
        Ok(index) => Ok(index),
    };
    non_empty(given.text("skip-entry")).into_iter().flat_map(|list| list.split(',')).map(index).collect()
}

pub(crate) fn clustering(given: &Given, addresses: &Addresses) -> Result<(), Error> {
    let expects_nodes = given.int("bootstrap-expect") > 0;
    let is_non_voter = given.flag("raft-non-voter");
    refuse(expects_nodes && is_non_voter, || "bootstrapping only applicable to voting nodes".to_string())?;

    let join = non_empty(given.text("join"));
    for address in join.into_iter().flat_map(|join| join.split(',')) {
        refuse(split_host_port(address).is_none(), || format!("{address} is an invalid join address"))?;
        if !expects_nodes {
            let is_self = address == addresses.raft_adv || address == addresses.raft_addr;
            refuse(is_self, || "node cannot join with itself unless bootstrapping".to_string())?;
            let restores = given.has("auto-restore");
            refuse(restores, || "auto-restoring cannot be used when joining a cluster".to_string())?;
        }
    }
    let discovers = given.has("disco-mode");
    refuse(join.is_some() && discovers, || {
        "disco mode cannot be used when also explicitly joining a cluster".to_string()
    })?;
    let captures = given.has("cdc-config");
    refuse(captures && is_non_voter, || "CDC cannot be enabled on non-voting nodes".to_string())
}

pub(crate) fn telemetry(given: &Given) -> Result<(), Error> {
    both_or_neither(given, "otlp-cert", "otlp-key")?;

    let (endpoint, insecure) = (given.text("otlp-endpoint"), given.flag("otlp-insecure"));
    let uses_tls = given.flag("otlp-no-verify") || given.has("otlp-ca-cert") || given.has("otlp-cert");
    if endpoint.is_empty() {
        return refuse(insecure || uses_tls, || "OTLP options require -otlp-endpoint".to_string());
    }
    refuse(endpoint.contains("://"), || "-otlp-endpoint must not include a protocol scheme".to_string())?;
    split(endpoint, "-otlp-endpoint is not a valid address")?;
    let interval = given.duration("otlp-interval");
    refuse(interval <= Duration::ZERO, || "-otlp-interval must be greater than zero".to_string())?;
    refuse(insecure && uses_tls, || "-otlp-insecure cannot be used with other OTLP TLS options".to_string())
}

pub(crate) fn discovery(given: &Given) -> Result<(), Error> {
    let expects_nodes = given.int("bootstrap-expect") > 0;
    match given.text("disco-mode") {
        "" => Ok(()),
        mode @ ("consul-kv" | "etcd-kv") => {
            refuse(expects_nodes, || format!("bootstrapping not applicable when using {mode}"))
        }
        mode @ ("dns" | "dns-srv") => refuse(!expects_nodes && !given.flag("raft-non-voter"), || {
            format!("bootstrap-expect value required when using {mode} with a voting node")
        }),
        _ => refuse(true, || "disco mode must be one of consul-kv, etcd-kv, dns, or dns-srv".to_string()),
    }
}

/// Returns the limit on the node's memory, if there is one. A number that was meant as megabytes would leave the whole cluster without
/// memory for its statements.
pub(crate) fn memory(given: &Given) -> Result<Option<u64>, Error> {
    let limit = Some(given.uint("mem-limit")).filter(|limit| *limit > 0);
    let is_low = limit.is_some_and(|limit| limit < MEMORY_MIN);
    refuse(is_low, || format!("-mem-limit is a number of bytes, and must be at least {MEMORY_MIN}"))?;
    Ok(limit)
}

/// Checks what is said about the log, and returns its level.
pub(crate) fn log_level(given: &Given) -> Result<tracing::Level, Error> {
    let (level, format) = (given.text("log-level"), given.text("log-format"));
    refuse(!matches!(format, "text" | "json"), || format!("-log-format {format} is unknown; use text or json"))?;
    match level {
        "error" | "warn" | "info" | "debug" => Ok(level.parse().expect("these are levels of the log")),
        _ => Err(Error::Fatal(format!("-log-level {level} is unknown; use error, warn, info or debug"))),
    }
}

/// Checks Raft's timeouts by the same rules as hashicorp/raft.
///
/// Source: hashicorp/raft `ValidateConfig`.
pub(crate) fn raft_timing(given: &Given) -> Result<Timing, Error> {
    let heartbeat = given.duration("raft-heartbeat-timeout");
    let election = given.duration("raft-election-timeout");
    let commit = given.duration("raft-commit-timeout");
    let lease = Some(given.duration("raft-leader-lease-timeout")).filter(|lease| *lease != Duration::ZERO);
    let lease = lease.unwrap_or(Duration::from_millis(500));

    for (name, value, least_ms) in [
        ("HeartbeatTimeout", heartbeat, 5),
        ("ElectionTimeout", election, 5),
        ("CommitTimeout", commit, 1),
        ("SnapshotInterval", given.duration("raft-snap-int"), 5),
        ("LeaderLeaseTimeout", lease, 5),
    ] {
        if value < Duration::from_millis(least_ms) {
            return Err(Error::Raft(format!("{name} is too low")));
        }
    }
    if lease > heartbeat {
        let text = format!("LeaderLeaseTimeout ({lease}) cannot be larger than heartbeat timeout ({heartbeat})");
        return Err(Error::Raft(text));
    }
    if election < heartbeat {
        let text =
            format!("ElectionTimeout ({election}) must be equal or greater than Heartbeat Timeout ({heartbeat})");
        return Err(Error::Raft(text));
    }
    Ok(Timing {
        heartbeat_timeout: heartbeat.to_std(),
        election_timeout: election.to_std(),
        leader_lease_timeout: lease.to_std(),
        commit_timeout: commit.to_std(),
        apply_timeout: given.duration("raft-apply-timeout").to_std(),
    })
}

fn both_or_neither(given: &Given, one: &str, other: &str) -> Result<(), Error> {
    let is_half = given.has(one) != given.has(other);
    refuse(is_half, || format!("either both -{one} and -{other} must be set, or neither"))
}

fn split<'a>(address: &'a str, text: &str) -> Result<(&'a str, &'a str), Error> {
    split_host_port(address).ok_or_else(|| Error::Fatal(text.to_string()))
}

/// Accepts any integer. Whether the port can be used shows when the node listens on it.
fn is_port(text: &str) -> bool {
    text.parse::<i64>().is_ok()
}

/// Whether `host` is an address such as `0.0.0.0`. An empty host is no address, so it is accepted.
fn is_unspecified(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_unspecified())
}

fn refuse(is_bad: bool, text: impl FnOnce() -> String) -> Result<(), Error> {
    if is_bad { Err(Error::Fatal(text())) } else { Ok(()) }
}
