//! POST /console/table: parses a CSV, JSON or Excel file for the console, which has no parser of its own.
//!
//! The response is a preview. With `table`, the rows are imported, and the response is that of `/db/load`. This node
//! converts the file to SQL text, so the leader may run an older version.

use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use hyper::{StatusCode, Uri};
use serde_json::{Value, json};

use super::api::{Body, Call, Failure, Params, Response};
use super::params::{Forwarding, parameters};
use super::{load, response};
use rqlite_import::Error;
use rqlite_import::table::Options;
use rqlite_store::upload::table::{Preview, SqlText, TableRequest, TableResult, Target};

parameters! {
    pub(crate) struct Table {
        /// The table that gets the rows. Without it, the response is a preview.
        table: Option<String>,
        /// The table's text columns, as a JSON array.
        texts: Option<String>,
        /// How the file is read.
        options: String,
        results: super::params::Options,
        forwarding: Forwarding,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Table>, body: Body) -> Result<Response, Failure> {
    let options = options(&params.options).map_err(Failure::invalid)?;
    let action = match params.table {
        Some(table) => TableRequest::Import(Target { table, texts: texts(params.texts.as_deref())? }),
        None => TableRequest::Preview,
    };
    let (permit, (held, memory)) = (call.transfer_permit()?, call.api.memory.quarter()?);
    let body = body.into_data_stream();
    let length = call.content_length();
    match call.store()?.uploads().read_table(body, length, options, action, memory, (permit, held)).await? {
        Ok(TableResult::Preview(preview)) => Ok(response::ok(response::JSON, json(preview).to_string())),
        Ok(TableResult::Sql(text)) => {
            load(call, load::Load { encoding: None, results: params.results, forwarding: params.forwarding }, text)
                .await
        }
        // The console offers to restore such a file.
        Err(error @ Error::NoTable(_)) => Ok(response::plain(StatusCode::UNSUPPORTED_MEDIA_TYPE, &error.to_string())),
        Err(error) => Err(Failure::invalid(error)),
    }
}

/// Parses the options. They have the syntax of the shell's `.import`, because error messages name them that way.
fn options(text: &str) -> Result<Options, Error> {
    match Options::default().parse(text)? {
        (options, "") => Ok(options),
        (_, rest) => Err(Error::Unusable(format!("{rest} isn't an option; options begin with --"))),
    }
}

/// Reads the names of columns from a JSON array.
fn texts(json: Option<&str>) -> Result<Vec<String>, Failure> {
    serde_json::from_str(json.unwrap_or("[]")).map_err(|_| Failure::invalid("texts must be a JSON array of names"))
}

fn json(preview: Preview) -> Value {
    let Preview { description, warnings, columns, count, rows } = preview;
    let columns: Vec<Value> = columns.into_iter().map(|(name, kind)| json!({"name": name, "type": kind})).collect();
    json!({"description": description, "warnings": warnings, "columns": columns, "count": count, "rows": rows})
}

/// Does what `/db/load` does with the text as its body.
async fn load(mut call: Call, params: load::Load, text: SqlText) -> Result<Response, Failure> {
    call.route = call.routes.iter().find(|route| route.path == "/db/load").expect("the table has this route");
    call.uri = Uri::from_static("/db/load");
    call.headers.insert(CONTENT_LENGTH, HeaderValue::from(text.length));
    call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/sql"));
    let body = Body::from_stream(call.store()?.uploads().read_text(text));
    load::handle(call, Params(params), body).await
}

#[cfg(test)]
mod tests {
    use super::options;

    #[test]
    fn options_begin_with_two_dashes() {
        assert!(options("--dates dmy").is_ok());
        assert_eq!(options("dmy").unwrap_err().to_string(), "dmy isn't an option; options begin with --");
    }
}
