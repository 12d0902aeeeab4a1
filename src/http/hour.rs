//! GET /metrics/hour: what this node did during the last hour, for charts.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value};
use tokio::time::interval;

use super::api::{About, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::response;
use super::state::Api;
use rqlite_base::metrics::Metrics;

/// How often the values are noted.
const INTERVAL: Duration = Duration::from_secs(10);
/// Number of values that are kept of each kind.
const KEPT: usize = 361;

/// The values that are noted each time. All but the sizes are totals since the start.
const COLUMNS: [&str; 8] =
    ["time", "reads", "read_seconds", "writes", "write_seconds", "log_syncs", "log_sync_seconds", "db_size"];

/// Notes the values as long as the node runs.
pub async fn watch(api: Arc<Api>) {
    let mut ticks = interval(INTERVAL);
    loop {
        ticks.tick().await;
        let values = look(&api).await;
        let mut noted = api.hour.lock();
        noted.push_back(values.into());
        if noted.len() > KEPT {
            noted.pop_front();
        }
    }
}

async fn look(api: &Api) -> [f64; COLUMNS.len()] {
    let db_size = match api.store() {
        Some(store) => store.db_size().await,
        None => 0,
    };
    let (reads, read_seconds) = requests(&api.metrics, &["/db/query"]);
    let (writes, write_seconds) = requests(&api.metrics, &["/db/execute", "/db/execute/queued", "/db/request"]);
    let syncs = &api.metrics.times.log_sync.times;
    [
        api.world.clock.unix_now().as_secs_f64(),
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

pub(crate) const ROUTE: Route = Route {
    path: "/metrics/hour",
    matches: |path, _| path == "/metrics/hour",
    endpoint: Endpoint::Status,
    methods: &[Method::GET],
    permissions: &[Permission::Status],
    counter: None,
    run: |call, _| Box::pin(handle(call)),
    about: Some(About {
        summary: "Shows what a node did during the last hour",
        parameters: "node timeout",
        body: Content::Nothing,
        answer: Content::Json,
    }),
};

pub(crate) async fn handle(call: Call) -> Result<Response, Failure> {
    let noted = call.api.hour.lock();
    let column = |(at, name): (usize, &&str)| {
        let values: Vec<Value> = noted.iter().map(|values| values[at].into()).collect();
        (name.to_string(), values.into())
    };
    let columns: Map<String, Value> = COLUMNS.iter().enumerate().map(column).collect();
    Ok(response::ok(response::JSON, Value::from(columns).to_string()))
}
