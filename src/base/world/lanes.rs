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

use super::panics::{self, Panicked};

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

    /// Whether the simulation wants the next job to panic. Only jobs whose panics are contained ask this.
    fn injects_panic(&self) -> bool {
        false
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
///
/// A job of [contained](super::panics) work is contained too, unless the lane is [vital](Lane::vital). If such a job
/// panics, the state is dropped, because it may be half changed. Later jobs then don't run, and the panic continues in
/// all callers that wait for a result.
pub struct Lane<S> {
    jobs: Arc<dyn Jobs>,
    /// `None` after a panic.
    state: Arc<Mutex<Option<S>>>,
    is_vital: bool,
}

impl<S> Clone for Lane<S> {
    fn clone(&self) -> Self {
        Self { jobs: self.jobs.clone(), state: self.state.clone(), is_vital: self.is_vital }
    }
}

impl<S: Send + 'static> Lane<S> {
    /// Starts a lane around `state`.
    pub fn start(lanes: &dyn Lanes, name: &str, state: S) -> Self {
        Self::new(lanes.start(name), state)
    }

    /// Starts a lane for long work (see [`Lanes::start_background`]) around `state`.
    pub fn background(lanes: &dyn Lanes, name: &str, state: S) -> Self {
        Self::new(lanes.start_background(name), state)
    }

    /// Starts a serial queue for short jobs around `state` (see [`Lanes::serial_queue`]).
    pub fn serial_queue(lanes: &dyn Lanes, name: &str, state: S) -> Self {
        Self::new(lanes.serial_queue(name), state)
    }

    fn new(jobs: Arc<dyn Jobs>, state: S) -> Self {
        Self { jobs, state: Arc::new(Mutex::new(Some(state))), is_vital: false }
    }

    /// Makes each panic on this lane end the process, whoever has submitted the job. That is needed if the lane changes
    /// the node's data, or if the node can't go on without the lane.
    pub fn vital(self) -> Self {
        Self { is_vital: true, ..self }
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
        let is_contained = !self.is_vital && panics::is_contained();
        let must_panic = is_contained && self.jobs.injects_panic();
        Box::new(move || {
            let mut state = state.lock();
            let Some(sound) = &mut *state else { return };
            let mut job = Some(job);
            if run(is_contained, must_panic, &mut || job.take().expect("it runs once")(sound)).is_err() {
                // A destructor may panic too, if it checks the state.
                let _ = panics::contain(|| drop(state.take()));
            }
        })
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
        result_of(self.begin(job).await)
    }

    /// Like [`Lane::call`], for a job whose result only the caller needs. If the caller's future is dropped,
    /// [`is_cancelled`] becomes true for the job. SQLite then interrupts the job's statements, and its loops fail in
    /// [`check_cancelled`].
    ///
    /// The job must report such a failure only through its result. In particular, it must not treat the failure as
    /// evidence of a corrupt file.
    pub async fn call_cancellable<R: Send + 'static>(&self, job: impl FnOnce(&mut S) -> R + Send + 'static) -> R {
        let caller = Arc::new(());
        result_of(self.begin(cancellable(&caller, job)).await)
    }

    /// Like [`Lane::call_cancellable`], for a job that is usually short (see [`Jobs::submit_quick`]).
    pub async fn call_quick_cancellable<R: Send + 'static>(&self, job: impl FnOnce(&mut S) -> R + Send + 'static) -> R {
        let caller = Arc::new(());
        result_of(self.begin_quick(cancellable(&caller, job)).await)
    }
}

/// Runs a job. This function isn't generic, so that it is compiled once and not for each job.
fn run(is_contained: bool, must_panic: bool, job: &mut dyn FnMut()) -> Result<(), Panicked> {
    if !is_contained {
        job();
        return Ok(());
    }
    panics::contain(|| if must_panic { Panicked.resume() } else { job() }).inspect_err(|_| {
        CALLER.set(None);
        panics::reset_thread();
    })
}

/// Returns the result of a job from [`Lane::begin`]. If the job has panicked, the panic continues in the caller.
pub fn result_of<R>(received: Result<R, oneshot::error::RecvError>) -> R {
    received.unwrap_or_else(|_| Panicked.resume())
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

#[cfg(test)]
mod tests {
    use super::*;

    struct Inline;

    impl Jobs for Inline {
        fn submit(&self, job: Job) {
            job();
        }
    }

    #[test]
    fn a_contained_panic_drops_the_state_and_leaves_the_thread_clean() {
        let state = Arc::new(());
        let lane = Lane::new(Arc::new(Inline), state.clone());
        let job = cancellable(&Arc::new(()), |_: &mut Arc<()>| panic!("a panic of this test"));
        assert_eq!(panics::contain(|| lane.submit(job)), Ok(()));
        assert!(Arc::strong_count(&state) == 1 && !is_cancelled());
        assert!(lane.begin(|_| ()).try_recv().is_err());
    }

    #[test]
    fn a_vital_lane_contains_nothing() {
        let lane = Lane::new(Arc::new(Inline), ()).vital();
        panics::contain(|| lane.job(|()| assert!(!panics::is_contained()))).unwrap()();
    }
}
