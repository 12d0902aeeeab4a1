//! GET /openapi.json: describes the API for tools, from the table of endpoints.

use serde_json::{Map, Value, json};

use super::api::{About, Call, Content, Endpoint, Failure, Method, Response, Route};
use super::response;
use rqlite_base::version::RQLITE_VERSION;

const DURATION: &str = "A duration such as 300ms or 1m2.5s. ";

/// Name, type and meaning of each parameter. A flag is on if it is there.
const PARAMETERS: &[(&str, &str, &str)] = &[
    ("associative", "flag", "Rows are objects, not arrays"),
    ("at", "text", "A recovery point: a time, TIMELINE/INDEX, or a name from /db/open"),
    ("backup", "text", "The name of an automatic backup, or latest. Without it, the body is the file"),
    ("blob_array", "flag", "BLOBs are arrays of numbers, not base64"),
    ("changed", "text", "Only writes that have changed more rows than this"),
    ("compress", "flag", "The backup is compressed by gzip"),
    ("db_timeout", "duration", "How long the SQL of the request may run"),
    ("deleted", "text", "Only writes that have deleted more rows than this"),
    ("encoding", "text", "The encoding of an SQL text that isn't Unicode, such as windows-1252"),
    ("fmt", "sql delete", "Format of the backup. By default it is an SQLite file in WAL mode"),
    ("freshness", "duration", "Maximum staleness at consistency level none"),
    ("freshness_strict", "flag", "Staleness counts from when the leader wrote it. Needs freshness"),
    ("from", "text", "Only writes since this time, such as 2026-12-21T14:03:00Z, or 10m for ten minutes ago"),
    ("key", "text", "The part of the response to return, for example store.raft"),
    ("level", "weak linearizable strong none auto", "Consistency level of reads"),
    ("limit", "text", "Number of writes to return, at most 1000"),
    ("linearizable_timeout", "duration", "How long a linearizable read may wait"),
    ("next", "text", "Pagination cursor: the value of next in the previous response"),
    ("node", "text", "The id of the node that answers. By default it is the one that gets the request"),
    ("noleader", "flag", "This node answers, even if it doesn't lead"),
    ("nonvoters", "flag", "Includes read replicas"),
    ("pretty", "flag", "JSON with indentation"),
    ("q", "text", "An SQL statement"),
    ("qualify_columns", "flag", "Names columns with their tables"),
    ("queue", "flag", "Queues the write, and responds before it is committed"),
    ("raft_index", "flag", "Shows which entry of the Raft log contains the write"),
    ("redirect", "flag", "Redirects to the leader, instead of forwarding the request"),
    ("stored", "flag", "Returns values as stored, without conversion by declared type"),
    ("sync", "flag", "Waits until this node has everything that the leader has committed"),
    ("table", "text", "Only this table. For /db/log: only writes whose SQL names it"),
    ("tables", "text", "The tables in an SQL backup, with commas between them"),
    ("text", "text", "Only writes with this text in their SQL"),
    ("timeout", "duration", "How long to wait for another node"),
    ("timings", "flag", "Shows how long each statement took"),
    ("trailing_logs", "number", "How many entries stay in the log"),
    ("transaction", "flag", "Runs all statements in one transaction"),
    ("until", "text", "Only writes before this time"),
    ("vacuum", "flag", "Vacuums the backup"),
    ("ver", "1 2", "Version of the response format"),
    ("wait", "flag", "Responds only when the operation is complete"),
    ("write", "text", "The index of the write to undo, as in /db/log"),
];

pub(crate) const ROUTE: Route = Route {
    path: "/openapi.json",
    matches: |path, _| path == "/openapi.json",
    endpoint: Endpoint::Status,
    methods: &[Method::GET],
    permissions: &[],
    counter: None,
    run: |call, _| Box::pin(handle(call)),
    about: Some(About {
        summary: "Describes this API",
        parameters: "",
        body: Content::Nothing,
        response: Content::Json,
    }),
};

pub(crate) async fn handle(call: Call) -> Result<Response, Failure> {
    Ok(response::ok(response::JSON, document(call.routes).to_string()))
}

fn document(routes: &[&Route]) -> Value {
    let mut paths = Map::new();
    for route in routes {
        let Some(about) = &route.about else { continue };
        let methods = if route.methods.is_empty() { &[Method::GET] } else { route.methods };
        let operation = |method: &Method| (method.as_str().to_lowercase(), operation(route, method, about));
        // A HEAD is a GET without the content.
        let methods = methods.iter().filter(|method| **method != Method::HEAD);
        paths.insert(route.path.into(), methods.map(operation).collect::<Map<_, _>>().into());
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "rqlite",
            "version": RQLITE_VERSION,
            "description": "SQLite on several nodes. SQL errors have status 200, so check for `error` in each result.",
        },
        "paths": paths,
        "components": {"securitySchemes": {"user": {"type": "http", "scheme": "basic"}}},
        "security": [{"user": []}, {}],
    })
}

fn operation(route: &Route, method: &Method, about: &About) -> Value {
    let is_get = method == Method::GET;
    // Only a GET has its SQL in the URL.
    let parameters = about.parameters.split_whitespace().filter(|name| is_get || *name != "q").map(parameter);
    let mut responses = json!({"200": {"description": "Success"}});
    // A stepdown has no response body.
    let has_body = route.endpoint != Endpoint::Leader || is_get;
    if let Some(content) = content(about.response).filter(|_| has_body) {
        responses["200"]["content"] = content;
    }
    let failures: &[(&str, &str)] = match route.endpoint {
        Endpoint::Status => &[("404", "There is no such node"), ("500", "Another node failed to answer")],
        _ => &[
            ("204", "There was nothing to do"),
            ("301", "Redirect to the leader"),
            ("408", "The request timed out"),
            ("413", "The request is too large"),
            ("500", "The request failed"),
            ("507", "The disk is full"),
        ],
    };
    let common = [
        ("400", "The request isn't valid"),
        ("401", "The user lacks a permission"),
        ("503", "Unavailable. Nothing was done, so it is safe to retry"),
    ];
    for (status, description) in failures.iter().chain(&common) {
        responses[*status] = json!({"description": description});
    }
    let mut operation = json!({
        "summary": about.summary,
        "x-permissions": route.permissions,
        "parameters": parameters.collect::<Vec<_>>(),
        "responses": responses,
    });
    if let Some(content) = content(about.body).filter(|_| !is_get) {
        operation["requestBody"] = json!({"required": true, "content": content});
    }
    operation
}

fn parameter(name: &str) -> Value {
    let found = PARAMETERS.iter().find(|(known, ..)| *known == name);
    let (_, kind, meaning) = found.unwrap_or_else(|| panic!("{name} has no description"));
    let (schema, more) = match *kind {
        "flag" => (json!({"type": "boolean", "enum": [true]}), ""),
        "duration" => (json!({"type": "string", "pattern": "^[0-9]{1,4}(ms|s|m|h)$"}), DURATION),
        "number" => (json!({"type": "integer", "minimum": 0, "maximum": u32::MAX}), ""),
        "text" => (json!({"type": "string", "minLength": 1}), ""),
        values => (json!({"enum": values.split(' ').collect::<Vec<_>>()}), ""),
    };
    json!({"name": name, "in": "query", "description": format!("{more}{meaning}"), "schema": schema})
}

/// Returns the description of a body, for each Content-Type that it may have.
fn content(content: Content) -> Option<Value> {
    let binary = json!({"type": "string", "format": "binary"});
    let node = json!({
        "type": "object",
        "properties": {"id": {"type": "string"}},
        "required": ["id"],
        "additionalProperties": false,
    });
    let bodies = match content {
        Content::Nothing => return None,
        Content::Statements => vec![("application/json", statements())],
        Content::Results => vec![("application/json", results())],
        Content::Node => vec![("application/json", node)],
        Content::Database => vec![("application/octet-stream", binary.clone()), ("text/plain", binary)],
        Content::Backup => vec![("application/octet-stream", binary.clone()), ("application/sql", binary)],
        Content::Json => vec![("application/json", json!({"type": "object"}))],
        Content::Text => vec![("text/plain", json!({"type": "string"}))],
        Content::Metrics => {
            ["text/plain", "application/openmetrics-text"].map(|name| (name, json!({"type": "string"}))).into()
        }
    };
    let body = |(content_type, schema): (&str, Value)| (content_type.to_string(), json!({"schema": schema}));
    Some(bodies.into_iter().map(body).collect::<Map<_, _>>().into())
}

fn statements() -> Value {
    let sql = json!({"type": "string"});
    let value = json!({"type": ["string", "number", "boolean", "null"]});
    let with_parameters = json!({"type": "array", "prefixItems": [sql], "items": value, "minItems": 1});
    json!({
        "type": "array",
        "minItems": 1,
        "items": {"anyOf": [sql, with_parameters]},
        "examples": [["SELECT 1", ["SELECT * FROM t WHERE id = ?", 7]]],
    })
}

fn results() -> Value {
    let names = json!({"type": "array", "items": {"type": "string"}});
    let result = json!({
        "type": "object",
        "properties": {
            "columns": names,
            "types": {"type": ["array", "object"]},
            "values": {"type": "array", "items": {"type": "array"}},
            "rows": {"type": ["array", "null"], "items": {"type": "object"}},
            "last_insert_id": {"type": "integer"},
            "rows_affected": {"type": "integer"},
            "error": {"type": "string"},
            "time": {"type": "number"},
        },
    });
    json!({
        "type": "object",
        "required": ["results"],
        "properties": {
            "results": {"type": "array", "items": result},
            "error": {"type": "string"},
            "time": {"type": "number"},
            "sequence_number": {"type": "integer"},
            "raft_index": {"type": "integer"},
            "stored": {"type": "boolean"},
        },
    })
}
