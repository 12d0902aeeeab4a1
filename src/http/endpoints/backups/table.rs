//! POST /console/table: parses a CSV, JSON or Excel file for the console, which has no parser of its own.
//!
//! Without the parameter `table`, the response is a preview. With it, the rows are imported, and the response is the
//! same as for `/db/load`. This node converts the file to SQL text and sends an ordinary load.

use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use hyper::{StatusCode, Uri};
use serde_json::{Value, json};

use super::load;
use crate::api::{Body, Call, Failure, Params, Response};
use crate::requests::params::{Forwarding, parameters};
use crate::responses::response;
use rqlite_import::Error;
use rqlite_import::table::{Column, Options, Target, Value as Stored};
use rqlite_store::upload::table::{Preview, SqlText, TableRequest, TableResult};

parameters! {
    pub(crate) struct Table {
        /// The table that gets the rows. Without it, the response is a preview.
        table: Option<String>,
        /// The columns of the table if it exists, as a JSON array. Each has the name, type, notnull and hidden of
        /// `PRAGMA table_xinfo`.
        columns: Option<String>,
        /// How the file is read.
        options: String,
        results: crate::requests::params::Options,
        forwarding: Forwarding,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Table>, body: Body) -> Result<Response, Failure> {
    let options = options(&params.options).map_err(Failure::invalid)?;
    let options = Options { table: targets(params.columns.as_deref().unwrap_or("[]"))?, ..options };
    let action = params.table.map_or(TableRequest::Preview, TableRequest::Import);
    let permit = call.transfer_permit()?;
    let (held, memory) = call.api.memory.quarter()?;
    let body = body.into_data_stream();
    let length = call.content_length();
    match call.store()?.uploads().read_table(body, length, options, action, memory, (permit, held)).await? {
        Ok(TableResult::Preview(preview)) => Ok(response::ok(response::JSON, json(preview).to_string())),
        Ok(TableResult::Sql(text)) => {
            load(call, load::Load { encoding: None, results: params.results, forwarding: params.forwarding }, text)
                .await
        }
        // This error has its own status, so that the console can offer to restore the file instead.
        Err(error @ Error::NoTable(_)) => Ok(response::plain(StatusCode::UNSUPPORTED_MEDIA_TYPE, &error.to_string())),
        Err(error) => Err(Failure::invalid(error)),
    }
}

/// Parses the options. They have the same syntax as in the shell's `.import`, because error messages suggest options in
/// that syntax.
fn options(text: &str) -> Result<Options, Error> {
    match Options::default().parse(text)? {
        (options, "") => Ok(options),
        (_, rest) => Err(Error::Unusable(format!("{rest} isn't an option; options begin with --"))),
    }
}

/// Parses the parameter `columns`, which describes the existing table.
fn targets(columns: &str) -> Result<Vec<Target>, Failure> {
    let columns: Vec<(String, String, u8, u8)> = serde_json::from_str(columns).map_err(|_| {
        Failure::invalid("columns must be a JSON array with [name, type, notnull, hidden] for each column")
    })?;
    let target =
        |(name, kind, not_null, hidden)| Target { name, kind, is_not_null: not_null != 0, is_generated: hidden != 0 };
    Ok(columns.into_iter().filter(|column| column.3 != 1).map(target).collect())
}

fn json(preview: Preview) -> Value {
    let Preview { description, lines, warnings, columns, count, rows } = preview;
    let column = |Column { name, kind, notes, .. }| json!({"name": name, "type": kind, "notes": notes});
    let value = |value: Option<Stored>| match value.unwrap_or(Stored::Null) {
        Stored::Null => Value::Null,
        Stored::Integer(integer) => integer.into(),
        Stored::Real(real) if real.is_finite() => real.into(),
        Stored::Text(text) => text.into(),
        other => other.literal().into(),
    };
    let columns: Value = columns.into_iter().map(column).collect();
    let rows: Value = rows.into_iter().map(|row| row.into_iter().map(value).collect::<Value>()).collect();
    json!({"description": description, "lines": lines, "warnings": warnings, "columns": columns, "count": count, "rows": rows})
}

/// Loads `text` as if it were the body of a request to `/db/load`.
async fn load(mut call: Call, params: load::Load, text: SqlText) -> Result<Response, Failure> {
    call.route = call.routes.iter().find(|route| route.path == "/db/load").expect("the table has this route");
    call.uri = Uri::from_static("/db/load");
    call.headers.insert(CONTENT_LENGTH, HeaderValue::from(text.length));
    call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/sql"));
    let keeps_lines = text.keeps_lines;
    let body = Body::from_stream(call.store()?.uploads().read_text(text));
    let mut response = load::handle(call, Params(params), body).await?;
    if !keeps_lines {
        response.headers_mut().remove(load::ERROR_LINES);
    }
    Ok(response)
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
