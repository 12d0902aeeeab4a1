//! Runs jobs that have to wait in the middle of their work. Such a job needs a stack of its own, so it runs on a
//! separate thread.
//!
//! The two threads take turns, and never run at the same time: the simulation is blocked while the job runs, and the
//! job is blocked while the simulation runs. This keeps a run deterministic.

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

/// Tells the worker's thread to run. It holds the current simulated time, and either a new job or `None` to resume the
/// waiting job.
type Turn = (Duration, Option<Job>);

/// Why the worker's thread has handed control back to the simulation.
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
    /// Sends turns to the thread. `None` only while the worker is being dropped.
    turns: Option<Sender<Turn>>,
    events: Receiver<Event>,
    is_waiting: bool,
    thread: Option<JoinHandle<()>>,
}

impl Worker {
    #[expect(clippy::disallowed_methods, reason = "this thread never runs at the same time as the simulation")]
    pub(super) fn start(seed: u64) -> Self {
        let (turns, own_turns) = channel();
        let (own_events, events) = channel();
        let runtime = Handle::current();
        let log = tracing::dispatcher::get_default(Clone::clone);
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
                // The result can be ignored: the job finds out by itself whether its wait was successful.
                Wait::Signal(signal) => drop(signal.await),
                Wait::Time(time) => tokio::time::sleep(time).await,
            }
        }
    }

    /// Lets the thread run until its job ends or waits. Returns what the job waits for, or `None` if it has ended.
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
        // The node has crashed while a job was waiting. Resume the job until it ends. It gets none of the results that
        // it waits for, so it fails.
        while self.is_waiting {
            self.take_turn(None);
        }
        self.turns = None;
        self.thread.take().map(JoinHandle::join);
    }
}

/// Suspends the job on this thread until `signal` arrives.
pub(super) fn wait(signal: oneshot::Receiver<()>) {
    send(Event::Waits(Wait::Signal(signal)));
    next_turn();
}

/// Suspends the job on this thread for `time`.
pub(super) fn sleep(time: Duration) {
    send(Event::Waits(Wait::Time(time)));
    next_turn();
}

thread_local! {
    /// Whether the jobs on this thread can be suspended in the middle of an fsync.
    pub(super) static STOPS_IN_SYNCS: Cell<bool> = const { Cell::new(false) };
}

/// Called before an fsync that takes `time`. Suspends the current job for that time, if the job can be suspended.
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
