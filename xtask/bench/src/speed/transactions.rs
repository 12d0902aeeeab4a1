//! Transactions that read a balance and write it back, compared with those of PostgreSQL at the level `SERIALIZABLE`. Both get
//! BEGIN, SELECT, UPDATE and COMMIT, in four requests or in one. After a conflict, the transaction runs again.

use std::path::Path;
use std::time::Instant;

use harness::node::Node;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::MANY;
use super::client::{self, Connection, Request};
use super::postgres::Postgres;
use super::server::{self, TIME};
use crate::Options;
use crate::table::Ratio;

const ACCOUNTS: u64 = 10_000;

const READ: &str = "SELECT balance FROM account WHERE id = ?";

/// How a transaction is sent.
#[derive(Clone, Copy)]
pub enum Form {
    /// In four requests, beginning with this statement.
    Steps(&'static str),
    Whole,
}

/// Runs the benchmark if it is chosen.
pub async fn run(directory: &Path, options: &Options) {
    if !options.is_chosen("transaction") {
        return;
    }
    let Some(postgres) = Postgres::start(&directory.join("postgres")) else {
        return println!(
            "transaction              left out, because PostgreSQL isn't installed (`apt install postgresql`)"
        );
    };
    let node = server::start(&directory.join("node"), &[]);
    postgres.execute(&accounts());
    create(&node);
    let script = |statements: &str| format!("\\set id random(1, {ACCOUNTS})\n{statements}");
    let steps = script(
        "BEGIN ISOLATION LEVEL SERIALIZABLE;\nSELECT balance FROM account WHERE id = :id \\gset\n\
         UPDATE account SET balance = :balance + 1 WHERE id = :id;\nCOMMIT;\n",
    );
    let pipeline = script(
        "\\startpipeline\nBEGIN ISOLATION LEVEL SERIALIZABLE;\nSELECT balance FROM account WHERE id = :id;\n\
         UPDATE account SET balance = balance + 1 WHERE id = :id;\nCOMMIT;\n\\endpipeline\n",
    );
    let mut committed = 0;
    for (name, form, script, clients) in [
        ("locking", Form::Steps("BEGIN"), &steps, 1),
        ("locking", Form::Steps("BEGIN"), &steps, MANY),
        ("optimistic", Form::Steps("BEGIN CONCURRENT"), &steps, MANY),
        ("whole", Form::Whole, &pipeline, 1),
        ("whole", Form::Whole, &pipeline, MANY),
    ] {
        let mut rounds = Vec::new();
        for _ in 0..options.rounds {
            let (began, mut tasks) = (Instant::now(), JoinSet::new());
            for number in 0..clients {
                tasks.spawn(transact(node.http().to_owned(), form, committed + number as u64, began + TIME));
            }
            let count: u64 = tasks.join_all().await.into_iter().sum();
            let ours = count as f64 / began.elapsed().as_secs_f64();
            let theirs = postgres.rate(clients, script);
            rounds.push((ours, theirs));
            committed += count;
        }
        let Ratio { ratio, ours, theirs, min, max } = Ratio::of(rounds);
        println!(
            "transaction, {name:<10} {clients:>2} at once  {ours:>8.0}/s   PostgreSQL {theirs:>8.0}/s   ratio {ratio:.2} ({min:.2}..{max:.2})"
        );
    }
    let sum =
        client::try_once(node.http(), &Request::get("/db/query?q=SELECT+sum(balance)+FROM+account")).await.unwrap();
    let sum: Value = serde_json::from_slice(&sum).unwrap();
    assert_eq!(sum["results"][0]["values"][0][0], committed, "each transaction counts once");
}

/// Returns the SQL that makes the accounts.
fn accounts() -> String {
    format!(
        "CREATE TABLE account(id INTEGER PRIMARY KEY, balance INTEGER); \
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ACCOUNTS}) \
         INSERT INTO account SELECT i, 0 FROM n"
    )
}

pub fn create(node: &Node) {
    node.execute(&accounts());
}

/// Runs transactions on random accounts. Returns how many were committed.
pub async fn transact(address: String, form: Form, mut random: u64, until: Instant) -> u64 {
    let (mut connection, mut committed) = (Connection::open(&address).await, 0);
    while Instant::now() < until {
        // The numbers of Knuth's generator for MMIX.
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let id = 1 + (random >> 33) % ACCOUNTS;
        match form {
            Form::Steps(begin) => while increment(&mut connection, begin, id).await.is_none() {},
            Form::Whole => increment_at_once(&mut connection, id).await,
        }
        committed += 1;
    }
    committed
}

/// Adds 1 to a balance. `None`: the transaction has to run again.
async fn increment(connection: &mut Connection, begin: &str, id: u64) -> Option<()> {
    let mut baton = Value::Null;
    let mut run = async |sql: &str, values: &[u64]| {
        let mut answer = send(connection, &baton, json!({"type": "execute", "stmt": statement(sql, values)})).await;
        baton = answer["baton"].take();
        let result = answer["results"][0].take();
        assert!(result["type"] == "ok" || result["error"]["code"] == "SQLITE_BUSY", "{sql}: {result}");
        (result["type"] == "ok").then_some(result)
    };
    run(begin, &[]).await?;
    let found = run(READ, &[id]).await?;
    let balance: u64 = found["response"]["result"]["rows"][0][0]["value"].as_str().unwrap().parse().unwrap();
    if run("UPDATE account SET balance = ? WHERE id = ?", &[balance + 1, id]).await.is_none() {
        run("ROLLBACK", &[]).await;
        return None;
    }
    run("COMMIT", &[]).await.map(drop)
}

/// Does the same in one request, as `batch()` of libSQL's libraries does.
async fn increment_at_once(connection: &mut Connection, id: u64) {
    let ok = |step: u32| json!({"type": "ok", "step": step});
    let steps = json!([
        {"stmt": statement("BEGIN IMMEDIATE", &[])},
        {"stmt": statement(READ, &[id]), "condition": ok(0)},
        {"stmt": statement("UPDATE account SET balance = balance + 1 WHERE id = ?", &[id]), "condition": ok(1)},
        {"stmt": statement("COMMIT", &[]), "condition": ok(2)},
        {"stmt": statement("ROLLBACK", &[]), "condition": {"type": "not", "cond": ok(3)}},
    ]);
    let answer = send(connection, &Value::Null, json!({"type": "batch", "batch": {"steps": steps}})).await;
    assert!(answer["results"][0]["response"]["result"]["step_results"][3].is_object(), "{answer}");
}

fn statement(sql: &str, values: &[u64]) -> Value {
    let args: Vec<Value> = values.iter().map(|value| json!({"type": "integer", "value": value.to_string()})).collect();
    json!({"sql": sql, "args": args})
}

async fn send(connection: &mut Connection, baton: &Value, request: Value) -> Value {
    let body = json!({"baton": baton, "requests": [request]}).to_string();
    serde_json::from_slice(&connection.send(&Request::post("/v3/pipeline", body)).await).unwrap()
}
