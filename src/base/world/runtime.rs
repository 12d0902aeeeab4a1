//! Starts the tasks of a node.
//!
//! A task inherits two things from the task that started it, so all tasks of a node must start through [`spawn`]. One
//! is a seed, from which Raft draws its random timeouts. The other is a [`Gate`], with which the simulation can pause a
//! process between any two steps of its tasks, as SIGSTOP does.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::task::JoinHandle;

/// Decides when the tasks of a process may run.
pub trait Gate: Send + Sync {
    /// Called before each poll of each task. If it returns `Pending`, the task pauses, and is woken when it may
    /// continue.
    fn poll_pass(&self, cx: &mut Context<'_>) -> Poll<()>;
}

tokio::task_local! {
    static SEED: Cell<u64>;
    static GATE: Arc<dyn Gate>;
}

/// Runs `future` as the root of a node's tasks.
pub async fn scope<F: Future>(seed: u64, future: F) -> F::Output {
    SEED.scope(Cell::new(seed), future).await
}

/// Runs `future`, and all tasks that it starts, only while `gate` allows it.
pub async fn run_gated<F: Future>(gate: Arc<dyn Gate>, future: F) -> F::Output {
    let mut future = pin!(GATE.scope(gate.clone(), future));
    poll_fn(|cx| {
        ready!(gate.poll_pass(cx));
        future.as_mut().poll(cx)
    })
    .await
}

/// Starts a task that inherits the seed and the gate of the task it is called from.
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_boxed(Box::pin(future))
}

/// Spawns a boxed future, to save compile time. tokio's task harness is compiled four times for each type of future.
/// With the box, all tasks with the same result type share one type of future.
#[expect(clippy::disallowed_methods, reason = "all other tasks start here")]
fn spawn_boxed<T: Send + 'static>(future: Pin<Box<dyn Future<Output = T> + Send>>) -> JoinHandle<T> {
    let future = SEED.scope(Cell::new(mix(draw_seed(), 0x9e37_79b9_7f4a_7c15)), future);
    let gate = GATE.try_with(Arc::clone);
    tokio::spawn(async move {
        match gate {
            Ok(gate) => run_gated(gate, future).await,
            Err(_) => future.await,
        }
    })
}

/// Runs `future` to its end, even if the caller is cancelled. The future is polled in the awaiting task. If the
/// returned future is dropped early, `future` continues in a task of its own.
///
/// Unlike [`spawn`], this wakes no other thread in the usual case.
pub fn run_to_its_end<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> impl Future<Output = T> {
    struct Unfinished<T: Send + 'static>(Option<Pin<Box<dyn Future<Output = T> + Send>>>);
    impl<T: Send + 'static> Drop for Unfinished<T> {
        fn drop(&mut self) {
            // Without a seed or a runtime, the node has ended.
            let can_spawn = || SEED.try_with(|_| ()).is_ok() && tokio::runtime::Handle::try_current().is_ok();
            if let Some(future) = self.0.take().filter(|_| can_spawn() && !std::thread::panicking()) {
                spawn_boxed(future);
            }
        }
    }
    let mut unfinished = Unfinished(Some(Box::pin(future)));
    poll_fn(move |cx| {
        let Unfinished(future) = &mut unfinished;
        let result = ready!(future.as_mut().expect("a future isn't polled after its end").as_mut().poll(cx));
        *future = None;
        Poll::Ready(result)
    })
}

/// Returns the next seed of the current task.
pub fn draw_seed() -> u64 {
    SEED.with(|seed| seed.replace(mix(seed.get(), 0x6a09_e667_f3bc_c908)))
}

/// Derives a new seed, as SplitMix64 does. A different `step` gives a different sequence of seeds.
fn mix(seed: u64, step: u64) -> u64 {
    let mixed = seed.wrapping_add(step);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Makes hyper start its tasks through [`spawn`].
#[derive(Clone, Copy, Debug)]
pub struct Executor;

impl<F> hyper::rt::Executor<F> for Executor
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, future: F) {
        spawn(future);
    }
}
