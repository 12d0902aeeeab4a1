//! The leader's write lock. A transaction holds it alone from its first write to its end; all other writes share it until they are
//! applied. Both kinds wait in the order of their arrival.
//!
//! The lock only avoids conflicts: each transaction is still checked at its commit (`docs/design/transactions.md`). So a holder that
//! keeps others waiting loses the lock, and goes on without it.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock, RwLockReadGuard};
use tokio::time::{Instant, timeout};

use rqlite_base::world::World;
use rqlite_storage::db::SqlError;

/// A waiting write looks at the holder at most this often.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// For how long a transaction may keep others waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// Between two of its requests.
    pub idle: Duration,
    /// In all.
    pub hold: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self { idle: Duration::from_secs(1), hold: Duration::from_secs(10) }
    }
}

pub(crate) struct WriteLock {
    world: World,
    timeouts: Timeouts,
    lock: Arc<RwLock<()>>,
    holder: Mutex<Weak<Mutex<Holder>>>,
    waiting: AtomicUsize,
}

/// A transaction's hold on the lock. Dropping it releases the lock.
pub(crate) struct Hold(Arc<Mutex<Holder>>);

struct Holder {
    /// `None`: it has lost the lock.
    guard: Option<OwnedRwLockWriteGuard<()>>,
    activity: Activity,
    /// When another write first had to wait for it.
    wanted_since: Option<Instant>,
}

#[derive(Clone, Copy)]
enum Activity {
    Idle(Instant),
    Running,
    /// The request that is running also ends the transaction. Like a single write, it keeps the lock for as long as it takes.
    Ending,
}

/// Counts a write as waiting.
struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl WriteLock {
    pub(crate) fn new(world: &World, timeouts: Timeouts) -> Self {
        Self { world: world.clone(), timeouts, lock: Arc::default(), holder: Mutex::default(), waiting: 0.into() }
    }

    /// Waits until a single write may go ahead. It keeps the result until it is applied. However many transactions are before it, it
    /// waits at most twice as long as one of them may hold the lock.
    pub(crate) async fn share(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.share_within(self.timeouts.hold.saturating_mul(2)).await
    }

    /// Does the same as [`WriteLock::share`], but fails after `busy_timeout` if there is one.
    pub(crate) async fn share_or_fail(
        &self,
        busy_timeout: Option<Duration>,
    ) -> Result<Option<RwLockReadGuard<'_, ()>>, SqlError> {
        match busy_timeout {
            None => Ok(self.share().await),
            Some(limit) => self.share_within(limit).await.map(Some).ok_or_else(SqlError::locked),
        }
    }

    async fn share_within(&self, limit: Duration) -> Option<RwLockReadGuard<'_, ()>> {
        match self.lock.try_read() {
            Ok(shared) => Some(shared),
            // Boxed, so that each write's future doesn't have to hold it.
            Err(_) => Box::pin(self.wait(self.lock.read(), limit)).await,
        }
    }

    /// Takes the lock for a transaction. All writes that came before are applied then.
    pub(crate) async fn hold(&self, busy_timeout: Duration) -> Result<Hold, SqlError> {
        let guard = self.wait(self.lock.clone().write_owned(), busy_timeout).await.ok_or_else(SqlError::locked)?;
        let wanted_since = (self.waiting.load(Ordering::Relaxed) > 0).then(Instant::now);
        let holder = Arc::new(Mutex::new(Holder { guard: Some(guard), activity: Activity::Running, wanted_since }));
        *self.holder.lock() = Arc::downgrade(&holder);
        Ok(Hold(holder))
    }

    async fn wait<G>(&self, acquiring: impl Future<Output = G>, limit: Duration) -> Option<G> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(&self.waiting);
        let began = Instant::now();
        let mut acquiring = pin!(acquiring);
        loop {
            let left = limit.saturating_sub(began.elapsed());
            let pause = self.check_holder().max(CHECK_INTERVAL_MIN).min(left);
            match timeout(pause, acquiring.as_mut()).await {
                Ok(guard) => return Some(guard),
                Err(_) if left.is_zero() => return None,
                Err(_) => {}
            }
        }
    }

    /// Takes the lock from a holder whose time is over. Returns how long it is at least until the next one's is.
    fn check_holder(&self) -> Duration {
        let Timeouts { idle, hold } = self.timeouts;
        let shortest = idle.min(hold);
        let Some(holder) = self.holder.lock().upgrade() else { return shortest };
        let mut holder = holder.lock();
        let waited = holder.wanted_since.get_or_insert_with(Instant::now).elapsed();
        let left = match holder.activity {
            Activity::Idle(since) => idle.saturating_sub(since.elapsed().min(waited)).min(hold.saturating_sub(waited)),
            Activity::Running => hold.saturating_sub(waited),
            Activity::Ending => shortest,
        };
        if !left.is_zero() || matches!(holder.activity, Activity::Ending) {
            return left.min(shortest);
        }
        if holder.guard.take().is_some() {
            self.world.chaos.reached("transactions: lost the write lock");
        }
        shortest
    }
}

impl Hold {
    /// Notes that the client has its answer.
    pub(crate) fn pause(&self) {
        self.0.lock().activity = Activity::Idle(Instant::now());
    }

    /// Notes that the client waits for an answer.
    pub(crate) fn resume(&self) {
        let activity = &mut self.0.lock().activity;
        if let Activity::Idle(_) = activity {
            *activity = Activity::Running;
        }
    }

    /// Lets the next write go ahead, as if this holder's time was over.
    pub(crate) fn release(&self) {
        self.0.lock().guard = None;
    }

    /// Keeps the lock until the next pause. Returns false if it is lost already.
    pub(crate) fn keep(&self) -> bool {
        let mut holder = self.0.lock();
        holder.activity = Activity::Ending;
        holder.guard.is_some()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const LONG: Duration = Duration::from_secs(3600);

    fn lock() -> WriteLock {
        WriteLock::new(&rqlite_os::world(), Timeouts::default())
    }

    /// Returns the whole seconds for which a single write waits.
    async fn seconds_of_a_write(lock: &WriteLock) -> u64 {
        let began = Instant::now();
        lock.share().await;
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_holder_loses_the_lock_only_while_others_wait() {
        let lock = lock();
        let idle = lock.hold(LONG).await.unwrap();
        idle.pause();
        sleep(LONG).await;
        assert_eq!((seconds_of_a_write(&lock).await, idle.keep()), (1, false));
        let running = lock.hold(LONG).await.unwrap();
        assert_eq!((seconds_of_a_write(&lock).await, running.keep()), (10, false));
        let ending = lock.hold(LONG).await.unwrap();
        ending.keep();
        assert_eq!((seconds_of_a_write(&lock).await, ending.keep()), (20, true));
    }

    #[tokio::test(start_paused = true)]
    async fn impatient_writes_also_end_an_idle_hold() {
        let lock = lock();
        let idle = lock.hold(LONG).await.unwrap();
        idle.pause();
        assert_eq!(lock.hold(Duration::ZERO).await.err(), Some(SqlError::locked()));
        sleep(Timeouts::default().idle).await;
        assert!(lock.share_or_fail(Some(Duration::ZERO)).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn writes_go_ahead_in_the_order_of_their_arrival() {
        let (lock, order) = (lock(), Mutex::new(Vec::new()));
        let write = async |number: u64| {
            sleep(Duration::from_millis(number)).await;
            let _held =
                if number.is_multiple_of(2) { (lock.hold(LONG).await.ok(), None) } else { (None, lock.share().await) };
            order.lock().push(number);
            sleep(Duration::from_millis(100)).await;
        };
        futures::future::join_all((0..6).rev().map(write)).await;
        assert_eq!(*order.lock(), [0, 1, 2, 3, 4, 5]);
    }
}
