//! Simulated lanes: each lane is a task. A job waits for its service time, and then runs inline.
//!
//! Fault model: service times are random, so that the jobs of different lanes interleave in ever new ways. A slow disk
//! (`SimDisk::set_slowness`) delays every job. A crash loses the jobs that are still waiting.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rqlite::world::lanes::{Job, Jobs, Lanes};
use tokio::sync::mpsc;

use super::disk::SimDisk;
use crate::random::Random;

/// Starts the lanes of a node.
pub struct SimLanes {
    random: Mutex<Random>,
    disk: SimDisk,
    longest_ms: u64,
}

struct Task(mpsc::UnboundedSender<Job>);

impl SimLanes {
    /// Lanes on which most jobs take no time, some up to 2 ms, and a few up to `longest_ms`.
    pub fn new(random: Random, disk: SimDisk, longest_ms: u64) -> Self {
        Self { random: Mutex::new(random), disk, longest_ms }
    }
}

impl Lanes for SimLanes {
    fn start(&self, name: &str) -> Arc<dyn Jobs> {
        let (sender, mut receiver) = mpsc::unbounded_channel::<Job>();
        let mut random = Random::new(self.random.lock().next()).fork(name);
        let (disk, longest_ms, name) = (self.disk.clone(), self.longest_ms, name.to_string());
        rqlite::world::spawn(async move {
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
                job();
            }
        });
        Arc::new(Task(sender))
    }
}

impl Jobs for Task {
    fn submit(&self, job: Job) {
        // After a crash the task is gone. Destructors may still submit jobs, but these never run.
        let _ = self.0.send(job);
    }
}
