//! Sends requests to a node in Hrana 3, and reads the answers.

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use harness::node::{Node, try_post};
use rusqlite::types::Value;
use serde_json::{Value as Json, json};
use ureq::Agent;

use super::request::{Answer, Arguments, Codes, Condition, Form, Request, Response, Rows, Statement};

/// A stream closes its stored SQL texts when it has more than this number.
const TEXTS_MAX: usize = 8;

pub(super) struct Client {
    agent: Agent,
    url: String,
    baton: Json,
    /// The stored texts. Their positions are their ids.
    texts: Vec<String>,
    /// The messages of the errors in the last response.
    pub messages: Vec<String>,
}

impl Client {
    pub(super) fn new(node: &Node) -> Self {
        let url = node.url("/v3/pipeline");
        Self { agent: node.agent(), url, baton: Json::Null, texts: Vec::new(), messages: Vec::new() }
    }

    pub(super) fn send(&mut self, request: &Request) -> Response {
        let mut before = Vec::new();
        if self.baton.is_null() {
            self.texts.clear();
            before.push(json!({"type": "execute", "stmt": {"sql": "PRAGMA busy_timeout=0"}}));
        }
        if self.texts.len() > TEXTS_MAX {
            before.extend((0..self.texts.len()).map(|id| json!({"type": "close_sql", "sql_id": id})));
            self.texts.clear();
        }
        let own = self.encode(request, &mut before);
        let range = before.len()..before.len() + own.len();
        let after = ["get_autocommit"].into_iter().chain(request.closes.then_some("close"));
        let results = self.post(before.into_iter().chain(own).chain(after.map(|kind| json!({"type": kind}))).collect());
        for result in results[..range.start].iter().chain(&results[range.end..]) {
            assert_eq!(result["type"], "ok", "{result}");
        }

        self.messages.clear();
        let is_autocommit = results[range.end]["response"]["is_autocommit"].as_bool().unwrap();
        let results = &results[range];
        let answers = match request.form {
            Form::Pipeline => {
                results.iter().map(|one| self.decode(&one["response"]["result"], &one["error"])).collect()
            }
            Form::Batch => {
                let batch = &results[0]["response"]["result"];
                let steps = list(&batch["step_results"]).zip(list(&batch["step_errors"]));
                steps.map(|(result, error)| self.decode(result, error)).collect()
            }
            Form::Sequence => vec![self.decode(&Json::Null, &results[0]["error"])],
        };
        Response { answers, is_autocommit }
    }

    /// Returns the Hrana requests for the statements. The `store_sql` requests that they need are added to `before`.
    fn encode(&mut self, request: &Request, before: &mut Vec<Json>) -> Vec<Json> {
        let statements = request.statements.iter();
        match request.form {
            Form::Pipeline => {
                statements.map(|one| json!({"type": "execute", "stmt": self.statement(one, before)})).collect()
            }
            Form::Batch => {
                let step = |one: &Statement| json!({"stmt": self.statement(one, before), "condition": one.condition.as_ref().map(condition)});
                vec![json!({"type": "batch", "batch": {"steps": statements.map(step).collect::<Vec<_>>()}})]
            }
            Form::Sequence => {
                let text: String = statements.map(|one| format!("{};\n", one.sql)).collect();
                vec![json!({"type": "sequence", "sql": text})]
            }
        }
    }

    fn statement(&mut self, statement: &Statement, before: &mut Vec<Json>) -> Json {
        let mut json = json!({"want_rows": statement.wants_rows});
        if let Some(id) = self.texts.iter().position(|text| *text == statement.sql) {
            json["sql_id"] = id.into();
        } else if statement.is_stored {
            before.push(json!({"type": "store_sql", "sql_id": self.texts.len(), "sql": statement.sql}));
            json["sql_id"] = self.texts.len().into();
            self.texts.push(statement.sql.clone());
        } else {
            json["sql"] = statement.sql.as_str().into();
        }
        match &statement.arguments {
            Arguments::Positional(values) => json["args"] = values.iter().map(argument).collect(),
            Arguments::Named(values) => {
                let named = values.iter().map(|(name, value)| json!({"name": name, "value": argument(value)}));
                json["named_args"] = named.collect();
            }
        }
        json
    }

    fn post(&mut self, requests: Vec<Json>) -> Vec<Json> {
        let body = json!({"baton": self.baton, "requests": requests}).to_string();
        let answer = try_post(&self.agent, &self.url, body.as_bytes()).unwrap();
        assert_eq!(answer.status, 200, "{body}: {}", answer.text());
        // serde_json refuses the numbers that stand for infinity.
        let text = answer.text().replace(":1e999}", r#":"inf"}"#).replace(":-1e999}", r#":"-inf"}"#);
        let mut answer: Json = serde_json::from_str(&text).unwrap();
        self.baton = answer["baton"].take();
        list(&answer["results"]).cloned().collect()
    }

    fn decode(&mut self, result: &Json, error: &Json) -> Option<Answer> {
        if !error.is_null() {
            self.messages.extend(text(&error["message"]));
            return Some(Err(Codes(text(&error["code"]).unwrap(), text(&error["extended_code"]))));
        }
        result.is_object().then(|| {
            Ok(Rows {
                columns: list(&result["cols"]).map(|column| text(&column["name"]).unwrap()).collect(),
                rows: list(&result["rows"]).map(|row| list(row).map(value).collect()).collect(),
                affected: result["affected_row_count"].as_u64().unwrap(),
                last_rowid: result["last_insert_rowid"].as_str().map_or(0, |rowid| rowid.parse().unwrap()),
            })
        })
    }
}

fn condition(of: &Condition) -> Json {
    match of {
        Condition::Ok(step) => json!({"type": "ok", "step": step}),
        Condition::Error(step) => json!({"type": "error", "step": step}),
        Condition::Not(inner) => json!({"type": "not", "cond": condition(inner)}),
        Condition::And(all) => json!({"type": "and", "conds": all.iter().map(condition).collect::<Json>()}),
        Condition::Or(any) => json!({"type": "or", "conds": any.iter().map(condition).collect::<Json>()}),
        Condition::IsAutocommit => json!({"type": "is_autocommit"}),
    }
}

fn argument(value: &Value) -> Json {
    match value {
        Value::Null => json!({"type": "null"}),
        Value::Integer(integer) => json!({"type": "integer", "value": integer.to_string()}),
        Value::Real(real) => json!({"type": "float", "value": real}),
        Value::Text(text) => json!({"type": "text", "value": text}),
        Value::Blob(blob) => json!({"type": "blob", "base64": BASE64_STANDARD_NO_PAD.encode(blob)}),
    }
}

fn value(json: &Json) -> Value {
    let content = &json["value"];
    match json["type"].as_str().unwrap() {
        "null" => Value::Null,
        "integer" => Value::Integer(text(content).unwrap().parse().unwrap()),
        "float" => Value::Real(content.as_f64().unwrap_or_else(|| text(content).unwrap().parse().unwrap())),
        "text" => Value::Text(text(content).unwrap()),
        "blob" => {
            Value::Blob(BASE64_STANDARD_NO_PAD.decode(text(&json["base64"]).unwrap().trim_end_matches('=')).unwrap())
        }
        other => panic!("Hrana has no values of the type {other}"),
    }
}

fn list(json: &Json) -> impl Iterator<Item = &Json> {
    json.as_array().unwrap().iter()
}

fn text(json: &Json) -> Option<String> {
    json.as_str().map(String::from)
}
