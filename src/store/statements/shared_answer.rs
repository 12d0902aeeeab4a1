//! Coalesces concurrent calls: all callers that wait at the same time share one *round* of the work, and get its
//! result.
//!
//! ```text
//!   wait ─► the next round, which begins when the running one has ended ─► its answer, to all who wait for it
//! ```
//!
//! A caller never joins a round that has already begun, so its result is never older than its call. Reads on many
//! connections thus share one confirmation of leadership, instead of making one each. If a round takes long, as between
//! distant nodes, the next round begins without waiting for its end.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, WeakShared};
use parking_lot::Mutex;

/// Longest wait for the end of the running round.
const WAIT_MAX: Duration = Duration::from_millis(20);

type Round<T> = WeakShared<BoxFuture<'static, T>>;

/// Shares the answers of one kind of work; see the module documentation. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct SharedAnswer<T: Clone>(Arc<Rounds<T>>);

struct Rounds<T: Clone> {
    /// The round that has not begun yet. The reference is weak, so that only the callers that wait for the round keep
    /// it alive.
    next: Mutex<Option<Round<T>>>,
    running: tokio::sync::Mutex<()>,
}

impl<T: Clone> Default for SharedAnswer<T> {
    fn default() -> Self {
        Self(Arc::new(Rounds { next: Mutex::default(), running: Default::default() }))
    }
}

impl<T: Clone + Send + Sync + 'static> SharedAnswer<T> {
    /// Returns the result of a run of `work` that begins after this call. The waiting callers poll the work themselves,
    /// so a round is cancelled when all of them are dropped.
    pub(crate) async fn wait<F>(&self, work: impl FnOnce() -> F) -> T
    where
        F: Future<Output = T> + Send + 'static,
    {
        let round = {
            let mut next = self.0.next.lock();
            match next.as_ref().and_then(WeakShared::upgrade) {
                Some(round) => round,
                None => {
                    let rounds = self.0.clone();
                    let work = work();
                    let round = async move {
                        let _running = tokio::time::timeout(WAIT_MAX, rounds.running.lock()).await;
                        // Callers that come from now on wait for the next round.
                        rounds.next.lock().take();
                        work.await
                    };
                    let round = round.boxed().shared();
                    *next = round.downgrade();
                    round
                }
            }
        };
        round.await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use futures::poll;
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_answer_is_of_work_that_began_after_the_question() {
        let answer = SharedAnswer::default();
        let begun = Arc::new(AtomicU64::new(0));
        let go = Arc::new(Semaphore::new(0));
        let wait = || {
            let begun = begun.clone();
            let go = go.clone();
            let work = move || async move {
                let number = begun.fetch_add(1, Ordering::Relaxed);
                go.acquire().await.unwrap().forget();
                number
            };
            let answer = answer.clone();
            Box::pin(async move { answer.wait(work).await })
        };
        let mut first = wait();
        assert!(poll!(&mut first).is_pending());
        // The first round has begun, so these two callers need another one. They share it.
        let mut second = wait();
        let mut third = wait();
        assert!(poll!(&mut second).is_pending());
        assert!(poll!(&mut third).is_pending());
        go.add_permits(1);
        assert_eq!(first.await, 0);
        // A caller that leaves doesn't hold up the others.
        assert!(poll!(&mut second).is_pending());
        drop(second);
        go.add_permits(1);
        assert_eq!(third.await, 1);
        go.add_permits(1);
        assert_eq!(wait().await, 2);
        assert_eq!(begun.load(Ordering::Relaxed), 3);
    }

    #[tokio::test]
    async fn a_round_that_nobody_waits_for_ends() {
        let answer = SharedAnswer::<u8>::default();
        let mut given_up = Box::pin(answer.wait(std::future::pending));
        assert!(poll!(&mut given_up).is_pending());
        drop(given_up);
        assert_eq!(answer.wait(|| async { 7 }).await, 7);
    }
}
