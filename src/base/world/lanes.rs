//! A *lane* is a serial executor for blocking work, such as SQLite's or file I/O: it runs its jobs one after the other.
//!
//! In production a lane has a thread (`src/os/lanes.rs`). The simulation runs a job inline, after a delay that is drawn
//! from the seed.
//!
//! A submitted job always runs, even if its caller no longer waits. A job whose only purpose is its result can end
//! early in that case: see [`Lane::call_cancellable`].

use std::cell::RefCell;
use std::io;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::oneshot;

thread_local! {
    /// A weak reference to the caller of the cancellable job that runs on this thread. The job is cancelled when the
    /// reference is dead. `None` if no cancellable job runs.
    static CALLER: RefCell<Option<Weak<()>>> = const { RefCell::new(None) };
}

/// Whether the job on this thread is [cancellable](Lane::call_cancellable), and its caller has stopped waiting.
pub fn is_cancelled() -> bool {
    CALLER.with_borrow(|caller| caller.as_ref().is_some_and(|caller| caller.strong_count() == 0))
}

/// Fails if the job on this thread [is cancelled](is_cancelled). Long loops call this.
pub fn check_cancelled() -> io::Result<()> {
    if is_cancelled() { Err(io::Error::other("nobody waits for the result any more")) } else { Ok(()) }
}

/// One piece of synchronous work.
pub type Job = Box<dyn FnOnce() + Send>;

/// A running lane.
pub trait Jobs: Send + Sync {
    /// Queues `job` after the others.
    fn submit(&self, job: Job);

    /// Queues a job that is usually short. If the lane is idle, the job may run on the thread of the submitting task,
    /// as soon as that task yields. A task that the job wakes may then be unable to run until the job ends, so the job
    /// should wake tasks only as its last step.
    fn submit_quick(&self, job: Job) {
        self.submit(job);
    }
}

/// Starts lanes.
pub trait Lanes: Send + Sync {
    /// Starts a lane called `name`. It ends when its last handle is dropped and its queue is empty.
    fn start(&self, name: &str) -> Arc<dyn Jobs>;

    /// Starts a lane for long work, such as a backup. It gets a fair share of the processors, but lets short work go
    /// first.
    fn start_background(&self, name: &str) -> Arc<dyn Jobs> {
        self.start(name)
    }

    /// Returns how many lanes can run at the same time.
    fn cores(&self) -> usize {
        2
    }

    /// Starts a serial queue: a lane for short jobs, which may share its thread with other serial queues.
    fn serial_queue(&self, name: &str) -> Arc<dyn Jobs> {
        self.start(name)
    }

    /// Returns lanes whose jobs may [block](Lanes::wait), for example to wait for an object store in the middle of a
    /// query. A blocked job holds up only its own lane. `None` if this world has no such lanes.
    fn waiting(&self) -> Option<Arc<dyn Lanes>> {
        None
    }

    /// Blocks the calling job until a task sends `signal` or drops its sender. Only for jobs on the lanes of
    /// [`Lanes::waiting`].
    fn wait(&self, signal: oneshot::Receiver<()>) {
        // Both outcomes end the wait. The caller checks for itself what the task has done.
        let _ = signal.blocking_recv();
    }
}

/// A lane that owns some state, such as a connection or a file. Only the lane's jobs can use it.
pub struct Lane<S> {
    jobs: Arc<dyn Jobs>,
    state: Arc<Mutex<S>>,
}

impl<S> Clone for Lane<S> {
    fn clone(&self) -> Self {
        Self { jobs: self.jobs.clone(), state: self.state.clone() }
    }
}

impl<S: Send + 'static> Lane<S> {
    /// Starts a lane around `state`.
    pub fn start(lanes: &dyn Lanes, name: &str, state: S) -> Self {
        Self { jobs: lanes.start(name), state: Arc::new(Mutex::new(state)) }
    }

    /// Starts a lane for long work (see [`Lanes::start_background`]) around `state`.
    pub fn background(lanes: &dyn Lanes, name: &str, state: S) -> Self {
        Self { jobs: lanes.start_background(name), state: Arc::new(Mutex::new(state)) }
    }

    /// Starts a serial queue for short jobs around `state` (see [`Lanes::serial_queue`]).
    pub fn serial_queue(lanes: &dyn Lanes, name: &str, state: S) -> Self {
        Self { jobs: lanes.serial_queue(name), state: Arc::new(Mutex::new(state)) }
    }

    /// Queues `job` and returns at once.
    pub fn submit(&self, job: impl FnOnce(&mut S) + Send + 'static) {
        self.jobs.submit(self.job(job));
    }

    /// Queues a job that is usually short (see [`Jobs::submit_quick`]) and returns at once.
    pub fn submit_quick(&self, job: impl FnOnce(&mut S) + Send + 'static) {
        self.jobs.submit_quick(self.job(job));
    }

    fn job(&self, job: impl FnOnce(&mut S) + Send + 'static) -> Job {
        let state = self.state.clone();
        Box::new(move || job(&mut state.lock()))
    }

    /// Queues `job` and returns at once. The returned channel receives the job's result.
    pub fn begin<R: Send + 'static>(&self, job: impl FnOnce(&mut S) -> R + Send + 'static) -> oneshot::Receiver<R> {
        let (job, receiver) = answered(job);
        self.submit(job);
        receiver
    }

    /// Like [`Lane::begin`], for a job that is usually short (see [`Jobs::submit_quick`]).
    pub fn begin_quick<R: Send + 'static>(
        &self,
        job: impl FnOnce(&mut S) -> R + Send + 'static,
    ) -> oneshot::Receiver<R> {
        let (job, receiver) = answered(job);
        self.submit_quick(job);
        receiver
    }

    /// Queues `job` and waits for its result. If the caller gives up, the job still runs.
    pub async fn call<R: Send + 'static>(&self, job: impl FnOnce(&mut S) -> R + Send + 'static) -> R {
        self.begin(job).await.expect("a lane's job panicked")
    }

    /// Like [`Lane::call`], for a job whose result only the caller needs. If the caller's future is dropped,
    /// [`is_cancelled`] becomes true for the job. SQLite then interrupts the job's statements, and its loops fail in
    /// [`check_cancelled`].
    ///
    /// The job must report such a failure only through its result. In particular, it must not treat the failure as
    /// evidence of a corrupt file.
    pub async fn call_cancellable<R: Send + 'static>(&self, job: impl FnOnce(&mut S) -> R + Send + 'static) -> R {
        let caller = Arc::new(());
        self.begin(cancellable(&caller, job)).await.expect("a lane's job panicked")
    }

    /// Like [`Lane::call_cancellable`], for a job that is usually short (see [`Jobs::submit_quick`]).
    pub async fn call_quick_cancellable<R: Send + 'static>(&self, job: impl FnOnce(&mut S) -> R + Send + 'static) -> R {
        let caller = Arc::new(());
        self.begin_quick(cancellable(&caller, job)).await.expect("a lane's job panicked")
    }
}

/// Makes `job` count as cancelled once `caller` is dropped.
fn cancellable<S, R, J: FnOnce(&mut S) -> R>(caller: &Arc<()>, job: J) -> impl FnOnce(&mut S) -> R + use<S, R, J> {
    let caller = Arc::downgrade(caller);
    move |state: &mut S| {
        CALLER.set(Some(caller));
        let result = job(state);
        CALLER.set(None);
        result
    }
}

/// Makes `job` send its result to the returned channel.
fn answered<S, R>(job: impl FnOnce(&mut S) -> R) -> (impl FnOnce(&mut S), oneshot::Receiver<R>) {
    let (sender, receiver) = oneshot::channel();
    let job = |state: &mut S| {
        // Sending fails if the caller no longer waits for the result.
        let _ = sender.send(job(state));
    };
    (job, receiver)
}
