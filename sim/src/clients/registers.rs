//! A linearizability test on a few registers that all clients share. A register is a row that clients read, write, and
//! compare-and-swap. The model confirms each answer at a position in the log between the call and its answer, which
//! proves that the calls are linearizable.

use std::time::Duration;

use rqlite::world::Event;
use serde_json::{Value, json};

use super::http::Client;
use super::writes::execute;
use crate::checks::operations::{Claim, Outcome, Seen};
use crate::cluster::shared::Shared;
use crate::database::execute::statement;
use crate::database::ops::append;
use crate::random::Random;

const COUNT: u64 = 3;
const TIMEOUT: Duration = Duration::from_secs(5);

/// Consistency levels at which a read shows everything that was acknowledged before it.
const LEVELS: [&str; 3] = ["weak", "strong", "linearizable"];

/// Reads or changes one register. Returns whether there was an answer.
pub async fn call(client: &mut Client, random: &mut Random, shared: &Shared) -> bool {
    let id = random.below(COUNT);
    let op = shared.history().next_id();
    let old = shared.history().registers.get(&id).copied();
    let change = match (random.below(4), old) {
        (0 | 1, _) => return read(id, random.one_of(LEVELS), client, shared).await.is_some(),
        (2, Some(old)) => {
            statement("UPDATE register SET v = ? WHERE id = ? AND v = ?", vec![json!(op), json!(id), json!(old)])
        }
        _ => {
            let sql = "INSERT INTO register(id, v) VALUES (?, ?) ON CONFLICT (id) DO UPDATE SET v = excluded.v";
            statement(sql, vec![json!(id), json!(op)])
        }
    };
    let results = execute(client, vec![append(op), change], true, TIMEOUT, shared).await;
    let mut history = shared.history();
    history.reached.note(Event::RegisterCall);
    history
        .registers
        .extend(results.filter(|results| results.get(1).is_some_and(|it| it["rows_affected"] == 1)).map(|_| (id, op)));
    history.operations().by_id[&op].outcome == Outcome::Acknowledged
}

async fn read(id: u64, level: &str, client: &mut Client, shared: &Shared) -> Option<()> {
    let sql = "SELECT v FROM register WHERE id = ?";
    let first = shared.history().baseline();
    let answer = client.post(&format!("/db/query?level={level}"), json!([[sql, id]]).to_string(), TIMEOUT).await;
    let parsed = answer.ok().filter(|answer| answer.status == 200)?.json()?;
    // A result without columns is an error.
    let result: &Value = parsed["results"].get(0).filter(|result| result["columns"].is_array())?;
    let mut history = shared.history();
    history.reached.note(Event::RegisterCall);
    history.registers.extend(result["values"][0][0].as_u64().map(|value| (id, value)));
    let seen = Seen::Results {
        statements: vec![statement(sql, vec![json!(id)])],
        foreign_keys: None,
        results: vec![result.clone()],
    };
    let indexes = first..=history.operations().applied();
    history.claim(Claim {
        what: format!("reads: one of register {id} at the level {level}"),
        indexes,
        mark: None,
        seen,
    });
    Some(())
}
