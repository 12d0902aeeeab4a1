//! Clients run transactions of random reads and writes through all nodes, while nodes are cut off, hand over leadership
//! and make checkpoints. Then an order must explain all answers that the clients got.
//!
//! `SEEDS=0..300 cargo xtask test transactions_are_strictly` tries more seeds than usual. `SEEDS=7..8` runs one of them.

mod order;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use sim::clients::http::Client;
use sim::random::Random;
use sim::world::clock;
use tokio::time::sleep;

use crate::harness::for_each_seed;
use crate::small_cluster::{self, NODES, execute, retry_get};
use order::Transaction;

/// Number of rows that the transactions share.
const REGISTERS: u64 = 4;

/// Transactions that each client has open at the same time, and how many it runs.
const OPEN: usize = 2;
const COUNT: usize = 60;

/// The nodes make checkpoints all the time.
const FLAGS: &[&str] = &["-raft-snap", "20", "-raft-snap-int", "200ms"];

#[test]
fn transactions_are_strictly_serializable() {
    for_each_seed("1..7", |seed| {
        let ended = Rc::new(Cell::new(false));
        let has_ended = ended.clone();
        small_cluster::run_here(seed, &NODES, FLAGS, async move |nodes, _| {
            run(seed, nodes).await;
            ended.set(true);
        });
        assert!(has_ended.get(), "the run took too long");
    });
}

async fn run(seed: u64, mut nodes: [Client; 3]) {
    let create = r#"["CREATE TABLE IF NOT EXISTS register(id INTEGER PRIMARY KEY, v INTEGER)"]"#;
    execute(&mut nodes[0], create).await;
    for node in &mut nodes {
        retry_get(node, "/readyz").await;
    }
    let (done, next, is_over) = (RefCell::new(Vec::new()), Cell::new(0), Cell::new(false));
    let clients = nodes.into_iter().zip(1..).map(|(node, number)| Runner {
        client: node,
        random: Random::new(seed * 10 + number),
        next: &next,
        done: &done,
    });
    let mut clients: Vec<_> = clients.collect();
    let committed = || done.borrow().iter().filter(|one: &&Transaction| !one.writes.is_empty()).count();
    let clients = async {
        // While nobody leads, clients use up their transactions in no time.
        for _ in 0..3 {
            join_all(clients.iter_mut().map(|client| client.run())).await;
            if committed() > COUNT / 4 {
                break;
            }
        }
        is_over.set(true);
    };
    tokio::join!(clients, disturb(Random::new(seed), &is_over));
    let committed = committed();
    let done = done.take();
    println!("{committed} of {} transactions have written", done.len());
    assert!(committed > COUNT / 4, "hardly any transaction was committed");
    match order::check(&done) {
        Ok(is_complete) => println!("checked{}", if is_complete { "" } else { " in part" }),
        Err(violation) => panic!("{violation}"),
    }
}

/// Cuts off one node after the other.
async fn disturb(mut random: Random, is_over: &Cell<bool>) {
    while !is_over.get() {
        sleep(Duration::from_millis(500 + random.below(3000))).await;
        let node = NODES[random.below(3) as usize];
        let others = || NODES.iter().filter(|other| **other != node);
        others().for_each(|other| turmoil::partition(node, *other));
        sleep(Duration::from_millis(random.below(2500))).await;
        others().for_each(|other| turmoil::repair(node, *other));
    }
}

/// A client that calls one node.
struct Runner<'a> {
    client: Client,
    random: Random,
    /// The next value that nobody has written yet.
    next: &'a Cell<u64>,
    done: &'a RefCell<Vec<Transaction>>,
}

/// A transaction under way.
struct Open {
    baton: Value,
    /// Number of statements before the end.
    left: u64,
    record: Transaction,
}

/// How a request of a transaction has ended.
enum Outcome {
    Rows(Vec<Vec<Value>>),
    /// The transaction is over, and has written nothing.
    Lost,
    Unknown,
}

impl Runner<'_> {
    async fn run(&mut self) {
        let (mut open, mut begun) = (Vec::new(), 0);
        while begun < COUNT || !open.is_empty() {
            if open.len() < OPEN && begun < COUNT {
                begun += 1;
                open.extend(self.begin().await);
                continue;
            }
            let at = self.random.below(open.len() as u64) as usize;
            let one = open.swap_remove(at);
            open.extend(self.go_on(one).await);
            if self.random.chance(1, 50) {
                sleep(Duration::from_millis(self.random.below(1500))).await;
            }
        }
    }

    async fn begin(&mut self) -> Option<Open> {
        let (began, ended) = (clock::elapsed(), None);
        let record = Transaction { began, ended, reads: BTreeMap::new(), writes: BTreeMap::new() };
        let mut open = Open { baton: Value::Null, left: 1 + self.random.below(5), record };
        matches!(self.call(&mut open, "BEGIN").await, Outcome::Rows(_)).then_some(open)
    }

    /// Runs the next statement of a transaction. Returns the transaction if it isn't over.
    async fn go_on(&mut self, mut open: Open) -> Option<Open> {
        if open.left == 0 {
            return self.end(open).await;
        }
        open.left -= 1;
        let id = self.random.below(REGISTERS);
        let outcome = match self.random.below(5) {
            // Missing rows count as reads too.
            0 => {
                let outcome = self.call(&mut open, "SELECT id, v FROM register ORDER BY id").await;
                if let Outcome::Rows(rows) = &outcome {
                    let found: BTreeMap<u64, u64> = rows.iter().map(|row| (number(&row[0]), number(&row[1]))).collect();
                    (0..REGISTERS).for_each(|id| see(&mut open.record, id, found.get(&id).copied()));
                }
                outcome
            }
            1 | 2 => {
                let outcome = self.call(&mut open, &format!("SELECT v FROM register WHERE id = {id}")).await;
                if let Outcome::Rows(rows) = &outcome {
                    see(&mut open.record, id, rows.first().map(|row| number(&row[0])));
                }
                outcome
            }
            _ => {
                let value = self.next.get() + 1;
                self.next.set(value);
                let outcome =
                    self.call(&mut open, &format!("INSERT OR REPLACE INTO register VALUES ({id}, {value})")).await;
                if let Outcome::Rows(_) = outcome {
                    open.record.writes.insert(id, value);
                }
                outcome
            }
        };
        match outcome {
            Outcome::Rows(_) => Some(open),
            Outcome::Lost | Outcome::Unknown => {
                self.note_reads(open.record);
                None
            }
        }
    }

    async fn end(&mut self, mut open: Open) -> Option<Open> {
        if self.random.chance(1, 8) {
            self.call(&mut open, "ROLLBACK").await;
            self.note_reads(open.record);
            return None;
        }
        // Without an answer, the same request finds out what has happened, whoever leads now.
        let (baton, mut outcome) = (open.baton.clone(), Outcome::Unknown);
        for _ in 0..4 {
            open.baton.clone_from(&baton);
            outcome = self.call(&mut open, "COMMIT").await;
            if !matches!(outcome, Outcome::Unknown) {
                break;
            }
        }
        match outcome {
            Outcome::Rows(_) => {
                let ended = Some(clock::elapsed());
                self.done.borrow_mut().push(Transaction { ended, ..open.record });
            }
            Outcome::Lost => self.note_reads(open.record),
            Outcome::Unknown if open.record.writes.is_empty() => self.note_reads(open.record),
            Outcome::Unknown => self.done.borrow_mut().push(open.record),
        }
        None
    }

    /// What a transaction has read must be right even if it isn't committed: a client may have acted on it.
    fn note_reads(&self, record: Transaction) {
        let ended = Some(clock::elapsed());
        self.done.borrow_mut().push(Transaction { ended, writes: BTreeMap::new(), ..record });
    }

    async fn call(&mut self, open: &mut Open, sql: &str) -> Outcome {
        let requests = json!([{"type": "execute", "stmt": {"sql": sql}}]);
        let body = json!({"baton": open.baton, "requests": requests}).to_string();
        let Ok(answer) = self.client.post("/v3/pipeline", body, Duration::from_secs(6)).await else {
            return Outcome::Unknown;
        };
        let Some(mut answer) = answer.json().filter(|_| answer.status == 200) else { return Outcome::Unknown };
        open.baton = answer["baton"].take();
        let result = &answer["results"][0];
        if result["type"] == "ok" {
            let rows = result["response"]["result"]["rows"].as_array().expect("a result has rows");
            let values = |row: &Value| {
                row.as_array().expect("a row is an array").iter().map(|one| one["value"].clone()).collect()
            };
            return Outcome::Rows(rows.iter().map(values).collect());
        }
        match result["error"]["code"].as_str() {
            Some("OUTCOME_UNKNOWN") => Outcome::Unknown,
            Some("SQLITE_BUSY") => Outcome::Lost,
            other => panic!("{sql}: {other:?}: {result}"),
        }
    }
}

fn number(value: &Value) -> u64 {
    value.as_str().and_then(|text| text.parse().ok()).expect("an integer is a text")
}

/// Notes what a transaction has seen in a register, if it hasn't written there itself.
fn see(record: &mut Transaction, id: u64, value: Option<u64>) {
    match record.writes.get(&id) {
        Some(written) => assert_eq!(value, Some(*written), "a transaction sees its own writes"),
        None => {
            let before = *record.reads.entry(id).or_insert(value);
            assert_eq!(before, value, "a transaction reads the same again");
        }
    }
}
