//! Clients that write to all nodes, and remember what was acknowledged.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use harness::node::try_post;
use serde_json::json;
use ureq::Agent;

/// Each client begins with another node, and continues with the next one after a failure.
const WRITERS: usize = 4;

/// After this time without an answer, a client asks another node.
const TIMEOUT: Duration = Duration::from_secs(5);

const PAUSE: Duration = Duration::from_millis(5);

pub struct Writers {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared {
    /// Where the nodes take writes.
    urls: Vec<String>,
    is_over: AtomicBool,
    /// Each write holds this lock for reading.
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
        Self { threads: (0..WRITERS).map(writer).collect(), shared }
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
            // A thread that panicked has said why.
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
            let body = json!([["INSERT INTO written(writer, number) VALUES (?, ?)", writer, number]]).to_string();
            let gate = self.gate.read().unwrap();
            let answer = try_post(&agent, &self.urls[at % self.urls.len()], body.as_bytes());
            if answer.is_ok_and(|answer| answer.is_success()) {
                let mut written = self.written.lock().unwrap();
                written.acknowledged.push((writer, number));
                written.longest_gap = written.longest_gap.max(written.last.elapsed());
                written.last = Instant::now();
            } else {
                // The write may have happened, so its number isn't used again.
                at += 1;
            }
            drop(gate);
            thread::sleep(PAUSE);
        }
    }
}
