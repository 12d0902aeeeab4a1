//! Serial queues: lanes that share a small pool of threads. They are meant for many lanes with short jobs, such as the
//! readers.
//!
//! ```text
//!   submit ─► the lane's queue ─► queues that are ready ─► a thread runs all jobs of a queue
//!                                          ▲
//!                watchdog: replaces a thread while a long job keeps it busy
//!
//!   submit_quick ─► the same, or the tokio thread that submits the job (`src/os/lanes.rs` says when, and why)
//! ```
//!
//! If each reader had its own thread, each read would have to wake a thread. With 64 readers on two cores, that costs
//! more than the read itself. A few shared threads are mostly awake already under load.
//!
//! A *run* is one thread's work on one queue, until that queue is empty. A thread is *called* when it has been woken or
//! started for a run.
//!
//! The first thread and the watchdog run from the start. If the system refuses to start more threads, jobs wait for the
//! existing ones.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::runtime::Handle;

use super::pace::{QUICK_STREAK, SLOW_JOB};
use rqlite_base::world::lanes::{Job, Jobs};
use rqlite_base::world::stack;

/// A thread that works on one queue for longer than this no longer counts against the limit on threads, until it is
/// done with the queue. Also the interval at which the watchdog looks for such threads.
const LONG_RUN: Duration = Duration::from_millis(5);

/// Memory that must be left beside the stack of another thread. Under `ulimit -d`, stacks would otherwise take all of
/// it, and the next allocation would abort the process.
const SPARE_BYTES: u64 = 40 << 20;

/// The watchdog runs no SQL, so it doesn't need the large stack of a lane, all of which counts against `ulimit -d`.
const WATCHDOG_STACK_BYTES: usize = 512 << 10;

/// The watchdog pauses when there has been nothing to watch for this long. The time is short, because even an idle node
/// reads now and then.
const WATCHDOG_IDLE_TIMEOUT: Duration = Duration::from_millis(50);

/// A thread that has had nothing to do for this long ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The threads of all serial queues.
pub(crate) struct Pool {
    /// Maximum number of busy threads, not counting threads whose run has taken longer than [`LONG_RUN`].
    most: usize,
    state: Mutex<PoolState>,
    /// Wakes threads that wait for work.
    work: Condvar,
    /// Wakes the watchdog from its pause.
    runs: Condvar,
    /// Whether a job is running inline on a tokio thread.
    is_taken: Arc<AtomicBool>,
}

#[derive(Default)]
struct PoolState {
    /// Queues that have jobs, and no thread that runs them.
    ready: VecDeque<Arc<Mutex<Queue>>>,
    /// The number and the start time of each run that counts against the limit on busy threads.
    counted: Vec<(u64, Instant)>,
    /// Number of threads that wait for work.
    idle: usize,
    /// Number of threads that were woken or started, and haven't begun to work yet.
    called: usize,
    /// Number of runs so far.
    runs: u64,
    /// While a run is inline on a tokio thread: that thread's runtime, and when the run began.
    taken: Option<(Handle, Instant)>,
    /// Number of runs since the last slow one, up to [`QUICK_STREAK`].
    calm: u32,
    /// Whether the watchdog is active, and not in its pause.
    is_watched: bool,
    /// Whether the last attempt to start a thread failed.
    is_short: bool,
    /// Whether the first thread and the watchdog were started.
    has_begun: bool,
    /// Whether all threads may end.
    is_closed: bool,
}

/// One serial queue, as a lane.
struct SerialQueue {
    pool: Arc<Pool>,
    queue: Arc<Mutex<Queue>>,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    /// Whether the queue is in [`PoolState::ready`], or a thread runs its jobs.
    is_ready: bool,
}

impl Pool {
    /// Returns a pool that hasn't started any thread.
    pub(crate) fn new(most: usize, is_taken: Arc<AtomicBool>) -> Arc<Self> {
        Arc::new(Self { most, state: Mutex::default(), work: Condvar::new(), runs: Condvar::new(), is_taken })
    }

    /// Starts the first thread and the watchdog, if this wasn't done before. They stay until [`Pool::close`], because
    /// the system may refuse new threads later.
    pub(crate) fn begin(self: &Arc<Self>) {
        if std::mem::replace(&mut self.state().has_begun, true) {
            return;
        }
        let pool = self.clone();
        let watchdog = thread::Builder::new().name("reader-watch".into()).stack_size(WATCHDOG_STACK_BYTES);
        let started = self.spawn(Self::stay).and_then(|()| watchdog.spawn(move || pool.keep_watch()));
        started.expect("the system has enough threads at the start");
    }

    /// Lets all threads end when they have nothing to do.
    pub(crate) fn close(&self) {
        self.state().is_closed = true;
    }

    /// Returns a new lane that uses these threads.
    pub(crate) fn serial_queue(self: &Arc<Self>) -> Arc<dyn Jobs> {
        self.begin();
        Arc::new(SerialQueue { pool: self.clone(), queue: Arc::default() })
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock()
    }

    /// Lets a thread run the jobs of a queue.
    fn run_soon(self: &Arc<Self>, mut state: MutexGuard<'_, PoolState>, queue: &Arc<Mutex<Queue>>) {
        state.ready.push_back(queue.clone());
        self.call(state);
    }

    /// Wakes or starts a thread, if a queue is ready and the limit allows another busy thread.
    fn call(self: &Arc<Self>, mut state: MutexGuard<'_, PoolState>) {
        if state.ready.len() <= state.called || state.counted.len() + state.called >= self.most {
            return;
        }
        // Of the idle threads, `called` are already waking up.
        let waits = state.idle > state.called;
        state.called += 1;
        let is_watched = std::mem::replace(&mut state.is_watched, true);
        // Release the lock, because the thread that wakes up needs it at once.
        drop(state);
        if waits {
            self.work.notify_one();
        } else {
            self.add_thread();
        }
        if !is_watched {
            self.runs.notify_one();
        }
    }

    fn add_thread(self: &Arc<Self>) {
        let has_room = crate::memory::left() > stack::BYTES as u64 + SPARE_BYTES;
        let spawned = if has_room { self.spawn(Self::run) } else { Err(io::ErrorKind::OutOfMemory.into()) };
        let mut state = self.state();
        let was_short = std::mem::replace(&mut state.is_short, spawned.is_err());
        if let Err(error) = spawned {
            // The thread wasn't started, so remove it from `called`. An existing thread may already have taken this
            // call. The decrement then cancels some other call instead, which the watchdog will repeat.
            state.called = state.called.saturating_sub(1);
            if !was_short {
                tracing::warn!(
                    "cannot start another thread for reads, which now wait for each other: {error}; raise the limit on \
                     threads (`ulimit -u`, or that of the container), or on memory (`ulimit -d`)"
                );
            }
        }
    }

    fn spawn(self: &Arc<Self>, body: fn(&Arc<Self>)) -> io::Result<()> {
        let pool = self.clone();
        let thread = thread::Builder::new().name("reader".into()).stack_size(stack::BYTES);
        thread.spawn(move || {
            stack::begin();
            body(&pool);
        })?;
        Ok(())
    }

    fn stay(self: &Arc<Self>) {
        while !self.state().is_closed {
            self.run();
        }
    }

    fn keep_watch(self: &Arc<Self>) {
        loop {
            let mut state = self.state();
            self.runs.wait_while_for(&mut state, |state| !state.is_watched, IDLE_TIMEOUT);
            if state.is_watched {
                drop(state);
                self.watch();
            } else if state.is_closed {
                return;
            }
        }
    }

    /// Runs ready queues, and returns after [`IDLE_TIMEOUT`] without work. A call isn't meant for a particular thread:
    /// any idle thread may take it.
    fn run(self: &Arc<Self>) {
        let mut state = self.state();
        loop {
            state.idle += 1;
            self.work.wait_while_for(&mut state, |state| state.called == 0, IDLE_TIMEOUT);
            state.idle -= 1;
            if state.called == 0 {
                return;
            }
            state.called -= 1;
            while state.counted.len() + state.called < self.most
                && let Some(serial_queue) = state.ready.pop_front()
            {
                state.runs += 1;
                let run = state.runs;
                let began = Instant::now();
                state.counted.push((run, began));
                drop(state);
                run_all(&serial_queue, || false);
                state = self.state();
                state.counted.retain(|(other, _)| *other != run);
                state.end_run(began);
            }
        }
    }

    /// The watchdog: lets other threads replace those that are busy for long. Returns when there has been nothing to
    /// watch for [`WATCHDOG_IDLE_TIMEOUT`].
    fn watch(self: &Arc<Self>) {
        let mut runs = 0;
        let mut since = Instant::now();
        loop {
            thread::sleep(LONG_RUN);
            let mut state = self.state();
            state.counted.retain(|(_, began)| began.elapsed() < LONG_RUN);
            if let Some((runtime, began)) = &state.taken
                && began.elapsed() >= LONG_RUN
            {
                // Spawning an empty task wakes another tokio thread, which then polls the network and the timers.
                drop(runtime.spawn(async {}));
            }
            if state.runs != runs || state.needs_watchdog() {
                runs = state.runs;
                since = Instant::now();
            }
            let is_over = since.elapsed() > WATCHDOG_IDLE_TIMEOUT;
            state.is_watched = !is_over;
            self.call(state);
            if is_over {
                return;
            }
        }
    }
}

impl PoolState {
    /// Whether a run that is under way, or about to begin, could hold up other work.
    fn needs_watchdog(&self) -> bool {
        !self.counted.is_empty() || self.called > 0 || !self.ready.is_empty() || self.taken.is_some()
    }

    /// Records whether the run that started at `began` was slow.
    fn end_run(&mut self, began: Instant) {
        self.calm = if began.elapsed() > SLOW_JOB { 0 } else { (self.calm + 1).min(QUICK_STREAK) };
    }
}

/// Runs the jobs of a queue until it is empty, or until `is_over`. Returns whether it is empty.
fn run_all(serial_queue: &Mutex<Queue>, is_over: impl Fn() -> bool) -> bool {
    loop {
        let mut queue = serial_queue.lock();
        let Some(job) = queue.jobs.pop_front_if(|_| !is_over()) else {
            queue.is_ready = !queue.jobs.is_empty();
            return !queue.is_ready;
        };
        drop(queue);
        job();
    }
}

impl SerialQueue {
    /// Adds a job. Returns true if the queue was idle; the caller must then schedule it.
    fn push(&self, job: Job) -> bool {
        let mut queue = self.queue.lock();
        queue.jobs.push_back(job);
        !std::mem::replace(&mut queue.is_ready, true)
    }
}

impl Jobs for SerialQueue {
    fn submit(&self, job: Job) {
        if self.push(job) {
            self.pool.run_soon(self.pool.state(), &self.queue);
        }
    }

    fn submit_quick(&self, job: Job) {
        if !self.push(job) {
            return;
        }
        let mut state = self.pool.state();
        let runtime = Handle::try_current().ok().filter(|_| state.calm == QUICK_STREAK);
        let Some(runtime) = runtime.filter(|_| !self.pool.is_taken.swap(true, Ordering::AcqRel)) else {
            return self.pool.run_soon(state, &self.queue);
        };
        state.runs += 1;
        state.taken = Some((runtime.clone(), Instant::now()));
        let is_watched = std::mem::replace(&mut state.is_watched, true);
        drop(state);
        if !is_watched {
            self.pool.runs.notify_one();
        }
        let mut turn = InlineRun { pool: self.pool.clone(), queue: self.queue.clone(), is_done: false };
        // Tokio runs this task next on the same thread, as soon as the current task yields.
        runtime.spawn(async move { turn.run() });
    }
}

/// Lets a task run the jobs of a queue inline. When this is dropped, whether the task has run or not, the pool's
/// threads take over the remaining jobs.
struct InlineRun {
    pool: Arc<Pool>,
    queue: Arc<Mutex<Queue>>,
    is_done: bool,
}

impl InlineRun {
    fn run(&mut self) {
        let began = Instant::now();
        self.is_done = run_all(&self.queue, || began.elapsed() > SLOW_JOB);
    }
}

impl Drop for InlineRun {
    fn drop(&mut self) {
        let mut state = self.pool.state();
        if let Some((_, began)) = state.taken.take() {
            state.end_run(began);
        }
        self.pool.is_taken.store(false, Ordering::Release);
        if !self.is_done {
            self.pool.run_soon(state, &self.queue);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn jobs_of_a_strand_run_in_order() {
        let pool = Pool::new(2, Arc::default());
        let (done, all_done) = mpsc::channel();
        let serial_queues: Vec<_> = (0..8).map(|_| pool.serial_queue()).collect();
        for number in 0..1000 {
            for (name, serial_queue) in serial_queues.iter().enumerate() {
                let done = done.clone();
                serial_queue.submit(Box::new(move || done.send((name, number)).unwrap()));
            }
        }
        let mut next = [0; 8];
        for (name, number) in all_done.into_iter().take(8000) {
            assert_eq!(number, next[name]);
            next[name] += 1;
        }
    }

    #[test]
    fn long_jobs_dont_keep_the_others_waiting() {
        let pool = Pool::new(1, Arc::default());
        let (release, released) = mpsc::channel::<()>();
        let released = Arc::new(Mutex::new(released));
        let long: Vec<_> = (0..4).map(|_| pool.serial_queue()).collect();
        for serial_queue in &long {
            let released = released.clone();
            serial_queue.submit(Box::new(move || released.lock().recv().unwrap_or_default()));
        }
        let (done, is_done) = mpsc::channel();
        pool.serial_queue().submit(Box::new(move || done.send(()).unwrap()));
        // The long jobs keep their threads until this job has run.
        is_done.recv().unwrap();
        drop(release);
    }
}
