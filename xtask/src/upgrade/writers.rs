//! Clients that write to all nodes, and remember what was acknowledged.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use harness::node::try_post;
use serde_json::{Value, json};
use ureq::Agent;

/// How each client writes. The clients begin at different nodes, and each moves on to the next node after a failure.
const WRITERS: [Form; 6] = [Form::Execute, Form::Execute, Form::Execute, Form::Execute, Form::Steps, Form::Whole];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Execute,
    /// A transaction over Hrana, with a request for each statement.
    Steps,
    /// The same transaction, sent whole in one request.
    Whole,
}

/// After this time without an answer, a client asks another node.
const TIMEOUT: Duration = Duration::from_secs(5);

const PAUSE: Duration = Duration::from_millis(5);

pub struct Writers {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared {
    /// The nodes' URLs, without a path.
    urls: Vec<String>,
    is_over: AtomicBool,
    /// Each write holds this lock for reading, so `Writers::pause` stops all writes by taking it for writing.
    gate: RwLock<()>,
    written: Mutex<Written>,
}

struct Written {
    /// Writer and number of each acknowledged write.
    acknowledged: Vec<(usize, u64)>,
    last: Instant,
    longest_gap: Duration,
}

impl Writers {
    pub fn start(urls: Vec<String>) -> Self {
        let written = Written { acknowledged: Vec::new(), last: Instant::now(), longest_gap: Duration::ZERO };
        let shared = Shared { urls, is_over: false.into(), gate: RwLock::default(), written: Mutex::new(written) };
        let shared = Arc::new(shared);
        let writer = |writer| {
            let shared = shared.clone();
            thread::spawn(move || shared.write(writer))
        };
        Self { threads: (0..WRITERS.len()).map(writer).collect(), shared }
    }

    /// Runs `action` while nothing is written.
    pub fn pause<T>(&self, action: impl FnOnce() -> T) -> T {
        let _gate = self.shared.gate.write().unwrap();
        let result = action();
        self.shared.written.lock().unwrap().last = Instant::now();
        result
    }

    /// Number of acknowledged writes.
    pub fn count(&self) -> usize {
        self.shared.written.lock().unwrap().acknowledged.len()
    }

    /// Returns the longest time without an acknowledged write since the last call.
    pub fn take_longest_gap(&self) -> Duration {
        let mut written = self.shared.written.lock().unwrap();
        let unfinished = written.last.elapsed();
        std::mem::take(&mut written.longest_gap).max(unfinished)
    }

    /// Returns everything that was acknowledged so far.
    pub fn acknowledged(&self) -> Vec<(usize, u64)> {
        self.shared.written.lock().unwrap().acknowledged.clone()
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A thread that panicked has already printed its message.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn write(&self, writer: usize) {
        let agent: Agent =
            Agent::config_builder().http_status_as_error(false).timeout_global(Some(TIMEOUT)).build().into();
        let mut at = writer;
        for number in 0.. {
            if self.is_over.load(Ordering::Relaxed) {
                return;
            }
            let gate = self.gate.read().unwrap();
            if insert(&agent, &self.urls[at % self.urls.len()], writer, number) {
                let mut written = self.written.lock().unwrap();
                written.acknowledged.push((writer, number));
                written.longest_gap = written.longest_gap.max(written.last.elapsed());
                written.last = Instant::now();
            } else {
                // Try the next node. The failed write may still have been applied, so its number isn't used again.
                at += 1;
            }
            drop(gate);
            thread::sleep(PAUSE);
        }
    }
}

/// Inserts a row. Returns whether that was acknowledged.
fn insert(agent: &Agent, url: &str, writer: usize, number: u64) -> bool {
    let post = |path: &str, body: Value| try_post(agent, &format!("{url}{path}"), body.to_string().as_bytes()).ok();
    if WRITERS[writer] == Form::Execute {
        let body = json!([["INSERT INTO written(writer, number) VALUES (?, ?)", writer, number]]);
        return post("/db/execute", body).is_some_and(|answer| answer.is_success());
    }
    let insert = format!("INSERT INTO written(writer, number) VALUES ({writer}, {number})");
    let steps = ["BEGIN IMMEDIATE", "SELECT count(*) FROM written", &insert, "COMMIT"].map(String::from);
    let texts = if WRITERS[writer] == Form::Whole { vec![steps.join(";")] } else { steps.into() };
    let send = |baton: Value, sql: String| {
        let answer = post("/v3/pipeline", json!({"baton": baton, "requests": [{"type": "sequence", "sql": sql}]}))?;
        let mut answer = (answer.status == 200).then(|| answer.json())?;
        (answer["results"][0]["type"] == "ok").then(|| answer["baton"].take())
    };
    texts.into_iter().try_fold(Value::Null, send).is_some()
}
