//! Implements lanes (serial executors for blocking work). Each lane gets a thread of its own, except for serial queues,
//! which share a few threads.
//!
//! ```text
//!   submit ────────────────────────────────────────────────► the lane's thread
//!   submit_quick ─► the lane was busy or slow lately? ─ yes ──►─┘
//!                                                     └─ no ──► the tokio thread that submits the job
//! ```
//!
//! Handing a job to another thread and back costs more than a small write does. A write that arrives alone therefore
//! runs *inline*, on the tokio thread of its request: the log's fsync and SQLite's work run there as soon as the
//! submitting task yields. Jobs go to the lane's thread if other jobs are queued, or if recent jobs were slow.
//!
//! An inline job may still turn out to be slow, which must not stall the runtime. Only one job at a time may therefore
//! run inline, and there are at least two tokio threads. The lane's thread acts as a watchdog: if an inline job takes
//! long, it wakes another tokio thread, which then polls the network and the timers in place of the blocked one.
//!
//! If the system refuses to start another thread, the lane becomes a serial queue. Its work may then take longer, but
//! it is done.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::runtime::{Builder, Handle, Runtime};

use super::pace::{QUICK_STREAK, SLOW_JOB};
use super::serial_queues::Pool;
use rqlite_base::world::lanes::{Job, Jobs, Lanes};
use rqlite_base::world::stack;

/// How often a lane's thread checks whether a tokio thread is held up by one of its jobs.
const WATCHDOG_INTERVAL: Duration = Duration::from_millis(5);

/// The watchdog stops when no job has taken a tokio thread for this long.
const WATCHDOG_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts the runtime for a node. Its threads can run a lane's jobs.
pub fn runtime() -> std::io::Result<Runtime> {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(cores.max(2)).thread_stack_size(stack::BYTES).on_thread_start(stack::begin);
    builder.enable_all().build()
}

/// Starts lanes as threads.
#[derive(Clone)]
pub(crate) struct Threads {
    serial_queues: Arc<SerialQueues>,
    /// Whether a job is running inline on a tokio thread.
    is_taken: Arc<AtomicBool>,
}

/// Owns the pool of the serial queues. Dropping it lets the pool's threads end.
struct SerialQueues(Arc<Pool>);

/// Handle of a lane that has a thread. The thread ends after the handle is dropped.
struct Thread(Arc<Queue>);

/// What a lane's thread and the tasks share.
struct Queue {
    state: Mutex<QueueState>,
    /// Wakes the lane's thread.
    called: Condvar,
    is_taken: Arc<AtomicBool>,
}

struct QueueState {
    jobs: VecDeque<Job>,
    runner: Runner,
    /// Number of jobs since the last one that was slow or had to wait, up to [`QUICK_STREAK`].
    calm: u32,
    /// When a job last began to run inline. `None` while the watchdog is inactive.
    watched: Option<Instant>,
    is_closed: bool,
}

/// Who runs the lane's jobs.
enum Runner {
    Nobody,
    Thread,
    /// A task on a thread of this runtime, which was spawned at the given time.
    Task(Handle, Instant),
}

impl Threads {
    /// Serial queues use half of the cores, and leave the others to everything else.
    pub(crate) fn new() -> Self {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let is_taken = Arc::default();
        Self { serial_queues: Arc::new(SerialQueues(Pool::new(cores.div_ceil(2), Arc::clone(&is_taken)))), is_taken }
    }
}

impl Threads {
    /// Starts a lane whose thread first calls `begin`.
    fn start_thread(&self, name: &str, begin: fn()) -> Arc<dyn Jobs> {
        self.serial_queues.0.begin();
        let state =
            QueueState { jobs: VecDeque::new(), runner: Runner::Nobody, calm: 0, watched: None, is_closed: false };
        let queue =
            Arc::new(Queue { state: Mutex::new(state), called: Condvar::new(), is_taken: self.is_taken.clone() });
        let thread = thread::Builder::new().name(name.into()).stack_size(stack::BYTES);
        let own = queue.clone();
        let spawned = thread.spawn(move || {
            stack::begin();
            begin();
            own.run();
        });
        match spawned {
            Ok(_) => Arc::new(Thread(queue)),
            Err(error) => {
                tracing::warn!(
                    "cannot start a thread for {name}: {error}; it now shares the threads of reads; raise the limit on \
                     threads (`ulimit -u`, or that of the container)"
                );
                self.serial_queues.0.serial_queue()
            }
        }
    }
}

impl Lanes for Threads {
    fn start(&self, name: &str) -> Arc<dyn Jobs> {
        self.start_thread(name, || {})
    }

    fn start_background(&self, name: &str) -> Arc<dyn Jobs> {
        self.start_thread(name, || {
            // A `SCHED_BATCH` thread gets the same share of a busy CPU as any other thread, but doesn't preempt others
            // when it wakes up. With a higher `nice` value instead, a backup would hardly advance beside other busy
            // programs.
            let parameters = libc::sched_param { sched_priority: 0 };
            // SAFETY: the parameters outlive the call. On Linux, the call affects only the calling thread. If it fails,
            // the lane just runs with the normal policy.
            unsafe { libc::sched_setscheduler(0, libc::SCHED_BATCH, &parameters) };
        })
    }

    fn cores(&self) -> usize {
        thread::available_parallelism().map_or(1, usize::from)
    }

    fn serial_queue(&self, _name: &str) -> Arc<dyn Jobs> {
        self.serial_queues.0.serial_queue()
    }

    fn waiting(&self) -> Option<Arc<dyn Lanes>> {
        Some(Arc::new(WaitingThreads(self.clone())))
    }
}

/// Starts lanes for jobs that may block for long. Their jobs never run inline on a tokio thread, or on the threads that
/// other reads share.
struct WaitingThreads(Threads);

/// A lane that runs all jobs on its own thread, even quick ones.
struct OwnThread(Arc<dyn Jobs>);

impl Lanes for WaitingThreads {
    fn start(&self, name: &str) -> Arc<dyn Jobs> {
        Arc::new(OwnThread(self.0.start(name)))
    }

    fn start_background(&self, name: &str) -> Arc<dyn Jobs> {
        Arc::new(OwnThread(self.0.start_background(name)))
    }

    fn cores(&self) -> usize {
        self.0.cores()
    }

    fn waiting(&self) -> Option<Arc<dyn Lanes>> {
        self.0.waiting()
    }
}

impl Jobs for OwnThread {
    fn submit(&self, job: Job) {
        self.0.submit(job);
    }
}

impl Drop for SerialQueues {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Jobs for Thread {
    fn submit(&self, job: Job) {
        let mut state = self.0.state();
        state.jobs.push_back(job);
        match state.runner {
            Runner::Nobody => self.0.call(state),
            Runner::Thread | Runner::Task(..) => state.calm = 0,
        }
    }

    fn submit_quick(&self, job: Job) {
        let runtime = Handle::try_current();
        let mut state = self.0.state();
        let is_alone = matches!(state.runner, Runner::Nobody) && state.calm == QUICK_STREAK;
        let Some(runtime) = runtime.ok().filter(|_| is_alone && !self.0.is_taken.swap(true, Ordering::AcqRel)) else {
            drop(state);
            return self.submit(job);
        };
        state.jobs.push_back(job);
        let now = Instant::now();
        state.runner = Runner::Task(runtime.clone(), now);
        if state.watched.replace(now).is_none() {
            self.0.called.notify_one();
        }
        drop(state);
        let turn = InlineRun(self.0.clone());
        // Tokio runs this task next on the same thread, as soon as the current task yields.
        runtime.spawn(async move { turn.0.run_next() });
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        self.0.state().is_closed = true;
        self.0.called.notify_one();
    }
}

/// Lets a task run the lane's next job inline. When this is dropped, whether the task has run or not, the lane's thread
/// takes over the remaining jobs.
struct InlineRun(Arc<Queue>);

impl Drop for InlineRun {
    fn drop(&mut self) {
        self.0.is_taken.store(false, Ordering::Release);
        let mut state = self.0.state();
        state.runner = Runner::Nobody;
        if !state.jobs.is_empty() {
            self.0.call(state);
        }
    }
}

impl Queue {
    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock()
    }

    /// Lets the lane's thread run the jobs.
    fn call(&self, mut state: MutexGuard<'_, QueueState>) {
        state.runner = Runner::Thread;
        // Release the lock, because the thread that wakes up needs it at once.
        drop(state);
        self.called.notify_one();
    }

    /// Runs the next job, and notes whether it was slow.
    fn run_next(&self) {
        let Some(job) = self.state().jobs.pop_front() else { return };
        let began = Instant::now();
        job();
        let mut state = self.state();
        state.calm = if began.elapsed() > SLOW_JOB { 0 } else { (state.calm + 1).min(QUICK_STREAK) };
    }

    /// The loop of the lane's thread: runs jobs when it is woken for that, and otherwise acts as the watchdog.
    fn run(&self) {
        loop {
            let mut state = self.state();
            if let Runner::Thread = state.runner {
                if !state.jobs.is_empty() {
                    drop(state);
                    self.run_next();
                    continue;
                }
                state.runner = Runner::Nobody;
            }
            match &state.runner {
                Runner::Task(runtime, began) if began.elapsed() >= WATCHDOG_INTERVAL => drop(runtime.spawn(async {})),
                Runner::Nobody if state.is_closed => return,
                _ => {}
            }
            state.watched = state.watched.filter(|last| last.elapsed() < WATCHDOG_IDLE_TIMEOUT);
            if state.watched.is_some() {
                self.called.wait_for(&mut state, WATCHDOG_INTERVAL);
            } else {
                self.called.wait(&mut state);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use rqlite_base::world::Lane;

    type Numbers = Lane<Vec<u32>>;

    /// Runs `test` on a tokio thread, once with a lane that has a thread, and once with a serial queue.
    fn run<F: Future<Output = ()> + Send + 'static>(test: impl Fn(Numbers) -> F) {
        let runtime = runtime().unwrap();
        let threads = Threads::new();
        for start in [Lane::start, Lane::serial_queue] {
            runtime.block_on(runtime.spawn(test(start(&threads, "lane", Vec::new())))).unwrap();
        }
    }

    /// Whether the next quick job runs on a tokio thread.
    async fn is_on_tokio(lane: &Numbers) -> bool {
        lane.begin_quick(|_| thread::current().name().unwrap().starts_with("tokio")).await.unwrap()
    }

    /// Runs short jobs until one of them runs on a tokio thread.
    async fn calm(lane: &Numbers) {
        while !is_on_tokio(lane).await {}
    }

    #[test]
    fn a_slow_job_sends_the_next_ones_to_the_lanes_thread() {
        run(async |lane| {
            calm(&lane).await;
            let began = Instant::now();
            lane.begin_quick(move |_| while began.elapsed() <= SLOW_JOB * 2 {}).await.unwrap();
            for _ in 0..QUICK_STREAK {
                assert!(!is_on_tokio(&lane).await);
            }
            calm(&lane).await;
        });
    }

    #[test]
    fn jobs_run_in_order_on_whichever_thread() {
        run(async |lane| {
            for round in 0..100 {
                calm(&lane).await;
                for number in 0..9 {
                    match number % 3 {
                        0 => lane.submit_quick(move |numbers| numbers.push(number)),
                        _ => lane.submit(move |numbers| numbers.push(number)),
                    }
                }
                let numbers = lane.begin_quick(std::mem::take).await.unwrap();
                assert!(numbers.into_iter().eq(0..9), "round {round}");
            }
        });
    }

    /// The job blocks its tokio thread until a timer fires, so another thread has to take over the timers.
    #[test]
    fn a_long_job_doesnt_hold_up_timers() {
        run(async |lane| {
            for _ in 0..20 {
                calm(&lane).await;
                let (release, released) = mpsc::channel();
                let job = lane.begin_quick(move |_| released.recv().unwrap());
                let timer = async {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    release.send(()).unwrap();
                };
                tokio::join!(job, timer).0.unwrap();
            }
        });
    }
}
