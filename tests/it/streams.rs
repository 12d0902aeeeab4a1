//! A Hrana stream must behave like a connection to SQLite. Random requests on several streams are sent both to a node
//! and to real SQLite connections to a file in WAL mode. Both sides must give the same answers and the same error
//! codes, and have the same content at the end.
//!
//! ```text
//! workload ─► request ─┬─► client ─► node ───────────────┬─► equal?
//!                      └─► model ─► connection ─► file ──┘
//! ```
//!
//! One thread drives all streams, and no stream waits for a lock. A seed therefore always gives the same run, and the
//! locking behaviour is compared too. [`model`] lists the intended differences.
//!
//! `SEEDS=0..500 cargo test --workspace --test it -- streams::` tries more seeds.

mod client;
mod connection;
mod model;
mod request;
mod workload;

use std::fmt::Write;
use std::ops::Range;
use std::{env, fs};

use harness::node::Node;

use crate::dumps::{file_of, load};
use client::Client;
use connection::Connection;
use model::Model;
use request::{Form, Request, Statement};
use workload::{Situation, Workload};

const STREAMS: usize = 3;
const REQUESTS_PER_SEED: usize = 250;

fn seeds() -> Range<u64> {
    let Ok(seeds) = env::var("SEEDS") else { return 0..5 };
    let (first, end) = seeds.split_once("..").expect("SEEDS is a range such as 0..100");
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn streams_answer_like_connections_to_sqlite() {
    let node = Node::started(&["-fk", "-write-lock-idle-timeout", "1h", "-write-lock-timeout", "1h"]);
    let mut failed = Vec::new();
    for seed in seeds() {
        if let Err(history) = run(&node, seed) {
            println!("seed {seed}:\n{history}");
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "the node and SQLite differ with the seeds {failed:?}");
}

/// Runs one seed. The error lists the requests up to the first one whose answers differ.
fn run(node: &Node, seed: u64) -> Result<(), String> {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("model.sqlite");
    let mut workload = Workload::new(seed);
    connection::create(&file, &workload.setup());
    load(node, &fs::read(&file).unwrap());

    let streams = (0..STREAMS).map(|_| (Client::new(node), Model::new(&file))).collect();
    let mut comparison = Comparison { node, streams, history: String::new() };
    let compared = comparison.run(&mut workload);
    // Close all streams, because an open transaction would keep its lock during the next seed.
    for (client, _) in &mut comparison.streams {
        client.send(&Request { closes: true, ..Request::new(Form::Pipeline, Vec::new()) });
    }
    drop(comparison);
    compared?;

    let copy = directory.path().join("node.sqlite");
    fs::write(&copy, file_of(node)).unwrap();
    let want = Connection::open(&file).content();
    let got = Connection::open(&copy).content();
    match want.iter().zip(&got).find(|(want, got)| want != got) {
        Some((want, got)) => Err(format!("  ! the content differs:\n  ! SQLite {want:?}\n  !   node {got:?}")),
        None => Ok(()),
    }
}

struct Comparison<'a> {
    node: &'a Node,
    streams: Vec<(Client, Model)>,
    history: String,
}

impl Comparison<'_> {
    fn run(&mut self, workload: &mut Workload) -> Result<(), String> {
        let mut stream = 0;
        for _ in 0..REQUESTS_PER_SEED {
            if workload.random.percent(2) {
                self.checkpoint();
            }
            // A stream can do little while another stream has the write lock, so switch to another stream sooner in
            // that case.
            if workload.random.percent(if self.situation(stream).is_locked_out { 70 } else { 35 }) {
                stream = workload.random.below(STREAMS as u32) as usize;
            }
            let request = workload.request(self.situation(stream));
            self.compare(stream, &request)?;
            if self.streams[stream].1.has_failed_before_reading() {
                // After a statement has failed, the server doesn't let the transaction see a later schema with which
                // that statement would succeed. SQLite does, because the transaction has no snapshot yet. This read
                // gives both sides the same snapshot.
                self.compare(stream, &Request::new(Form::Pipeline, vec![Statement::new("SELECT count(*) FROM late")]))?;
            }
        }
        for stream in 0..STREAMS {
            self.compare(
                stream,
                &Request { closes: true, ..Request::new(Form::Pipeline, vec![Statement::new("COMMIT")]) },
            )?;
        }
        // These queries compare what the final comparison of the rows doesn't: rowids, and the results of searches.
        self.compare(0, &Request::new(Form::Pipeline, workload.all_queries()))
    }

    fn checkpoint(&mut self) {
        let answer = self.node.post("/snapshot", "");
        writeln!(self.history, "checkpoint: {} {}", answer.status, answer.text().trim()).unwrap();
    }

    fn situation(&self, stream: usize) -> Situation {
        let own = self.streams[stream].1.connection();
        Situation {
            is_autocommit: self.streams[stream].1.is_autocommit(),
            has_lock: own.has_lock(),
            is_locked_out: !own.has_lock() && self.streams.iter().any(|(_, model)| model.connection().has_lock()),
            is_query_only: own.pragma("query_only"),
            is_alone: true,
        }
    }

    fn compare(&mut self, stream: usize, request: &Request) -> Result<(), String> {
        let (client, model) = &mut self.streams[stream];
        let want = model.answer(request);
        let got = client.send(request);
        writeln!(self.history, "stream {stream}: {:?}{}", request.form, if request.closes { ", close" } else { "" })
            .unwrap();
        for (at, statement) in request.statements.iter().enumerate() {
            let [want, got] = [&want, &got].map(|response| response.answers.get(at).cloned().flatten());
            writeln!(self.history, "    {statement} => {:.150}", request::summary(&want)).unwrap();
            if want != got {
                writeln!(self.history, "  ! SQLite {want:?}\n  !   node {got:?}").unwrap();
            }
        }
        if want.is_autocommit != got.is_autocommit {
            writeln!(self.history, "  ! autocommit: SQLite {}, node {}", want.is_autocommit, got.is_autocommit)
                .unwrap();
        }
        if want == got { Ok(()) } else { Err(format!("{}  ! messages {:?}", self.history, client.messages)) }
    }
}
