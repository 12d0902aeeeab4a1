//! Calls on a few registers that all clients share. A register is a row that clients read, write, and compare-and-swap.
//! At the end, [`crate::checks::invariants::registers`] checks that the answers are linearizable.

use std::time::Duration;

use serde_json::{Value, json};

use super::http::Client;
use super::writes::execute;
use crate::checks::invariants::registers::{Action, COUNT, Call};
use crate::checks::operations::Outcome;
use crate::cluster::shared::Shared;
use crate::database::execute::statement;
use crate::database::ops::append;
use crate::random::Random;
use crate::world::clock;

/// Consistency levels at which a read shows everything that was acknowledged before it.
const LEVELS: [&str; 3] = ["weak", "strong", "linearizable"];

/// Reads or changes one register. Returns whether there was an answer.
pub async fn call(number: u64, client: &mut Client, random: &mut Random, shared: &Shared) -> bool {
    let (id, began) = (random.below(COUNT), clock::elapsed());
    let (op, old) = {
        let history = shared.history();
        (history.next_id(), history.registers.last(id))
    };
    let observed = match (random.below(4), old) {
        (0 | 1, _) => read(id, random.one_of(LEVELS), client).await,
        (2, Some(old)) => swap(op, id, old, client, shared).await,
        _ => write(op, id, client, shared).await,
    };
    let Some((action, is_answered)) = observed else { return false };
    let ended = is_answered.then(clock::elapsed);
    let mut history = shared.history();
    history.reached.note("registers: calls");
    history.registers.call(id, Call { client: number, action, began, ended });
    is_answered
}

/// What a call did, and whether that is certain. `None`: it did nothing, or was a read without an answer.
type Observation = Option<(Action, bool)>;

async fn read(id: u64, level: &str, client: &mut Client) -> Observation {
    let body = json!([["SELECT v FROM register WHERE id = ?", id]]).to_string();
    let answer = client.post(&format!("/db/query?level={level}"), body, Duration::from_secs(5)).await;
    let parsed = answer.ok().filter(|answer| answer.status == 200)?.json()?;
    // A result without columns is an error.
    let result = parsed["results"].get(0).filter(|result| result["columns"].is_array())?;
    Some((Action::Read(result["values"][0][0].as_u64()), true))
}

async fn write(op: u64, id: u64, client: &mut Client, shared: &Shared) -> Observation {
    let sql = "INSERT INTO register(id, v) VALUES (?, ?) ON CONFLICT (id) DO UPDATE SET v = excluded.v";
    let written = change(op, sql, vec![json!(id), json!(op)], client, shared).await;
    written.map_or(Some((Action::Write(Some(op)), false)), |rows| rows.map(|_| (Action::Write(Some(op)), true)))
}

async fn swap(op: u64, id: u64, old: u64, client: &mut Client, shared: &Shared) -> Observation {
    let sql = "UPDATE register SET v = ? WHERE id = ? AND v = ?";
    let swapped = Action::Swap { old: Some(old), new: Some(op) };
    match change(op, sql, vec![json!(op), json!(id), json!(old)], client, shared).await {
        None => Some((swapped, false)),
        Some(rows) => rows.map(|rows| (if rows == 1 { swapped } else { Action::FailedSwap { old: Some(old) } }, true)),
    }
}

/// Runs a statement that changes a register. Returns the number of changed rows, `Some(None)` if the statement failed
/// and changed nothing, or `None` if the outcome is unknown.
async fn change(
    op: u64,
    sql: &str,
    parameters: Vec<Value>,
    client: &mut Client,
    shared: &Shared,
) -> Option<Option<i64>> {
    let statements = vec![append(op), statement(sql, parameters)];
    let Some(results) = execute(client, statements, true, Duration::from_secs(5), shared).await else {
        // Without results, the outcome is still known if the write was refused.
        return (shared.history().operations().by_id[&op].outcome == Outcome::Refused).then_some(None);
    };
    let result = results.get(1).filter(|result| result.get("error").is_none());
    Some(result.map(|result| result["rows_affected"].as_i64().unwrap_or(0)))
}
