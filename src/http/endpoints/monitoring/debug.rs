//! GET /debug/vars: all counters, in the format of Go's `expvar` package.

use crate::api::{Call, Failure, Params, Response};
use crate::requests::params::{AnyNode, parameters};
use crate::responses::response;

parameters! {
    pub(crate) struct Vars {
        /// The part of the response to return, such as `store`.
        key: Option<String>,
        _node: AnyNode,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Vars>) -> Result<Response, Failure> {
    if let Some(open) = call.api.open.get() {
        call.api.metrics.cluster.num_client_force_new_conn.set(open.cluster.forced() as i64);
    }
    if let Some(backups) = call.api.backups() {
        backups.count_ages();
    }
    // rqlite shows statistics of Go's memory management here, which Rust doesn't have.
    let mut vars: Vec<(&str, String)> = vec![("memstats", "{}".into())];
    vars.extend(call.api.metrics.tree().iter().map(|(key, counters)| {
        let counters: Vec<_> = counters.iter().map(|(name, value)| format!("\"{name}\": {value}")).collect();
        (*key, format!("{{{}}}", counters.join(", ")))
    }));
    vars.sort();
    vars.retain(|(key, _)| params.key.as_deref().is_none_or(|wanted| wanted == *key));

    let lines: Vec<_> = vars.iter().map(|(key, value)| format!("\"{key}\": {value}")).collect();
    Ok(response::ok(response::JSON, format!("{{\n{}\n}}\n", lines.join(",\n"))))
}
