//! POST /db/optimize: analyses the tables that SQLite recommends.

use serde_json::json;

use crate::api::{Call, Failure, Params, Response};
use crate::middleware::proxy;
use crate::requests::params::{Forwarding, Kind, Layout, parameters, value};
use crate::responses::response;
use crate::responses::results::served_by;
use rqlite_store::optimize::Depth;

/// The parameter `limit`, as the client has written it.
struct Limit(Option<String>);

value!(Limit, Kind::Number, |text| Limit(text.map(String::from)));

parameters! {
    pub(crate) struct Optimize {
        /// With 0, all rows are examined. Otherwise SQLite examines a sample of each index.
        limit: Limit,
        layout: Layout,
        forwarding: Forwarding,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Optimize>) -> Result<Response, Failure> {
    let depth = match params.limit.0 {
        None => Depth::Sample,
        Some(text) => match text.parse::<i32>() {
            Ok(0) => Depth::AllRows,
            Ok(1..) => Depth::Sample,
            _ => return Err(Failure::invalid(format!("invalid analysis limit: {text}"))),
        },
    };
    if proxy::remote_leader(&call, params.forwarding)?.is_some() {
        return Err(Failure::NotLeader);
    }
    let store = call.writer()?;
    let tables = store.optimize(depth).await?;
    let mut response = response::json(params.layout, &json!({ "tables_optimized": tables }));
    served_by(&call, &mut response);
    Ok(response)
}
