//! GET /metrics/samples: this node's counters over the last half hour. GET /metrics/metadata: what they mean.
//!
//! Source: `docs/reference/monitoring.md`.

use std::convert::Infallible;

use chrono::DateTime;
use futures::stream;
use hyper::StatusCode;
use serde_json::{Map, Value, json};

use super::hour::SAMPLE_INTERVAL;
use super::hour::sample::Details;
use crate::api::{Body, Call, Failure, Params, Response};
use crate::requests::params::{AnyNode, Layout, parameters};
use crate::responses::response;
use rqlite_base::go;
use rqlite_base::go::time::rfc3339;
use rqlite_base::metrics::{Tree, is_gauge};
use rqlite_base::world::UnixTime;

/// The values that `/debug/vars` doesn't have: group, name, type, unit and description.
const OF_STORE: [[&str; 5]; 8] = [
    ["raft", "role", "info", "", "Role of this node"],
    ["raft", "term", "gauge", "1", "Current term"],
    ["raft", "commit_index", "gauge", "1", "Last log entry that is known to be committed"],
    ["raft", "applied_index", "gauge", "1", "Last log entry that is applied to the database"],
    ["store.files", "dir_size", "gauge", "By", "Size of the data directory"],
    ["store.files", "database_size", "gauge", "By", "Size of the main database file"],
    ["store.files", "wal_size", "gauge", "By", "Size of the WAL"],
    ["store.files", "raft_log_size", "gauge", "By", "Size of the Raft log"],
];

parameters! {
    pub(crate) struct Samples {
        /// Returns only the samples after this time, in the form of RFC 3339.
        since: Option<String>,
        /// Returns only the last sample up to this time, in the form of RFC 3339.
        at: Option<String>,
        _node: AnyNode,
    }
}

parameters! {
    pub(crate) struct Metadata {
        layout: Layout,
        _node: AnyNode,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Samples>) -> Result<Response, Failure> {
    if params.at.is_some() && params.since.is_some() {
        return Err(Failure::invalid("at and since are mutually exclusive"));
    }
    let since = time("since", params.since.as_deref())?;
    let at = time("at", params.at.as_deref())?;
    let api = &call.api;
    let mut samples: Vec<Details> = api.hour.lock().iter().filter_map(|sample| sample.details.clone()).collect();
    samples.retain(|sample| since.is_none_or(|since| sample.time > since) && at.is_none_or(|at| sample.time <= at));
    if at.is_some() {
        let Some(last) = samples.pop() else {
            return Ok(response::plain(StatusCode::NOT_FOUND, "no retained sample at or before the requested time"));
        };
        samples = vec![last];
    }
    let head = json!({
        "cdc_enabled": api.config.cdc.is_some(),
        "collection_interval": go::Duration::from_std(SAMPLE_INTERVAL).to_string(),
        "id": api.config.node_id,
        "start_time": rfc3339(Some(api.started)),
        "time": rfc3339(Some(api.world.clock.now())),
    });
    // The samples are rendered one at a time, because together they take more than a megabyte.
    let head = format!("{},\"values\":[", head.to_string().trim_end_matches('}'));
    let names = api.metrics.tree();
    let values = samples
        .into_iter()
        .enumerate()
        .map(move |(number, sample)| format!("{}{}", if number == 0 { "" } else { "," }, show(&names, &sample)));
    let parts = [head].into_iter().chain(values).chain(["]}".to_string()]).map(Ok::<_, Infallible>);
    Ok(response::ok(response::JSON, Body::from_stream(stream::iter(parts))))
}

fn time(name: &str, text: Option<&str>) -> Result<Option<UnixTime>, Failure> {
    let time = text.map(DateTime::parse_from_rfc3339).transpose();
    let time = time.map_err(|_| Failure::invalid(format!("{name} must be an RFC3339 timestamp")))?;
    Ok(time.map(|time| UnixTime::from_date_time(time).unwrap_or_default()))
}

/// Renders a sample. `names` gives the names of its counters.
fn show(names: &Tree, sample: &Details) -> Value {
    let mut values = json!({});
    let mut counters = sample.counters.iter();
    for (group, names) in names {
        let named = names.iter().zip(&mut counters).map(|((name, _), value)| (name.to_string(), Value::from(*value)));
        values[*group] = named.collect::<Map<_, _>>().into();
    }
    let timestamp = rfc3339(Some(sample.time));
    let Some(store) = sample.store else {
        let errors = json!({"raft": "store not open", "store.files": "store not open"});
        return json!({"timestamp": timestamp, "values": values, "errors": errors});
    };
    values["raft"] = json!({
        "role": store.role,
        "term": store.term,
        "commit_index": store.commit_index,
        "applied_index": store.applied_index,
    });
    values["store.files"] = json!({
        "dir_size": store.dir_size,
        "database_size": store.database_size,
        "wal_size": store.wal_size,
        "raft_log_size": store.raft_log_size,
    });
    json!({"timestamp": timestamp, "values": values})
}

pub(crate) async fn metadata(call: Call, Params(params): Params<Metadata>) -> Result<Response, Failure> {
    let mut groups = json!({});
    for (group, counters) in call.api.metrics.tree() {
        for (name, _) in counters {
            let kind = if is_gauge(name) { "gauge" } else { "counter" };
            let description = format!("{group}.{name} in /debug/vars");
            groups[group][name] = json!({"type": kind, "unit": unit(name), "description": description});
        }
    }
    for [group, name, kind, unit, description] in OF_STORE {
        groups[group][name] = json!({"type": kind, "unit": unit, "description": description});
    }
    Ok(response::json(params.layout, &groups))
}

/// Returns the unit of the counter with this name. rqlite has no unit for seconds.
fn unit(name: &str) -> &'static str {
    match name.rsplit('_').next() {
        Some("ms" | "duration") => "ms",
        Some("us") => "us",
        Some("s") => "",
        Some("size") if name != "fifo_size" => "By",
        _ if name.contains("bytes") => "By",
        _ => "1",
    }
}
