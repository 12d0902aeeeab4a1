//! Decides which panics end the process.
//!
//! A panic is a bug. Where replicated state changes, it may leave that state half changed, so it ends the process. But
//! a bug that a request or a setting triggers would then end one leader after the other. Requests and the duties of
//! the backups therefore run *contained*: a panic fails that work, and the node goes on.
//!
//! Containment follows the work into its [`Subtask`]s and into its jobs on [lanes](crate::world::Lane). A panic there
//! continues in whoever waits for the result. It doesn't extend to the two places where such work hands a change over:
//! tasks from [`spawn`], and [vital](crate::world::Lane::vital) lanes, such as the one that applies the log.

use std::cell::Cell;
use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::Poll;

use tokio::task::JoinHandle;

use super::runtime::spawn;

thread_local! {
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

static RESET_THREAD: OnceLock<fn()> = OnceLock::new();

/// The work panicked. The panic was already printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("internal error")]
pub struct Panicked;

impl Panicked {
    /// Continues the panic in the caller, which has waited for the work.
    pub fn resume(self) -> ! {
        assert!(is_contained(), "work that this task needs has panicked");
        // Unlike `panic!`, this doesn't print the panic again.
        resume_unwind(Box::new(self))
    }
}

/// Runs `work`, and returns an error if it panics. After a panic, the caller must not use any state that `work` has
/// changed.
pub fn contain<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    let outer = IS_CONTAINED.replace(true);
    let done = catch_unwind(AssertUnwindSafe(work));
    IS_CONTAINED.set(outer);
    done.map_err(|_| Panicked)
}

/// Like [`contain`], for a future. A panic drops what the future holds, as a cancellation would.
pub fn contained<F: Future + Unpin>(mut work: F) -> impl Future<Output = Result<F::Output, Panicked>> {
    poll_fn(move |cx| match contain(|| Pin::new(&mut work).poll(cx)) {
        Ok(polled) => polled.map(Ok),
        Err(panicked) => Poll::Ready(Err(panicked)),
    })
}

/// Starts a task that runs [`contained`].
pub fn spawn_contained<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<Result<T, Panicked>> {
    spawn(contained(Box::pin(work)))
}

/// Whether this thread runs inside [`contain`]. Panic hooks ask this before they end the process.
pub fn is_contained() -> bool {
    IS_CONTAINED.get()
}

/// Registers the function that resets thread-local variables after a lane's job has panicked. The thread may run
/// other jobs afterwards, and even apply log entries.
pub fn set_thread_reset(reset: fn()) {
    RESET_THREAD.get_or_init(|| reset);
}

pub(crate) fn reset_thread() {
    RESET_THREAD.get().inspect(|reset| reset());
}

/// A part of some work that runs in a task of its own, so that it continues while its owner is busy. Dropping it aborts
/// the task.
pub struct Subtask<T>(JoinHandle<Result<T, Panicked>>);

impl<T: Send + 'static> Subtask<T> {
    pub fn start(work: impl Future<Output = T> + Send + 'static) -> Self {
        Self(spawn_contained(work))
    }

    /// Waits for the result. If the task has panicked, the panic continues in the caller.
    pub async fn outcome(mut self) -> T {
        match (&mut self.0).await {
            Ok(result) => result.unwrap_or_else(|panicked| panicked.resume()),
            // The runtime is shutting down, and drops the caller too.
            Err(_) => pending().await,
        }
    }
}

impl<T> Drop for Subtask<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::world::runtime::scope;

    #[test]
    fn only_the_work_fails() {
        assert_eq!(contain(|| contain(|| panic!("a panic of this test")).is_err() && is_contained()), Ok(true));
        assert!(!is_contained());
    }

    #[tokio::test]
    async fn containment_extends_to_a_subtask_and_to_no_other_task() {
        let other = pin!(async { spawn(async { is_contained() }).await.unwrap() });
        assert_eq!(scope(1, contained(other)).await, Ok(false));
        let owner = pin!(async { Subtask::<()>::start(async { panic!("a panic of this test") }).outcome().await });
        assert_eq!(scope(1, contained(owner)).await, Err(Panicked));
    }
}
