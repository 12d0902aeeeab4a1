//! GET /metrics: this node's metrics, in OpenMetrics if the client asks for it. The default is Prometheus' text format.
//!
//! It exports a few metrics that are meant for alerts, and all counters of `/debug/vars`.
//!
//! Source: <https://prometheus.io/docs/instrumenting/content_negotiation>.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::{ACCEPT, ACCEPT_ENCODING, HeaderValue, VARY};
use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};

use crate::api::{Call, Failure, Params, Response};
use crate::health::{self, KINDS};
use crate::requests::accept::accepted;
use crate::requests::params::AnyNode;
use crate::responses::response;
use crate::state::Api;
use rqlite_base::metrics::is_gauge;
use rqlite_base::version;
use rqlite_base::world::UnixTime;
use rqlite_store::members::Lag;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// OpenMetrics with the version number that older scrapers know.
const OPEN_METRICS_OLD: &str = "application/openmetrics-text; version=0.0.1; charset=utf-8";

pub(crate) async fn handle(call: Call, _: Params<AnyNode>) -> Result<Response, Failure> {
    let mut registry = Registry::with_prefix("rqlite");
    describe(&call.api, &mut registry);
    let mut body = String::new();
    let content_type = content_type(&call.headers);
    let written = match content_type {
        prometheus_text::CONTENT_TYPE => prometheus_text::encode(&mut body, &registry),
        _ => text::encode(&mut body, &registry),
    };
    written.expect("writing to a string can't fail");
    let mut response = if accepted(&call.headers, &ACCEPT_ENCODING).iter().any(|one| one.name == "gzip") {
        response::gzipped(content_type, body.as_bytes())
    } else {
        response::ok(content_type, body)
    };
    response.headers_mut().insert(VARY, HeaderValue::from_static("accept, accept-encoding"));
    Ok(response)
}

/// Returns the Content-Type of the supported format that the client prefers.
fn content_type(headers: &HeaderMap) -> &'static str {
    let format = |name: &str, version: Option<&str>| match (name, version) {
        ("application/openmetrics-text", None | Some("1.0.0")) => Some(OPEN_METRICS),
        ("application/openmetrics-text", Some("0.0.1")) => Some(OPEN_METRICS_OLD),
        ("text/plain", None | Some("0.0.4")) | ("text/*" | "*/*", _) => Some(prometheus_text::CONTENT_TYPE),
        _ => None,
    };
    let found = accepted(headers, &ACCEPT).into_iter().find_map(|one| format(&one.name, one.version.as_deref()));
    found.unwrap_or(prometheus_text::CONTENT_TYPE)
}

fn describe(api: &Api, registry: &mut Registry) {
    let times = &api.metrics.times;
    registry.register_with_unit(
        "http_request_duration",
        "Request latency, up to the start of the response",
        Unit::Seconds,
        times.requests.clone(),
    );
    for (name, help, timer) in [
        ("log_sync_duration", "Latency of an fsync of the Raft log", &times.log_sync),
        ("apply_duration", "Time to apply a write to the database", &times.apply),
        ("checkpoint_pause", "Time for which writes wait for a checkpoint", &times.checkpoint_pause),
    ] {
        registry.register_with_unit(name, help, Unit::Seconds, timer.times.clone());
    }
    let versions = [("version", version::RQLITE_VERSION), ("release", version::RELEASE), ("commit", version::COMMIT)];
    registry.register("build", "Version of this node", Info::new(versions));

    let judgement = health::judge(api);
    let is_ready = ConstGauge::new(i64::from(judgement.refusal().is_none()));
    registry.register("ready", "1 if this node serves reads and writes, as /readyz says", is_ready);
    let problems = Family::<[(&str, &str); 1], Gauge>::default();
    for kind in KINDS {
        problems.get_or_create(&[("kind", kind.name)]).set(judgement.has(kind).into());
    }
    registry.register(
        "problem",
        "1 if this node has a problem of this kind, which /status?key=health describes",
        problems,
    );

    if let Some(store) = api.store() {
        registry.register("leader", "1 if this node is the leader", ConstGauge::new(i64::from(store.is_leader())));
        for (name, help, count) in [
            ("leader_changes", "Changes of the leader that this process has seen", judgement.leader_changes),
            (
                "repairs",
                "Times that this process has replaced its wrong data with that of another node",
                store.damage().repairs(),
            ),
        ] {
            registry.register(name, help, ConstCounter::new(count));
        }
        let (findings, _) = store.attester().attested();
        for (name, help, value) in [
            (
                "nodes_different",
                "Number of nodes whose data differs from that of others",
                findings.different.len() as u64,
            ),
            ("nodes_equal_index", "Last log entry up to which all nodes had the same results", findings.equal_index),
            (
                "nodes_inspected_index",
                "Last log entry at which all nodes had the same database content",
                findings.inspected_index,
            ),
        ] {
            registry.register(name, help, ConstGauge::new(value as i64));
        }
        if let Ok(free) = store.free_space().bytes() {
            registry.register_with_unit("disk_free", "Free disk space", Unit::Bytes, ConstGauge::new(free as i64));
        }
        let lag = Family::<[(&str, String); 1], Gauge>::default();
        let silence = Family::<[(&str, String); 1], Gauge<f64, AtomicU64>>::default();
        for Lag { id, entries, silent } in store.members().lags() {
            let node = [("node", id)];
            lag.get_or_create(&node).set(entries as i64);
            // A node that has been down since the election has never answered this leader. Its silence counts from the
            // election.
            if let Some(silent) = silent.or(judgement.leading) {
                silence.get_or_create(&node).set(silent.as_secs_f64());
            }
        }
        registry.register("replication_lag_entries", "Log entries that a follower is behind the leader", lag);
        let help = "Time since a follower last responded to this leader";
        registry.register_with_unit("node_silence", help, Unit::Seconds, silence);
    }
    if let Some(report) = api.standby().map(|standby| standby.report()) {
        for (name, help, time) in [
            ("standby_lag", "Upper bound on the age of the oldest write that this standby lacks", report.lag),
            ("standby_delay", "How far this standby stays behind on purpose", Some(report.delay)),
        ] {
            if let Some(time) = time {
                registry.register_with_unit(name, help, Unit::Seconds, ConstGauge::new(time.as_secs_f64()));
            }
        }
    }
    if let Some(backups) = api.backups() {
        backups.count_ages();
        let help = "Age of the oldest acknowledged write that the object store lacks, or 0: what a loss of all nodes would cost";
        registry.register_with_unit(
            "unsaved_writes_age",
            help,
            Unit::Seconds,
            ConstGauge::new(backups.age_of_unsaved_writes().as_secs_f64()),
        );
    }
    if let Some(backups) = api.backups()
        && let Some(age) = backups.age()
    {
        let help = "Upper bound on how long the database has had writes that no full backup contains";
        registry.register_with_unit("backup_age", help, Unit::Seconds, ConstGauge::new(age.as_secs_f64()));
        let interval = ConstGauge::new(backups.job.settings.interval.as_secs_f64());
        registry.register_with_unit("backup_interval", "Time between two automatic backups", Unit::Seconds, interval);
    }

    let backups = api.backups();
    if let Some(archiver) = backups.as_ref().and_then(|backups| backups.archiver())
        && let Some(age) = archiver.age()
    {
        let mut register = |name, help, time: Duration| {
            registry.register_with_unit(name, help, Unit::Seconds, ConstGauge::new(time.as_secs_f64()));
        };
        let help = "Upper bound on how long writes have been missing from the log archive";
        register("history_age", help, age);
        let [first, last, proved] = archiver.restorable().map(UnixTime::since_epoch);
        let help = "Unix time of the oldest recovery point in the log archive, or 0";
        register("history_first_timestamp", help, first);
        let help = "Unix time of the newest recovery point in the log archive, or 0";
        register("history_last_timestamp", help, last);
        let help = "Unix time up to which the log archive has been verified, or 0";
        register("history_proved_timestamp", help, proved);
        let help = "Gaps in the log archive, also in earlier timelines: objects that are missing or damaged";
        registry.register("history_gaps", help, ConstGauge::new(archiver.gaps() as i64));
    }

    for (map, counters) in api.metrics.tree() {
        for (key, value) in counters {
            let name = format!("{map}_{key}").replace('.', "_");
            let help = format!("{map}.{key} in /debug/vars");
            if is_gauge(key) {
                registry.register(name, help, ConstGauge::new(value));
            } else {
                registry.register(name.trim_end_matches("_total"), help, ConstCounter::new(value as u64));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_format_that_they_ask_for() {
        let text = prometheus_text::CONTENT_TYPE;
        check("", text);
        check("*/*", text);
        check("application/json", text);
        check("application/openmetrics-text; version=1.0.0; charset=utf-8", OPEN_METRICS);
        // What Prometheus 2.30, Prometheus 3 and Telegraf send.
        check("application/openmetrics-text; version=0.0.1,text/plain;version=0.0.4;q=0.5,*/*;q=0.1", OPEN_METRICS_OLD);
        check(
            "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,\
             application/openmetrics-text;version=0.0.1;q=0.5,text/plain;version=1.0.0;escaping=allow-utf-8;q=0.4,\
             text/plain;version=0.0.4;q=0.3,*/*;q=0.2",
            OPEN_METRICS,
        );
        check(
            "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited;q=0.7,\
             text/plain;version=0.0.4;q=0.3",
            text,
        );

        #[track_caller]
        fn check(accept: &'static str, want: &str) {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
            assert_eq!(content_type(&headers), want, "{accept}");
        }
    }
}
