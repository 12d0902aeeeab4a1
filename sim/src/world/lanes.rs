//! Simulated lanes. A lane is a serial executor for blocking jobs, and here each lane is a tokio task. For each job,
//! the task first sleeps for the job's *service time*, and then runs the job inline.
//!
//! Fault model: service times are random, so that the jobs of different lanes interleave differently in each run. A
//! slow disk (`SimDisk::set_slowness`) delays every job. A crash loses the jobs that are still waiting. A
//! [`PanicTrigger`] makes a job panic.
//!
//! A job that may wait for the network can't run inline, so it runs on a [`worker`] instead.
//!
//! If fsyncs take time (`SimDisk::set_sync_time`), the jobs of Raft's log run on a worker too, and are suspended in
//! each fsync for that time. An entry or a vote is therefore acknowledged exactly as late as on a real disk. Other jobs
//! can't be suspended in the middle, because they may hold locks that the node's tasks need. Their lane instead pauses
//! after the job, for as long as the job's fsyncs would have taken.

pub(super) mod worker;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rqlite::world::lanes::{Job, Jobs, Lanes};
use tokio::sync::{mpsc, oneshot};

use super::disk::SimDisk;
use crate::random::Random;
use worker::Worker;

/// The lane that writes Raft's log.
const LOG: &str = "raft-log";

thread_local! {
    static IS_ON_LANE: Cell<bool> = const { Cell::new(false) };
}

/// Whether the caller is a job of a lane, and not a task.
pub(super) fn is_on_lane() -> bool {
    IS_ON_LANE.get()
}

/// Starts the lanes of a node.
pub struct SimLanes {
    random: Mutex<Random>,
    disk: SimDisk,
    longest_ms: u64,
    may_wait: bool,
    panic: Arc<PanicTrigger>,
}

struct Task(mpsc::UnboundedSender<Job>, Arc<PanicTrigger>);

/// Makes one job of a node panic. Only jobs whose panics are contained count (`rqlite::world::panics`).
#[derive(Default)]
pub struct PanicTrigger(AtomicU64);

impl PanicTrigger {
    /// Makes the `nth` job from now on panic, counted from 1.
    pub fn arm(&self, nth: u64) {
        self.0.store(nth, Ordering::Relaxed);
    }

    /// Ends [`PanicTrigger::arm`]. Returns whether the job has come.
    pub fn disarm(&self) -> bool {
        self.0.swap(0, Ordering::Relaxed) == 0
    }
}

impl SimLanes {
    /// Lanes on which most jobs take no time, some up to 2 ms, and a few up to `longest_ms`.
    pub fn new(random: Random, disk: SimDisk, longest_ms: u64) -> Self {
        Self { random: Mutex::new(random), disk, longest_ms, may_wait: false, panic: Arc::default() }
    }

    pub fn with_trigger(self, panic: Arc<PanicTrigger>) -> Self {
        Self { panic, ..self }
    }
}

impl Lanes for SimLanes {
    fn start(&self, name: &str) -> Arc<dyn Jobs> {
        let (sender, mut receiver) = mpsc::unbounded_channel::<Job>();
        let mut random = Random::new(self.random.lock().next()).fork(name);
        let disk = self.disk.clone();
        let longest_ms = self.longest_ms;
        let name = name.to_string();
        let may_wait = self.may_wait;
        rqlite::world::spawn(async move {
            let mut worker = None;
            while let Some(job) = receiver.recv().await {
                let drawn_ms = match random.below(16) {
                    0..12 => 0,
                    12..15 => random.below(3),
                    _ => random.below(longest_ms + 1),
                };
                let service = disk.slowness() + Duration::from_millis(drawn_ms);
                let service = disk.take_hold_up(&name).unwrap_or(service);
                if service.is_zero() {
                    tokio::task::yield_now().await;
                } else {
                    tokio::time::sleep(service).await;
                }
                let sync_time = disk.sync_time();
                if may_wait {
                    worker.get_or_insert_with(|| Worker::start(random.next())).run(job).await;
                } else if sync_time.is_zero() {
                    job();
                } else if name == LOG {
                    let job = Box::new(move || {
                        worker::STOPS_IN_SYNCS.set(true);
                        job();
                    });
                    worker.get_or_insert_with(|| Worker::start(random.next())).run(job).await;
                } else {
                    let before = disk.syncs();
                    job();
                    tokio::time::sleep(sync_time * disk.syncs().saturating_sub(before) as u32).await;
                }
            }
        });
        Arc::new(Task(sender, self.panic.clone()))
    }

    fn waiting(&self) -> Option<Arc<dyn Lanes>> {
        let random = Random::new(self.random.lock().next());
        Some(Arc::new(Self {
            may_wait: true,
            panic: self.panic.clone(),
            ..Self::new(random, self.disk.clone(), self.longest_ms)
        }))
    }

    fn wait(&self, signal: oneshot::Receiver<()>) {
        worker::wait(signal);
    }
}

impl Jobs for Task {
    fn submit(&self, job: Job) {
        let job = Box::new(move || {
            IS_ON_LANE.set(true);
            job();
            IS_ON_LANE.set(false);
        });
        // After a crash the task is gone. Destructors may still submit jobs, but these never run.
        let _ = self.0.send(job);
    }

    fn injects_panic(&self) -> bool {
        self.1.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)) == Ok(1)
    }
}
