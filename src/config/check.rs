//! Validates the command line. The checks that rqlite also makes at startup run in rqlite's order and have rqlite's
//! messages. The other checks are for flags that rqlite doesn't have.
//!
//! Whether the extension paths exist is checked later, in `src/rqlite/extensions.rs`, because this crate reads no
//! files.

use std::net::IpAddr;

use super::TakeoverFrom;
use super::flags::FLAGS;
use super::{Arguments, Error, Timing, non_empty};
use rqlite_base::go::{Duration, split_host_port};
use rqlite_base::secret;

/// Minimum memory that a node needs to work, in bytes.
const MEMORY_MIN: u64 = 64 << 20;

/// The addresses on which the node listens (`addr`), and the advertised addresses at which others reach the node
/// (`adv`).
pub(crate) struct Addresses {
    pub http_addr: String,
    pub http_adv: String,
    pub raft_addr: String,
    pub raft_adv: String,
}

/// Returns the value of `-takeover-from`.
pub(crate) fn takeover_source(args: &Arguments) -> Result<Option<TakeoverFrom>, Error> {
    let text = args.text("takeover-from");
    refuse(!matches!(text, "" | "file" | "log"), format!("-takeover-from {text} is unknown; use file or log"))?;
    Ok(Some(if text == "file" { TakeoverFrom::File } else { TakeoverFrom::Log }).filter(|_| !text.is_empty()))
}

/// The flags that make the program do one task instead of running a node.
const TASKS: [&str; 8] = [
    "auto-backup-test",
    "history",
    "prune",
    "restore-from",
    "drill",
    "check-takeover",
    "undo-takeover",
    "hash-password",
];

/// Refuses a flag that would have no effect in the chosen mode, such as `-at` without `-restore-from`, or a second
/// task. The user would expect a different result from the one that the program gives.
///
/// One of the [`TASKS`] does ignore the flags that configure a node, and the data directory, because scripts and the
/// container's entrypoint pass them to every invocation.
pub(crate) fn mode(args: &Arguments) -> Result<(), Error> {
    let is_set = |name: &&str| is_set(args, name);
    // An empty `-at` counts as given, because it most likely comes from a shell variable that wasn't set.
    let has_time = args.0.given("at").is_some();
    let restores_node = args.has("auto-restore") && !TASKS.iter().any(is_set);
    refuse(has_time && !args.has("restore-from") && !restores_node, "-at needs -restore-from or -auto-restore")?;
    refuse(has_time && restores_node && !args.has("at"), "-at is empty")?;
    refuse(args.0.given("query").is_some() && !args.has("restore-from"), "-query needs -restore-from and -at")?;
    refuse(args.duration("recent-past") < Duration::ZERO, "-recent-past must not be negative")?;
    refuse(args.flag("prove") && !args.has("history"), "-prove needs -history")?;
    refuse(args.flag("dry-run") && !args.has("prune"), "-dry-run needs -prune")?;

    let Some(task) = TASKS.into_iter().find(is_set) else { return Ok(()) };
    for name in TASKS.into_iter().chain(["skip-entry"]).filter(is_set) {
        refuse(name != task, format!("-{name} cannot be used with -{task}"))?;
    }
    if let [first, rest @ ..] = secret::command_line(&args.0.positionals).as_slice()
        && let Some(flag) = rest.iter().find(|argument| argument.starts_with('-'))
    {
        return Err(Error::Fatal(format!("{flag} comes after {first}, which ends the flags")));
    }
    Ok(())
}

/// Refuses an empty value that would switch a safeguard off. It most likely comes from a variable that isn't set.
pub(crate) fn empty_values(args: &Arguments) -> Result<(), Error> {
    for (name, safeguard) in [
        ("auth", "passwords"),
        ("backup", "backups"),
        ("auto-backup", "backups"),
        ("cdc-config", "change data capture"),
    ] {
        let why = format!("-{name} is empty; give it a value, or remove the flag to run without {safeguard}");
        refuse(args.0.given(name).is_some() && !args.has(name), why)?;
    }
    Ok(())
}

pub(crate) fn backup(args: &Arguments) -> Result<(), Error> {
    refuse(
        args.has("backup") && (args.has("auto-backup") || args.has("auto-restore")),
        "-backup stands for both -auto-backup and -auto-restore; give either that flag or those two",
    )
}

pub(crate) fn follow(args: &Arguments) -> Result<(), Error> {
    refuse(args.0.given("follow").is_some() && !args.has("follow"), "-follow is empty")?;
    refuse(args.duration("follow-delay") < Duration::ZERO, "-follow-delay must not be negative")?;
    refuse(is_set(args, "follow-delay") && !args.has("follow"), "-follow-delay needs -follow")?;
    for name in ["backup", "auto-restore", "join", "bootstrap-expect", "disco-mode", "raft-non-voter"] {
        let why =
            format!("-{name} cannot be used with -follow; once the standby is promoted, replace -follow with -backup");
        refuse(args.has("follow") && is_set(args, name), why)?;
    }
    Ok(())
}

fn is_set(args: &Arguments, name: &str) -> bool {
    FLAGS.iter().any(|flag| flag.name == name && args.value(name) != flag.default.value())
}

/// Checks the timeouts after which dead nodes are removed. An explicit zero is an error, although zero is the default.
pub(crate) fn reaping(args: &Arguments) -> Result<(), Error> {
    for name in ["raft-reap-node-timeout", "raft-reap-read-only-node-timeout"] {
        let is_bad = args.0.given(name).is_some() && args.duration(name) <= Duration::ZERO;
        refuse(is_bad, format!("-{name} must be greater than 0"))?;
    }
    Ok(())
}

pub(crate) fn certificates(args: &Arguments) -> Result<(), Error> {
    both_or_neither(args, "http-cert", "http-key")?;
    both_or_neither(args, "node-cert", "node-key")?;
    for (name, verify) in
        [("http-verify-common-name", "http-verify-client"), ("node-verify-common-name", "node-verify-client")]
    {
        refuse(args.has(name) && !args.flag(verify), format!("-{name} requires -{verify}"))?;
    }
    // Without a certificate there is no TLS, so no client could be verified. rqlite silently ignores these flags in
    // that case, and accepts every client.
    for (name, certificate) in [("http-verify-client", "http-cert"), ("node-verify-client", "node-cert")] {
        refuse(args.flag(name) && !args.has(certificate), format!("-{name} requires -{certificate}"))?;
    }
    refuse(args.has("node-ca-cert") && !args.has("node-cert"), "-node-ca-cert requires -node-cert")
}

pub(crate) fn addresses(args: &Arguments) -> Result<Addresses, Error> {
    let http_addr = args.text("http-addr");
    let raft_addr = args.text("raft-addr");
    refuse(http_addr == raft_addr, "HTTP and Raft addresses must differ")?;
    let http_adv = non_empty(args.text("http-adv-addr")).unwrap_or(http_addr);
    let raft_adv = non_empty(args.text("raft-adv-addr")).unwrap_or(raft_addr);

    // Quirk: a host whose name begins with "http" is refused too, as in rqlite.
    let has_scheme = |address: &str| address.to_lowercase().starts_with("http");
    refuse(
        has_scheme(http_addr) || has_scheme(http_adv),
        "HTTP options should not include protocol (http:// or https://)",
    )?;
    split(http_addr, "HTTP bind address not valid")?;
    let (host, _) = split(http_adv, "HTTP advertised HTTP address not valid")?;
    refuse(
        is_unspecified(host),
        format!("advertised HTTP address is not routable ({host}), specify it via -http-addr or -http-adv-addr"),
    )?;

    let (_, port) = split(raft_addr, "raft bind address not valid")?;
    refuse(!is_port(port), "raft bind port not valid")?;
    let (host, port) = split(raft_adv, "raft advertised address not valid")?;
    refuse(
        is_unspecified(host),
        format!("advertised Raft address is not routable ({host}), specify it via -raft-addr or -raft-adv-addr"),
    )?;
    refuse(!is_port(port), "raft advertised port is not valid")?;

    refuse(http_adv == raft_adv, "advertised HTTP and Raft addresses must differ")?;
    let [http_addr, http_adv, raft_addr, raft_adv] = [http_addr, http_adv, raft_addr, raft_adv].map(str::to_string);
    Ok(Addresses { http_addr, http_adv, raft_addr, raft_adv })
}

pub(crate) fn skipped_entries(args: &Arguments) -> Result<Vec<u64>, Error> {
    let index = |text: &str| match text.parse() {
        Ok(0) | Err(_) => Err(Error::Fatal(format!("-skip-entry: {text} is not the index of a log entry"))),
        Ok(index) => Ok(index),
    };
    non_empty(args.text("skip-entry")).into_iter().flat_map(|list| list.split(',')).map(index).collect()
}

pub(crate) fn clustering(args: &Arguments, addresses: &Addresses) -> Result<(), Error> {
    let expects_nodes = args.int("bootstrap-expect") > 0;
    let is_non_voter = args.flag("raft-non-voter");
    refuse(expects_nodes && is_non_voter, "bootstrapping only applicable to voting nodes")?;

    let join = non_empty(args.text("join"));
    for address in join.into_iter().flat_map(|join| join.split(',')) {
        refuse(split_host_port(address).is_none(), format!("{address} is an invalid join address"))?;
        if !expects_nodes {
            let is_self = address == addresses.raft_adv || address == addresses.raft_addr;
            refuse(is_self, "node cannot join with itself unless bootstrapping")?;
            let restores = args.has("auto-restore");
            refuse(restores, "auto-restoring cannot be used when joining a cluster")?;
        }
    }
    let discovers = args.has("disco-mode");
    refuse(join.is_some() && discovers, "disco mode cannot be used when also explicitly joining a cluster")?;
    let captures = args.has("cdc-config");
    refuse(captures && is_non_voter, "CDC cannot be enabled on non-voting nodes")
}

pub(crate) fn telemetry(args: &Arguments) -> Result<(), Error> {
    both_or_neither(args, "otlp-cert", "otlp-key")?;

    let endpoint = args.text("otlp-endpoint");
    let insecure = args.flag("otlp-insecure");
    let uses_tls = args.flag("otlp-no-verify") || args.has("otlp-ca-cert") || args.has("otlp-cert");
    if endpoint.is_empty() {
        return refuse(insecure || uses_tls, "OTLP options require -otlp-endpoint");
    }
    refuse(endpoint.contains("://"), "-otlp-endpoint must not include a protocol scheme")?;
    split(endpoint, "-otlp-endpoint is not a valid address")?;
    let interval = export_interval_flag(args);
    refuse(args.duration(interval) <= Duration::ZERO, format!("-{interval} must be greater than zero"))?;
    refuse(insecure && uses_tls, "-otlp-insecure cannot be used with other OTLP TLS options")
}

/// Returns which of its two names sets the interval of the metrics export.
pub(crate) fn export_interval_flag(args: &Arguments) -> &'static str {
    let given = ["otlp-metrics-interval", "otlp-interval"].into_iter().find(|name| args.0.given(name).is_some());
    given.unwrap_or("otlp-metrics-interval")
}

/// Returns the value of `-http-allow-origin`. Refuses one that no site has as its origin.
pub(crate) fn allowed_origin(args: &Arguments) -> Result<Option<String>, Error> {
    let Some(origin) = non_empty(args.text("http-allow-origin")) else { return Ok(None) };
    let (scheme, host) = origin.trim_end_matches('/').split_once("://").unwrap_or_default();
    let is_origin = !scheme.is_empty() && !host.is_empty() && !host.contains(['/', '?', '#']);
    let why =
        "-http-allow-origin must be *, or an origin with a scheme and without a path, such as https://app.example";
    refuse(origin != "*" && !is_origin, why)?;
    Ok(Some(origin.into()))
}

pub(crate) fn discovery(args: &Arguments) -> Result<(), Error> {
    let expects_nodes = args.int("bootstrap-expect") > 0;
    match args.text("disco-mode") {
        "" => Ok(()),
        mode @ ("consul-kv" | "etcd-kv") => {
            refuse(expects_nodes, format!("bootstrapping not applicable when using {mode}"))
        }
        mode @ ("dns" | "dns-srv") => refuse(
            !expects_nodes && !args.flag("raft-non-voter"),
            format!("bootstrap-expect value required when using {mode} with a voting node"),
        ),
        _ => refuse(true, "disco mode must be one of consul-kv, etcd-kv, dns, or dns-srv"),
    }
}

/// Returns the node's memory limit in bytes, if one is set. Refuses a very small limit: a number that was meant as
/// megabytes would leave the whole cluster without memory for its statements.
pub(crate) fn memory(args: &Arguments) -> Result<Option<u64>, Error> {
    let limit = Some(args.uint("mem-limit")).filter(|limit| *limit > 0);
    let is_low = limit.is_some_and(|limit| limit < MEMORY_MIN);
    refuse(is_low, format!("-mem-limit is a number of bytes, and must be at least {MEMORY_MIN}"))?;
    Ok(limit)
}

/// Checks the `-log` flags, and returns the log level.
pub(crate) fn log_level(args: &Arguments) -> Result<tracing::Level, Error> {
    let level = args.text("log-level");
    let format = args.text("log-format");
    refuse(!matches!(format, "text" | "json"), format!("-log-format {format} is unknown; use text or json"))?;
    match level {
        "error" | "warn" | "info" | "debug" => Ok(level.parse().expect("these are levels of the log")),
        _ => Err(Error::Fatal(format!("-log-level {level} is unknown; use error, warn, info or debug"))),
    }
}

/// Checks Raft's timeouts by the same rules as hashicorp/raft.
///
/// Source: hashicorp/raft `ValidateConfig`.
pub(crate) fn raft_timing(args: &Arguments) -> Result<Timing, Error> {
    let heartbeat = args.duration("raft-heartbeat-timeout");
    let election = args.duration("raft-election-timeout");
    let commit = args.duration("raft-commit-timeout");
    let lease = Some(args.duration("raft-leader-lease-timeout")).filter(|lease| *lease != Duration::ZERO);
    let lease = lease.unwrap_or(Duration::from_millis(500));

    for (name, value, least_ms) in [
        ("HeartbeatTimeout", heartbeat, 5),
        ("ElectionTimeout", election, 5),
        ("CommitTimeout", commit, 1),
        ("SnapshotInterval", args.duration("raft-snap-int"), 5),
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
        apply_timeout: args.duration("raft-apply-timeout").to_std(),
    })
}

fn both_or_neither(args: &Arguments, one: &str, other: &str) -> Result<(), Error> {
    let is_half = args.has(one) != args.has(other);
    refuse(is_half, format!("either both -{one} and -{other} must be set, or neither"))
}

fn split<'a>(address: &'a str, text: &str) -> Result<(&'a str, &'a str), Error> {
    split_host_port(address).ok_or_else(|| Error::Fatal(text.to_string()))
}

/// Accepts any integer. A port that can't be used is detected later, when the node tries to listen on it.
fn is_port(text: &str) -> bool {
    text.parse::<i64>().is_ok()
}

/// Whether `host` is a wildcard address such as `0.0.0.0`. An empty host isn't an IP address, so it passes this check.
fn is_unspecified(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_unspecified())
}

fn refuse(is_bad: bool, text: impl Into<String>) -> Result<(), Error> {
    if is_bad { Err(Error::Fatal(text.into())) } else { Ok(()) }
}
