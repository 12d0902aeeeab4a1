//! GET /openapi.json: describes the API for tools. The paths are generated from the table of endpoints. The rest, above
//! all the schemas of bodies, is in the file `src/http/endpoints/pages/openapi.json`.

use serde_json::{Map, Value, json};

use crate::api::{About, Call, Content, Endpoint, Failure, Params, Response, Route};
use crate::requests::params::{AnyNode, Description, Kind};
use crate::responses::response;
use hyper::Method;
use rqlite_base::version::RQLITE_VERSION;

/// A regular expression for the usual forms of Go's durations.
const DURATION: &str = r"^(0|([0-9]{1,4}(\.[0-9]{1,3})?(ns|us|ms|s|m|h)){1,3})$";

pub(crate) async fn handle(call: Call, _: Params<AnyNode>) -> Result<Response, Failure> {
    Ok(response::ok(response::JSON, document(call.routes).to_string()))
}

fn document(routes: &[Route]) -> Value {
    let mut paths = Map::new();
    for route in routes {
        let Some(about) = &route.about else { continue };
        let methods = if route.methods.is_empty() { &[Method::GET] } else { route.methods };
        let operation = |method: &Method| (method.as_str().to_lowercase(), operation(route, method, about));
        // HEAD isn't listed, because it is just a GET without the response body.
        let methods = methods.iter().filter(|method| **method != Method::HEAD);
        let operations = Value::from(methods.map(operation).collect::<Map<_, _>>());
        let aliases = route.aliases.iter().map(String::as_str).filter(|alias| !alias.contains('{'));
        paths.extend([route.path].into_iter().chain(aliases).map(|path| (path.into(), operations.clone())));
    }
    let mut document: Value = serde_json::from_str(include_str!("openapi.json")).expect("the file is JSON");
    document["info"]["version"] = RQLITE_VERSION.into();
    document["paths"] = paths.into();
    document
}

fn operation(route: &Route, method: &Method, about: &About) -> Value {
    let is_get = method == Method::GET;
    let parameters = route.all_parameters();
    // Only a GET has its SQL in the URL.
    let parameters = parameters.iter().filter(|parameter| is_get || parameter.name != "q").map(parameter);
    let mut responses = json!({"200": {"description": "Success"}});
    // A stepdown has no response body.
    let has_body = route.endpoint != Endpoint::Leader || is_get;
    if let Some(content) = content(about.response).filter(|_| has_body) {
        responses["200"]["content"] = content;
    }
    if route.endpoint.concerns_members() {
        responses["404"] = json!({"description": "There is no such node"});
    }
    let failures: &[(&str, &str)] = match route.endpoint {
        Endpoint::Status => &[("404", "There is no such node"), ("500", "Another node failed to answer")],
        _ => &[
            ("408", "The request timed out"),
            ("413", "The request is too large"),
            ("500", "The request failed"),
            ("507", "The disk is full"),
        ],
    };
    let common = [
        ("400", "The request isn't valid"),
        ("401", "The user lacks a permission"),
        ("403", "The origin or the host isn't allowed"),
        ("503", "Unavailable. Nothing was done, so it is safe to retry"),
    ];
    let nothing = (route.endpoint == Endpoint::Snapshot).then_some(&("204", "There was nothing to do"));
    let redirect = route.takes("redirect").then_some(&("301", "Redirect to the leader"));
    for (status, description) in failures.iter().chain(&common).chain(nothing).chain(redirect) {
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

fn parameter(Description { name, kind, meaning }: &Description) -> Value {
    let text = json!({"type": "string", "minLength": 1});
    let schema = match kind {
        Kind::Flag => json!({"type": "boolean", "enum": [true]}),
        Kind::Duration => json!({"type": "string", "pattern": DURATION, "examples": ["300ms", "1m2.5s"]}),
        Kind::Number => json!({"type": "integer", "minimum": 0, "maximum": u32::MAX}),
        Kind::Text => text,
        Kind::Words => json!({"type": "string"}),
        Kind::Texts => json!({"type": "array", "items": text}),
        Kind::OneOf(values) => json!({"enum": values}),
    };
    json!({"name": name, "in": "query", "description": meaning, "schema": schema})
}

/// Returns the description of a body, for each Content-Type that it may have.
fn content(content: Content) -> Option<Value> {
    let schema = |name: &str| json!({"schema": {"$ref": format!("#/components/schemas/{name}")}});
    Some(match content {
        Content::Nothing => return None,
        Content::Json(name) => json!({"application/json": schema(name)}),
        Content::JsonLines => json!({"application/json": {}}),
        Content::Database => json!({"application/octet-stream": schema("File"), "text/plain": schema("File")}),
        Content::Backup => json!({"application/octet-stream": schema("File"), "application/sql": schema("File")}),
        Content::Text => json!({"text/plain": schema("Text")}),
        Content::Metrics => json!({"text/plain": schema("Text"), "application/openmetrics-text": schema("Text")}),
    })
}
