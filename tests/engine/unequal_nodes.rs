//! Applies one log of random statements to nodes that differ in every way that is allowed: stack size, page cache,
//! batches, checkpoints, restarts, and what their connections have done before. After each entry, all nodes must have
//! given the same answer and have the same content.
//!
//! To try more random logs: `cargo xtask test --test engine unequal -- --ignored`.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use generator::random_sql::{Random, SCHEMA};
use harness::length::rounds;
use rqlite::db::command::{Command, LoadContent};
use rqlite::db::execute::Executed;
use rqlite::raft::attestation::Digest;
use rqlite::raft::machine::Response;
use rqlite::world::{Chaos, Look, os, stack};

use crate::node::{Node, TIME_MS, command, content, with_reads, without_counters};

/// What happens next to all nodes.
#[derive(Clone, Debug)]
enum Step {
    /// Requests that arrive together. Each node decides whether it applies them together, too.
    Apply(Vec<Command>),
    /// A load of this SQL text.
    Load(String),
}

/// How a node differs from the others.
#[derive(Clone, Copy)]
struct Kind {
    stack: usize,
    /// Pages of its page cache.
    cache: i32,
    /// Percentage of steps before which the node restarts.
    restarts: u32,
    /// Percentage of steps in which the node applies the requests together.
    together: u32,
}

const KINDS: [Kind; 4] = [
    Kind { stack: stack::BYTES, cache: 2_000, restarts: 0, together: 0 },
    Kind { stack: stack::BYTES, cache: 5, restarts: 10, together: 100 },
    Kind { stack: 8 * stack::BYTES, cache: 100, restarts: 50, together: 50 },
    Kind { stack: 2 * stack::BYTES, cache: 2_000, restarts: 3, together: 70 },
];

/// Sets the size of a node's page cache, and records a checksum of the node's content after most entries. Some entries
/// are skipped, because reading the content makes SQLite load the schema, which itself changes the connection's state.
struct Observer {
    number: u64,
    cache: i32,
    seen: Arc<Mutex<BTreeMap<u64, u64>>>,
}

impl Chaos for Observer {
    fn should_inject(&self, _: &'static str) -> bool {
        self.number % 2 == 1
    }

    fn applied(&self, look: &Look<'_>) {
        look.connection.query_row(&format!("PRAGMA cache_size={}", self.cache), [], |_| Ok(())).unwrap_or_default();
        if look.index % KINDS.len() as u64 == self.number {
            return;
        }
        let mut hasher = DefaultHasher::new();
        content(look.connection).hash(&mut hasher);
        // An entry can be applied several times, if its shared transaction is rolled back or the node restarts. The
        // last checksum counts.
        self.seen.lock().unwrap().insert(look.index, hasher.finish());
    }
}

/// What a node has answered in each step, and its content after each observed entry.
struct Outcome {
    answers: Vec<Vec<String>>,
    seen: BTreeMap<u64, u64>,
    digest: Digest,
    file: Vec<u8>,
}

/// Applies all steps on one node.
fn run(number: usize, seed: u64, steps: &[Step]) -> Outcome {
    stack::begin();
    let Kind { cache, restarts, together, .. } = KINDS[number];
    let seen = Arc::new(Mutex::new(BTreeMap::new()));
    let mut world = os::world();
    world.chaos = Arc::new(Observer { number: number as u64, cache, seen: seen.clone() });
    let mut node = Node::in_world(world);
    let mut random = Random::new(seed * 1_000 + number as u64);
    node.begin_digest();
    let show = |executed: Executed| format!("{:?}", without_counters(executed));
    let mut answers = Vec::new();
    for step in steps {
        if random.percent(restarts) {
            if random.percent(50) {
                node.checkpoint();
            }
            node.restart();
        }
        answers.push(match step {
            Step::Apply(commands) if random.percent(together) => {
                node.apply_together(commands.clone()).into_iter().map(show).collect()
            }
            Step::Apply(commands) => commands.iter().map(|command| show(node.apply(command.clone()))).collect(),
            Step::Load(text) => match node.try_load(text.clone().into(), LoadContent::Sql, None).unwrap() {
                Response::Executed(executed) => vec![show(forget_times(executed))],
                response => vec![format!("{response:?}")],
            },
        });
    }
    let digest = node.digest();
    let file = node.file();
    let seen = seen.lock().unwrap().clone();
    Outcome { answers, seen, digest, file }
}

fn forget_times(executed: Executed) -> Executed {
    crate::node::executed(Response::Executed(executed))
}

/// Runs `count` random steps on all nodes, and compares them.
#[track_caller]
fn compare(seed: u64, count: usize) {
    let mut random = Random::new(seed);
    let mut steps = vec![Step::Apply(SCHEMA.iter().map(|sql| command(&[sql], false)).collect())];
    let views = random.views();
    steps.push(Step::Apply(vec![command(&views.iter().map(String::as_str).collect::<Vec<_>>(), false)]));
    steps.extend((0..count).map(|n| random_step(&mut random, n)));
    let nodes: Vec<Outcome> = std::thread::scope(|scope| {
        let start = |number: usize| {
            let thread = std::thread::Builder::new().stack_size(KINDS[number].stack);
            let steps = &steps;
            thread.spawn_scoped(scope, move || run(number, seed, steps)).unwrap()
        };
        let threads: Vec<_> = (0..KINDS.len()).map(start).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    for (number, node) in nodes.iter().enumerate().skip(1) {
        for (n, step) in steps.iter().enumerate() {
            assert_eq!(node.answers[n], nodes[0].answers[n], "seed {seed}: node {number} answered {step:.2000?}");
        }
    }
    let mut known = BTreeMap::new();
    for (number, node) in nodes.iter().enumerate() {
        for (index, checksum) in &node.seen {
            let (first, other) = known.entry(index).or_insert((checksum, number));
            assert_eq!(*first, checksum, "seed {seed}: the content of nodes {other} and {number} at entry {index}");
        }
        assert!(node.file == nodes[0].file, "seed {seed}: the database file of node {number}");
        assert_eq!(node.digest, nodes[0].digest, "seed {seed}: the digest of node {number}");
    }
}

#[test]
fn unequal_nodes_compute_the_same() {
    crate::node::initialize();
    // The content grows with each step, and so does the time that a step takes. Two short logs are therefore faster
    // than one log of twice the length.
    for seed in [1, 100] {
        compare(seed, 25);
    }
}

/// Each round has about 500 statements.
#[test]
#[ignore = "takes TEST_SECONDS, or five minutes: `cargo xtask ci unequal-machines` runs it"]
fn unequal_nodes_compute_the_same_for_long() {
    crate::node::initialize();
    for seed in rounds(100, 2, Duration::from_secs(300)) {
        compare(seed, 100);
    }
}

fn random_step(random: &mut Random, n: usize) -> Step {
    if random.percent(5) {
        return Step::Load(random.text(n));
    }
    let count = 1 + random.below(6) as usize;
    Step::Apply((0..count).map(|m| random_request(random, 10 * n + m)).collect())
}

fn random_request(random: &mut Random, n: usize) -> Command {
    let count = if random.percent(60) { 1 } else { 1 + random.below(6) };
    let sqls: Vec<_> = (0..count).map(|_| random.statement()).collect();
    let sqls: Vec<_> = sqls.iter().map(String::as_str).collect();
    let seed = (n as u64).to_le_bytes().repeat(4).into();
    let command = Command { time_ms: TIME_MS + 86_461_001 * n as u64, seed, ..command(&sqls, random.percent(25)) };
    if random.percent(30) { with_reads(command) } else { command }
}
