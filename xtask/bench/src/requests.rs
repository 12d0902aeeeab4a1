//! The simple requests that `speed` measures, `counts` counts and the training repeats.

use crate::client::Request;

/// Creates the table of these requests.
pub const CREATE: &str = "CREATE TABLE foo(id INTEGER NOT NULL PRIMARY KEY, name TEXT)";

/// Number of connections that keep a server busy.
pub const MANY: usize = 64;

/// Returns a request that reads one row at this consistency level.
pub fn read(level: &str) -> Request {
    Request::get(&format!("/db/query?level={level}&q=SELECT%20*%20FROM%20foo%20WHERE%20id=1"))
}

/// Returns a request that inserts one row.
pub fn write() -> Request {
    Request::post("/db/execute", inserts(1))
}

/// Returns a request that inserts a hundred rows, each with a statement of its own.
pub fn batch() -> Request {
    Request::post("/db/execute", inserts(100))
}

/// Returns a request that queues the insert of one row.
pub fn queued_write() -> Request {
    Request::post("/db/execute?queue", inserts(1))
}

fn inserts(count: usize) -> String {
    serde_json::to_string(&vec!["INSERT INTO foo(name) VALUES('fiona')"; count]).unwrap()
}
