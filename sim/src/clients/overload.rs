//! Liveness: after an overload, the rate of successful requests has to recover by itself.
//!
//! A few *steady* clients run short transactions throughout the check. Like real clients, they give up after a timeout
//! and start again. Slow reads run throughout too, and overlap each other.
//!
//! The overload has two parts. One transaction holds the write lock for longer than the timeout of the steady clients.
//! Meanwhile, a burst of clients with short timeouts asks for that lock. Within [`WAIT_MAX`] after the overload, the
//! steady clients must succeed at least half as often as before. A backup must also succeed while the slow reads go on.
//!
//! The transactions take the write lock, but change no row. The model therefore needn't know which of them were
//! abandoned.
//!
//! Source: `docs/guide/operations.md#overload`.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use rqlite::world::Event;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::backups;
use super::http::{CallOptions, Client};
use crate::checks::liveness::{WAIT_MAX, wait_until};
use crate::cluster::shared::Shared;
use crate::random::Random;

const STEADY_CLIENTS: usize = 6;
const BURST_CLIENTS: usize = 24;

/// How long a steady client waits for an answer, and how long it pauses after a transaction. In runs with slow
/// conditions, these times and the two below are multiplied by the slowdown.
const STEADY_TIMEOUT: Duration = Duration::from_secs(2);
const STEADY_PAUSE: Duration = Duration::from_millis(300);

/// How long the overload lasts.
const OVERLOAD: Duration = Duration::from_secs(3);

/// Length of the window in which successful transactions are counted.
const WINDOW: Duration = Duration::from_secs(2);

/// A query with a result of a megabyte. Each row counts the rows of `ops` again, and all rows must get the same count.
const REPORT: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50) \
                      SELECT (SELECT count(*) FROM ops WHERE n.i > 0), hex(zeroblob(10000)) FROM n";

/// Runs the check. `slowdown` is the factor by which the run's conditions stretch timeouts.
pub async fn check(client: &mut Client, random: &mut Random, slowdown: u32, shared: &Shared) {
    let mut spread = |count: usize| -> Vec<Client> {
        let mut clients: Vec<_> = (0..count).map(|_| client.sibling()).collect();
        clients.iter_mut().for_each(|client| client.switch_to(random.below(client.servers() as u64) as usize));
        clients
    };
    let steady = spread(STEADY_CLIENTS);
    let burst = spread(BURST_CLIENTS);
    let readers = spread(2);
    let mut others = spread(1);
    let successes = Cell::new(0_u32);
    let is_over = Cell::new(false);
    let steady = steady.into_iter().map(async |mut client| {
        let own_node = client.server().to_string();
        while !is_over.get() {
            // A client that times out moves on to the next node. Through a distant follower, each transaction holds the
            // write lock for a round trip, so the rates before and after the overload could not be compared.
            client.switch_to_machine(&own_node);
            if transaction(&mut client, STEADY_TIMEOUT, Duration::ZERO).await {
                successes.set(successes.get() + 1);
            }
            sleep(STEADY_PAUSE * slowdown).await;
        }
    });
    let readers = readers.into_iter().zip(1..).map(async |(mut client, number)| {
        while !is_over.get() {
            report(&mut client, Duration::from_millis(10 * number), shared).await;
        }
    });
    let story = async {
        let count_window = async || {
            let before = successes.get();
            sleep(WINDOW * slowdown).await;
            successes.get() - before
        };
        let usual = count_window().await;
        let until = Instant::now() + OVERLOAD * slowdown;
        let burst = burst.into_iter().zip(0..).map(async |(mut client, number)| {
            while Instant::now() < until {
                transaction(&mut client, Duration::from_millis(200 + 30 * number), Duration::ZERO).await;
                sleep(Duration::from_millis(50)).await;
            }
        });
        futures::join!(transaction(&mut others[0], STEADY_TIMEOUT, OVERLOAD * slowdown), join_all(burst));
        let slow = format!("progress: {WAIT_MAX:?} after an overload, a window has under half of {usual} transactions");
        let recovered = wait_until(&slow, async || 2 * count_window().await >= usual).await;
        shared.history().check("progress: the rate recovers after an overload", recovered);
        let is_backed_up = async || backups::plain(&mut others[0], shared).await.is_ok();
        let backed_up = wait_until("progress: no backup beside readers that overlap", is_backed_up).await;
        shared.history().check("progress: a backup beside readers that overlap", backed_up);
        is_over.set(true);
    };
    futures::join!(join_all(steady), join_all(readers), story);
    shared.history().reached.note(Event::ProgressAfterOverload);
}

/// Runs a transaction that takes the write lock, and keeps sending statements for the time `length`. Returns whether
/// all its statements have succeeded.
async fn transaction(client: &mut Client, timeout: Duration, length: Duration) -> bool {
    let mut baton = Value::Null;
    let mut run = async |sql: &str| {
        let body = json!({"baton": baton, "requests": [{"type": "execute", "stmt": {"sql": sql}}]});
        let mut answer = client.post("/v3/pipeline", body.to_string(), timeout).await.ok()?.json()?;
        baton = answer.get_mut("baton")?.take();
        (answer["results"][0]["type"] == "ok").then_some(())
    };
    let mut has_succeeded = run("BEGIN").await.is_some() && run("DELETE FROM counter WHERE 0").await.is_some();
    let until = Instant::now() + length;
    while has_succeeded && Instant::now() < until {
        sleep(Duration::from_millis(100)).await;
        has_succeeded = run("SELECT 1").await.is_some();
    }
    run("ROLLBACK").await.is_some() && has_succeeded
}

/// Reads the result of [`REPORT`] slowly, with `pause` after each chunk of the response.
async fn report(client: &mut Client, pause: Duration, shared: &Shared) {
    let options = CallOptions::new(Duration::from_secs(20)).slow(pause);
    let answer = client.post("/db/query?level=none", json!([REPORT]).to_string(), options).await;
    match answer.ok().filter(|answer| answer.status == 200).and_then(|answer| answer.json()) {
        Some(answer) => {
            let result = &answer["results"][0];
            let rows = result["values"].as_array().map_or(&[][..], Vec::as_slice);
            if rows.iter().any(|row| row[0] != rows[0][0]) || result["error"].to_string().contains("can't be kept") {
                shared.history().record_violation(format!("reads: a report has lost its state: {}", result["error"]));
            }
        }
        None => sleep(STEADY_PAUSE).await,
    }
}
