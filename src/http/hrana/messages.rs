//! The messages of Hrana over HTTP, as JSON.
//!
//! Source: the specification of Hrana 3 (<https://github.com/tursodatabase/libsql>), which includes
//! Hrana 2.

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::display::Base64Display;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde::de::Error as _;
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

use super::parse::{Element, List};
use rqlite_db::command;
use rqlite_db::value::ValueRef;

/// Clients accept base64 without padding, and some send it that way.
pub(super) const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_encode_padding(false).with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// What a client sends: requests that belong to one stream.
#[derive(Debug, Deserialize)]
pub(crate) struct Pipeline {
    /// The baton of the stream that the requests continue. `None` opens a new stream.
    pub baton: Option<String>,
    pub requests: List<Request>,
}

/// A batch whose result the client wants line by line.
#[derive(Debug, Deserialize)]
pub(crate) struct Cursor {
    pub baton: Option<String>,
    pub batch: Batch,
}

/// The body of `/v1/execute`.
#[derive(Debug, Deserialize)]
pub(crate) struct Execute {
    pub stmt: Statement,
}

/// The response of `/v1/execute` and `/v1/batch`.
#[derive(Debug, Serialize)]
pub(crate) struct Single<T> {
    pub result: T,
}

#[derive(Debug, Deserialize)]
#[serde(try_from = "RequestFields")]
pub(crate) enum Request {
    Close,
    Execute(Statement),
    Batch(Batch),
    Sequence(SqlRef),
    Describe(SqlRef),
    StoreSql { sql_id: i32, sql: String },
    CloseSql { sql_id: i32 },
    GetAutocommit,
}

/// The union of the fields of all requests. A tagged enum would be simpler, but serde would then first copy the whole
/// request into an intermediate tree.
#[derive(Deserialize)]
struct RequestFields {
    #[serde(rename = "type")]
    kind: String,
    stmt: Option<Statement>,
    batch: Option<Batch>,
    sql: Option<String>,
    sql_id: Option<i32>,
}

impl TryFrom<RequestFields> for Request {
    type Error = String;

    fn try_from(RequestFields { kind, stmt, batch, sql, sql_id }: RequestFields) -> Result<Self, String> {
        let missing = |field: &str| format!("a request of the type {kind} needs the field {field}");
        Ok(match kind.as_str() {
            "close" => Self::Close,
            "execute" => Self::Execute(stmt.ok_or_else(|| missing("stmt"))?),
            "batch" => Self::Batch(batch.ok_or_else(|| missing("batch"))?),
            "sequence" => Self::Sequence(SqlRef { sql, sql_id }),
            "describe" => Self::Describe(SqlRef { sql, sql_id }),
            "store_sql" => Self::StoreSql {
                sql_id: sql_id.ok_or_else(|| missing("sql_id"))?,
                sql: sql.ok_or_else(|| missing("sql"))?,
            },
            "close_sql" => Self::CloseSql { sql_id: sql_id.ok_or_else(|| missing("sql_id"))? },
            "get_autocommit" => Self::GetAutocommit,
            _ => return Err(format!("unknown type of request {kind:?}")),
        })
    }
}

impl Request {
    /// Returns the SQL texts in this request.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &str> {
        let (text, steps) = match self {
            Self::Execute(statement) => (statement.sql.as_deref(), &[][..]),
            Self::Batch(batch) => (None, &batch.steps.0[..]),
            Self::Sequence(text) | Self::Describe(text) => (text.sql.as_deref(), &[][..]),
            Self::StoreSql { sql, .. } => (Some(sql.as_str()), &[][..]),
            Self::CloseSql { .. } | Self::Close | Self::GetAutocommit => (None, &[][..]),
        };
        text.into_iter().chain(steps.iter().filter_map(|step| step.stmt.sql.as_deref()))
    }

    /// Returns the size in bytes of the request's largest statement, including its arguments. A stored SQL text doesn't
    /// count.
    pub(crate) fn largest_statement(&self) -> usize {
        match self {
            Self::Execute(statement) => statement.bytes(),
            Self::Batch(batch) => batch.steps.0.iter().map(|step| step.stmt.bytes()).max().unwrap_or(0),
            Self::Sequence(text) | Self::Describe(text) => text.sql.as_ref().map_or(0, String::len),
            Self::StoreSql { .. } | Self::CloseSql { .. } | Self::Close | Self::GetAutocommit => 0,
        }
    }
}

impl Statement {
    fn bytes(&self) -> usize {
        let by_name = self.named_args.iter().flat_map(|list| &list.0).map(|named| &named.value);
        let bytes = |argument: &Argument| match &argument.0 {
            Some(command::Value::Text(text)) => text.len(),
            Some(command::Value::Blob(blob)) => blob.len(),
            _ => 0,
        };
        let arguments = self.args.iter().flat_map(|list| &list.0).chain(by_name);
        self.sql.as_ref().map_or(0, String::len) + arguments.map(bytes).sum::<usize>()
    }
}

/// Either SQL text, or the id of an SQL text that the client has stored on the stream with `store_sql`.
#[derive(Debug)]
pub(crate) struct SqlRef {
    pub sql: Option<String>,
    pub sql_id: Option<i32>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Statement {
    pub sql: Option<String>,
    pub sql_id: Option<i32>,
    pub args: Option<List<Argument>>,
    pub named_args: Option<List<Named>>,
    pub want_rows: Option<bool>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Named {
    pub name: String,
    pub value: Argument,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Batch {
    pub steps: List<Step>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Step {
    pub condition: Option<Condition>,
    pub stmt: Statement,
}

/// The condition under which a step runs. `step` is the index of an earlier step.
#[derive(Debug, Deserialize)]
#[serde(try_from = "ConditionFields")]
pub(crate) enum Condition {
    Ok { step: usize },
    Error { step: usize },
    Not { cond: Box<Condition> },
    And { conds: Vec<Condition> },
    Or { conds: Vec<Condition> },
    IsAutocommit,
}

/// The fields of all conditions, for the same reason as [`RequestFields`].
#[derive(Deserialize)]
struct ConditionFields {
    #[serde(rename = "type")]
    kind: String,
    step: Option<usize>,
    cond: Option<Box<Condition>>,
    conds: Option<List<Condition>>,
}

impl TryFrom<ConditionFields> for Condition {
    type Error = String;

    fn try_from(ConditionFields { kind, step, cond, conds }: ConditionFields) -> Result<Self, String> {
        let missing = |field: &str| format!("a condition of the type {kind} needs the field {field}");
        Ok(match kind.as_str() {
            "ok" => Self::Ok { step: step.ok_or_else(|| missing("step"))? },
            "error" => Self::Error { step: step.ok_or_else(|| missing("step"))? },
            "not" => Self::Not { cond: cond.ok_or_else(|| missing("cond"))? },
            "and" => Self::And { conds: conds.ok_or_else(|| missing("conds"))?.0 },
            "or" => Self::Or { conds: conds.ok_or_else(|| missing("conds"))?.0 },
            "is_autocommit" => Self::IsAutocommit,
            _ => return Err(format!("unknown type of condition {kind:?}")),
        })
    }
}

// `tests/limits/routes.rs` checks these amounts against the memory that a node really takes.

impl Element for Request {
    const BYTES: usize = 1024;
}

impl Element for Step {
    const BYTES: usize = 768;
}

impl Element for Argument {
    const BYTES: usize = 128;
}

impl Element for Named {
    const BYTES: usize = 192;
}

impl Element for Condition {
    const BYTES: usize = 128;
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
pub(crate) enum Entry<'a, R = ()> {
    StepBegin {
        step: usize,
        cols: &'a [Column],
    },
    Row {
        row: R,
    },
    StepEnd {
        affected_row_count: u64,
        #[serde(serialize_with = "write_optional")]
        last_insert_rowid: Option<i64>,
    },
    StepError {
        step: usize,
        error: &'a Error,
    },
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

/// The values of a row, as a JSON array.
pub(crate) type Row = Box<RawValue>;

/// The result of a statement.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Rows {
    pub cols: Vec<Column>,
    pub rows: Vec<Row>,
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
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) extended_code: Option<&'static str>,
    /// Whether the statement has failed only because this node doesn't lead, and so has done nothing.
    #[serde(skip)]
    pub(crate) lacks_leader: bool,
}

/// A value that a client sends. `None` is NULL.
#[derive(Debug, PartialEq)]
pub(crate) struct Argument(pub Option<command::Value>);

impl<'de> Deserialize<'de> for Argument {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(rename = "type")]
            kind: String,
            #[serde(borrow)]
            value: Option<&'a RawValue>,
            base64: Option<String>,
        }
        use command::Value;

        let Fields { kind, value, base64 } = Fields::deserialize(from)?;
        let json = value.map_or("", RawValue::get);
        // Clients write numbers with and without quotes. The digits are parsed by Rust's `parse` and not by serde,
        // because only `parse` reads 1e999 as infinity.
        let digits = json.trim_matches('"');
        let value = match kind.as_str() {
            "null" => return Ok(Self(None)),
            "integer" => digits.parse().ok().map(Value::Integer),
            "float" => digits.parse().ok().map(Value::Real),
            "text" => serde_json::from_str(json).ok().map(Value::Text),
            "blob" => base64.and_then(|text| BASE64.decode(text).ok()).map(|blob| Value::Blob(blob.into())),
            _ => return Err(D::Error::custom(format_args!("unknown type of value {kind:?}"))),
        };
        value.map(|value| Self(Some(value))).ok_or_else(|| D::Error::custom(format_args!("invalid {kind} value")))
    }
}

/// A value that a client gets. Integers are sent as strings, because some clients would read JSON numbers as
/// floating-point numbers, and lose digits.
pub(crate) struct Value<'a>(pub ValueRef<'a>);

impl Serialize for Value<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        fn object<S: Serializer>(to: S, kind: &str, key: &str, value: impl Serialize) -> Result<S::Ok, S::Error> {
            let mut object = to.serialize_map(None)?;
            object.serialize_entry("type", kind)?;
            object.serialize_entry(key, &value)?;
            object.end()
        }
        match self.0 {
            ValueRef::Null => to.collect_map([("type", "null")]),
            ValueRef::Integer(integer) => object(to, "integer", "value", itoa::Buffer::new().format(integer)),
            ValueRef::Real(real) if real.is_finite() => object(to, "float", "value", real),
            // JSON has no infinity, but clients read 1e999 as infinity. NaN can't occur, because SQLite has no NaN.
            ValueRef::Real(real) => {
                let json = if real > 0.0 { "1e999" } else { "-1e999" };
                object(to, "float", "value", serde_json::from_str::<&RawValue>(json).expect("this is a number"))
            }
            ValueRef::Text(text) => object(to, "text", "value", String::from_utf8_lossy(text)),
            ValueRef::Blob(blob) => object(to, "blob", "base64", format_args!("{}", Base64Display::new(blob, &BASE64))),
        }
    }
}

fn write_optional<S: Serializer>(value: &Option<i64>, to: S) -> Result<S::Ok, S::Error> {
    match value {
        Some(value) => to.collect_str(value),
        None => to.serialize_none(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_round_trip() {
        use command::Value::{Blob, Integer, Real, Text};
        for (json, sent, got) in [
            (r#"{"type":"null"}"#, None, ValueRef::Null),
            (
                r#"{"type":"integer","value":"-9223372036854775808"}"#,
                Some(Integer(i64::MIN)),
                ValueRef::Integer(i64::MIN),
            ),
            (r#"{"type":"float","value":1.5}"#, Some(Real(1.5)), ValueRef::Real(1.5)),
            (r#"{"type":"float","value":-1e999}"#, Some(Real(f64::NEG_INFINITY)), ValueRef::Real(f64::NEG_INFINITY)),
            (r#"{"type":"text","value":"ü\u0000"}"#, Some(Text("ü\0".into())), ValueRef::Text("ü\0".as_bytes())),
            (r#"{"type":"blob","base64":"/w"}"#, Some(Blob(vec![255].into())), ValueRef::Blob(&[255])),
        ] {
            assert_eq!(serde_json::to_string(&Value(got)).unwrap(), json);
            assert_eq!(serde_json::from_str::<Argument>(json).unwrap(), Argument(sent));
        }
        let read = |json: &str| serde_json::from_str::<Argument>(json).ok().and_then(|argument| argument.0);
        assert_eq!(read(r#"{"type":"blob","base64":"/w=="}"#), Some(Blob(vec![255].into())));
        assert_eq!(read(r#"{"value":9007199254740993,"type":"integer"}"#), Some(Integer(9_007_199_254_740_993)));
        for wrong in [r#"{"type":"integer","value":1.5}"#, r#"{"type":"text","value":1}"#, r#"{"type":"float"}"#] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn unknown_fields_of_requests_are_ignored() {
        let pipeline: Pipeline = serde_json::from_str(&json!({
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
        }).to_string())
        .unwrap();
        assert!(pipeline.baton.is_none());
        let Request::Execute(stmt) = &pipeline.requests.0[0] else { panic!("{pipeline:?}") };
        assert_eq!(stmt.sql.as_deref(), Some("SELECT ?"));
        assert_eq!(stmt.args, Some(List(vec![Argument(Some(command::Value::Real(1.0)))])));
        assert!(matches!(pipeline.requests.0[5], Request::Close));
        assert!(serde_json::from_str::<Pipeline>(r#"{"requests": [{"type": "fly"}]}"#).is_err());
    }
}
