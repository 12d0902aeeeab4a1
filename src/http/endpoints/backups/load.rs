//! POST /db/load: replaces the database by a file, or executes SQL text.

use hyper::header::{CONTENT_TYPE, HeaderValue};

use crate::api::{Body, Call, Failure, Params, Response};
use crate::middleware::proxy;
use crate::requests::params::{ErrorForms, Forwarding, Options, parameters};
use crate::responses::render::{Render, Trailer};
use crate::responses::response;
use crate::responses::results::served_by;

/// The response header that names the line on which a SQL text has failed, or a range of lines as `FIRST-LAST`. It is a
/// header because the body has rqlite's format, which has no field for it.
pub(crate) const ERROR_LINES: &str = "x-rqlite-error-lines";

parameters! {
    pub(crate) struct Load {
        /// The encoding of an SQL text that isn't Unicode, such as `windows-1252`.
        pub encoding: Option<String>,
        pub results: Options,
        pub forwarding: Forwarding,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Load>, body: Body) -> Result<Response, Failure> {
    if let Some(leader) = proxy::remote_leader(&call, params.forwarding)? {
        return proxy::forward_stream(&call, params.forwarding, leader, body).await;
    }
    let permit = call.transfer_permit()?;
    let encoding = params.encoding;
    let loaded =
        call.writer()?.loads().load_encoded(body.into_data_stream(), call.content_length(), encoding, permit).await?;
    let executed = loaded.executed.unwrap_or_default();
    call.api.metrics.store.num_loads.increment();
    let mut render = Render::new(Options { errors: ErrorForms::Both, ..params.results });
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
    // Quirk: this JSON is sent as text/plain. rqlite sets no Content-Type here, and Go's HTTP server guesses
    // text/plain.
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(response::TEXT));
    if let Some(lines) = executed.error_lines {
        response.headers_mut().insert(ERROR_LINES, lines.to_string().try_into().expect("digits are valid in a header"));
    }
    served_by(&call, &mut response);
    Ok(response)
}
