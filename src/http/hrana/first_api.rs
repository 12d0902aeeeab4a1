//! libSQL's first HTTP API, which came before Hrana. A request is translated to a Hrana batch, and its results back.
//!
//! The batch has one more step before the client's statements, and one after them. These are `BEGIN` and `COMMIT` if
//! the statements need a transaction, and are skipped otherwise. No step runs after one has failed.
//!
//! Source: libSQL's description of the HTTP API of sqld (<https://github.com/tursodatabase/libsql>).

use std::fmt;

use base64::Engine;
use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

use super::messages::{
    Argument, BASE64, Batch, BatchResult, Condition, Error, Named, Request, Row, Rows, Statement, Step,
};
use super::parse::{Element, List, reserve};
use rqlite_base::sql::{Class, classify};
use rqlite_db::command::Value;

/// The body of a request.
#[derive(Deserialize)]
#[serde(try_from = "Queries")]
pub(super) struct Translated(pub Vec<Request>);

#[derive(Deserialize)]
struct Queries {
    statements: List<Query>,
}

/// Either SQL, or an object with SQL and its arguments.
struct Query(Statement);

/// A value as plain JSON. Only a blob is an object.
struct Plain(Argument);

#[derive(Deserialize, Serialize)]
struct Blob<T> {
    base64: T,
}

impl Element for Query {
    const BYTES: usize = Step::BYTES + size_of::<Self>() + size_of::<Answer>();
}

impl Element for Plain {
    /// The memory of an [`Argument`] is partly reserved for its JSON, which is far shorter here.
    const BYTES: usize = 2 * Argument::BYTES;
}

fn statement(sql: impl Into<String>) -> Statement {
    Statement { sql: Some(sql.into()), sql_id: None, args: None, named_args: None, want_rows: None }
}

impl TryFrom<Queries> for Translated {
    type Error = &'static str;

    fn try_from(Queries { statements: List(queries) }: Queries) -> Result<Self, Self::Error> {
        let mut has_own_transaction = false;
        let mut is_open = false;
        let mut has_outer_savepoint = false;
        for Query(query) in &queries {
            match classify(query.sql.as_deref().unwrap_or_default()) {
                Class::Begin => (has_own_transaction, is_open) = (true, true),
                Class::Commit | Class::Rollback => (has_own_transaction, is_open) = (true, false),
                Class::Savepoint(_) => has_outer_savepoint |= !is_open,
                _ => {}
            }
        }
        let count = queries.len();
        let is_wrapped = count > 1 && !has_own_transaction;
        // The statements would seem to succeed, and then be rolled back with their stream.
        if is_open || has_outer_savepoint && !is_wrapped {
            return Err(
                "a transaction must begin with BEGIN, and end in the same request; /v2/pipeline has longer ones",
            );
        }
        let [first, last] = if is_wrapped { ["BEGIN", "COMMIT"] } else { ["", ""] }.map(statement);
        let statements = [first].into_iter().chain(queries.into_iter().map(|query| query.0)).chain([last]);
        let step = |(at, stmt): (usize, _)| {
            let condition = match at {
                _ if !is_wrapped && (at == 0 || at > count) => Some(Condition::Or { conds: Vec::new() }),
                0 => None,
                1 if !is_wrapped => None,
                _ => Some(Condition::Ok { step: at - 1 }),
            };
            Step { condition, stmt }
        };
        Ok(Self(vec![
            Request::Batch(Batch { steps: List(statements.enumerate().map(step).collect()) }),
            Request::Close,
        ]))
    }
}

/// Parses a part of the request whose first character has shown what it is. An untagged enum would copy that part into
/// a tree, for which no memory is reserved.
fn part<'a, T: Deserialize<'a>, E: serde::de::Error>(json: &'a str) -> Result<T, E> {
    serde_json::from_str(json).map_err(E::custom)
}

impl<'de> Deserialize<'de> for Query {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            q: String,
            #[serde(borrow)]
            params: Option<&'a RawValue>,
        }
        let json = <&RawValue>::deserialize(from)?.get();
        let Fields { q, params } =
            if json.starts_with('{') { part(json)? } else { Fields { q: part(json)?, params: None } };
        let mut statement = statement(q);
        match params.map(RawValue::get) {
            Some(json) if json.starts_with('{') => {
                let named = serde_json::Deserializer::from_str(json).deserialize_map(NamedVisitor);
                statement.named_args = Some(named.map_err(D::Error::custom)?);
            }
            Some(json) => {
                let List::<Plain>(values) = part(json)?;
                statement.args = Some(List(values.into_iter().map(|value| value.0).collect()));
            }
            None => {}
        }
        Ok(Self(statement))
    }
}

struct NamedVisitor;

impl<'de> Visitor<'de> for NamedVisitor {
    type Value = List<Named>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<List<Named>, A::Error> {
        let mut list = Vec::new();
        while let Some((name, Plain(value))) = entries.next_entry()? {
            if !reserve(Named::BYTES) {
                return Err(A::Error::custom("no memory"));
            }
            list.push(Named { name, value });
        }
        Ok(List(list))
    }
}

impl<'de> Deserialize<'de> for Plain {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let json = <&RawValue>::deserialize(from)?.get();
        let value = match json {
            "null" => return Ok(Self(Argument(None))),
            "true" | "false" => Value::Integer((json == "true").into()),
            _ if json.starts_with('"') => Value::Text(part(json)?),
            _ if json.starts_with('{') => {
                let Blob::<String> { base64 } = part(json)?;
                Value::Blob(BASE64.decode(base64).map_err(D::Error::custom)?.into())
            }
            _ if json.starts_with('[') => return Err(D::Error::custom("an array is no value")),
            _ if json.contains(['.', 'e', 'E']) => Value::Real(json.parse().map_err(D::Error::custom)?),
            _ => Value::Integer(json.parse().map_err(D::Error::custom)?),
        };
        Ok(Self(Argument(Some(value))))
    }
}

/// What has become of one statement.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Answer {
    Results { columns: Vec<String>, rows: Vec<PlainRow>, rows_written: u64 },
    Error(String),
}

pub(super) struct PlainRow(Row);

impl Serialize for PlainRow {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        #[derive(Deserialize)]
        struct Typed<'a> {
            #[serde(rename = "type")]
            kind: &'a str,
            #[serde(borrow)]
            value: Option<&'a RawValue>,
            base64: Option<&'a str>,
        }
        #[derive(Serialize)]
        #[serde(untagged)]
        enum Untyped<'a> {
            Blob(Blob<&'a str>),
            Integer(i64),
            Other(Option<&'a RawValue>),
        }
        let values: Vec<Typed<'_>> = serde_json::from_str(self.0.get()).expect("this is a row of Hrana");
        to.collect_seq(values.into_iter().map(|typed| match typed {
            Typed { base64: Some(base64), .. } => Untyped::Blob(Blob { base64 }),
            Typed { kind: "integer", value: Some(digits), .. } => {
                Untyped::Integer(digits.get().trim_matches('"').parse().expect("these are digits"))
            }
            Typed { value, .. } => Untyped::Other(value),
        }))
    }
}

/// Returns an answer for each of the client's statements, and `None` for those after an error. An error of the step
/// before them counts as that of the first statement, and an error of the step after them as that of the last.
pub(super) fn answers(BatchResult { step_results, step_errors }: BatchResult) -> Vec<Option<Answer>> {
    let count = step_results.len() - 2;
    let answer = |Rows { cols, rows, affected_row_count, .. }| Answer::Results {
        columns: cols.into_iter().map(|column| column.name).collect(),
        rows: rows.into_iter().map(PlainRow).collect(),
        rows_written: affected_row_count,
    };
    let mut answers = Vec::from_iter(step_results.into_iter().skip(1).take(count).map(|rows| rows.map(answer)));
    let failed = step_errors.into_iter().enumerate().find_map(|(step, error)| Some((step, error?)));
    if let Some((step, Error { code, message, .. })) = failed.filter(|_| count > 0) {
        answers[step.clamp(1, count) - 1] = Some(Answer::Error(format!("{code}: {message}")));
    }
    answers
}
