//! Runs jobs that wait in the middle of their work. They need a stack of their own, and so a thread. But only one thread runs at any
//! time: the simulation stands still while the job runs, and the job while it waits. So a run stays deterministic.

use std::any::Any;
use std::cell::{Cell, OnceCell};
use std::panic::{self, AssertUnwindSafe};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rqlite::world::lanes::Job;
use rqlite::world::stack;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::world::{clock, libc};

thread_local! {
    /// The worker's ends of its channels.
    static OWN: OnceCell<(Receiver<Turn>, Sender<Event>)> = const { OnceCell::new() };
}

/// Lets the thread run at this time: a new job, or the one that waits.
type Turn = (Duration, Option<Job>);

/// Why the thread has stopped.
enum Event {
    Waits(Wait),
    Done(Result<(), Box<dyn Any + Send>>),
}

/// What a job waits for.
enum Wait {
    Signal(oneshot::Receiver<()>),
    Time(Duration),
}

pub(super) struct Worker {
    /// `None` while it is dropped.
    turns: Option<Sender<Turn>>,
    events: Receiver<Event>,
    is_waiting: bool,
    thread: Option<JoinHandle<()>>,
}

impl Worker {
    #[expect(clippy::disallowed_methods, reason = "this thread never runs at the same time as the simulation")]
    pub(super) fn start(seed: u64) -> Self {
        let ((turns, own_turns), (own_events, events)) = (channel(), channel());
        let (runtime, log) = (Handle::current(), tracing::dispatcher::get_default(Clone::clone));
        let thread = thread::Builder::new().stack_size(stack::BYTES).spawn(move || {
            stack::begin();
            libc::enter(seed);
            let _entered = (runtime.enter(), tracing::dispatcher::set_default(&log));
            OWN.with(|own| drop(own.set((own_turns, own_events))));
            while let Some(Some(job)) = next_turn() {
                send(Event::Done(panic::catch_unwind(AssertUnwindSafe(job))));
            }
        });
        Self { turns: Some(turns), events, is_waiting: false, thread: Some(thread.expect("the system has a thread")) }
    }

    pub(super) async fn run(&mut self, job: Job) {
        let mut job = Some(job);
        while let Some(wait) = self.take_turn(job.take()) {
            match wait {
                // The job finds out what has happened.
                Wait::Signal(signal) => drop(signal.await),
                Wait::Time(time) => tokio::time::sleep(time).await,
            }
        }
    }

    /// Lets the thread run until its job ends or waits. Returns what it waits for.
    fn take_turn(&mut self, job: Option<Job>) -> Option<Wait> {
        self.is_waiting = false;
        self.turns.as_ref()?.send((clock::elapsed(), job)).expect("the thread lives as long as the worker");
        match self.events.recv().expect("the thread answers each turn") {
            Event::Waits(wait) => {
                self.is_waiting = true;
                Some(wait)
            }
            Event::Done(Err(panic)) if !thread::panicking() => panic::resume_unwind(panic),
            Event::Done(_) => None,
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // After a crash, the job gets nothing of what it waits for, and so it fails.
        while self.is_waiting {
            self.take_turn(None);
        }
        self.turns = None;
        self.thread.take().map(JoinHandle::join);
    }
}

/// Stops the job on this thread until `signal` has come.
pub(super) fn wait(signal: oneshot::Receiver<()>) {
    send(Event::Waits(Wait::Signal(signal)));
    next_turn();
}

/// Stops the job on this thread for `time`.
pub(super) fn sleep(time: Duration) {
    send(Event::Waits(Wait::Time(time)));
    next_turn();
}

thread_local! {
    /// Whether the jobs on this thread can be stopped in the middle of an fsync.
    pub(super) static STOPS_IN_SYNCS: Cell<bool> = const { Cell::new(false) };
}

/// Is called before an fsync that takes `time`. Stops the current job for so long, if it can be stopped.
pub(in crate::world) fn wait_for_sync(time: Duration) {
    if STOPS_IN_SYNCS.get() {
        sleep(time);
    }
}

fn send(event: Event) {
    OWN.with(|own| own.get().expect("only jobs on waiting lanes wait").1.send(event)).expect("the worker waits for it");
}

fn next_turn() -> Option<Option<Job>> {
    let (now, job) = OWN.with(|own| own.get()?.0.recv().ok())?;
    clock::publish(now);
    Some(job)
}
