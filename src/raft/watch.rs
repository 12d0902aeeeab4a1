//! The channel in which openraft publishes its state, several times for each write.
//!
//! Tokio's channel is made for many tasks that wait: it has eight lists of them, and locks each list for each change. Here hardly
//! anybody waits, so one list is enough.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use openraft_rt::watch::{self, RecvError, SendError, WatchReceiver, WatchSender};
use openraft_rt::{OptionalSend, OptionalSync};
use tokio::sync::Notify;

/// A channel that keeps only its last value.
pub enum Watch {}

pub struct Sender<T>(Arc<Shared<T>>);

pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    /// The last version that this receiver knows of.
    seen: u64,
}

struct Shared<T> {
    value: RwLock<T>,
    /// Number of changes so far. It rises while the value is locked.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    /// Notified after each change, and when the last sender is gone.
    changed: Notify,
}

impl watch::Watch for Watch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(first: T) -> (Sender<T>, Receiver<T>) {
        let version = 0.into();
        let senders = 1.into();
        let receivers = 0.into();
        let shared = Arc::new(Shared { value: first.into(), version, senders, receivers, changed: Notify::new() });
        (Sender(shared.clone()), Receiver::new(&shared, 0))
    }
}

impl<T> Shared<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<Watch, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Ordering::Relaxed) == 0 {
            return Err(SendError(value));
        }
        // The old value is dropped after the lock.
        self.send_if_modified(|old| {
            std::mem::swap(old, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write().unwrap_or_else(PoisonError::into_inner);
        if !modify(&mut value) {
            return false;
        }
        self.0.version.fetch_add(1, Ordering::Release);
        drop(value);
        self.0.changed.notify_waiters();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.version())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::Relaxed);
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<Watch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            // This hears of all changes from now on, although it isn't polled yet.
            let changed = self.shared.changed.notified();
            // This is read first, so that the last value of the last sender is never missed.
            let is_closed = self.shared.senders.load(Ordering::Acquire) == 0;
            let version = self.shared.version();
            if version != self.seen {
                self.seen = version;
                return Ok(());
            }
            if is_closed {
                return Err(RecvError(()));
            }
            changed.await;
        }
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.read();
        self.seen = self.shared.version();
        value
    }
}

impl<T> Receiver<T> {
    fn new(shared: &Arc<Shared<T>>, seen: u64) -> Self {
        shared.receivers.fetch_add(1, Ordering::Relaxed);
        Self { shared: shared.clone(), seen }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt::testing::Suite;
    use openraft_rt::watch::Watch as _;

    use super::*;
    use crate::runtime::Runtime;
    use rqlite_base::world::runtime::{scope, spawn};

    #[tokio::test(start_paused = true)]
    async fn it_does_what_openraft_expects() {
        type Tests = Suite<Runtime>;
        let tests = async {
            Tests::test_watch_init_value().await;
            Tests::test_watch_overwrite_init_value().await;
            Tests::test_watch_send_error_no_receiver().await;
            Tests::test_watch_send_if_modified().await;
            Tests::test_watch_wait_until_ge().await;
            Tests::test_watch_wait_until().await;
            Tests::test_watch_changed_marks_as_seen().await;
            Tests::test_watch_borrow_and_update_marks_seen().await;
            Tests::test_watch_changed_returns_immediately_when_unseen().await;
            Tests::test_watch_multiple_borrow_then_changed().await;
            Tests::test_watch_wait_loop_pattern().await;
            Tests::test_watch_multiple_receivers().await;
            Tests::test_watch_subscribe().await;
            Tests::test_watch_send_if_different().await;
            Tests::test_watch_send_if_greater().await;
        };
        scope(1, tests).await;
    }

    /// Two threads alternate, so a change that wakes nobody would stop both.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_change_and_no_end_is_missed() {
        const LAST: u32 = 10_000;
        let ((ask, mut asked), (answer, mut answered)) = (Watch::channel(0), Watch::channel(0));
        let asking = async move {
            let answering = spawn(async move {
                while asked.changed().await.is_ok() {
                    answer.send(*asked.borrow_and_update()).unwrap();
                }
            });
            for number in 1..LAST {
                ask.send(number).unwrap();
                answered.wait_until_ge(&number).await.unwrap();
            }
            ask.send(LAST).unwrap();
            drop(ask);
            answering.await.unwrap();
            assert_eq!(*answered.borrow_watched(), LAST);
        };
        scope(1, asking).await;
    }
}
