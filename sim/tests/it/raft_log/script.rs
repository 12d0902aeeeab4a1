//! A script of steps, and the node that plays it. Its lanes are stepped manually, so that jobs pile up in the queue as
//! they do under load.

use std::collections::VecDeque;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use parking_lot::Mutex;
use proptest::prelude::*;
use rqlite::raft::convert::log_id;
use rqlite::raft::log::{Log, Options};
use rqlite::raft::types::{Entry, LogId, Payload, TypeConfig, Vote};
use rqlite::world::World;
use rqlite::world::lanes::{Job, Jobs, Lanes};
use sim::random::Random;
use sim::world::disk::SimDisk;
use sim::world::entropy::SimEntropy;

use super::model::{Found, LogState, Model};

/// One step of a script.
#[derive(Clone, Debug)]
pub enum Step {
    /// Appends `count` entries with `bytes` bytes each, in a new term if `new_term` is set.
    Append {
        count: u64,
        bytes: usize,
        new_term: bool,
    },
    /// The lane runs all jobs in its queue.
    Lane,
    Vote,
    Committed,
    /// Removes up to `count` entries from the end.
    Truncate {
        count: u64,
    },
    /// Removes about `count` entries from the start, even if there are fewer.
    Purge {
        count: u64,
    },
}

pub fn steps() -> impl Strategy<Value = Vec<Step>> {
    let append = (1..6u64, prop::sample::select(vec![0usize, 20, 100, 700]), prop::bool::weighted(0.2));
    let step = prop_oneof![
        6 => append.prop_map(|(count, bytes, new_term)| Step::Append { count, bytes, new_term }),
        3 => Just(Step::Lane),
        2 => Just(Step::Vote),
        2 => Just(Step::Committed),
        2 => (0..9u64).prop_map(|count| Step::Truncate { count }),
        2 => (0..12u64).prop_map(|count| Step::Purge { count }),
    ];
    prop::collection::vec(step, 3..14)
}

/// Lanes that share one queue, and are stepped manually.
#[derive(Clone, Default)]
struct ManualLanes(Arc<Mutex<VecDeque<Job>>>);

impl Lanes for ManualLanes {
    fn start(&self, _name: &str) -> Arc<dyn Jobs> {
        Arc::new(self.clone())
    }
}

impl Jobs for ManualLanes {
    fn submit(&self, job: Job) {
        self.0.lock().push_back(job);
    }
}

impl ManualLanes {
    /// Runs the next job. Returns false if there is none.
    fn run_next_job(&self) -> bool {
        let job = self.0.lock().pop_front();
        job.map(|job| job()).is_some()
    }

    /// Runs jobs until `future` is ready.
    fn wait<F: Future>(&self, future: F) -> F::Output {
        let mut future = pin!(future);
        let mut context = Context::from_waker(Waker::noop());
        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
                return output;
            }
            assert!(self.run_next_job(), "the log waits, but no job is queued");
        }
    }
}

type Flushed = <TypeConfig as openraft::RaftTypeConfig>::AsyncRuntime;
type Receiver =
    <<Flushed as openraft::AsyncRuntime>::Oneshot as openraft::async_runtime::Oneshot>::Receiver<std::io::Result<()>>;

/// One process of the node.
pub struct Run {
    lanes: ManualLanes,
    /// `None` if it could not start because its disk failed.
    log: Option<Log>,
    fatal: Arc<Mutex<Option<String>>>,
    /// Appends that are not acknowledged yet, each with the number of states that the model had when the append was
    /// requested.
    waiting: Vec<(usize, Receiver)>,
}

impl Run {
    /// Starts the node. Panics if the log reports damage: a failing disk must not lead to that.
    pub fn new(disk: &SimDisk, options: &Options) -> Self {
        let lanes = ManualLanes::default();
        let entropy = Arc::new(SimEntropy::new(Random::new(disk.changes())));
        let world = World {
            disk: Arc::new(disk.clone()),
            lanes: Arc::new(lanes.clone()),
            entropy,
            ..crate::harness::real_world()
        };
        let fatal = Arc::new(Mutex::new(None));
        let reported = fatal.clone();
        let log = Log::open(&world, Path::new("/raft"), options.clone(), move |why| {
            assert!(reported.lock().replace(why).is_none(), "the log reported a second fatal error");
        });
        let log = match log {
            Ok(log) => Some(log),
            Err(error @ rqlite::raft::log::Error::Io { .. }) => {
                *fatal.lock() = Some(error.to_string());
                None
            }
            Err(error) => panic!("{error}"),
        };
        Self { lanes, log, fatal, waiting: Vec::new() }
    }

    /// Why the log stopped, if it did.
    pub fn fatal(&self) -> Option<String> {
        self.fatal.lock().clone()
    }

    /// Plays the script until it ends or the log stops.
    pub fn play(&mut self, script: &[Step], model: &mut Model) {
        for step in script {
            let Some(mut log) = self.log.clone() else { return };
            self.step(&mut log, step, model);
            self.collect(model);
            if self.fatal().is_some() {
                let vote = Vote::new(u64::MAX, "late".into());
                assert!(self.lanes.wait(log.save_vote(&vote)).is_err(), "the log saved a vote after a failure");
                return;
            }
            let want: Vec<Entry> =
                model.now().entries[model.now().first() as usize..].iter().flatten().cloned().collect();
            match self.lanes.wait(log.try_get_log_entries(..)) {
                Ok(got) => assert_eq!(got, want, "a reader doesn't see the model's entries"),
                Err(_) => assert!(self.fatal().is_some()),
            }
        }
    }

    fn step(&mut self, log: &mut Log, step: &Step, model: &mut Model) {
        let now = model.now().clone();
        match step {
            Step::Append { count, bytes, new_term } => {
                let term = now.term() + u64::from(*new_term);
                let entries: Vec<Entry> =
                    (0..*count).map(|at| entry(term, now.next() + at, *bytes, model.len() as u64)).collect();
                for entry in &entries {
                    model.step(|state| state.entries.push(Some(entry.clone())));
                }
                let (sender, receiver) = TypeConfig::oneshot();
                self.waiting.push((model.len(), receiver));
                // An error here means that the log has stopped: nothing was acknowledged.
                let _ = self.lanes.wait(log.append(entries, IOFlushed::signal(sender)));
            }
            Step::Lane => while self.lanes.run_next_job() {},
            Step::Vote => {
                let term = now.vote.as_ref().map_or(0, |vote| vote.leader_id.term) + 1;
                let vote = Vote::new(term, "n".into());
                model.step(|state| state.vote = Some(vote.clone()));
                let done = self.lanes.wait(log.save_vote(&vote));
                self.acknowledged(done, model);
            }
            Step::Committed => {
                if now.first() < now.next() && now.last() > now.committed {
                    model.step(|state| state.committed = now.last());
                    let _ = self.lanes.wait(log.save_committed(now.last()));
                    log.write_commit_index();
                }
            }
            Step::Truncate { count } => {
                // Committed entries are never truncated. After a restart the saved commit index can lie beyond the end.
                let committed = now.committed.map_or(0, |committed| committed.index + 1).min(now.next());
                let keep = now.next().saturating_sub(*count).max(now.first()).max(committed);
                let after = if keep == now.first() { now.purged } else { Some(now.log_id(keep - 1)) };
                model.step(|state| state.entries.truncate(keep as usize));
                let done = self.lanes.wait(log.truncate_after(after));
                self.acknowledged(done, model);
            }
            Step::Purge { count } => {
                let upto = now.first() + count;
                let upto = if upto < now.next() { now.log_id(upto) } else { log_id(now.term(), upto) };
                model.step(|state| purge(state, upto));
                let done = self.lanes.wait(log.purge_durably(upto));
                self.acknowledged(done, model);
            }
        }
    }

    /// Notes that a step is durable, unless it failed. The lane answers in order, so everything before it is durable
    /// too.
    fn acknowledged(&mut self, done: std::io::Result<()>, model: &mut Model) {
        if done.is_ok() {
            self.collect(model);
            assert!(self.waiting.is_empty(), "an append before this step was not reported");
            model.acknowledge();
        }
    }

    /// Notes which appends were reported as durable.
    fn collect(&mut self, model: &mut Model) {
        let mut context = Context::from_waker(Waker::noop());
        let mut acknowledged = None;
        self.waiting.retain_mut(|(len, receiver)| match std::pin::Pin::new(receiver).poll(&mut context) {
            Poll::Pending => true,
            Poll::Ready(Ok(Ok(()))) => {
                acknowledged = Some(*len);
                false
            }
            Poll::Ready(_) => false,
        });
        if let Some(acknowledged) = acknowledged {
            model.acknowledge_up_to(acknowledged);
            for (len, _) in &mut self.waiting {
                *len -= acknowledged - 1;
            }
        }
    }

    /// Runs all jobs in the queue.
    pub fn drain(&mut self, model: &mut Model) {
        while self.lanes.run_next_job() {}
        self.collect(model);
    }

    /// Runs all jobs in the queue, and checks that all appends were reported.
    pub fn settle(&mut self, model: &mut Model) {
        self.drain(model);
        assert!(self.waiting.is_empty(), "an append was never reported");
    }

    /// Checks that the content of the log is one of the model's states.
    pub fn found_in(&mut self, model: &mut Model) {
        let mut log = self.log.clone().expect("the disk works again");
        let lanes = self.lanes.clone();
        let state = lanes.wait(log.get_log_state()).unwrap();
        let found = Found {
            entries: lanes.wait(log.try_get_log_entries(..)).unwrap(),
            vote: lanes.wait(log.read_vote()).unwrap(),
            purged: state.last_purged_log_id,
            last: state.last_log_id,
            committed: log.saved_committed(),
        };
        model.restart(&found);
    }

    /// Ends the process. Jobs that are still queued never run.
    pub fn end(&mut self) {
        self.lanes.0.lock().clear();
        self.log = None;
    }
}

fn purge(state: &mut LogState, upto: LogId) {
    state.purged = Some(upto);
    state.purges.push(upto);
    while state.next() <= upto.index {
        state.entries.push(None);
    }
}

/// An entry whose payload holds `salt`, so that all entries that were ever proposed differ.
fn entry(term: u64, index: u64, bytes: usize, salt: u64) -> Entry {
    let payload = match bytes {
        0 => EntryPayload::Blank,
        _ => EntryPayload::Normal(Payload(Bytes::from(format!("{salt:>bytes$}")))),
    };
    Entry { log_id: log_id(term, index), payload }
}
