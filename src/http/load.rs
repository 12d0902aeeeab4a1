//! POST /db/load: replaces the database by a file, or executes SQL text.

use http_body_util::BodyExt;
use hyper::header::{CONTENT_TYPE, HeaderValue};

use super::api::{About, Body, Call, Content, Endpoint, Failure, Method, Permission, Response, Route};
use super::render::{Render, Trailer};
use super::results::served_by;
use super::{proxy, response};

pub(crate) const ROUTE: Route = Route {
    path: "/db/load",
    matches: |path, _| path.starts_with("/db/load"),
    endpoint: Endpoint::Load,
    methods: &[Method::POST],
    permissions: &[Permission::Load],
    counter: Some(|metrics| &metrics.http.loads),
    run: |call, body| Box::pin(handle(call, body)),
    about: Some(About {
        summary: "Replaces the database with an SQLite file, or runs SQL text",
        parameters: "encoding redirect timeout",
        body: Content::Database,
        response: Content::Text,
    }),
};

pub(crate) async fn handle(call: Call, body: Body) -> Result<Response, Failure> {
    if let Some(leader) = proxy::remote_leader(&call)? {
        return proxy::forward_stream(&call, leader, body).await;
    }
    let permit = call.transfer_permit()?;
    let encoding = call.params.encoding.clone();
    let loaded =
        call.writer()?.loads().load_encoded(body.into_data_stream(), call.content_length(), encoding, permit).await?;
    let executed = loaded.executed.unwrap_or_default();
    call.api.metrics.store.num_loads.increment();
    let mut render = Render::new(call.params.results);
    for result in &executed.results {
        render.result(result);
    }
    let trailer = Trailer {
        error: executed.error.as_ref().map(|error| error.message.as_str()),
        warnings: &loaded.warnings,
        elapsed: call.began.elapsed(),
        ..Trailer::default()
    };
    let mut response = response::finished(render.finish(trailer))?;
    // Quirk: this JSON is sent as text/plain. rqlite sets no Content-Type here, and Go's HTTP server guesses text/plain.
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(response::TEXT));
    served_by(&call, &mut response);
    Ok(response)
}
