//! The leader's write lock. A transaction holds it exclusively from its first write to its end. All other writes
//! ("single writes") hold it shared until they are applied. Both kinds wait in one [line](super::line).
//!
//! The lock only makes conflicts rare; correctness doesn't depend on it, because each transaction is still checked at
//! its commit (`docs/design/transactions.md`). A holder that keeps other writes waiting for too long can therefore lose
//! the lock, and continue without it.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock, RwLockReadGuard};
use tokio::time::{Instant, timeout};

use super::line::Line;
use rqlite_base::world::{Event, World};
use rqlite_db::SqlError;

/// Minimum interval at which a waiting write checks whether the holder's time is up.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// A client with a short busy timeout waits by retrying. The gap between two such attempts counts as waiting time, up
/// to this limit. Otherwise these clients would never accumulate enough waiting time for a holder to lose the lock.
const RETRY_GAP_MAX: Duration = Duration::from_secs(1);

/// For how long a transaction may keep others waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// Limit for the time between two of its requests.
    pub idle: Duration,
    /// Limit for the total time.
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
    /// Only the write that has the turn in this line waits for `lock`.
    line: Line,
    holder: Mutex<Weak<Mutex<Holder>>>,
    clock: Arc<Mutex<WaitClock>>,
}

/// A clock that runs only while some write waits for the lock.
#[derive(Default)]
struct WaitClock {
    waiting: usize,
    /// The clock's reading when it last stopped, and since when it has been running again.
    stopped_at: Duration,
    running_since: Option<Instant>,
    /// When a write last failed because its busy timeout had expired.
    refused_at: Option<Instant>,
}

/// A point in time, by the ordinary clock and by the [`WaitClock`].
#[derive(Clone, Copy)]
struct Moment {
    at: Instant,
    waited: Duration,
}

/// A transaction's hold on the lock. Dropping it releases the lock.
pub(crate) struct Hold {
    holder: Arc<Mutex<Holder>>,
    clock: Arc<Mutex<WaitClock>>,
}

struct Holder {
    /// `None` once the holder has lost the lock.
    guard: Option<OwnedRwLockWriteGuard<()>>,
    activity: Activity,
    since: Moment,
}

#[derive(Clone, Copy)]
enum Activity {
    /// Between two requests. The fields are the time when the pause began, and extra idle time that is allowed for
    /// network latency.
    Idle(Moment, Duration),
    Running,
    /// The request that is running also ends the transaction. Like a single write, it keeps the lock for as long as it
    /// takes.
    Ending,
    /// The node itself holds the lock, for work that can't succeed without it. Other writes wait as they would for a
    /// long statement.
    Own,
}

/// Counts a write as waiting.
struct Waiting<'a>(&'a Mutex<WaitClock>);

impl<'a> Waiting<'a> {
    fn begin(clock: &'a Mutex<WaitClock>) -> Self {
        let mut locked = clock.lock();
        locked.waiting += 1;
        locked.running_since.get_or_insert_with(Instant::now);
        Self(clock)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut clock = self.0.lock();
        clock.waiting -= 1;
        if clock.waiting == 0 {
            clock.stopped_at = clock.now().waited;
            clock.running_since = None;
        }
    }
}

impl WaitClock {
    fn now(&self) -> Moment {
        let at = Instant::now();
        Moment { at, waited: self.stopped_at + self.running_since.map_or(Duration::ZERO, |since| at - since) }
    }

    /// Records that a write is about to fail because its busy timeout has expired. The gap since the previous such
    /// failure is added to the waiting time; see [`RETRY_GAP_MAX`].
    fn note_refusal(&mut self) {
        if let (Some(before), Some(again)) = (self.refused_at.replace(Instant::now()), self.running_since) {
            self.stopped_at += again.saturating_duration_since(before).min(RETRY_GAP_MAX);
        }
    }
}

impl Moment {
    /// Returns for how long others have waited between this moment and `now`.
    fn waited_until(self, now: Moment) -> Duration {
        now.waited.saturating_sub(self.waited).min(now.at.saturating_duration_since(self.at))
    }
}

impl WriteLock {
    pub(crate) fn new(world: &World, timeouts: Timeouts) -> Self {
        Self {
            world: world.clone(),
            timeouts,
            lock: Default::default(),
            line: Default::default(),
            holder: Default::default(),
            clock: Default::default(),
        }
    }

    /// Waits until a single write may go ahead. The caller keeps the guard until its write is applied. However many
    /// transactions are ahead of it, the write waits at most twice as long as one of them may hold the lock. It then
    /// gets `None`, and goes ahead without the lock.
    pub(crate) async fn share(&self) -> Option<RwLockReadGuard<'_, ()>> {
        loop {
            let shared = self.share_within(self.timeouts.hold.saturating_mul(2)).await;
            if shared.is_some() || !self.is_held_by_node() {
                return shared;
            }
        }
    }

    /// Whether a write waits for the lock, or has given up waiting within the time `lately`.
    pub(crate) fn is_awaited(&self, lately: Duration) -> bool {
        let clock = self.clock.lock();
        clock.waiting > 0 || clock.refused_at.is_some_and(|at| at.elapsed() < lately)
    }

    fn is_held_by_node(&self) -> bool {
        self.holder.lock().upgrade().is_some_and(|holder| matches!(holder.lock().activity, Activity::Own))
    }

    /// Takes the lock for the node's own work, which never loses it to waiting writes. Returns `None` if the lock
    /// wasn't free within `limit`.
    pub(crate) async fn hold_for_node(&self, limit: Duration) -> Option<Hold> {
        let hold = self.hold(limit).await.ok()?;
        hold.holder.lock().activity = Activity::Own;
        Some(hold)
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
        match self.line.is_empty().then(|| self.lock.try_read()) {
            Some(Ok(shared)) => Some(shared),
            // Boxed to keep the future of every write small; most writes never get here.
            _ => Box::pin(self.wait(self.lock.read(), limit)).await,
        }
    }

    /// Takes the lock exclusively for a transaction. When this returns, all earlier writes that held the lock are
    /// applied.
    pub(crate) async fn hold(&self, busy_timeout: Duration) -> Result<Hold, SqlError> {
        let guard = self.wait(self.lock.clone().write_owned(), busy_timeout).await.ok_or_else(SqlError::locked)?;
        let since = self.clock.lock().now();
        let holder = Arc::new(Mutex::new(Holder { guard: Some(guard), activity: Activity::Running, since }));
        *self.holder.lock() = Arc::downgrade(&holder);
        Ok(Hold { holder, clock: self.clock.clone() })
    }

    async fn wait<G>(&self, acquiring: impl Future<Output = G>, limit: Duration) -> Option<G> {
        let _waiting = Waiting::begin(&self.clock);
        let began = Instant::now();
        let mut acquiring = pin!(async {
            let place = self.line.enter().await;
            let guard = acquiring.await;
            place.finish();
            guard
        });
        loop {
            let left = limit.saturating_sub(began.elapsed());
            if left.is_zero() {
                self.clock.lock().note_refusal();
            }
            let pause = self.check_holder().max(CHECK_INTERVAL_MIN).min(left);
            match timeout(pause, acquiring.as_mut()).await {
                Ok(guard) => return Some(guard),
                Err(_) if left.is_zero() => return None,
                Err(_) => {}
            }
        }
    }

    /// Takes the lock from a holder whose time is over. Returns how long the caller may sleep before it checks again.
    fn check_holder(&self) -> Duration {
        let Timeouts { idle, hold } = self.timeouts;
        let shortest = idle.min(hold);
        let Some(holder) = self.holder.lock().upgrade() else { return shortest };
        let now = self.clock.lock().now();
        let mut holder = holder.lock();
        let waited = holder.since.waited_until(now);
        let left = match holder.activity {
            Activity::Idle(since, travel) => {
                idle.saturating_add(travel).saturating_sub(since.waited_until(now)).min(hold.saturating_sub(waited))
            }
            Activity::Running => hold.saturating_sub(waited),
            Activity::Ending | Activity::Own => shortest,
        };
        if !left.is_zero() || matches!(holder.activity, Activity::Ending | Activity::Own) {
            return left.min(shortest);
        }
        if holder.guard.take().is_some() {
            self.world.chaos.note(Event::TransactionLostWriteLock);
        }
        shortest
    }
}

impl Hold {
    /// Notes that the client has its answer. `travel` is the time that the answer and the next request spend between
    /// nodes.
    pub(crate) fn pause(&self, travel: Duration) {
        let now = self.clock.lock().now();
        self.holder.lock().activity = Activity::Idle(now, travel);
    }

    /// Notes that the client waits for an answer.
    pub(crate) fn resume(&self) {
        let activity = &mut self.holder.lock().activity;
        if let Activity::Idle(..) = activity {
            *activity = Activity::Running;
        }
    }

    /// Lets the next write go ahead, as if this holder's time was over.
    pub(crate) fn release(&self) {
        self.holder.lock().guard = None;
    }

    /// Protects the holder from losing the lock until its next pause. Returns false if the lock is already lost.
    pub(crate) fn keep(&self) -> bool {
        let mut holder = self.holder.lock();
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
        idle.pause(Duration::ZERO);
        sleep(LONG).await;
        assert_eq!((seconds_of_a_write(&lock).await, idle.keep()), (1, false));
        let distant = lock.hold(LONG).await.unwrap();
        distant.pause(Duration::from_secs(2));
        assert_eq!((seconds_of_a_write(&lock).await, distant.keep()), (3, false));
        let running = lock.hold(LONG).await.unwrap();
        assert_eq!((seconds_of_a_write(&lock).await, running.keep()), (10, false));
        let ending = lock.hold(LONG).await.unwrap();
        ending.keep();
        assert_eq!((seconds_of_a_write(&lock).await, ending.keep()), (20, true));
        drop(ending);
        let own = lock.hold_for_node(LONG).await;
        let work = async move {
            sleep(Duration::from_secs(50)).await;
            drop(own);
        };
        assert_eq!(tokio::join!(seconds_of_a_write(&lock), work).0, 50);
    }

    #[tokio::test(start_paused = true)]
    async fn impatient_writes_also_end_an_idle_hold() {
        let lock = lock();
        let idle = lock.hold(LONG).await.unwrap();
        idle.pause(Duration::ZERO);
        assert_eq!(lock.hold(Duration::ZERO).await.err(), Some(SqlError::locked()));
        sleep(Timeouts::default().idle).await;
        assert!(lock.share_or_fail(Some(Duration::ZERO)).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_stands_still_when_the_only_waiter_has_left() {
        for (is_idle, allowed_ms) in [(false, 10_000), (true, 1000)] {
            let lock = lock();
            let holder = lock.hold(LONG).await.unwrap();
            if is_idle {
                holder.pause(Duration::ZERO);
            }
            assert!(lock.hold(Duration::from_millis(100)).await.is_err());
            assert!(timeout(Duration::from_millis(100), lock.share()).await.is_err());
            sleep(LONG).await;
            let began = Instant::now();
            lock.share().await;
            assert!(began.elapsed().as_millis().abs_diff(allowed_ms - 200) < 10, "{:?}", began.elapsed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn writes_go_ahead_in_the_order_of_their_arrival() {
        let lock = lock();
        let order = Mutex::new(Vec::new());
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
