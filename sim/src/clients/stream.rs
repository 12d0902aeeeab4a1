//! A Hrana stream of a simulated client. Its results are converted to the format of `/db/execute`, so that the same
//! checks apply to both.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use super::http::Client;
use crate::database::execute::Statement;
use crate::world::trace::{HASH_START, fold};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The shortest `busy_timeout` that any client sets. If there is no leader, a request waits for an election for as long
/// as its stream's `busy_timeout`.
pub const BUSY_TIMEOUT_MS: u128 = 300;

/// A node that has known a leader within this time must let requests wait for the next leader. The server's own limit
/// is ten seconds.
const ELECTION_WAIT: Duration = Duration::from_secs(9);

pub struct Stream<'a> {
    pub client: &'a mut Client,
    pub baton: Value,
}

/// The result of a statement.
pub type Ran = Result<Value, Failed>;

#[derive(Clone, Debug)]
pub struct Failed {
    pub code: String,
    pub message: String,
}

impl<'a> Stream<'a> {
    pub fn new(client: &'a mut Client) -> Self {
        Self { client, baton: Value::Null }
    }

    /// Runs a statement. `None`: there is no answer.
    pub async fn execute(&mut self, statement: &Statement) -> Option<Ran> {
        let sent = self.send(json!({"type": "execute", "stmt": encode(statement)})).await?;
        Some(sent.map(|result| decode(&result)))
    }

    /// Runs a statement without getting its result: the client learns only whether it has failed.
    pub async fn sequence(&mut self, sql: &str) -> Option<Result<(), Failed>> {
        Some(self.send(json!({"type": "sequence", "sql": sql})).await?.map(drop))
    }

    /// Runs a whole transaction in one request, as libSQL's libraries do. Returns the results of `statements`, or the
    /// first error.
    pub async fn batch(&mut self, statements: &[Statement]) -> Option<Result<Vec<Value>, Failed>> {
        let ok = |step: usize| json!({"type": "ok", "step": step});
        let mut steps = vec![json!({"stmt": {"sql": "BEGIN IMMEDIATE"}})];
        for stmt in statements.iter().map(encode).chain([json!({"sql": "COMMIT"})]) {
            steps.push(json!({"stmt": stmt, "condition": ok(steps.len() - 1)}));
        }
        steps.push(json!({"stmt": {"sql": "ROLLBACK"}, "condition": {"type": "not", "cond": ok(steps.len() - 1)}}));
        let sent = self.send(json!({"type": "batch", "batch": {"steps": steps}})).await?;
        let results = |batch: Value| match (0..steps.len()).find(|at| !batch["step_errors"][at].is_null()) {
            Some(at) => Err(Failed::of(&batch["step_errors"][at])),
            None => Ok((1..=statements.len()).map(|at| decode(&batch["step_results"][at])).collect()),
        };
        Some(sent.and_then(results))
    }

    async fn send(&mut self, request: Value) -> Option<Ran> {
        let body = json!({"baton": self.baton, "requests": [request]}).to_string();
        let server = self.client.server().to_string();
        let began = Instant::now();
        let answer = self.client.post("/v3/pipeline", body, CALL_TIMEOUT).await.ok()?;
        let is_early = answer.status == 503 && began.elapsed().as_millis() < BUSY_TIMEOUT_MS;
        let had_leader =
            self.client.served.as_ref().is_some_and(|(by, at)| *by == server && at.elapsed() < ELECTION_WAIT);
        let is_wrong = is_early && had_leader && answer.text().contains("leader not found");
        assert!(!is_wrong, "answers: {request} waits for no election");
        if answer.status == 200 {
            self.client.served = Some((server, began));
        }
        let mut answer = answer.json().filter(|parsed| answer.status == 200 && parsed["baton"].is_string())?;
        let mut result = answer["results"][0].take();
        self.baton = answer["baton"].take();
        let failed = result.get("error").map(Failed::of);
        Some(failed.map_or_else(|| Ok(result["response"]["result"].take()), Err))
    }
}

impl Failed {
    fn of(error: &Value) -> Self {
        let text = |name: &str| error[name].as_str().unwrap_or_default().to_string();
        Self { code: text("code"), message: text("message") }
    }

    pub fn is_unknown(&self) -> bool {
        self.code == "OUTCOME_UNKNOWN"
    }
}

fn encode(statement: &Statement) -> Value {
    let argument = |value: &Value| match value {
        Value::String(_) => json!({"type": "text", "value": value}),
        real if real.is_f64() => json!({"type": "float", "value": real}),
        number => json!({"type": "integer", "value": number.to_string()}),
    };
    let sql = &statement.sql;
    let arguments = statement.parameters.iter().map(argument);
    // Vary how the statement is written, as different applications do: with a trailing comment, or with a named
    // parameter.
    match fold(HASH_START, json!([sql, statement.parameters]).to_string().as_bytes()) % 8 {
        0 if !sql.contains("--") => json!({"sql": format!("{sql}; -- the end"), "args": arguments.collect::<Value>()}),
        1 if statement.parameters.len() == 1 => {
            let named = arguments.map(|value| json!({"name": ":_one", "value": value}));
            json!({"sql": sql.replacen('?', ":_one", 1), "named_args": named.collect::<Value>()})
        }
        _ => json!({"sql": sql, "args": arguments.collect::<Value>()}),
    }
}

fn decode(result: &Value) -> Value {
    let integer = |text: &Value| json!(text.as_str().and_then(|text| text.parse::<i64>().ok()));
    let value =
        |value: &Value| if value["type"] == "integer" { integer(&value["value"]) } else { value["value"].clone() };
    let row = |row: &Value| row.as_array().into_iter().flatten().map(value).collect::<Value>();
    json!({
        "values": result["rows"].as_array().into_iter().flatten().map(row).collect::<Value>(),
        "rows_affected": result["affected_row_count"],
        "last_insert_id": integer(&result["last_insert_rowid"]),
    })
}
