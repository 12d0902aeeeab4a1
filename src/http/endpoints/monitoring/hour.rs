//! GET /metrics/hour: time series of the last hour, for the console's charts.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value};
use tokio::time::interval;

use crate::api::{Call, Failure, Params, Response};
use crate::requests::params::AnyNode;
use crate::responses::response;
use crate::state::Api;
use rqlite_base::metrics::Metrics;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Number of samples that span an hour.
const SAMPLES_MAX: usize = 361;

/// The values of a sample. Counts and durations are totals since the node started.
const COLUMNS: [&str; 8] =
    ["time", "reads", "read_seconds", "writes", "write_seconds", "log_syncs", "log_sync_seconds", "db_size"];

/// Takes samples as long as the node runs.
pub async fn record_samples(api: Arc<Api>) {
    let mut ticks = interval(SAMPLE_INTERVAL);
    loop {
        ticks.tick().await;
        let values = sample(&api).await;
        let mut samples = api.hour.lock();
        samples.push_back(values.into());
        if samples.len() > SAMPLES_MAX {
            samples.pop_front();
        }
    }
}

async fn sample(api: &Api) -> [f64; COLUMNS.len()] {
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
        let values: Vec<Value> = samples.iter().map(|values| values[at].into()).collect();
        (name.to_string(), values.into())
    };
    let columns: Map<String, Value> = COLUMNS.iter().enumerate().map(column).collect();
    Ok(response::ok(response::JSON, Value::from(columns).to_string()))
}
