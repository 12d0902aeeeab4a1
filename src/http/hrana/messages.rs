//! The messages of Hrana over HTTP, as JSON.
//!
//! Source: the specification of Hrana 3 (<https://github.com/tursodatabase/libsql>), which includes
//! Hrana 2.

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Clients accept base64 without padding, and some send it that way.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_encode_padding(false).with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// What a client sends: requests that belong to one stream.
#[derive(Debug, Deserialize)]
pub(crate) struct Pipeline {
    /// Names the stream. `None`: a new one.
    pub baton: Option<String>,
    pub requests: Vec<Request>,
}

/// A batch whose result the client wants line by line.
#[derive(Debug, Deserialize)]
pub(crate) struct Cursor {
    pub baton: Option<String>,
    pub batch: Batch,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Request {
    Close,
    Execute { stmt: Statement },
    Batch { batch: Batch },
    Sequence(SqlRef),
    Describe(SqlRef),
    StoreSql { sql_id: i32, sql: String },
    CloseSql { sql_id: i32 },
    GetAutocommit,
}

/// SQL text, or the id of a stored one.
#[derive(Debug, Deserialize)]
pub(crate) struct SqlRef {
    pub sql: Option<String>,
    pub sql_id: Option<i32>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Statement {
    #[serde(flatten)]
    pub text: SqlRef,
    #[serde(default)]
    pub args: Vec<Value>,
    #[serde(default)]
    pub named_args: Vec<Named>,
    pub want_rows: Option<bool>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Named {
    pub name: String,
    pub(crate) value: Value,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Batch {
    pub steps: Vec<Step>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Step {
    pub condition: Option<Condition>,
    pub stmt: Statement,
}

/// The condition under which a step runs. `step` is the index of an earlier step.
#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Condition {
    Ok { step: usize },
    Error { step: usize },
    Not { cond: Box<Condition> },
    And { conds: Vec<Condition> },
    Or { conds: Vec<Condition> },
    IsAutocommit,
}

#[derive(Debug, Serialize)]
pub(crate) struct PipelineResponse {
    pub baton: Option<String>,
    pub base_url: Option<String>,
    pub results: Vec<StreamResult>,
}

/// The first line of what a cursor returns.
#[derive(Debug, Serialize)]
pub(crate) struct CursorHead {
    pub baton: Option<String>,
    pub base_url: Option<String>,
}

/// A further line of a cursor's response.
#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Entry {
    StepBegin {
        step: usize,
        cols: Vec<Column>,
    },
    Row {
        row: Vec<Value>,
    },
    StepEnd {
        affected_row_count: u64,
        #[serde(serialize_with = "write_optional")]
        last_insert_rowid: Option<i64>,
    },
    StepError {
        step: usize,
        error: Error,
    },
}

impl BatchResult {
    /// Returns the result as lines.
    pub(crate) fn entries(self) -> impl Iterator<Item = Entry> {
        let steps = self.step_results.into_iter().zip(self.step_errors).enumerate();
        steps.flat_map(|(step, (result, error))| {
            let error = error.map(|error| Entry::StepError { step, error });
            let (begin, rows, end) = match result {
                Some(Rows { cols, rows, affected_row_count, last_insert_rowid }) => {
                    let end = Entry::StepEnd { affected_row_count, last_insert_rowid };
                    (Some(Entry::StepBegin { step, cols }), rows, Some(end))
                }
                None => (None, Vec::new(), None),
            };
            let rows = rows.into_iter().map(|row| Entry::Row { row });
            begin.into_iter().chain(rows).chain(end).chain(error)
        })
    }
}

#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum StreamResult {
    Ok { response: Response },
    Error { error: Error },
}

#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Response {
    Close,
    Execute { result: Rows },
    Batch { result: BatchResult },
    Sequence,
    Describe { result: Description },
    StoreSql,
    CloseSql,
    GetAutocommit { is_autocommit: bool },
}

/// The result of a statement.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Rows {
    pub cols: Vec<Column>,
    pub rows: Vec<Vec<Value>>,
    pub affected_row_count: u64,
    #[serde(serialize_with = "write_optional")]
    pub last_insert_rowid: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Column {
    pub name: String,
    pub(crate) decltype: Option<String>,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct BatchResult {
    pub(crate) step_results: Vec<Option<Rows>>,
    pub(crate) step_errors: Vec<Option<Error>>,
}

/// The parameters and result columns of a statement.
#[derive(Debug, Serialize)]
pub(crate) struct Description {
    pub(crate) params: Vec<Parameter>,
    pub(crate) cols: Vec<Column>,
    pub(crate) is_explain: bool,
    pub(crate) is_readonly: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct Parameter {
    pub name: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Error {
    pub(crate) message: String,
    pub(crate) code: &'static str,
}

/// A value of SQLite. Integers are texts, because some clients would read them as floating-point numbers.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Value {
    Null,
    Integer {
        #[serde(deserialize_with = "read_integer", serialize_with = "write_integer")]
        value: i64,
    },
    Float {
        value: f64,
    },
    Text {
        value: String,
    },
    Blob {
        #[serde(rename = "base64", deserialize_with = "read_blob", serialize_with = "write_blob")]
        value: Vec<u8>,
    },
}

fn read_integer<'de, D: Deserializer<'de>>(from: D) -> Result<i64, D::Error> {
    String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
}

fn write_integer<S: Serializer>(value: &i64, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(value)
}

fn write_optional<S: Serializer>(value: &Option<i64>, to: S) -> Result<S::Ok, S::Error> {
    match value {
        Some(value) => to.collect_str(value),
        None => to.serialize_none(),
    }
}

fn read_blob<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    BASE64.decode(String::deserialize(from)?).map_err(serde::de::Error::custom)
}

fn write_blob<S: Serializer>(value: &[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&BASE64.encode(value))
}

/// The content of a pipeline or cursor request.
pub(crate) enum Work {
    Requests(Vec<Request>),
    Cursor(Batch),
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_round_trip() {
        for (text, value) in [
            (json!({"type": "null"}), Value::Null),
            (json!({"type": "integer", "value": "-9223372036854775808"}), Value::Integer { value: i64::MIN }),
            (json!({"type": "float", "value": 1.5}), Value::Float { value: 1.5 }),
            (json!({"type": "text", "value": "ü"}), Value::Text { value: "ü".into() }),
            (json!({"type": "blob", "base64": "/w"}), Value::Blob { value: vec![255] }),
        ] {
            assert_eq!(serde_json::to_value(&value).unwrap(), text);
            assert_eq!(serde_json::from_value::<Value>(text).unwrap(), value);
        }
        let padded = json!({"type": "blob", "base64": "/w=="});
        assert_eq!(serde_json::from_value::<Value>(padded).unwrap(), Value::Blob { value: vec![255] });
    }

    #[test]
    fn a_cursor_has_a_line_for_each_row() {
        let rows = Rows {
            rows: vec![vec![Value::Null]],
            affected_row_count: 1,
            last_insert_rowid: Some(7),
            ..Rows::default()
        };
        let error = Error { message: "text".into(), code: "CODE" };
        let result =
            BatchResult { step_results: vec![Some(rows), None, None], step_errors: vec![None, None, Some(error)] };
        let lines: Vec<_> = result.entries().map(|entry| serde_json::to_value(entry).unwrap()).collect();
        let want = json!([
            {"type": "step_begin", "step": 0, "cols": []},
            {"type": "row", "row": [{"type": "null"}]},
            {"type": "step_end", "affected_row_count": 1, "last_insert_rowid": "7"},
            {"type": "step_error", "step": 2, "error": {"message": "text", "code": "CODE"}},
        ]);
        assert_eq!(json!(lines), want);
    }

    #[test]
    fn unknown_fields_of_requests_are_ignored() {
        let pipeline: Pipeline = serde_json::from_value(json!({
            "requests": [
                {"type": "execute", "stmt": {"sql": "SELECT ?", "args": [{"type": "float", "value": 1}], "want_rows": true, "new": 1}},
                {"type": "batch", "batch": {"steps": [
                    {"stmt": {"sql_id": 3}},
                    {"condition": {"type": "not", "cond": {"type": "ok", "step": 0}}, "stmt": {"sql": "ROLLBACK"}},
                    {"condition": {"type": "and", "conds": [{"type": "is_autocommit"}]}, "stmt": {"sql": "x"}},
                ]}},
                {"type": "sequence", "sql": "a; b"},
                {"type": "store_sql", "sql_id": 3, "sql": "x"},
                {"type": "get_autocommit"},
                {"type": "close", "new": 1},
            ],
        }))
        .unwrap();
        assert!(pipeline.baton.is_none());
        let Request::Execute { stmt } = &pipeline.requests[0] else { panic!("{pipeline:?}") };
        assert_eq!((stmt.text.sql.as_deref(), &stmt.args[..]), (Some("SELECT ?"), &[Value::Float { value: 1.0 }][..]));
        assert!(matches!(pipeline.requests[5], Request::Close));
        assert!(serde_json::from_str::<Pipeline>(r#"{"requests": [{"type": "fly"}]}"#).is_err());
    }
}
