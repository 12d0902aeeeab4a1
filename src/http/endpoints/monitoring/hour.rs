//! Takes samples of a node's metrics. GET /metrics/hour shows them as time series, for the console's charts.

pub mod sample;

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value};
use tokio::time::interval;

use self::sample::{COLUMNS, Details, Sample};
use crate::api::{Call, Failure, Params, Response};
use crate::requests::params::AnyNode;
use crate::responses::response;
use crate::state::Api;
use rqlite_base::metrics::Metrics;

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Number of samples that span an hour.
const SAMPLES_MAX: usize = 361;
/// Number of samples that keep their [`Details`]: those of half an hour.
const DETAILED_MAX: usize = 180;

/// Takes samples as long as the node runs.
pub async fn record_samples(api: Arc<Api>) {
    let mut ticks = interval(SAMPLE_INTERVAL);
    loop {
        ticks.tick().await;
        let sample = Sample { columns: columns(&api).await, details: Some(details(&api).await) };
        let mut samples = api.hour.lock();
        samples.push_back(sample);
        if samples.len() > SAMPLES_MAX {
            samples.pop_front();
        }
        if let Some(old) = samples.iter_mut().nth_back(DETAILED_MAX) {
            old.details = None;
        }
    }
}

async fn details(api: &Api) -> Details {
    let store = match api.store() {
        Some(store) => Some(store.gauges().await),
        None => None,
    };
    let counters = api.metrics.tree().into_iter().flat_map(|(_, counters)| counters).map(|(_, value)| value).collect();
    Details { time: api.world.clock.now(), counters, store }
}

async fn columns(api: &Api) -> [f64; COLUMNS.len()] {
    let db_size = match api.store() {
        Some(store) => store.db_size().await,
        None => 0,
    };
    let (reads, read_seconds) = requests(&api.metrics, &["/db/query"]);
    let (writes, write_seconds) = requests(&api.metrics, &["/db/execute", "/db/execute/queued", "/db/request"]);
    let syncs = &api.metrics.times.log_sync.times;
    [
        api.world.clock.now().since_epoch().as_secs_f64(),
        reads,
        read_seconds,
        writes,
        write_seconds,
        syncs.count() as f64,
        syncs.sum(),
        db_size as f64,
    ]
}

/// Returns the number of requests to these endpoints, and how long they took together.
fn requests(metrics: &Metrics, endpoints: &[&'static str]) -> (f64, f64) {
    endpoints.iter().fold((0.0, 0.0), |(count, seconds), endpoint| {
        let times = metrics.times.requests.get_or_create(&[("endpoint", *endpoint)]);
        (count + times.count() as f64, seconds + times.sum())
    })
}

pub(crate) async fn handle(call: Call, _: Params<AnyNode>) -> Result<Response, Failure> {
    let samples = call.api.hour.lock();
    let column = |(at, name): (usize, &&str)| {
        let values: Vec<Value> = samples.iter().map(|sample| sample.columns[at].into()).collect();
        (name.to_string(), values.into())
    };
    let columns: Map<String, Value> = COLUMNS.iter().enumerate().map(column).collect();
    Ok(response::ok(response::JSON, Value::from(columns).to_string()))
}
